//! The handle for all partitions of a topic.

use std::sync::Arc;
use std::time::Duration;

use super::Topic;
use crate::context::TopicContext;
use crate::error::{Action, Error};
use crate::message::partition_of;
use crate::pending::Pending;
use crate::port::{ShardCall, TopicId, partition};
use crate::wait::WaitPolicy;
use crate::{Durability, InitialPosition, Policy};

/// A topic split into partitions, opened by
/// [`TopicBuilder::open_partitioned`](crate::TopicBuilder::open_partitioned).
///
/// Each partition is an ordinary [`Topic`] named `<name>-partition-<n>`. Placement on shards,
/// ordering, permits and limits are all per partition.
///
/// # Added partitions
/// A key's partition depends on their number. So that its messages stay in order,
/// [`partitions`](Self::partitions), [`partition_of`](Self::partition_of) and the handle's producers
/// keep the number that it was opened with. Open the topic again to send to new partitions.
///
/// Policies, subscriptions and consumers cover all partitions, also those that are added later.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// let orders = engine.topic("orders").open_partitioned(4)?;
/// let mut consumer = orders.subscribe("billing", |builder| builder.window(100))?;
/// let sender = orders.sender().open()?;
///
/// sender.send(pelton::Message::from("order 1").key(b"customer-7"))?;
///
/// let (partition, message) = consumer.recv_message()?;
/// assert_eq!(partition, orders.partition_of(b"customer-7"));
/// message.ack();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct PartitionedTopic {
    /// Never empty.
    pub(super) partitions: Vec<Topic>,
}

impl PartitionedTopic {
    /// Returns the partitions in index order.
    #[must_use]
    pub fn partitions(&self) -> &[Topic] {
        &self.partitions
    }

    /// Returns the partition for `key`. This matches the `Murmur3_32Hash` scheme of Pulsar clients.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> usize {
        partition_of(key, self.partitions.len())
    }

    /// Calls [`Topic::update_policy`] on every partition. Each update is atomic, but not all of
    /// them together.
    ///
    /// Limits apply to each partition separately, except for rates with
    /// [`whole_topic`](crate::DispatchRate::whole_topic).
    ///
    /// # Errors
    /// Stops at the first partition that fails. Earlier partitions keep the new policy.
    pub fn update_policy(&self, update: impl FnMut(&mut Policy)) -> Result<(), Error> {
        if !self.wait_policy().may_block() {
            return Err(Action::SetPolicy(self.first_name()).would_block());
        }
        self.wait_policy()
            .block_on(self.update_policy_async(update))
    }

    /// The async form of [`PartitionedTopic::update_policy`].
    ///
    /// # Errors
    /// Same as [`PartitionedTopic::update_policy`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the partitions that it has reached keep the new policy.
    pub async fn update_policy_async(
        &self,
        mut update: impl FnMut(&mut Policy),
    ) -> Result<(), Error> {
        let mut index = 0;
        while let Some(topic) = self.partition(index).await {
            topic.update_policy_async(&mut update).await?;
            index += 1;
        }
        Ok(())
    }

    /// Calls [`Topic::set_id_window`] on every partition.
    ///
    /// # Errors
    /// Returns the first error. Other partitions may have the new window.
    pub fn set_id_window(&self, time: Duration, ids: u32) -> Result<(), Error> {
        let action = Action::SetPolicy(self.first_name());
        self.wait_policy()
            .call(action, || self.begin_set_id_window(time, ids))
    }

    /// The non-blocking form of [`PartitionedTopic::set_id_window`].
    pub fn begin_set_id_window(&self, time: Duration, ids: u32) -> Pending<Result<(), Error>> {
        self.begin_each(move |topic| topic.begin_set_id_window(time, ids))
    }

    /// Calls [`Topic::create_subscription`] on every partition.
    ///
    /// # Errors
    /// Returns the error of the first partition that fails. The others keep the subscription.
    pub fn create_subscription(
        &self,
        subscription: &str,
        initial: InitialPosition,
    ) -> Result<(), Error> {
        self.wait_policy().call(self.subscribing(subscription), || {
            self.begin_create_subscription(subscription, initial)
        })
    }

    /// The non-blocking form of [`PartitionedTopic::create_subscription`].
    pub fn begin_create_subscription(
        &self,
        subscription: &str,
        initial: InitialPosition,
    ) -> Pending<Result<(), Error>> {
        let name = subscription.to_owned();
        self.begin_each(move |topic| topic.begin_create_subscription(&name, initial))
    }

    /// Sends a request to every partition, even if the result is dropped. Those of the handle get
    /// theirs before this returns, so that they precede later sends.
    pub(super) fn begin_each<E: Send + 'static>(
        &self,
        begin: impl Fn(&Topic) -> Pending<Result<(), E>> + Send + 'static,
    ) -> Pending<Result<(), E>> {
        let (all, begun) = (
            self.clone(),
            Vec::from_iter(self.partitions.iter().map(&begin)),
        );
        Pending::of_future(self.wait_policy(), async move {
            let (mut index, mut result) = (begun.len() as u32, Ok(()));
            for request in begun {
                let answer = request.await;
                result = result.and(answer);
            }
            result?;
            while let Some(topic) = all.partition(index).await {
                begin(&topic).await?;
                index += 1;
            }
            Ok(())
        })
        .complete_on_drop()
    }

    /// Returns a partition, also one that was added after the handle was opened.
    ///
    /// A change to all partitions looks for each only after it has changed the previous ones, and
    /// the call that adds one reads the others afterwards. So at least one sees the other's change.
    pub(super) async fn partition(&self, index: u32) -> Option<Topic> {
        if let Some(topic) = self.partitions.get(index as usize) {
            return Some(topic.clone());
        }
        let (shards, name) = (self.first().shards(), partition::name(self.name(), index));
        let shard = shards.owner_of(&name);
        let found = shards.request(shard, ShardCall::find_topic(name), Result::ok);
        let found = found.await?;
        let inner = self.context_of(index, found.id, found.durability);
        Some(Topic { inner })
    }

    pub(super) fn context_of(
        &self,
        index: u32,
        id: TopicId,
        durability: Durability,
    ) -> Arc<TopicContext> {
        let name = partition::name(self.name(), index);
        TopicContext::new(name, id, durability, self.first().engine.clone())
    }

    pub(super) fn first(&self) -> &TopicContext {
        &self.partitions[0].inner
    }

    pub(super) fn first_name(&self) -> String {
        self.first().name.clone()
    }

    /// Returns the topic's name, without the suffix of a partition.
    #[must_use]
    pub fn name(&self) -> &str {
        let parsed = partition::parse(&self.first().name);
        parsed.expect("the name of a partition").0
    }

    pub(super) fn wait_policy(&self) -> WaitPolicy {
        self.first().wait_policy()
    }

    pub(super) fn subscribing(&self, subscription: &str) -> Action {
        Action::Subscribe(self.first_name(), subscription.to_owned())
    }
}
