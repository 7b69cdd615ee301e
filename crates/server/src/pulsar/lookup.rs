//! Metadata commands: lookups, partition counts, topic lists and schemas. Any shard serves any topic.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;

use pelton_shard::broker::{Resource, check_name};
use pelton_wire::commands::{
    GetOrCreateSchema, GetOrCreateSchemaResponse, GetSchema, GetSchemaResponse,
    GetTopicsOfNamespace, GetTopicsOfNamespaceResponse, Lookup, LookupOutcome, LookupResponse,
    MetadataOutcome, PartitionedMetadata, PartitionedMetadataResponse, TopicMode,
};
use pelton_wire::{Domain, KeyValue, Namespace, Schema, ServerError, TopicName, Values};

use super::context::Context;
use super::scanner;
use super::session::Session;
use super::tasks::{Pass, Tasks};
use super::topic;
use crate::advertised::{Location, as_tls};
use crate::auth::Right;
use crate::call::Call;
use crate::catalog::{Origin, VersionedSchema};
use crate::error::Refusal;
use crate::state::Shared;
use crate::topic::{LISTING_TIMEOUT_NS, Role, TopicPath};

/// Clients query topics in this namespace to detect transaction support.
const SYSTEM_NAMESPACE: &str = "://pulsar/system/";

/// A connection's unfinished metadata requests, each with its request id.
pub(crate) struct Lookups {
    tasks: Tasks<(u64, Event)>,
}

enum Event {
    /// The listener that a lookup names, and its topic with the logical shard.
    Located(Option<String>, Result<(TopicPath, u32), Refusal>),
    Partitions(Result<u32, Refusal>),
    /// `Ok(false)` if a topic moved during the scan.
    Scanned(Listing, Result<bool, Refusal>),
    Schema(Result<Option<VersionedSchema>, Refusal>),
    Registered(Result<Option<u64>, Refusal>),
}

impl Lookups {
    pub(crate) fn new(waker: &Waker) -> Lookups {
        Lookups {
            tasks: Tasks::new(waker),
        }
    }

    pub(crate) fn pending(&self) -> usize {
        self.tasks.len()
    }

    pub(crate) fn abandon(&mut self) {
        self.tasks.clear();
    }

    pub(crate) fn lookup(&mut self, command: &Lookup<'_>, session: &mut Session, cx: &Context) {
        let (request_id, listener) = (command.request_id, command.listener());
        let path = session.authorize_topic(command.topic, Right::ANY, cx);
        let Some(member) = cx.shared.member.clone() else {
            let found = path.map(|path| {
                let shard = cx.shared.router.shard_of(&path.name);
                (path, shard)
            });
            return send_location(request_id, listener, found, session, cx);
        };
        let listener = listener.map(str::to_owned);
        self.tasks.start(async move {
            let found = match path {
                Ok(path) => member.find_shard(&path).await.map(|shard| (path, shard)),
                Err(refusal) => Err(refusal),
            };
            (request_id, Event::Located(listener, found))
        });
    }

    pub(crate) fn partitions(
        &mut self,
        command: &PartitionedMetadata<'_>,
        session: &mut Session,
        cx: &Context,
    ) {
        let request_id = command.request_id;
        let path = match session.authorize_topic(command.topic, Right::ANY, cx) {
            Ok(path) => path,
            Err(refusal) => return send_partitions(request_id, Err(refusal), session),
        };
        let (shared, may_create) = (
            Arc::clone(&cx.shared),
            command.metadata_auto_creation_enabled(),
        );
        let is_known = path.partition.is_some() || shared.remote(&path.name).is_none();
        if may_create && is_known && is_unpartitioned(&shared, &path) {
            return send_partitions(request_id, Ok(0), session);
        }
        self.tasks.start(async move {
            let count = count_partitions(&shared, path, may_create).await;
            (request_id, Event::Partitions(count))
        });
    }

    pub(crate) fn topics(
        &mut self,
        command: &GetTopicsOfNamespace<'_>,
        session: &mut Session,
        cx: &Context,
    ) {
        let namespace = command.namespace;
        let parsed = Namespace::parse(namespace)
            .map_err(|error| Refusal::not_allowed(format!("namespace {namespace:?}: {error}")));
        match parsed.and_then(|_| session.authorize(namespace, Right::ANY, cx)) {
            Ok(()) => self.scan(
                command.request_id,
                Listing::new(command, cx.now.mono_ns),
                cx,
            ),
            Err(refusal) => session.refuse(command.request_id, &refusal),
        }
    }

    pub(crate) fn schema(&mut self, command: &GetSchema<'_>, session: &mut Session, cx: &Context) {
        let request_id = command.request_id;
        let path = match session.authorize_topic(command.topic, Right::ANY, cx) {
            Ok(path) => path,
            Err(refusal) => return refuse_schema(request_id, &refusal, session),
        };
        let version = command.schema_version.filter(|bytes| !bytes.is_empty());
        let version = version.map(|bytes| bytes.try_into().map(u64::from_be_bytes));
        let Ok(version) = version.transpose() else {
            return send_schema(request_id, None, session);
        };
        let shared = Arc::clone(&cx.shared);
        self.tasks.start(async move {
            (
                request_id,
                Event::Schema(shared.schema(path, version).await),
            )
        });
    }

    pub(crate) fn register_schema(
        &mut self,
        command: &GetOrCreateSchema<'_>,
        session: &mut Session,
        cx: &Context,
    ) {
        let request_id = command.request_id;
        let path = session.authorize_topic(command.topic, &[Right::Produce], cx);
        let path =
            match path.and_then(|it| cx.shared.catalog.placement().check_held(&it).map(|()| it)) {
                Ok(path) => path,
                Err(refusal) => return send_version(request_id, Err(refusal), session),
            };
        let Some(schema) = topic::declared_schema(Some(command.schema)) else {
            let shared = Arc::clone(&cx.shared);
            return self.tasks.start(async move {
                let result = topic::check_schemaless(&shared, &path).await;
                (request_id, Event::Registered(result.map(|()| None)))
            });
        };
        if let Some(member) = cx.shared.remote(&path.name).cloned() {
            return self.tasks.start(async move {
                let version =
                    topic::admit_at_home(&member, &path, &schema, Role::Producer, false).await;
                (request_id, Event::Registered(version))
            });
        }
        let (shared, origin) = (Arc::clone(&cx.shared), Origin::Client(Role::Producer));
        self.tasks.start(async move {
            let version = shared.catalog.register_schema(path, schema, origin).await;
            (request_id, Event::Registered(version.map(Some)))
        });
    }

    /// Responds to finished requests, and returns their number.
    pub(crate) fn poll_tasks(&mut self, session: &mut Session, cx: &Context) -> usize {
        let (mut pass, mut count) = (Pass::default(), 0);
        while let Some((request_id, event)) = self.tasks.next(&mut pass) {
            count += 1;
            match event {
                Event::Located(listener, found) => {
                    send_location(request_id, listener.as_deref(), found, session, cx)
                }
                Event::Partitions(result) => send_partitions(request_id, result, session),
                Event::Schema(Ok(found)) => send_schema(request_id, found, session),
                Event::Registered(result) => send_version(request_id, result, session),
                Event::Scanned(listing, Ok(true)) => listing.send(request_id, session),
                Event::Scanned(listing, Ok(false)) => match listing.check_retry(cx.now.mono_ns) {
                    Ok(()) => self.scan(request_id, listing, cx),
                    Err(refusal) => session.refuse(request_id, &refusal),
                },
                Event::Scanned(_, Err(refusal)) | Event::Schema(Err(refusal)) => {
                    session.refuse(request_id, &refusal)
                }
            }
        }
        count
    }

    fn scan(&mut self, request_id: u64, mut listing: Listing, cx: &Context) {
        let shared = Arc::clone(&cx.shared);
        self.tasks.start(async move {
            let result = listing.scan(&shared).await;
            (request_id, Event::Scanned(listing, result))
        });
    }
}

/// Responds with the URLs of the shard that owns a topic.
fn send_location(
    request_id: u64,
    name: Option<&str>,
    found: Result<(TopicPath, u32), Refusal>,
    session: &mut Session,
    cx: &Context,
) {
    let advertised = &cx.shared.advertised;
    let mut owner = None;
    let location = found.and_then(|(path, shard)| {
        let listener = advertised.listener(name).ok_or_else(|| {
            let name = name.unwrap_or_default();
            // Clients match on this text.
            Refusal::not_ready(format!("the broker do not have {name} listener"))
        })?;
        if let Some(member) = &cx.shared.member {
            let owner = owner.insert(member.locate(shard, &path.name)?);
            let is_proxied = advertised.relays_to(&*member.cluster, owner.shard);
            let endpoints = &mut owner.endpoints;
            if is_proxied && endpoints.tls_url.is_none() {
                endpoints.tls_url = endpoints.url.as_deref().map(as_tls);
            }
            let (url, tls_url) = (endpoints.url.as_deref(), endpoints.tls_url.as_deref());
            return Ok(Location {
                url,
                tls_url,
                is_proxied,
            });
        }
        Ok(advertised.lookup(listener, shard))
    });
    let error = location.as_ref().err().map(|it| session.report(it));
    session.send(match &location {
        Ok(location) => LookupResponse {
            broker_service_url: location.url,
            // Omitted without TLS, because clients fail on an empty URL.
            broker_service_url_tls: location.tls_url,
            response: Some(LookupOutcome::Connect),
            request_id,
            authoritative: Some(true),
            proxy_through_service_url: Some(location.is_proxied),
            ..LookupResponse::default()
        },
        Err(refusal) => LookupResponse {
            response: Some(LookupOutcome::Failed),
            request_id,
            error,
            message: Some(&refusal.text),
            ..LookupResponse::default()
        },
    });
}

/// Returns a topic's partition count. With `may_create`, a missing topic gets the default count.
pub(crate) async fn count_partitions(
    shared: &Shared,
    path: TopicPath,
    may_create: bool,
) -> Result<u32, Refusal> {
    if let Some(member) = shared.remote(&path.name) {
        let (shard, topic) = (member.home_of(&path.name), path.name);
        return member
            .call(shard, &Call::Partitions { topic, may_create })
            .await;
    }
    let is_valid = check_name(Resource::Topic, &path.name);
    let count = match may_create {
        true if is_unpartitioned(shared, &path) => 0,
        true => partition_count(shared, path).await?,
        false => existing_partition_count(shared, path).await?,
    };
    // The suffix of a partition can make a name valid.
    if count == 0 {
        is_valid?;
    }
    Ok(count)
}

/// Returns `true` if a topic neither has partitions nor would get any, without asking the catalog.
fn is_unpartitioned(shared: &Shared, path: &TopicPath) -> bool {
    path.partition.is_some()
        || (shared.default_partitions == 0 && !shared.catalog.any_partitioned())
}

async fn partition_count(shared: &Shared, path: TopicPath) -> Result<u32, Refusal> {
    let count = shared.catalog.partition_count(path.clone()).await??;
    if count > 0
        || path.name.contains(SYSTEM_NAMESPACE)
        || topic::find(shared, &path).await?.is_some()
    {
        return Ok(count);
    }
    shared
        .catalog
        .auto_partition(path, shared.default_partitions)
        .await?
}

/// Returns a topic's partition count, or `TopicNotFound`. This is how the Java client finds out
/// whether retry and dead-letter topics with its former default names exist.
async fn existing_partition_count(shared: &Shared, path: TopicPath) -> Result<u32, Refusal> {
    let parent = TopicPath::parse(&path.parent)?;
    let count = shared.catalog.partition_count(parent).await??;
    match path.partition {
        None if count > 0 => Ok(count),
        Some(index) if index.cast_unsigned() < count => Ok(0),
        _ => topic::find(shared, &path).await?.map(|_| 0).ok_or_else(|| {
            let text = format!("topic {} does not exist", path.name);
            Refusal::new(ServerError::TopicNotFound, text)
        }),
    }
}

fn send_partitions(request_id: u64, result: Result<u32, Refusal>, session: &mut Session) {
    let refusal = result.as_ref().err();
    let error = refusal.map(|it| session.report(it));
    session.send(PartitionedMetadataResponse {
        partitions: result.as_ref().ok().copied(),
        request_id,
        // Clients treat an absent outcome as a failure.
        response: Some(refusal.map_or(MetadataOutcome::Success, |_| MetadataOutcome::Failed)),
        error,
        message: refusal.map(|refusal| refusal.text.as_str()),
    });
}

fn send_schema(request_id: u64, found: Option<VersionedSchema>, session: &mut Session) {
    let Some(VersionedSchema { version, schema }) = found else {
        let refusal = Refusal::new(ServerError::TopicNotFound, "the topic has no such schema");
        return refuse_schema(request_id, &refusal, session);
    };
    let properties: Vec<KeyValue<'_>> = (schema.properties.iter())
        .map(|(key, value)| KeyValue { key, value })
        .collect();
    session.send(GetSchemaResponse {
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

fn refuse_schema(request_id: u64, refusal: &Refusal, session: &mut Session) {
    let error_code = Some(session.report(refusal));
    session.send(GetSchemaResponse {
        request_id,
        error_code,
        error_message: Some(&refusal.text),
        ..GetSchemaResponse::default()
    });
}

/// The version of "no schema" is empty.
fn send_version(request_id: u64, result: Result<Option<u64>, Refusal>, session: &mut Session) {
    let bytes = |version: &Option<u64>| version.map_or(Vec::new(), |it| it.to_be_bytes().into());
    let version = result.as_ref().ok().map(bytes);
    let refusal = result.as_ref().err();
    let error_code = refusal.map(|it| session.report(it));
    session.send(GetOrCreateSchemaResponse {
        request_id,
        error_code,
        error_message: refusal.map(|refusal| refusal.text.as_str()),
        schema_version: version.as_deref(),
    });
}

/// The topics of a namespace, collected from all shards.
struct Listing {
    namespace: String,
    mode: TopicMode,
    deadline_ns: u64,
    found: BTreeSet<String>,
}

impl Listing {
    fn new(command: &GetTopicsOfNamespace<'_>, now_ns: u64) -> Listing {
        Listing {
            namespace: command.namespace.to_owned(),
            mode: command.mode.unwrap_or_default(),
            deadline_ns: now_ns + LISTING_TIMEOUT_NS,
            found: BTreeSet::new(),
        }
    }

    /// Queries every shard once. Returns `false` if the list may be incomplete.
    async fn scan(&mut self, shared: &Shared) -> Result<bool, Refusal> {
        let insert = |name: String| {
            if self.matches(&name) {
                self.found.insert(name);
            }
        };
        scanner::list(shared, insert).await
    }

    /// Fails after the deadline. The client then keeps its previous list.
    fn check_retry(&self, now_ns: u64) -> Result<(), Refusal> {
        match now_ns < self.deadline_ns {
            true => Ok(()),
            false => Err(Refusal::not_ready("topics are moving; try again")),
        }
    }

    fn matches(&self, name: &str) -> bool {
        let Ok(name) = TopicName::parse(name) else {
            return false;
        };
        let domain = match self.mode {
            TopicMode::Persistent => name.domain == Domain::Persistent,
            TopicMode::NonPersistent => name.domain == Domain::NonPersistent,
            TopicMode::All => true,
        };
        domain && Namespace::parse(&self.namespace) == Ok(name.namespace)
    }

    fn send(&self, request_id: u64, session: &mut Session) {
        let topics: Vec<&str> = self.found.iter().map(String::as_str).collect();
        session.send(GetTopicsOfNamespaceResponse {
            request_id,
            topics: Values::new(&topics),
            filtered: Some(false),
            topics_hash: None,
            changed: Some(true),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_times_out_with_a_retryable_error() {
        let listing = Listing::new(&GetTopicsOfNamespace::default(), 7);
        assert_eq!(listing.check_retry(LISTING_TIMEOUT_NS + 6), Ok(()));
        let refusal = listing.check_retry(LISTING_TIMEOUT_NS + 7).unwrap_err();
        assert_eq!(refusal.code, ServerError::ServiceNotReady);
    }
}
