//! Topic handles, and operations on topics and subscriptions.

mod builder;
mod cancel;
mod compaction;
mod letters;
mod peek;
mod policy;
mod reserve;
mod steering;
mod subscriptions;

use std::sync::Arc;

use crate::consumer::position::{Cursor, End};
use crate::consumer::{LastPosition, ReaderBuilder, SubscribeBuilder};
use crate::context::TopicContext;
use crate::error::{Action, Error, ErrorKind};
use crate::ignored;
use crate::message::partition_of;
use crate::partitions::Partitions;
use crate::pending::Pending;
use crate::port::{Request, SubscriptionOp, TopicOp};
use crate::producer::{Forwarder, ProducerBuilder, SenderBuilder};
use crate::{DispatchRate, Durability, InitialPosition, SeekTo};

pub use builder::TopicBuilder;

/// A handle to a topic: an ordered log of entries, and its subscriptions.
///
/// Opened with [`Engine::topic`](crate::Engine::topic). It is cheap to clone, can be shared between
/// threads, and does not keep the engine running.
///
/// Unless the [policy](Topic::policy) sets a retention, entries are kept until every durable
/// subscription has acknowledged them. Without such a subscription they wait for one, or until a reader has
/// passed them, and sends fail with [`Unclaimed`](crate::ReceiptError::Unclaimed) once too many wait.
///
/// # Partitions
/// [`TopicBuilder::open_partitioned`] splits a topic into partitions, each an ordinary topic named
/// `<name>-partition-<n>`. Placement on shards, order, positions, windows and limits are per partition.
///
/// A call covers all partitions, also those that are added later. If one of them fails, the others may
/// have changed, and the call can be repeated. A call that needs one partition, such as a
/// [producer](Topic::producer), a [reader](Topic::reader) or anything with a position, fails with
/// [`ErrorKind::Partitioned`] if there are several. Make it on one of the [`partitions`](Topic::partitions).
///
/// A key's partition depends on their number. So that its messages stay in order, the handle and its senders
/// keep the number that it was opened with. Open the topic again to send to new partitions.
///
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// let orders = engine.topic("orders").open_partitioned(4)?;
/// let mut consumer = orders.subscribe("billing").open()?;
/// orders.sender().open()?.send(pelton::Message::from("order 1").key(b"customer-7"))?;
///
/// let message = consumer.recv_message()?;
/// assert_eq!(message.partition(), orders.partition_of(b"customer-7"));
/// message.ack();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Topic {
    all: Partitions,
    /// A handle for each partition, unless the topic is plain.
    handles: Option<Arc<[Topic]>>,
}

impl Topic {
    fn plain(context: Arc<TopicContext>) -> Topic {
        Topic {
            all: Partitions::Plain(context),
            handles: None,
        }
    }

    fn partitioned(partitions: Vec<Topic>) -> Topic {
        let contexts = partitions.iter().map(|it| Arc::clone(it.context()));
        Topic {
            all: Partitions::Numbered(contexts.collect()),
            handles: Some(partitions.into()),
        }
    }

    pub(crate) fn whole(&self) -> &Partitions {
        &self.all
    }

    /// Returns the first partition, which stands for the others only in what they share, such as the engine.
    pub(crate) fn context(&self) -> &Arc<TopicContext> {
        self.all.first()
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.all.name()
    }

    /// Returns the topic's durability.
    #[must_use]
    pub fn durability(&self) -> Durability {
        self.context().durability
    }

    /// Returns the index of the shard that currently owns the topic, or its first partition.
    #[must_use]
    pub fn shard(&self) -> usize {
        self.context().shard().index() as usize
    }

    /// Returns the [partitions](Topic#partitions) that the topic had when it was opened, in index order. A
    /// plain topic is its own only partition.
    #[must_use]
    pub fn partitions(&self) -> &[Topic] {
        self.handles
            .as_deref()
            .unwrap_or(std::slice::from_ref(self))
    }

    /// Returns the index of the partition for `key`. This matches the `Murmur3_32Hash` scheme of Pulsar clients.
    #[must_use]
    pub fn partition_of(&self, key: impl AsRef<[u8]>) -> usize {
        partition_of(key.as_ref(), self.partitions().len())
    }

    /// Returns a builder for a [`Sender`](crate::Sender), through which any thread or task can send.
    pub fn sender(&self) -> SenderBuilder {
        SenderBuilder::new(
            self.name(),
            self.partitions().iter().map(Topic::producer).collect(),
        )
    }

    /// Returns a builder for a [`Producer`](crate::Producer), which has one owner. It adds batches, claims,
    /// requests, sequence ids and exclusive access. It needs [one partition](Topic#partitions).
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
        ProducerBuilder::new(Arc::clone(self.context()))
            .refused_with(self.all.only("a producer").err())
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
        SubscribeBuilder::new(self.all.clone(), subscription.into())
    }

    /// Returns a builder for a [`Reader`](crate::Reader) that begins at `start`. It needs
    /// [one partition](Topic#partitions).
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
        ReaderBuilder::new(self.all.clone(), start)
    }

    /// Opens a [`Forwarder`], through which a handler or a stage can publish to this topic.
    ///
    /// This call blocks, so make it before attaching the handler. It needs [one partition](Topic#partitions).
    ///
    /// # Errors
    /// Same as [`ProducerBuilder::open`], except that no backlog quota keeps it from opening.
    pub fn forwarder(&self) -> Result<Forwarder, Error> {
        self.call(Action::OpenProducer, || self.begin_forwarder())
    }

    /// The non-blocking form of [`Topic::forwarder`].
    pub fn begin_forwarder(&self) -> Pending<Result<Forwarder, Error>> {
        self.all
            .begin_on_only("a forwarder", |it| Forwarder::begin(Arc::clone(it)))
    }

    /// Moves a subscription's cursor forwards or backwards. Blocks until the new position is
    /// durable.
    ///
    /// The target is an [`InitialPosition`] or a place within a batch ([`SeekTo`]). Seeking by time
    /// finds the first matching entry in log order. Only entries that the topic still retains can
    /// be replayed. Unacked messages before the target are dropped, and count as
    /// [missed](crate::ReceivedMessage::missed); [`Topic::rewind`] keeps them.
    ///
    /// Consumers and handlers stay attached. Their queued entries are discarded, acks of earlier
    /// deliveries are ignored, and permits and redelivery counts are reset. A consumer with manual
    /// permits must grant again. Concurrent seeks run one at a time.
    ///
    /// # Errors
    /// Fails if the subscription does not exist, the topic is non-persistent or the log is
    /// poisoned. The cursor is then unchanged. A target with a position needs [one partition](Topic#partitions).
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
        let cursor = Cursor::new(self.all.clone(), subscription);
        cursor.wait(|it| it.seek(to.into()))
    }

    /// The non-blocking form of [`Topic::seek`].
    pub fn begin_seek(
        &self,
        subscription: &str,
        to: impl Into<SeekTo>,
    ) -> Pending<Result<(), Error>> {
        Cursor::new(self.all.clone(), subscription).seek(to.into())
    }

    /// Delivers a subscription's messages from a [time](InitialPosition::Since) or a position on again. Unlike [`Topic::seek`], it
    /// drops nothing: earlier messages stay unacked or acked, as they were. Blocks until that is durable.
    ///
    /// Everything else is as after a seek, so all unacked messages start again without attempts.
    ///
    /// # Errors
    /// Those of [`Topic::seek`]. It fails with [`Gap`](crate::error::ErrorKind::Gap) if the topic has not kept
    /// the messages, so give it a [retention](crate::Policy::retention).
    pub fn rewind(&self, subscription: &str, to: InitialPosition) -> Result<(), Error> {
        Cursor::new(self.all.clone(), subscription).wait(|it| it.rewind(to))
    }

    /// The non-blocking form of [`Topic::rewind`].
    pub fn begin_rewind(
        &self,
        subscription: &str,
        to: InitialPosition,
    ) -> Pending<Result<(), Error>> {
        Cursor::new(self.all.clone(), subscription).rewind(to)
    }

    /// Returns the topic's last position and a subscription's progress. Blocks for the shard's
    /// reply.
    ///
    /// # Errors
    /// Fails if the subscription does not exist, or the topic has several [partitions](Topic#partitions).
    pub fn last_position(&self, subscription: &str) -> Result<LastPosition, Error> {
        let cursor = Cursor::new(self.all.clone(), subscription);
        cursor.wait(|it| it.last_position(End::Stored))
    }

    /// The non-blocking form of [`Topic::last_position`].
    pub fn begin_last_position(&self, subscription: &str) -> Pending<Result<LastPosition, Error>> {
        Cursor::new(self.all.clone(), subscription).last_position(End::Stored)
    }

    /// Permanently closes the topic to new entries. Blocks until the change is durable.
    ///
    /// The sends that have returned before this call are stored first, even past the backlog quota and the
    /// memory limit, so it never waits for a consumer.
    ///
    /// Consumers receive the remaining backlog, and get
    /// [`RecvError::EndOfTopic`](crate::RecvError::EndOfTopic) once all of it is acknowledged.
    /// Terminating a topic again has no effect. A partition that is added later is not terminated.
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
        self.call(Action::Terminate, || self.begin_terminate())
    }

    /// The non-blocking form of [`Topic::terminate`].
    pub fn begin_terminate(&self) -> Pending<Result<(), Error>> {
        self.begin_op(Action::Terminate, move || TopicOp::Terminate)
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
        let begin = || self.begin_set_subscription_dispatch_rate(subscription, rate);
        self.call(
            |topic| Action::SetRate(describe(&topic, subscription)),
            begin,
        )
    }

    /// The non-blocking form of [`Topic::set_subscription_dispatch_rate`].
    pub fn begin_set_subscription_dispatch_rate(
        &self,
        subscription: &str,
        rate: Option<DispatchRate>,
    ) -> Pending<Result<(), Error>> {
        let action = |topic: &str, name: &str| Action::SetRate(describe(topic, name));
        if let Err(why) = ignored::check(&ignored::in_rate(&rate.unwrap_or_default())) {
            return Pending::ready(Err(
                action(self.name(), subscription).error(ErrorKind::Invalid, why)
            ));
        }
        self.begin_subscription_op(subscription, action, move || SubscriptionOp::SetRate(rate))
    }

    /// Blocks for the result of `begin`. `action` is given the topic's name.
    fn call<T>(
        &self,
        action: impl FnOnce(String) -> Action,
        begin: impl FnOnce() -> Pending<Result<T, Error>>,
    ) -> Result<T, Error> {
        self.all
            .wait_policy()
            .call(action(self.name().to_owned()), begin)
    }

    /// Applies an operation to each partition.
    fn begin_op(
        &self,
        action: fn(String) -> Action,
        op: impl Fn() -> TopicOp + Send + 'static,
    ) -> Pending<Result<(), Error>> {
        self.all.begin_each(move |it| {
            let action = action(it.name.clone());
            it.command(Request::Topic(it.id, op()), move |failure| {
                action.failed(failure)
            })
        })
    }

    /// Applies an operation to a subscription on each partition. `action` is given their two names.
    fn begin_subscription_op(
        &self,
        subscription: &str,
        action: fn(&str, &str) -> Action,
        op: impl Fn() -> SubscriptionOp + Send + 'static,
    ) -> Pending<Result<(), Error>> {
        let name = subscription.to_owned();
        self.all.begin_each(move |it| {
            let action = action(&it.name, &name);
            it.command(
                Request::Subscription(it.id, name.clone(), op()),
                move |failure| action.failed(failure),
            )
        })
    }
}

fn describe(topic: &str, subscription: &str) -> String {
    format!("subscription {subscription:?} of topic {topic:?}")
}
