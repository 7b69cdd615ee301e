//! Creating and opening topics.

use pelton_shard::broker::FoundTopic;

use super::{PartitionedTopic, Topic};
use crate::Durability;
use crate::context::{EngineContext, TopicContext};
use crate::error::{Failure, TopicError};
use crate::link::then_report;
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
        // A standby has no storage, and takes no message.
        if !self.engine.shards.ownership().is_standby() {
            self.durability = durability;
        }
        self
    }

    /// Opens the topic, creating it if necessary. Blocks until a new topic is durable.
    ///
    /// # Errors
    /// Fails if the name is invalid, or if the durability differs from the existing topic's or
    /// needs a data directory that the engine lacks. Returns [`TopicError::Refused`] if the name is
    /// that of a partitioned topic that a server, or another spelling of the name, has created.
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
    /// Returns [`TopicError::Refused`] if `partitions` is 0 or less than the current number, or if a
    /// server or another spelling of the name has created the topic without partitions. If a
    /// partition fails to open, those created before it remain.
    pub fn open_partitioned(self, partitions: u32) -> Result<PartitionedTopic, TopicError> {
        let name = self.name.clone();
        // The library stores no partition count, so it probes for a partition past the last one.
        match partition::check_count(&name, 0, partitions) {
            Ok(()) if self.find_partition(partitions)?.is_none() => {}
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
        let existing = (0..partitions).filter_map(|index| self.find_partition(index).transpose());
        let inherited = existing.collect::<Result<Inherited, _>>()?;
        if inherited.first().is_none()
            && self
                .wait(self.find(name.clone()))?
                .is_some_and(|plain| plain.name != name)
        {
            let why =
                "it exists without partitions, and its clients would not see them; use open".into();
            return Err(TopicError::Refused { name, why });
        }
        let open = |index| {
            let name = partition::name(&name, index);
            let request = inherited.create_request(&name, self.durability, true);
            self.create(name.clone(), request)
                .wait_or(TopicError::WouldBlock { name })
        };
        let partitions = (0..partitions).map(open).collect::<Result<_, _>>()?;
        if let Some(handled) = self.engine.link.opened(&name) {
            // An error means that the server has stopped.
            let _ = handled.wait();
        }
        Ok(PartitionedTopic { partitions })
    }

    /// Returns the number of partitions that the topic has, or 0 if it has none or does not exist.
    /// Blocks for the shards' replies, and creates nothing.
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// // At least four, or as many as an operator has made it since.
    /// let orders = engine.topic("orders");
    /// let partitions = orders.partition_count()?.max(4);
    /// let orders = orders.open_partitioned(partitions)?;
    /// # assert_eq!(engine.topic("orders").partition_count()?, 4);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn partition_count(&self) -> Result<u32, TopicError> {
        let mut count = 0;
        while self.find_partition(count)?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// The non-blocking form of [`TopicBuilder::open`].
    pub fn begin(self) -> Pending<Result<Topic, TopicError>> {
        let (link, name) = (self.engine.link.clone(), self.name.clone());
        let (wait, first) = (self.engine.shards.wait_policy(), partition::name(&name, 0));
        // Most engines have never had a server, and need no lookup.
        let opened = match link.was_claimed() || self.engine.shards.was_stored(&first) {
            true => Pending::of_future(wait, self.open_unless_partitioned(first)),
            false => self.create_plain(),
        };
        then_report(wait, opened, move || link.opened(&name))
    }

    /// A program has always been able to use one spelling both with and without partitions. But a
    /// new topic beside the partitions of clients would take messages that none of them receives.
    async fn open_unless_partitioned(self, first: String) -> Result<Topic, TopicError> {
        let name = self.name.clone();
        if self
            .find(first.clone())
            .await?
            .is_some_and(|found| found.name != first)
            && self.find(name.clone()).await?.is_none()
        {
            let why = "it has partitions; use partition_count and open_partitioned".into();
            return Err(TopicError::Refused { name, why });
        }
        self.create_plain().await
    }

    fn wait<T>(&self, pending: Pending<Result<T, TopicError>>) -> Result<T, TopicError> {
        pending.wait_or(TopicError::new(self.name.clone(), Failure::WouldBlock))
    }

    fn find_partition(&self, index: u32) -> Result<Option<Box<FoundTopic>>, TopicError> {
        self.wait(self.find(partition::name(&self.name, index)))
    }

    fn find(&self, name: String) -> Pending<Result<Option<Box<FoundTopic>>, TopicError>> {
        let (shards, topic) = (&self.engine.shards, self.name.clone());
        let shard = shards.owner_of(&name);
        let request = Request::FindTopic { name };
        shards.request(shard, request, Ports::None, |result| match result {
            Ok(Reply::Found(found)) => Ok(Some(found)),
            Err(failure @ Failure::EngineClosed) => Err(TopicError::new(topic, failure)),
            _ => Ok(None),
        })
    }

    fn create_plain(&self) -> Pending<Result<Topic, TopicError>> {
        let request = Inherited::default().create_request(&self.name, self.durability, false);
        self.create(self.name.clone(), request)
    }

    /// Sends `request`, which opens or creates the topic `name`.
    fn create(&self, name: String, request: Request) -> Pending<Result<Topic, TopicError>> {
        let (durability, engine) = (self.durability, self.engine.clone());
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
