//! Creating and opening topics.

use pelton_shard::broker::FoundTopic;

use super::{PartitionedTopic, Topic};
use crate::context::{EngineContext, TopicContext};
use crate::error::{Failure, TopicError};
use crate::link::then_report;
use crate::pending::Pending;
use crate::port::partition::{self, CountError, Inherited};
use crate::port::{Request, ShardCall};
use crate::{Durability, InitialPosition};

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
    /// needs a data directory that the engine lacks. Returns [`TopicError::Refused`] instead of
    /// creating a topic that the subscribers of another would miss: `orders` if that has partitions,
    /// or `orders-partition-2` if `orders` has fewer or none.
    pub fn open(self) -> Result<Topic, TopicError> {
        let name = self.name.clone();
        self.engine
            .shards
            .wait_policy()
            .call(TopicError::WouldBlock { name }, || self.begin())
    }

    /// Opens a topic with the given number of partitions, creating any that are missing.
    ///
    /// The number may grow between calls, which remaps keys to partitions. A new partition is
    /// created atomically with every durable subscription of the existing ones, at the earliest
    /// position.
    ///
    /// # Errors
    /// Returns [`TopicError::Refused`] if `partitions` is 0 or less than the current number, or if
    /// the topic exists without partitions. If a partition fails to open, those created before it
    /// remain.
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
        let existing = (0..partitions).map(|index| self.find_partition(index));
        let existing = existing.collect::<Result<Vec<_>, _>>()?;
        let count = existing.iter().take_while(|it| it.is_some()).count();
        let inherited = Inherited::from_iter(existing.iter().flatten().cloned());
        let open = |index| {
            let name = partition::name(&name, index);
            let request = inherited.create_request(&name, self.durability, true);
            self.wait(|| self.create(name, request))
        };
        let partitions = (0..partitions).map(open).collect::<Result<Vec<_>, _>>()?;
        // Topics that already had the name of a new partition.
        let new = partitions.iter().zip(&existing).skip(count);
        for (topic, _) in new.filter(|(_, found)| found.is_some()) {
            for subscription in inherited.subscriptions() {
                let created = topic.create_subscription(subscription, InitialPosition::Earliest);
                created.map_err(|error| TopicError::Refused {
                    name: name.clone(),
                    why: error.to_string(),
                })?;
            }
        }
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
        let wait = self.engine.shards.wait_policy();
        let opened = match partition::parse(&name) {
            Some((parent, index)) => {
                Pending::of_future(wait, self.open_partition(parent.to_owned(), index))
            }
            None => self.create_plain(),
        };
        then_report(wait, opened, move || link.opened(&name))
    }

    /// Opens a partition by its name. A program may create partitions this way, unless
    /// `open_partitioned` or a server has set their count: no subscriber would read one past that.
    async fn open_partition(self, parent: String, index: u32) -> Result<Topic, TopicError> {
        let name = self.name.clone();
        let [own, first, next] = [index, 0, index.saturating_add(1)]
            .map(|index| self.find(partition::name(&parent, index)));
        if own.await?.is_some() {
            return self.create_plain().await;
        }
        if let Some(next) = next.await?.filter(|it| it.is_partition) {
            // It was deleted, and producers still route to it.
            let request = Inherited::from_iter([next]).create_request(&name, self.durability, true);
            return self.create(name, request).await;
        }
        // A server creates partitions under their full names, and does not mark them.
        if first
            .await?
            .is_some_and(|it| it.is_partition || it.name.contains("://"))
        {
            let why = format!("{parent:?} has no such partition; add it with open_partitioned");
            return Err(TopicError::Refused { name, why });
        }
        self.create_plain().await
    }

    fn wait<T>(
        &self,
        begin: impl FnOnce() -> Pending<Result<T, TopicError>>,
    ) -> Result<T, TopicError> {
        let name = self.name.clone();
        self.engine
            .shards
            .wait_policy()
            .call(TopicError::WouldBlock { name }, begin)
    }

    fn find_partition(&self, index: u32) -> Result<Option<Box<FoundTopic>>, TopicError> {
        self.wait(|| self.find(partition::name(&self.name, index)))
    }

    fn find(&self, name: String) -> Pending<Result<Option<Box<FoundTopic>>, TopicError>> {
        let (shards, topic) = (&self.engine.shards, self.name.clone());
        let shard = shards.owner_of(&name);
        shards.request(shard, ShardCall::find_topic(name), |result| match result {
            Ok(found) => Ok(Some(found)),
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
        let call = ShardCall::create_topic(request);
        shards.request(shard, call, move |result| match result {
            Ok(id) => Ok(Topic {
                inner: TopicContext::new(name, id, durability, engine),
            }),
            Err(failure) => Err(TopicError::new(name, failure)),
        })
    }
}
