//! Topic handles, and operations on topics and subscriptions.

mod builder;
mod cancel;
mod compaction;
mod follower;
mod partitioned;
mod partitioned_consumer;
mod partitioned_operations;
mod partitioned_pool;
mod partitioned_producer;
mod policy;
mod reserve;
mod returns;
mod subscriptions;

use std::sync::Arc;

use crate::consumer::position::{Cursor, End};
use crate::consumer::{LastPosition, ReaderBuilder, SubscribeBuilder};
use crate::context::TopicContext;
use crate::error::{Action, Error, ErrorKind};
use crate::ignored;
use crate::pending::Pending;
use crate::port::{Request, SubscriptionOp, TopicOp};
use crate::producer::{Forwarder, ProducerBuilder, SenderBuilder};
use crate::{DispatchRate, Durability, InitialPosition, SeekTo};

pub use builder::TopicBuilder;
pub use partitioned::PartitionedTopic;
pub use partitioned_consumer::PartitionedConsumer;
pub use partitioned_producer::PartitionedProducer;
pub use returns::Letters;

/// A handle to a topic: an ordered log of entries, and its subscriptions.
///
/// Opened with [`Engine::topic`](crate::Engine::topic). It is cheap to clone, can be shared between
/// threads, and does not keep the engine running.
///
/// Unless the [policy](Topic::policy) sets a retention, entries are kept until every durable
/// subscription has acknowledged them. Without such a subscription they wait for one, or until a reader has
/// passed them, and sends fail with [`Unclaimed`](crate::ReceiptError::Unclaimed) once too many wait.
#[derive(Clone, Debug)]
pub struct Topic {
    inner: Arc<TopicContext>,
}

impl Topic {
    pub(crate) fn context(&self) -> &Arc<TopicContext> {
        &self.inner
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.inner.name
    }

    /// Returns the topic's durability.
    #[must_use]
    pub fn durability(&self) -> Durability {
        self.inner.durability
    }

    /// Returns the index of the shard that currently owns the topic.
    #[must_use]
    pub fn shard(&self) -> usize {
        self.inner.shard().index() as usize
    }

    /// Returns a builder for a [`Sender`](crate::Sender), through which any thread or task can send.
    pub fn sender(&self) -> SenderBuilder {
        SenderBuilder::new(self.name(), vec![self.producer()])
    }

    /// Returns a builder for a [`Producer`](crate::Producer), which has one owner. It adds batches, claims,
    /// requests, sequence ids and exclusive access.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// let producer = topic.producer().name("shop").open()?;
    /// assert_eq!((producer.topic(), producer.name()), ("orders", "shop"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(Arc::clone(&self.inner))
    }

    /// Returns a builder for a [`Consumer`](crate::Consumer) of `subscription`, which is created if
    /// necessary.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// // Each subscription gets every message.
    /// let mut billing = topic.subscribe("billing").open()?;
    /// let mut shipping = topic.subscribe("shipping").open()?;
    /// producer.send("order 1")?;
    ///
    /// assert_eq!(billing.recv_message()?.payload(), b"order 1");
    /// assert_eq!(shipping.recv_message()?.payload(), b"order 1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn subscribe(&self, subscription: impl Into<String>) -> SubscribeBuilder {
        SubscribeBuilder::new(Arc::clone(&self.inner), subscription.into())
    }

    /// Returns a builder for a [`Reader`](crate::Reader) that begins at `start`.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let _billing = topic.subscribe("billing").open()?;
    /// use pelton::InitialPosition;
    ///
    /// topic.producer().open()?.send("order 1")?.wait()?;
    ///
    /// // The topic still has the message, because a subscription has not acked it.
    /// let mut reader = topic.reader(InitialPosition::Earliest).open()?;
    /// assert_eq!(reader.messages().next().unwrap()?.payload(), b"order 1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn reader(&self, start: InitialPosition) -> ReaderBuilder {
        ReaderBuilder::new(Arc::clone(&self.inner), start)
    }

    /// Opens a [`Forwarder`], through which a handler or a stage can publish to this topic.
    ///
    /// This call blocks, so make it before attaching the handler.
    ///
    /// # Errors
    /// Same as [`ProducerBuilder::open`], except that no backlog quota keeps it from opening.
    pub fn forwarder(&self) -> Result<Forwarder, Error> {
        let topic = self.inner.name.clone();
        self.inner
            .wait_policy()
            .call(Action::OpenProducer(topic), || self.begin_forwarder())
    }

    /// The non-blocking form of [`Topic::forwarder`].
    pub fn begin_forwarder(&self) -> Pending<Result<Forwarder, Error>> {
        Forwarder::begin(Arc::clone(&self.inner))
    }

    /// Moves a subscription's cursor forwards or backwards. Blocks until the new position is
    /// durable.
    ///
    /// The target is an [`InitialPosition`] or a place within a batch ([`SeekTo`]). Seeking by time
    /// finds the first matching entry in log order. Only entries that the topic still retains can
    /// be replayed.
    ///
    /// Consumers and handlers stay attached. Their queued entries are discarded, acks of earlier
    /// deliveries are ignored, and permits and redelivery counts are reset. A consumer with manual
    /// permits must grant again. Concurrent seeks run one at a time.
    ///
    /// # Errors
    /// Fails if the subscription does not exist, the topic is non-persistent or the log is
    /// poisoned. The cursor is then unchanged.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::InitialPosition;
    /// use pelton::policy::Retention;
    ///
    /// // Without a retention, an acknowledged message could not be replayed.
    /// let retention = Retention { retention_time_in_minutes: 60, retention_size_in_mb: 100 };
    /// topic.update_policy(|policy| policy.retention = retention)?;
    /// producer.send("order 1")?;
    /// consumer.recv_message()?.ack();
    ///
    /// topic.seek("billing", InitialPosition::Earliest)?;
    /// assert_eq!(consumer.recv_message()?.payload(), b"order 1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn seek(&self, subscription: &str, to: impl Into<SeekTo>) -> Result<(), Error> {
        let cursor = Cursor::new(&self.inner, subscription);
        cursor.wait(|it| it.seek(to.into()))
    }

    /// The non-blocking form of [`Topic::seek`].
    pub fn begin_seek(
        &self,
        subscription: &str,
        to: impl Into<SeekTo>,
    ) -> Pending<Result<(), Error>> {
        Cursor::new(&self.inner, subscription).seek(to.into())
    }

    /// Returns the topic's last position and a subscription's progress. Blocks for the shard's
    /// reply.
    ///
    /// # Errors
    /// Fails if the subscription does not exist.
    pub fn last_position(&self, subscription: &str) -> Result<LastPosition, Error> {
        let cursor = Cursor::new(&self.inner, subscription);
        cursor.wait(|it| it.last_position(End::Stored))
    }

    /// The non-blocking form of [`Topic::last_position`].
    pub fn begin_last_position(&self, subscription: &str) -> Pending<Result<LastPosition, Error>> {
        Cursor::new(&self.inner, subscription).last_position(End::Stored)
    }

    /// Permanently closes the topic to new entries. Blocks until the change is durable.
    ///
    /// The sends that have returned before this call are stored first, even past the backlog quota and the
    /// memory limit, so it never waits for a consumer.
    ///
    /// Consumers receive the remaining backlog, and get
    /// [`RecvError::EndOfTopic`](crate::RecvError::EndOfTopic) once all of it is acknowledged.
    /// Terminating a topic again has no effect.
    ///
    /// # Errors
    /// Fails if the topic is non-persistent or deleted, or the change cannot be stored.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::error::RecvError;
    ///
    /// producer.send("order 1")?.wait()?;
    /// topic.terminate()?;
    ///
    /// consumer.recv_message()?.ack();
    /// assert!(matches!(consumer.recv_message(), Err(RecvError::EndOfTopic { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn terminate(&self) -> Result<(), Error> {
        let topic = self.inner.name.clone();
        self.inner
            .wait_policy()
            .call(Action::Terminate(topic), || self.begin_terminate())
    }

    /// The non-blocking form of [`Topic::terminate`].
    pub fn begin_terminate(&self) -> Pending<Result<(), Error>> {
        let topic = self.inner.name.clone();
        let request = Request::Topic(self.inner.id, TopicOp::Terminate);
        self.inner
            .command(request, |failure| Action::Terminate(topic).failed(failure))
    }

    /// Overrides the [policy's rate](crate::Policy::subscription_dispatch_rate) for one
    /// subscription; `None` removes the override.
    ///
    /// Blocks until the change is durable. Existing token debt carries over, and raising the rate
    /// does not cause a burst.
    ///
    /// # Errors
    /// Fails if the rate is 0, the subscription does not exist or the change cannot be stored.
    pub fn set_subscription_dispatch_rate(
        &self,
        subscription: &str,
        rate: Option<DispatchRate>,
    ) -> Result<(), Error> {
        let of = self.describe(subscription);
        self.inner.wait_policy().call(Action::SetRate(of), || {
            self.begin_set_subscription_dispatch_rate(subscription, rate)
        })
    }

    /// The non-blocking form of [`Topic::set_subscription_dispatch_rate`].
    pub fn begin_set_subscription_dispatch_rate(
        &self,
        subscription: &str,
        rate: Option<DispatchRate>,
    ) -> Pending<Result<(), Error>> {
        let of = self.describe(subscription);
        if let Err(why) = ignored::check(&ignored::in_rate(&rate.unwrap_or_default())) {
            return Pending::ready(Err(Action::SetRate(of).error(ErrorKind::Invalid, why)));
        }
        let request = Request::Subscription(
            self.inner.id,
            subscription.to_owned(),
            SubscriptionOp::SetRate(rate),
        );
        self.inner
            .command(request, |failure| Action::SetRate(of).failed(failure))
    }

    /// Pauses or resumes dispatch for a subscription. Blocks until the change is durable.
    ///
    /// Consumers stay attached, keep their permits, and can receive and acknowledge entries that
    /// were already dispatched, which is up to a [window](crate::SubscribeBuilder::window) each. To
    /// withhold those too, use a [stop](crate::SubscribeBuilder::stop_on). A pool starts no further
    /// message. A paused subscription of a non-persistent topic drops new entries.
    ///
    /// # Errors
    /// Fails if the subscription does not exist or the change cannot be stored.
    pub fn set_paused(&self, subscription: &str, paused: bool) -> Result<(), Error> {
        let of = self.describe(subscription);
        self.inner.wait_policy().call(Action::Pause(of), || {
            self.begin_set_paused(subscription, paused)
        })
    }

    /// The non-blocking form of [`Topic::set_paused`].
    pub fn begin_set_paused(&self, subscription: &str, paused: bool) -> Pending<Result<(), Error>> {
        let of = self.describe(subscription);
        let request = Request::Subscription(
            self.inner.id,
            subscription.to_owned(),
            SubscriptionOp::SetPaused(paused),
        );
        self.inner
            .command(request, |failure| Action::Pause(of).failed(failure))
    }

    fn describe(&self, subscription: &str) -> String {
        format!("subscription {subscription:?} of topic {:?}", self.name())
    }

    /// Deletes a subscription and its backlog. Blocks until the deletion is durable.
    ///
    /// # Errors
    /// Fails if the subscription does not exist or still has consumers.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// topic.unsubscribe("billing")?;
    /// assert!(topic.subscriptions()?.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn unsubscribe(&self, subscription: &str) -> Result<(), Error> {
        let (what, name) = ("subscription", subscription.to_owned());
        self.inner
            .wait_policy()
            .call(Action::Delete(what, name), || {
                self.begin_unsubscribe(subscription)
            })
    }

    /// The non-blocking form of [`Topic::unsubscribe`].
    pub fn begin_unsubscribe(&self, subscription: &str) -> Pending<Result<(), Error>> {
        let name = subscription.to_owned();
        let request = Request::Subscription(self.inner.id, name.clone(), SubscriptionOp::Delete);
        self.inner.command(request, |failure| {
            Action::Delete("subscription", name).failed(failure)
        })
    }
}
