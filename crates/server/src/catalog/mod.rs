//! What the server keeps beside the data: schemas, numbers of partitions, rights and policies, by a thread
//! of their own.
//!
//! Any shard asks for any topic. Without a directory what it says is gone with the process.

mod intents;
mod lifecycle;
mod partitions;
mod policies;
mod policy_fields;
mod quotas;
mod schemas;
mod shards;
mod skip;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use crossbeam_channel::{Receiver, Sender, never, select, tick, unbounded};
use pelton_shard::broker::check_name;
use pelton_shard::broker::storage::Durability;
use pelton_shard::{Kv, ReplyFrom, ReplyTo, Runtime, reply, spawn_named};
use pelton_wire::ServerError;
use serde_json::Value;

use crate::auth::{Right, Rights};
use crate::catalog::partitions::Partitions;
use crate::catalog::policies::{Policies, is_dead_letter_target};
use crate::error::Refusal;
use crate::topic::TopicPath;

use intents::Intents;
pub(crate) use lifecycle::Operation;
pub use partitions::PARTITIONS_MAX;
pub(crate) use policy_fields::{PARTS, Part};
use quotas::QuotaType;
pub(crate) use quotas::{QUOTA_POLICY, Quotas};
use schemas::Schemas;
pub(crate) use schemas::{Found, StoredSchema};
use shards::Shards;

/// How often a committed change is retried after one of its steps failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A way to the thread that keeps them. Cheap to clone; never blocks.
#[derive(Clone, Debug)]
pub(crate) struct Catalog {
    asks: Sender<(CatalogRequest, ReplyTo<Answer>)>,
    /// Set while a topic has partitions or an unfinished operation. Until then clients need no admission.
    any_partitioned: Arc<AtomicBool>,
    /// The same of policies.
    any_policies: Arc<AtomicBool>,
    /// As they are now: whoever checks one waits for nobody.
    rights: Arc<ArcSwap<Rights>>,
}

/// What was asked for, or why not.
pub(crate) type Answer = Result<CatalogReply, Refusal>;

/// What can be asked.
#[derive(Debug)]
pub(crate) enum CatalogRequest {
    /// Whether somebody may produce to a topic or consume from it; registers the schema that comes along.
    Admit {
        named: TopicPath,
        /// The topic is there, or may be made.
        exists: bool,
        schema: Option<StoredSchema>,
    },
    /// Like `Admit`, for a client that may not change the schema: its own is only checked.
    AdmitReadOnly {
        named: TopicPath,
        exists: bool,
        schema: Option<StoredSchema>,
    },
    /// Deletes the current schema; `purge` also erases all earlier versions.
    DeleteSchema { named: TopicPath, purge: bool },
    /// The version of a schema, made if it is new.
    Register {
        named: TopicPath,
        schema: StoredSchema,
    },
    /// The last schema, or one version.
    Schema {
        named: TopicPath,
        version: Option<u64>,
    },
    /// How many partitions a topic has; 0: it has none.
    Partitions { named: TopicPath },
    /// Creates a missing topic with the default partition count, and returns the count it has.
    Partition { named: TopicPath, partitions: u32 },
    /// Creates or deletes a topic, its partitions or their subscriptions.
    Operate {
        named: TopicPath,
        operation: Operation,
    },
    /// The names of all partitioned topics.
    PartitionedTopics,
    /// Every partition there is.
    EachPartition,
    /// What is set of a part of the policy, for a namespace or a topic.
    Policy { scope: String, part: &'static Part },
    /// Sets it, or unsets it.
    SetPolicy {
        scope: String,
        part: &'static Part,
        value: Option<Value>,
    },
    /// What is set as the limit of unacked messages of the server.
    UnackedLimit,
    /// Sets it, or unsets it.
    SetUnackedLimit(Option<u64>),
    /// Has a topic that may be new go by what is set for it.
    ApplyPolicies { named: TopicPath },
    /// Replaces one type of backlog quota, or both.
    SetQuotas {
        scope: String,
        only: Option<QuotaType>,
        quotas: Quotas,
    },
    /// Gives a role these rights in a namespace, and no others.
    Grant {
        namespace: String,
        role: String,
        rights: BTreeSet<Right>,
    },
}

/// What is answered.
#[derive(Debug)]
pub(crate) enum CatalogReply {
    /// Of the schema, if there was one.
    Version(Option<u64>),
    Schema(Option<Found>),
    Partitions(u32),
    Names(Vec<String>),
    Policy(Option<Value>),
    /// What was to be created already exists.
    Exists,
    Done,
}

impl Catalog {
    /// Reads what is kept and starts the thread.
    ///
    /// # Errors
    /// The store cannot be read, or the kernel gives no thread.
    pub(crate) fn start(
        store: Option<Kv>,
        runtime: &Runtime,
        durability: Durability,
    ) -> io::Result<Catalog> {
        let kept = match &store {
            Some(store) => store.load()?,
            None => Vec::new(),
        };
        let partitions = Partitions::load(&kept)?;
        let any_partitioned = Arc::new(AtomicBool::new(partitions.any()));
        let rights = Arc::new(ArcSwap::from_pointee(Rights::load(&kept)?));
        let policies = Policies::load(&kept, runtime)?;
        policies
            .restore()
            .map_err(|refusal| io::Error::other(refusal.text))?;
        let any_policies = Arc::new(AtomicBool::new(policies.any()));
        let mut keeper = Keeper {
            intents: Intents::load(&kept)?,
            shards: Shards::new(runtime),
            durability,
            policies,
            any_policies: Arc::clone(&any_policies),
            schemas: Schemas::load(&kept)?,
            partitions,
            store,
            any_partitioned: Arc::clone(&any_partitioned),
            rights: Arc::clone(&rights),
        };
        keeper.retry();
        keeper.repair_all();
        keeper.update_admission();
        let (asks, asked) = unbounded();
        spawn_named("pelton-records", move || keeper.run(&asked))?;
        Ok(Catalog {
            asks,
            any_partitioned,
            any_policies,
            rights,
        })
    }

    pub(crate) fn request(&self, ask: CatalogRequest) -> ReplyFrom<Answer> {
        let (to, from) = reply();
        // A thread that is gone drops the end it would answer by.
        let _ = self.asks.send((ask, to));
        from
    }

    /// What roles may do now.
    pub(crate) fn rights(&self) -> Guard<Arc<Rights>> {
        self.rights.load()
    }

    /// Whether a policy was ever set.
    pub(crate) fn any_policies(&self) -> bool {
        self.any_policies.load(Ordering::Acquire)
    }

    /// Whether there are topics with partitions.
    pub(crate) fn any_partitioned(&self) -> bool {
        self.any_partitioned.load(Ordering::Acquire)
    }
}

struct Keeper {
    intents: Intents,
    shards: Shards,
    /// The durability of new persistent topics.
    durability: Durability,
    policies: Policies,
    any_policies: Arc<AtomicBool>,
    schemas: Schemas,
    partitions: Partitions,
    store: Option<Kv>,
    any_partitioned: Arc<AtomicBool>,
    rights: Arc<ArcSwap<Rights>>,
}

impl Keeper {
    fn run(&mut self, asked: &Receiver<(CatalogRequest, ReplyTo<Answer>)>) {
        let (retries, idle) = (tick(RETRY_INTERVAL), never());
        loop {
            let has_work = !self.intents.is_empty() || self.policies.has_pending();
            select! {
                recv(asked) -> next => match next {
                    Ok((ask, to)) => to.send(self.answer(ask)),
                    Err(_) => return,
                },
                recv(if has_work { &retries } else { &idle }) -> _ => self.retry(),
            }
            self.update_admission();
        }
    }

    fn update_admission(&self) {
        let is_needed = self.partitions.any() || !self.intents.is_empty();
        self.any_partitioned.store(is_needed, Ordering::Release);
    }

    /// Dead letters go to a single topic, which clients cannot reach if its name has partitions.
    fn check_dead_letter(&self, scope: &str, policy: &Value) -> Result<(), Refusal> {
        if let Some(Ok(named)) = policy["topic"].as_str().map(TopicPath::parse) {
            return self.partitions.admit(&named, true);
        }
        let mut partitioned = self
            .partitions
            .topics()
            .flat_map(|name| TopicPath::parse(name));
        match partitioned.find(|topic| is_dead_letter_target(scope, policy, topic)) {
            Some(topic) => Err(Refusal::not_allowed(format!(
                "the default dead-letter topic {:?} has partitions: name another topic in deadLetter",
                topic.name
            ))),
            None => Ok(()),
        }
    }

    fn answer(&mut self, ask: CatalogRequest) -> Answer {
        let store = self.store.as_ref();
        match ask {
            CatalogRequest::Admit {
                named,
                exists,
                schema,
            } => {
                self.admit(&named, exists)?;
                let version = schema.map(|schema| self.schemas.register(store, &named, schema));
                Ok(CatalogReply::Version(version.transpose()?))
            }
            CatalogRequest::AdmitReadOnly {
                named,
                exists,
                schema,
            } => {
                self.admit(&named, exists)?;
                let version = schema.map_or(Ok(None), |schema| self.schemas.check(&named, &schema));
                version.map(CatalogReply::Version)
            }
            CatalogRequest::DeleteSchema { named, purge } => {
                Ok(CatalogReply::Version(match purge {
                    true => self.schemas.purge(store, &named.parent)?,
                    false => self.schemas.delete(store, &named.parent)?,
                }))
            }
            CatalogRequest::Register { named, schema } => {
                if self.partitions.of(&named.name) == 0 {
                    check_name("topic", &named.name)?;
                }
                let version = self.schemas.register(store, &named, schema)?;
                Ok(CatalogReply::Version(Some(version)))
            }
            CatalogRequest::Schema { named, version } => Ok(CatalogReply::Schema(
                self.schemas.find(&named.parent, version),
            )),
            CatalogRequest::Partitions { named } => {
                Ok(CatalogReply::Partitions(self.partitions.of(&named.name)))
            }
            CatalogRequest::Partition { named, partitions } => {
                self.auto_partition(&named, partitions)
            }
            CatalogRequest::Operate { named, operation } => self.operate(&named, operation),
            CatalogRequest::PartitionedTopics => Ok(CatalogReply::Names(
                self.partitions.topics().cloned().collect(),
            )),
            CatalogRequest::EachPartition => {
                Ok(CatalogReply::Names(self.partitions.each().collect()))
            }
            CatalogRequest::Policy { scope, part } => {
                Ok(CatalogReply::Policy(self.policies.get(&scope, part)))
            }
            CatalogRequest::SetPolicy { scope, part, value } => {
                if let Some(policy) = value.as_ref().filter(|_| part.name == "deadLetter") {
                    self.check_dead_letter(&scope, policy)?;
                }
                // Before topics are listed: one that is made later asks for itself.
                self.any_policies.store(true, Ordering::Release);
                self.policies.set(store, &scope, part, value)?;
                Ok(CatalogReply::Done)
            }
            CatalogRequest::UnackedLimit => Ok(CatalogReply::Policy(
                self.policies.unacked_limit.map(Value::from),
            )),
            CatalogRequest::SetUnackedLimit(limit) => {
                self.policies.set_unacked_limit(store, limit)?;
                Ok(CatalogReply::Done)
            }
            CatalogRequest::ApplyPolicies { named } => {
                self.policies.govern(&[named]).map(|()| CatalogReply::Done)
            }
            CatalogRequest::SetQuotas {
                scope,
                only,
                quotas,
            } => {
                self.any_policies.store(true, Ordering::Release);
                self.policies.set_quotas(store, &scope, only, quotas)?;
                Ok(CatalogReply::Done)
            }
            CatalogRequest::Grant {
                namespace,
                role,
                rights,
            } => {
                let mut all = Rights::clone(&self.rights.load());
                (all.grant(store, &namespace, role, rights))
                    .map_err(|error| not_kept("rights", &error))?;
                self.rights.store(Arc::new(all));
                Ok(CatalogReply::Done)
            }
        }
    }
}

/// A record could not be kept.
pub(crate) fn not_kept(what: &str, error: &io::Error) -> Refusal {
    let text = format!("keeping the {what} failed: {error}; make the data directory writable");
    Refusal::new(ServerError::Metadata, text)
}

/// A step of a committed change failed.
pub(super) fn unfinished(cause: &Refusal) -> Refusal {
    Refusal::not_ready(format!(
        "a change is committed but unfinished, and the server keeps retrying it: {}",
        cause.text
    ))
}
