//! Reading and changing a topic's policy.

use std::convert::identity;
use std::time::Duration;

use crate::context::TopicContext;
use pelton_shard::broker::update;

use super::Topic;
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::port::{IdWindow, ShardCall, TopicOp, nanos};
use crate::{Policy, ignored};

impl Topic {
    /// Returns the policy of the topic, or of its first partition. Blocks for the shard's reply.
    ///
    /// # Errors
    /// Fails if the topic was deleted.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// assert_eq!(topic.policy()?, pelton::Policy::default());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn policy(&self) -> Result<Policy, Error> {
        self.call(Action::LookUp, || self.begin_policy())
    }

    /// The non-blocking form of [`Topic::policy`].
    pub fn begin_policy(&self) -> Pending<Result<Policy, Error>> {
        let (first, action) = (self.context(), Action::LookUp(self.name().to_owned()));
        first.request(ShardCall::policy(first.id), move |result| {
            result.map_err(|it| action.failed(it))
        })
    }

    /// Changes part of the topic's policy, and returns the result. Blocks until it is durable.
    ///
    /// The update is atomic. If the policy changes while `update` runs, `update` is called again
    /// with the new one, so it should have no other effects.
    ///
    /// Partitions are updated one after the other, and the result is the policy of the first. Limits apply to
    /// each separately, except for rates with [`whole_topic`](crate::DispatchRate::whole_topic).
    ///
    /// # Errors
    /// Fails if a new value is invalid or would have no effect, or the policy cannot be stored. The previous policy then stays in
    /// effect.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// use pelton::policy::DispatchRate;
    ///
    /// let rate = DispatchRate::messages_per_second(10_000);
    /// topic.update_policy(|policy| policy.message_ttl_seconds = 60)?;
    /// topic.update_policy(|policy| policy.dispatch_rate = rate)?;
    /// assert_eq!(topic.policy()?.message_ttl_seconds, 60);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn update_policy(&self, update: impl FnMut(&mut Policy)) -> Result<Policy, Error> {
        let wait = self.all.wait_policy();
        if !wait.may_block() {
            return Err(Action::SetPolicy(self.name().to_owned()).would_block());
        }
        wait.block_on(self.update_policy_async(update))
    }

    /// The async form of [`Topic::update_policy`].
    ///
    /// # Errors
    /// Same as [`Topic::update_policy`].
    ///
    /// # Cancel safety
    /// If the future is dropped, each partition has either the whole update or none of it.
    pub async fn update_policy_async(
        &self,
        mut update: impl FnMut(&mut Policy),
    ) -> Result<Policy, Error> {
        let policy = update_partition(self.context(), &mut update).await?;
        let mut index = 1;
        while let Some(partition) = self.all.get(index).await {
            update_partition(&partition, &mut update).await?;
            index += 1;
        }
        Ok(policy)
    }

    /// Makes the topic remember the [id](crate::Message::id) of each message for the whole `time` after its first
    /// send. By default that is 10 minutes while there is room, and at least 2. Blocks until the setting is durable.
    ///
    /// The topics of a shard share a quarter of its [memory limit](crate::Builder::memory_limit) for ids, which holds
    /// 3 million by default. When that is full, the topic with the most refuses new ones with
    /// [`IdMemoryFull`](crate::error::ReceiptError::IdMemoryFull). So a time of 24 hours allows 35 ids a second.
    ///
    /// # Errors
    /// Fails if the time is zero.
    pub fn set_id_time(&self, time: Duration) -> Result<(), Error> {
        self.call(Action::SetPolicy, || self.begin_set_id_time(time))
    }

    /// The non-blocking form of [`Topic::set_id_time`].
    pub fn begin_set_id_time(&self, time: Duration) -> Pending<Result<(), Error>> {
        self.begin_id_window(time, None)
    }

    /// Like [`Topic::set_id_time`], but the topic remembers only its newest `ids`. That bounds their memory at any
    /// rate of sends. A resend after that many other ids is stored again, however soon it comes.
    ///
    /// # Errors
    /// Fails if either limit is zero, or the shard has no memory for that many ids.
    pub fn set_id_window(&self, time: Duration, ids: u32) -> Result<(), Error> {
        self.call(Action::SetPolicy, || self.begin_set_id_window(time, ids))
    }

    /// The non-blocking form of [`Topic::set_id_window`].
    pub fn begin_set_id_window(&self, time: Duration, ids: u32) -> Pending<Result<(), Error>> {
        self.begin_id_window(time, Some(ids))
    }

    fn begin_id_window(&self, time: Duration, ids: Option<u32>) -> Pending<Result<(), Error>> {
        let millis = Some(nanos(time).div_ceil(1_000_000));
        let window = update!(IdWindow {
            millis,
            ids,
            ..IdWindow::default()
        });
        self.begin_op(Action::SetPolicy, move || TopicOp::SetIdWindow(window))
    }
}

async fn update_partition(
    partition: &TopicContext,
    mut update: impl FnMut(&mut Policy),
) -> Result<Policy, Error> {
    let topic = partition.id;
    let to_error = |failure| Action::SetPolicy(partition.name.clone()).failed(failure);
    let read = partition.request(ShardCall::policy(topic), identity);
    let mut expected = read.await.map_err(to_error)?;
    loop {
        let mut updated = expected.clone();
        update(&mut updated);
        if let Err(why) = ignored::check_policy(partition.durability, &expected, &updated) {
            let topic = partition.name.clone();
            return Err(Action::SetPolicy(topic).invalid_policy(why));
        }
        let call = ShardCall::replace_policy(topic, expected, updated.clone());
        match partition.request(call, identity).await.map_err(to_error)? {
            Some(current) => expected = current,
            None => return Ok(updated),
        }
    }
}
