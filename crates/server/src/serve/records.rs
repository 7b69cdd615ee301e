//! What the server keeps beside the data: schemas, numbers of partitions, rights and policies, by a thread
//! of their own.
//!
//! Any shard asks for any topic. Without a directory what it says is gone with the process.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};
use crossbeam_channel::{Receiver, Sender, unbounded};
use pelton_shard::{Kv, ReplyFrom, ReplyTo, Runtime, reply, spawn_named};
use pelton_wire::ServerError;
use serde_json::Value;

use super::partitions::Partitions;
use super::parts::Part;
use super::policies::Policies;
use super::refusal::Refusal;
use super::schemas::{Found, Schemas, Stored};
use super::topic::Named;
use crate::security::{Right, Rights};

/// A way to the thread that keeps them. Cheap to clone; never blocks.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    asks: Sender<(Ask, ReplyTo<Answer>)>,
    /// Some topic has partitions: until then nobody is asked about them.
    any_partitioned: Arc<AtomicBool>,
    /// The same of policies.
    any_policies: Arc<AtomicBool>,
    /// As they are now: whoever checks one waits for nobody.
    rights: Arc<ArcSwap<Rights>>,
}

/// What was asked for, or why not.
pub(crate) type Answer = Result<Record, Refusal>;

/// What can be asked.
#[derive(Debug)]
pub(crate) enum Ask {
    /// Whether somebody may produce to a topic or consume from it; registers the schema that comes along.
    Admit {
        named: Named,
        /// The topic is there, or may be made.
        exists: bool,
        schema: Option<Stored>,
    },
    /// The version of a schema, made if it is new.
    Register { named: Named, schema: Stored },
    /// The last schema, or one version.
    Schema { named: Named, version: Option<u64> },
    /// How many partitions a topic has; 0: it has none.
    Partitions { named: Named },
    /// Gives a topic partitions, or more of them.
    Partition { named: Named, partitions: u32 },
    /// A topic has partitions no more.
    Unpartition { named: Named },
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
    Govern { named: Named },
    /// A topic was deleted.
    Deleted { named: Named },
    /// Gives a role these rights in a namespace, and no others.
    Grant {
        namespace: String,
        role: String,
        rights: BTreeSet<Right>,
    },
}

/// What is answered.
#[derive(Debug)]
pub(crate) enum Record {
    /// Of the schema, if there was one.
    Version(Option<u64>),
    Schema(Option<Found>),
    Partitions(u32),
    Names(Vec<String>),
    Policy(Option<Value>),
    Done,
}

impl Records {
    /// Reads what is kept and starts the thread.
    ///
    /// # Errors
    /// The store cannot be read, or the kernel gives no thread.
    pub(crate) fn start(store: Option<Kv>, runtime: &Runtime) -> io::Result<Records> {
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
            policies,
            any_policies: Arc::clone(&any_policies),
            schemas: Schemas::load(&kept)?,
            partitions,
            store,
            any_partitioned: Arc::clone(&any_partitioned),
            rights: Arc::clone(&rights),
        };
        let (asks, asked) = unbounded();
        spawn_named("pelton-records", move || keeper.run(&asked))?;
        Ok(Records {
            asks,
            any_partitioned,
            any_policies,
            rights,
        })
    }

    pub(crate) fn ask(&self, ask: Ask) -> ReplyFrom<Answer> {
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
    policies: Policies,
    any_policies: Arc<AtomicBool>,
    schemas: Schemas,
    partitions: Partitions,
    store: Option<Kv>,
    any_partitioned: Arc<AtomicBool>,
    rights: Arc<ArcSwap<Rights>>,
}

impl Keeper {
    fn run(&mut self, asked: &Receiver<(Ask, ReplyTo<Answer>)>) {
        for (ask, to) in asked {
            to.send(self.answer(ask));
        }
    }

    fn answer(&mut self, ask: Ask) -> Answer {
        let store = self.store.as_ref();
        match ask {
            Ask::Admit {
                named,
                exists,
                schema,
            } => {
                self.partitions.admit(&named, exists)?;
                let version = schema.map(|schema| self.schemas.register(store, &named, schema));
                Ok(Record::Version(version.transpose()?))
            }
            Ask::Register { named, schema } => {
                let version = self.schemas.register(store, &named, schema)?;
                Ok(Record::Version(Some(version)))
            }
            Ask::Schema { named, version } => {
                Ok(Record::Schema(self.schemas.find(&named.parent, version)))
            }
            Ask::Partitions { named } => Ok(Record::Partitions(self.partitions.of(&named.name))),
            Ask::Partition { named, partitions } => {
                let made = self.partitions.grow(store, &named, partitions)?;
                self.any_partitioned.store(true, Ordering::Release);
                Ok(Record::Partitions(made))
            }
            Ask::Unpartition { named } => {
                self.partitions.forget(store, &named)?;
                self.policies.forget(store, &named.name)?;
                (self.any_partitioned).store(self.partitions.any(), Ordering::Release);
                Ok(Record::Partitions(0))
            }
            Ask::EachPartition => Ok(Record::Names(self.partitions.each().collect())),
            Ask::Policy { scope, part } => Ok(Record::Policy(self.policies.get(&scope, part))),
            Ask::SetPolicy { scope, part, value } => {
                let letters = value.as_ref().filter(|_| part.name == "deadLetter");
                if let Some(Ok(named)) = letters
                    .and_then(|it| it["topic"].as_str())
                    .map(Named::parse)
                {
                    self.partitions.admit(&named, true)?; // or nobody could read them
                }
                // Before topics are listed: one that is made later asks for itself.
                self.any_policies.store(true, Ordering::Release);
                self.policies.set(store, &scope, part, value)?;
                Ok(Record::Done)
            }
            Ask::UnackedLimit => Ok(Record::Policy(self.policies.unacked_limit.map(Value::from))),
            Ask::SetUnackedLimit(limit) => {
                self.policies.set_unacked_limit(store, limit)?;
                Ok(Record::Done)
            }
            Ask::Govern { named } => self.policies.govern(&[named]).map(|()| Record::Done),
            Ask::Deleted { named } => {
                self.policies.forget(store, &named.name)?;
                Ok(Record::Done)
            }
            Ask::Grant {
                namespace,
                role,
                rights,
            } => {
                let mut all = Rights::clone(&self.rights.load());
                (all.grant(store, &namespace, role, rights))
                    .map_err(|error| not_kept("rights", &error))?;
                self.rights.store(Arc::new(all));
                Ok(Record::Done)
            }
        }
    }
}

/// A record could not be kept.
pub(crate) fn not_kept(what: &str, error: &io::Error) -> Refusal {
    let text = format!("keeping the {what} failed: {error}; make the data directory writable");
    Refusal::new(ServerError::Metadata, text)
}
