//! Creating and listing subscriptions.

use pelton_ordered::CompactSort;

use super::Topic;
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::port::{Request, ShardCall, SubscriptionOp};
use crate::{InitialPosition, SubscriptionStats};

impl Topic {
    /// Creates a durable subscription at `initial` without attaching a consumer, so that the topic
    /// keeps messages for it that other subscriptions have acknowledged. Blocks until it is durable.
    ///
    /// An existing subscription is left as it is.
    ///
    /// # Errors
    /// Fails if the name is invalid or belongs to a non-durable subscription, or the subscription
    /// cannot be stored.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// topic.producer().open()?.send("order 1")?.wait()?;
    ///
    /// let mut consumer = topic.subscribe("billing").open()?;
    /// assert_eq!(consumer.recv_message()?.payload(), b"order 1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn create_subscription(
        &self,
        subscription: &str,
        initial: InitialPosition,
    ) -> Result<(), Error> {
        let (topic, name) = (self.inner.name.clone(), subscription.to_owned());
        self.inner
            .wait_policy()
            .call(Action::Subscribe(topic, name), || {
                self.begin_create_subscription(subscription, initial)
            })
    }

    /// The non-blocking form of [`Topic::create_subscription`].
    pub fn begin_create_subscription(
        &self,
        subscription: &str,
        initial: InitialPosition,
    ) -> Pending<Result<(), Error>> {
        let (topic, name) = (self.inner.name.clone(), subscription.to_owned());
        let request =
            Request::Subscription(self.inner.id, name.clone(), SubscriptionOp::Create(initial));
        self.inner.command(request, |failure| {
            Action::Subscribe(topic, name).failed(failure)
        })
    }

    /// Lists the topic's subscriptions by name, including non-durable ones. Blocks for the shard's
    /// reply.
    ///
    /// # Errors
    /// Fails if the topic was deleted.
    pub fn subscriptions(&self) -> Result<Vec<SubscriptionStats>, Error> {
        let topic = self.inner.name.clone();
        self.inner
            .wait_policy()
            .call(Action::LookUp(topic), || self.begin_subscriptions())
    }

    /// The non-blocking form of [`Topic::subscriptions`].
    pub fn begin_subscriptions(&self) -> Pending<Result<Vec<SubscriptionStats>, Error>> {
        let (name, topic) = (self.inner.name.clone(), self.inner.id);
        self.inner.request(ShardCall::topic_stats(topic), |result| {
            let report = result.map_err(|failure| Action::LookUp(name).failed(failure))?;
            let mut all = report.stats.subscriptions;
            all.compact_sort_by(|a, b| a.name.cmp(&b.name));
            Ok(all)
        })
    }
}
