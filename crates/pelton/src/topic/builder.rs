//! Creating and opening topics.

use std::convert::identity;

use pelton_shard::broker::FoundTopic;

use super::Topic;
use crate::Durability;
use crate::context::{EngineContext, TopicContext};
use crate::error::{Action, Error, ErrorKind, Failure};
use crate::link::then_report;
use crate::pending::Pending;
use crate::port::RequestError;
use crate::port::partition::{self, CountError, Inherited};
use crate::port::{Request, ShardCall, SubscriptionOp};

/// Lookups of partitions that share a round trip, and that another request may wait behind.
const LOOKUPS_IN_FLIGHT: usize = 64;

/// A program that steers keys without a break must not keep new partitions from opening.
const CATCH_UP_ROUNDS_MAX: usize = 64;

/// Configures and opens a [`Topic`]. Created by [`Engine::topic`](crate::Engine::topic).
#[derive(Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct TopicBuilder {
    name: String,
    /// The durability of a new topic.
    durability: Durability,
    /// Whether the caller has set it, so that an existing topic must have it too.
    is_durability_required: bool,
    engine: EngineContext,
}

impl TopicBuilder {
    pub(crate) fn new(name: String, durability: Durability, engine: EngineContext) -> TopicBuilder {
        TopicBuilder {
            name,
            durability,
            is_durability_required: false,
            engine,
        }
    }

    /// Sets the topic's [durability](crate::storage#durability).
    ///
    /// Opening then fails if the topic exists with another durability. Without this call, an existing
    /// topic opens with [the one that it has](Topic::durability), and a new one is
    /// [`Durability::Synced`], or [`Durability::Memory`] in an in-memory engine.
    pub fn durability(mut self, durability: Durability) -> TopicBuilder {
        // The standby of a pair has no storage, so requiring a durable topic would make opening
        // fail. It accepts no messages anyway, so the setting is ignored there.
        if !self.engine.shards.ownership().is_standby() {
            (self.durability, self.is_durability_required) = (durability, true);
        }
        self
    }

    /// Opens the topic with all [partitions](Topic#partitions) that it has, or creates it without any. Blocks
    /// until a new topic is durable.
    ///
    /// The number of partitions is not stored. So the topic has fewer, and routes keys differently, if its last
    /// partition was deleted or an [`open_partitioned`](TopicBuilder::open_partitioned) has not finished. A program
    /// that relies on the order of keys should send through the result of that call, which creates the missing ones.
    ///
    /// # Errors
    /// Fails if the name is invalid, or if the [durability](TopicBuilder::durability) that was set
    /// differs from the existing topic's or needs a data directory that the engine lacks. Returns
    /// [`ErrorKind::Conflict`] instead of creating a topic that the subscribers of another would
    /// miss: `orders` if a partition before its last one was deleted, or
    /// `orders-partition-2` if `orders` has fewer or none.
    pub fn open(self) -> Result<Topic, Error> {
        let name = self.name.clone();
        self.engine
            .shards
            .wait_policy()
            .call(Action::OpenTopic(name), || self.begin())
    }

    /// Opens a topic with the given number of partitions, creating any that are missing.
    ///
    /// The number may grow between calls, which remaps keys to partitions. A new partition is
    /// created atomically with the durability and policy of the existing ones and all their durable
    /// subscriptions, at the earliest position.
    /// [Open consumers follow](Topic#partitions).
    ///
    /// If the existing partitions' policies differ, a new one gets what the library has set on
    /// partition 0. A subscription also inherits its rate, its properties and its pause, where
    /// these are the same on all other partitions. The same holds for a partition that is deleted
    /// and created again.
    ///
    /// A name cannot be both a partitioned topic and a plain one. A missing `orders-partition-2` is not
    /// created as a dead-letter topic, nor by `open` if it is past the count that was set for `orders`,
    /// or `orders-partition-0` was created under its full name (`persistent://...`).
    ///
    /// # Errors
    /// Returns [`ErrorKind::Conflict`] if `partitions` is 0 or less than the current number, or if
    /// the topic exists without partitions. If a partition fails to open, those created before it
    /// remain.
    pub fn open_partitioned(self, partitions: u32) -> Result<Topic, Error> {
        let (wait, name) = (self.engine.shards.wait_policy(), self.name.clone());
        wait.call(Action::OpenTopic(name), || {
            self.begin_partitioned(partitions)
        })
    }

    /// The non-blocking form of [`TopicBuilder::open_partitioned`].
    pub fn begin_partitioned(self, partitions: u32) -> Pending<Result<Topic, Error>> {
        let (link, name) = (self.engine.link.clone(), self.name.clone());
        let wait = self.engine.shards.wait_policy();
        let opened = Pending::of_future(wait, self.open_partitions(partitions));
        then_report(wait, opened, move || link.opened(&name))
    }

    async fn open_partitions(self, count: u32) -> Result<Topic, Error> {
        let name = self.name.clone();
        // The library stores no partition count, so it probes for a partition past the last one.
        let checked = partition::check_count(&name, 0, count);
        if let Err(CountError::InvalidName(error)) = checked {
            return Err(Action::OpenTopic(name).failed(Failure::Refused(error)));
        }
        if count == 0 || self.find_partition(count).await?.is_some() {
            let why = format!(
                "{count} partitions are too few; the count must be positive and cannot shrink"
            );
            return Err(Action::OpenTopic(name).error(ErrorKind::Conflict, why));
        }
        let before = self.find_partitions(count).await?;
        let inherited = Inherited::from_iter(before.iter().flatten().cloned());
        let mut partitions = Vec::new();
        for index in 0..count {
            let name = partition::name(&name, index);
            partitions.push(self.create_partition(name, &inherited).await?);
        }
        if let Some(first_new) = before.iter().position(Option::is_none) {
            let was_partition = |at: usize| before[at].as_ref().is_some_and(|it| it.is_partition);
            let added = Vec::from_iter((first_new..before.len()).filter(|&it| !was_partition(it)));
            for _ in 0..CATCH_UP_ROUNDS_MAX {
                if !self.catch_up(&partitions, first_new, &added).await? {
                    break;
                }
            }
        }
        Ok(Topic::partitioned(partitions))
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
    pub fn partition_count(&self) -> Result<u32, Error> {
        let (wait, name) = (self.engine.shards.wait_policy(), self.name.clone());
        wait.call(Action::OpenTopic(name), || self.begin_partition_count())
    }

    /// The non-blocking form of [`TopicBuilder::partition_count`].
    pub fn begin_partition_count(&self) -> Pending<Result<u32, Error>> {
        let topic = TopicBuilder::new(self.name.clone(), self.durability, self.engine.clone());
        Pending::of_future(self.engine.shards.wait_policy(), async move {
            let mut count = 0;
            while topic.find_partition(count).await?.is_some() {
                count += 1;
            }
            Ok(count)
        })
    }

    /// The non-blocking form of [`TopicBuilder::open`].
    pub fn begin(self) -> Pending<Result<Topic, Error>> {
        let (link, name) = (self.engine.link.clone(), self.name.clone());
        let wait = self.engine.shards.wait_policy();
        let opened = match partition::parse(&name) {
            Some((parent, index)) => {
                Pending::of_future(wait, self.open_partition(parent.to_owned(), index))
            }
            None => Pending::of_future(wait, self.open_whole()),
        };
        then_report(wait, opened, move || link.opened(&name))
    }

    /// Opens the plain topic of this name, or else the partitions that keep one from being created.
    async fn open_whole(self) -> Result<Topic, Error> {
        let refusal = match self.create_plain().await {
            Err(error) if error.kind() == ErrorKind::Conflict => error,
            opened => return opened,
        };
        let Some(last) = self.engine.router.partitions_of(&self.name).pop() else {
            return Err(refusal);
        };
        let found = self.find_partitions(last + 1).await?;
        let mut partitions = Vec::new();
        for (index, found) in (0..).zip(found) {
            // Without a partition that was deleted, keys would be routed differently than before.
            let found = found.ok_or_else(|| refusal.clone())?;
            self.check_durability(&found)?;
            let name = partition::name(&self.name, index);
            partitions.push(Topic::plain(TopicContext::new(
                name,
                found.id,
                found.durability,
                self.engine.clone(),
            )));
        }
        Ok(Topic::partitioned(partitions))
    }

    fn check_durability(&self, existing: &FoundTopic) -> Result<(), Error> {
        if !self.is_durability_required || existing.durability == self.durability {
            return Ok(());
        }
        let cause = RequestError::DurabilityMismatch {
            name: existing.name.clone(),
            existing: existing.durability,
            asked: self.durability,
        };
        Err(Action::OpenTopic(existing.name.clone()).failed(Failure::Refused(cause)))
    }

    /// Opens a partition by its name. A program may create partitions this way, unless
    /// `open_partitioned` or a server has set their count: no subscriber would read one past that.
    async fn open_partition(self, parent: String, index: u32) -> Result<Topic, Error> {
        let name = self.name.clone();
        let [own, first, next] = [index, 0, index.saturating_add(1)]
            .map(|index| self.find(partition::name(&parent, index)));
        if own.await?.is_some() {
            return self.create_plain().await;
        }
        if next.await?.is_some_and(|it| it.is_partition) {
            // The next partition exists, so this one was deleted, and producers still route
            // messages to it. Create it again with the subscriptions and the policy of the others.
            let mut others = Vec::new();
            for index in self.engine.router.partitions_of(&parent) {
                others.extend(self.find(partition::name(&parent, index)).await?);
            }
            let inherited = Inherited::from_iter(others);
            return self.create_partition(name, &inherited).await;
        }
        // If partition 0 shows that the count was set, this index is beyond it. The library marks the
        // partitions that it creates. A server does not, but stores them under their full names.
        if first
            .await?
            .is_some_and(|it| it.is_partition || it.name.contains("://"))
        {
            let why = format!("{parent:?} has no such partition; add it with open_partitioned");
            return Err(Action::OpenTopic(name).error(ErrorKind::Conflict, why));
        }
        self.create_plain().await
    }

    /// Opens or creates the partition `name`, and makes the topic's open consumers attach to it.
    async fn create_partition(&self, name: String, inherited: &Inherited) -> Result<Topic, Error> {
        let first = inherited.first();
        let durability = first.map_or(self.durability, |it| it.durability);
        first.map_or(Ok(()), |it| self.check_durability(it))?;
        let request = || inherited.create_request(&name, durability, true);
        let topic = self.create(&name, durability, request).await?;
        (self.engine.router).announce(topic.name(), topic.context().id, topic.durability());
        Ok(topic)
    }

    /// Gives the `added` partitions what the others have got meanwhile. Returns whether it has changed a pause or
    /// an override. That may have undone a newer change, so the partitions must then be compared again.
    async fn catch_up(
        &self,
        partitions: &[Topic],
        first_new: usize,
        added: &[usize],
    ) -> Result<bool, Error> {
        let all = self.find_partitions(partitions.len() as u32).await?;
        let old = all[..first_new].iter().flatten().map(|it| &**it);
        let inherited = Inherited::from_iter(all.iter().flatten().cloned()).with_settings_of(old);
        let mut has_steered = false;
        for &index in added {
            let requests = all[index].as_ref().map(|it| inherited.missing_from(it));
            for request in requests.unwrap_or_default() {
                has_steered |= matches!(
                    request,
                    Request::Subscription(
                        ..,
                        SubscriptionOp::SetKey(..) | SubscriptionOp::SetPaused(_)
                    )
                );
                let topic = partitions[index].context();
                let name = topic.name.clone();
                (topic.command(request, |it| Action::OpenTopic(name).failed(it))).await?;
            }
        }
        Ok(has_steered)
    }

    async fn find_partitions(&self, count: u32) -> Result<Vec<Option<Box<FoundTopic>>>, Error> {
        let mut found = Vec::new();
        for first in (0..count).step_by(LOOKUPS_IN_FLIGHT) {
            let indexes = (first..count).take(LOOKUPS_IN_FLIGHT);
            for lookup in Vec::from_iter(indexes.map(|index| self.find_partition(index))) {
                found.push(lookup.await?);
            }
        }
        Ok(found)
    }

    fn find_partition(&self, index: u32) -> Pending<Result<Option<Box<FoundTopic>>, Error>> {
        self.find(partition::name(&self.name, index))
    }

    fn find(&self, name: String) -> Pending<Result<Option<Box<FoundTopic>>, Error>> {
        let (shards, topic) = (&self.engine.shards, self.name.clone());
        let shard = shards.owner_of(&name);
        shards.request(shard, ShardCall::find_topic(name), |result| match result {
            Ok(found) => Ok(Some(found)),
            Err(failure @ (Failure::EngineClosed | Failure::Forked)) => {
                Err(Action::OpenTopic(topic).failed(failure))
            }
            _ => Ok(None),
        })
    }

    async fn create_plain(&self) -> Result<Topic, Error> {
        let request = || Inherited::default().create_request(&self.name, self.durability, false);
        self.create(&self.name, self.durability, request).await
    }

    /// Sends `request`, which opens the topic `name` or creates it with `durability`.
    async fn create(
        &self,
        name: &str,
        durability: Durability,
        request: impl Fn() -> Request,
    ) -> Result<Topic, Error> {
        let shards = &self.engine.shards;
        let (id, durability) = loop {
            let call = ShardCall::create_topic(request());
            let created = shards.request(shards.owner_of(name), call, identity).await;
            match created {
                Ok(id) => break (id, durability),
                Err(Failure::Refused(RequestError::DurabilityMismatch { .. }))
                    if !self.is_durability_required =>
                {
                    // If the topic has just been deleted, the next attempt creates it.
                    if let Some(found) = self.find(name.to_owned()).await? {
                        break (found.id, found.durability);
                    }
                }
                Err(failure) => return Err(Action::OpenTopic(name.to_owned()).failed(failure)),
            }
        };
        let inner = TopicContext::new(name.to_owned(), id, durability, self.engine.clone());
        Ok(Topic::plain(inner))
    }
}
