//! Creating and opening topics.

use super::{PartitionedTopic, Topic};
use crate::Durability;
use crate::context::{EngineContext, TopicContext};
use crate::error::{Failure, TopicError};
use crate::pending::Pending;
use crate::port::partition::{self, CountError, Inherited};
use crate::port::{Ports, Reply, Request};

/// Configures and opens a [`Topic`]. Created by [`Engine::topic`](crate::Engine::topic).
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

    /// Sets the topic's [durability](crate#durability).
    ///
    /// The default is [`Durability::Synced`], or [`Durability::Memory`] for an in-memory engine. An
    /// existing topic must be opened with the durability it was created with.
    pub fn durability(mut self, durability: Durability) -> TopicBuilder {
        self.durability = durability;
        self
    }

    /// Opens the topic, creating it if necessary. Blocks until a new topic is durable.
    ///
    /// # Errors
    /// Fails if the name is invalid, or if the durability differs from the existing topic's or
    /// needs a data directory that the engine lacks.
    pub fn open(self) -> Result<Topic, TopicError> {
        let name = self.name.clone();
        self.begin().wait_or(TopicError::WouldBlock { name })
    }

    /// Opens a topic with the given number of partitions, creating any that are missing.
    ///
    /// The number may grow between calls, which remaps keys to partitions. A new partition is
    /// created atomically with every durable subscription of the existing ones, at the earliest
    /// position.
    ///
    /// # Errors
    /// Returns [`TopicError::Refused`] if `partitions` is 0 or less than the current number. If a
    /// partition fails to open, those created before it remain.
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

    /// The non-blocking form of [`TopicBuilder::open`].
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
