//! Creating and opening topics.

use super::{PartitionedTopic, Topic};
use crate::Durability;
use crate::context::{EngineContext, TopicContext};
use crate::error::{Failure, TopicError};
use crate::pending::Pending;
use crate::port::partition::{self, CountError, Inherited};
use crate::port::{Ports, Reply, Request};

/// Makes or opens a topic: [`crate::Engine::topic`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct TopicBuilder {
    name: String,
    durability: Durability,
    engine: EngineContext,
}

impl TopicBuilder {
    pub(crate) fn new(name: String, durability: Durability, engine: EngineContext) -> TopicBuilder {
        TopicBuilder {
            name,
            durability,
            engine,
        }
    }

    /// When a receipt is given: [`Durability::Synced`] (after fdatasync; the default with a
    /// directory), `Written` (after the write), `Memory` (never on disk; the default without one) or
    /// `NonPersistent` (kept nowhere: an entry goes at once to the consumers that can take it, and its
    /// receipt has [`crate::Position::NOWHERE`]). A topic keeps the durability it was made with:
    /// each open asks for the same.
    pub fn durability(mut self, durability: Durability) -> TopicBuilder {
        self.durability = durability;
        self
    }

    /// Opens the topic, made if it does not exist, and blocks until the shard has answered; a new
    /// durable topic is on disk then.
    ///
    /// # Errors
    /// [`TopicError`]; nothing was changed.
    pub fn open(self) -> Result<Topic, TopicError> {
        let name = self.name.clone();
        self.begin().wait_or(TopicError::WouldBlock { name })
    }

    /// Opens so many topics, `<name>-partition-0` and on, as [`TopicBuilder::open`] does. Their number
    /// may grow from one call to the next; keys then change their partitions. A new partition is created
    /// atomically with every durable subscription of the existing ones, at the earliest position.
    ///
    /// # Errors
    /// [`TopicError::Refused`] for none, or fewer than there are: the others would never be read. Else
    /// that of the first partition that cannot be opened; those before it stay.
    pub fn open_partitioned(self, partitions: u32) -> Result<PartitionedTopic, TopicError> {
        let shards = &self.engine.shards;
        let find = |index| {
            let name = partition::name(&self.name, index);
            let shard = shards.owner_of(&name);
            let request = Request::FindTopic { name };
            let pending = shards.request(shard, request, Ports::None, |result| match result {
                Ok(Reply::Found(found)) => Ok(Some(found)),
                _ => Ok(None),
            });
            pending.wait_or(TopicError::new(self.name.clone(), Failure::WouldBlock))
        };
        let name = self.name.clone();
        // The library stores no partition count, so it probes for a partition past the last one.
        match partition::check_count(&name, 0, partitions) {
            Ok(()) if find(partitions)?.is_none() => {}
            Ok(()) | Err(CountError::TooFew) => {
                let why = format!(
                    "{partitions} partitions are too few; the count must be positive and cannot shrink"
                );
                return Err(TopicError::Refused { name, why });
            }
            Err(CountError::InvalidName(error)) => {
                return Err(TopicError::new(name, Failure::Refused(error)));
            }
        }
        let existing = (0..partitions).filter_map(|index| find(index).transpose());
        let inherited = existing.collect::<Result<Inherited, _>>()?;
        let open = |index| {
            let name = partition::name(&name, index);
            self.create(name.clone(), &inherited)
                .wait_or(TopicError::WouldBlock { name })
        };
        let partitions = (0..partitions).map(open).collect::<Result<_, _>>()?;
        Ok(PartitionedTopic { partitions })
    }

    /// As [`TopicBuilder::open`], to be waited for, awaited or driven.
    pub fn begin(self) -> Pending<Result<Topic, TopicError>> {
        self.create(self.name.clone(), &Inherited::default())
    }

    /// Opens the topic; a new one is created with `subscriptions`.
    fn create(
        &self,
        name: String,
        subscriptions: &Inherited,
    ) -> Pending<Result<Topic, TopicError>> {
        let (durability, engine) = (self.durability, self.engine.clone());
        let request = subscriptions.create_request(name.clone(), durability);
        let shards = &self.engine.shards;
        let shard = shards.owner_of(&name);
        shards.request(shard, request, Ports::None, move |result| match result {
            Ok(Reply::Topic(id)) => Ok(Topic {
                inner: TopicContext::new(name, id, durability, engine),
            }),
            other => Err(TopicError::new(name, Failure::from_result(other))),
        })
    }
}
