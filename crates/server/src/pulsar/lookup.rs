//! Where topics are, which there are, and their schemas: answered by every shard for every topic.

use std::collections::BTreeSet;

use pelton_shard::broker::{Reply, Request};
use pelton_shard::{Ports, ShardHandle};
use pelton_wire::commands::{
    GetOrCreateSchema, GetOrCreateSchemaResponse, GetSchema, GetSchemaResponse,
    GetTopicsOfNamespace, GetTopicsOfNamespaceResponse, Lookup, LookupOutcome, LookupResponse,
    MetadataOutcome, PartitionedMetadata, PartitionedMetadataResponse, TopicMode,
};
use pelton_wire::{Domain, KeyValue, Namespace, Schema, ServerError, TopicName, Values};

use super::connection::Connection;
use super::waiting::Then;
use crate::auth::Right;
use crate::catalog::{CatalogReply, CatalogRequest};
use crate::catalog::{Found, StoredSchema};
use crate::error::Refusal;
use crate::pulsar::context::Context;
use crate::pulsar::topic::TopicPath;
use crate::topic::LISTING_TIMEOUT_NS;

/// Clients ask for topics in it to see whether there are transactions.
const OWN_NAMESPACE: &str = "://pulsar/system/";

/// Somebody asks how many partitions a topic has.
#[derive(Debug)]
pub(crate) struct AskedPartitions {
    request_id: u64,
    named: TopicPath,
    /// It is made with some, if it is not there.
    may_make: bool,
}

/// A walk over the shards for the topics of a namespace.
#[derive(Debug)]
pub(crate) struct Listing {
    request_id: u64,
    namespace: String,
    mode: TopicMode,
    left: Vec<ShardHandle>,
    /// Moves of topics when it began.
    moves: u64,
    asked_ns: u64,
    found: BTreeSet<String>,
}

impl Connection {
    pub(crate) fn partitioned_metadata(&mut self, asked: &PartitionedMetadata<'_>, cx: &Context) {
        let request_id = asked.request_id;
        let named = match self.named(asked.topic, Right::ANY, cx) {
            Ok(named) => named,
            Err(refusal) => return self.give_partitions_of(request_id, Err(refusal)),
        };
        let shared = &cx.shared;
        let may_make = shared.default_partitions > 0
            && asked.metadata_auto_creation_enabled()
            && !named.name.contains(OWN_NAMESPACE);
        if named.partition.is_some() || !(may_make || shared.catalog.any_partitioned()) {
            return self.give_partitions_of(request_id, Ok(0));
        }
        let ask = CatalogRequest::Partitions {
            named: named.clone(),
        };
        let asked = AskedPartitions {
            request_id,
            named,
            may_make,
        };
        self.ask_record(ask, Then::Partitions(asked), cx);
    }

    pub(crate) fn on_partitions(
        &mut self,
        mut asked: AskedPartitions,
        answer: Result<CatalogReply, Refusal>,
        cx: &Context,
    ) {
        match answer {
            Ok(CatalogReply::Partitions(0)) if std::mem::take(&mut asked.may_make) => {
                let name = asked.named.name.clone();
                let owner = cx.shared.handles[cx.owner_of(&name).0 as usize].clone();
                let request = Request::FindTopic { name };
                self.ask(&owner, request, Ports::None, Then::PlainTopic(asked));
            }
            Ok(CatalogReply::Partitions(partitions)) => {
                self.give_partitions_of(asked.request_id, Ok(partitions));
            }
            Ok(_) => {}
            Err(refusal) => self.give_partitions_of(asked.request_id, Err(refusal)),
        }
    }

    /// A topic that was made without partitions stays so; one that is not there gets some.
    pub(crate) fn on_plain_topic(
        &mut self,
        asked: AskedPartitions,
        reply: Result<Reply, Refusal>,
        cx: &Context,
    ) {
        match reply {
            Ok(_) => self.give_partitions_of(asked.request_id, Ok(0)),
            Err(refusal) if refusal.code == ServerError::TopicNotFound => {
                let ask = CatalogRequest::Partition {
                    named: asked.named.clone(),
                    partitions: cx.shared.default_partitions,
                };
                self.ask_record(ask, Then::Partitions(asked), cx);
            }
            Err(refusal) => self.give_partitions_of(asked.request_id, Err(refusal)),
        }
    }

    fn give_partitions_of(&mut self, request_id: u64, partitions: Result<u32, Refusal>) {
        let refusal = partitions.as_ref().err();
        self.out.push(PartitionedMetadataResponse {
            partitions: partitions.as_ref().ok().copied(),
            request_id,
            // Absent is read as a failure.
            response: Some(match refusal {
                None => MetadataOutcome::Success,
                Some(_) => MetadataOutcome::Failed,
            }),
            error: refusal.map(|refusal| refusal.code),
            message: refusal.map(|refusal| refusal.text.as_str()),
        });
    }

    pub(crate) fn lookup(&mut self, asked: &Lookup<'_>, cx: &Context) {
        let request_id = asked.request_id;
        let named = match (self.named(asked.topic, Right::ANY, cx), asked.listener()) {
            (Ok(_), Some(listener)) => Err(Refusal::not_ready(format!(
                "the broker do not have {listener} listener"
            ))),
            (named, _) => named,
        };
        match named {
            Ok(named) => self.out.push(LookupResponse {
                broker_service_url: Some(cx.owner_of(&named.name).1),
                // Without TLS it is left out: an empty one fails lookups. Source: wire spec 1.
                broker_service_url_tls: cx.shared.tls_url_of(&named.name),
                response: Some(LookupOutcome::Connect),
                request_id,
                authoritative: Some(true),
                proxy_through_service_url: Some(false),
                ..LookupResponse::default()
            }),
            Err(refusal) => self.out.push(LookupResponse {
                response: Some(LookupOutcome::Failed),
                request_id,
                error: Some(refusal.code),
                message: Some(&refusal.text),
                ..LookupResponse::default()
            }),
        }
    }

    pub(crate) fn topics_of_namespace(&mut self, asked: &GetTopicsOfNamespace<'_>, cx: &Context) {
        if let Err(refusal) = self.check(Right::ANY, asked.namespace, cx) {
            return self.refuse(asked.request_id, &refusal);
        }
        let listing = Listing {
            request_id: asked.request_id,
            namespace: asked.namespace.to_owned(),
            mode: asked.mode.unwrap_or_default(),
            left: cx.shared.handles.clone(),
            moves: cx.shared.router.moves(),
            asked_ns: cx.now.mono_ns,
            found: BTreeSet::new(),
        };
        self.list_next(listing, cx);
    }

    fn list_next(&mut self, mut listing: Listing, cx: &Context) {
        match listing.left.pop() {
            Some(shard) => {
                let then = Then::Topics(Box::new(listing));
                self.ask(&shard, Request::Stats, Ports::None, then);
            }
            // A topic between two shards is in neither, and clients unsubscribe from what is not listed.
            None if !cx.shared.router.is_still_since(listing.moves) => {
                match listing.again(cx.shared.router.moves(), &cx.shared.handles, cx.now.mono_ns) {
                    Ok(()) => self.list_next(listing, cx),
                    Err(refusal) => self.refuse(listing.request_id, &refusal),
                }
            }
            // Each of them is one, whether somebody has used it or not.
            None if cx.shared.catalog.any_partitioned() => {
                let then = Then::EachPartition(Box::new(listing));
                self.ask_record(CatalogRequest::EachPartition, then, cx);
            }
            None => self.give_listed(&listing),
        }
    }

    pub(crate) fn give_partitions(
        &mut self,
        mut listing: Listing,
        answer: Result<CatalogReply, Refusal>,
    ) {
        match answer {
            Ok(CatalogReply::Names(names)) => {
                listing.take(names);
                self.give_listed(&listing);
            }
            Ok(_) => {}
            Err(refusal) => self.refuse(listing.request_id, &refusal),
        }
    }

    fn give_listed(&mut self, listing: &Listing) {
        let topics: Vec<&str> = listing.found.iter().map(String::as_str).collect();
        self.out.push(GetTopicsOfNamespaceResponse {
            request_id: listing.request_id,
            topics: Values::new(&topics),
            filtered: Some(false),
            topics_hash: None,
            changed: Some(true),
        });
    }

    pub(crate) fn give_topics(
        &mut self,
        mut listing: Listing,
        reply: Result<Reply, Refusal>,
        cx: &Context,
    ) {
        match reply {
            Ok(Reply::Stats(stats)) => {
                listing.take(stats.topics.into_iter().map(|topic| topic.name));
                self.list_next(listing, cx);
            }
            Ok(_) => {}
            Err(refusal) => self.refuse(listing.request_id, &refusal),
        }
    }

    pub(crate) fn get_schema(&mut self, asked: &GetSchema<'_>, cx: &Context) {
        let request_id = asked.request_id;
        let named = self.named(asked.topic, Right::ANY, cx);
        let version = asked.schema_version.filter(|version| !version.is_empty());
        let version = version.map(|version| version.try_into().map(u64::from_be_bytes));
        match (named, version.transpose()) {
            (Ok(named), Ok(version)) => {
                let ask = CatalogRequest::Schema { named, version };
                self.ask_record(ask, Then::Schema { request_id }, cx);
            }
            (Err(refusal), _) => self.give_no_schema(request_id, &refusal),
            (_, Err(_)) => self.give_schema(request_id, None),
        }
    }

    pub(crate) fn give_schema(&mut self, request_id: u64, found: Option<Found>) {
        let Some(Found { version, schema }) = found else {
            let text = "the topic has no such schema";
            let refusal = Refusal::new(ServerError::TopicNotFound, text);
            return self.give_no_schema(request_id, &refusal);
        };
        let properties: Vec<KeyValue<'_>> = (schema.properties.iter())
            .map(|(key, value)| KeyValue { key, value })
            .collect();
        self.out.push(GetSchemaResponse {
            request_id,
            schema: Some(Schema {
                name: &schema.name,
                schema_data: &schema.data,
                schema_type: schema.schema_type(),
                properties: Values::new(&properties),
            }),
            schema_version: Some(&version.to_be_bytes()),
            ..GetSchemaResponse::default()
        });
    }

    fn give_no_schema(&mut self, request_id: u64, refusal: &Refusal) {
        self.out.push(GetSchemaResponse {
            request_id,
            error_code: Some(refusal.code),
            error_message: Some(&refusal.text),
            ..GetSchemaResponse::default()
        });
    }

    pub(crate) fn get_or_create_schema(&mut self, asked: &GetOrCreateSchema<'_>, cx: &Context) {
        let request_id = asked.request_id;
        match self.named(asked.topic, &[Right::Produce], cx) {
            Ok(named) => {
                let schema = StoredSchema::of(&asked.schema);
                let ask = CatalogRequest::Register { named, schema };
                self.ask_record(ask, Then::SchemaMade { request_id }, cx);
            }
            Err(refusal) => self.give_schema_version(request_id, Err(refusal)),
        }
    }

    pub(crate) fn give_schema_version(
        &mut self,
        request_id: u64,
        made: Result<CatalogReply, Refusal>,
    ) {
        let version = match &made {
            Ok(CatalogReply::Version(version)) => version.map(u64::to_be_bytes),
            _ => None,
        };
        let refusal = made.as_ref().err();
        self.out.push(GetOrCreateSchemaResponse {
            request_id,
            error_code: refusal.map(|refusal| refusal.code),
            error_message: refusal.map(|refusal| refusal.text.as_str()),
            schema_version: version.as_ref().map(|version| &version[..]),
        });
    }
}

impl Listing {
    /// Begins the walk once more, unless its time is up: a client keeps its old list then.
    fn again(&mut self, moves: u64, shards: &[ShardHandle], now_ns: u64) -> Result<(), Refusal> {
        if now_ns >= self.asked_ns + LISTING_TIMEOUT_NS {
            return Err(Refusal::not_ready("topics are moving; ask again"));
        }
        (self.moves, self.left) = (moves, shards.to_vec());
        Ok(())
    }

    fn take(&mut self, names: impl IntoIterator<Item = String>) {
        let names = names.into_iter();
        let wanted: Vec<String> = names.filter(|name| self.wants(name)).collect();
        self.found.extend(wanted);
    }

    fn wants(&self, name: &str) -> bool {
        let Ok(name) = TopicName::parse(name) else {
            return false; // of an engine that was used without a server
        };
        let domain = match self.mode {
            TopicMode::Persistent => name.domain == Domain::Persistent,
            TopicMode::NonPersistent => name.domain == Domain::NonPersistent,
            TopicMode::All => true,
        };
        domain && Namespace::parse(&self.namespace) == Ok(name.namespace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_that_moves_keep_disturbing_ends_with_an_error_that_clients_retry() {
        let mut listing = Listing {
            request_id: 1,
            namespace: String::new(),
            mode: TopicMode::All,
            left: Vec::new(),
            moves: 0,
            asked_ns: 7,
            found: BTreeSet::new(),
        };
        assert_eq!(listing.again(1, &[], LISTING_TIMEOUT_NS + 6), Ok(()));
        let late = listing.again(2, &[], LISTING_TIMEOUT_NS + 7);
        assert_eq!(
            late.map_err(|it| it.code),
            Err(ServerError::ServiceNotReady)
        );
    }
}
