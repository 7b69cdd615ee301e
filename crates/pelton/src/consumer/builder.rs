//! Consumer and subscription configuration.

mod conflicts;
mod partitions;
mod pool;

use std::sync::Arc;
use std::time::Duration;

use super::Consumer;
use super::deliveries::acks::{AckOptions, Acker, OnDrop};
use super::receive::pacer::Pacer;
use super::receive::stop_link::StopLink;
use super::receive::ticket::Ticket;
use super::receive::window::Window;
use super::stages::handler::{HandlerDelivery, HandlerGuard, wrap};
use super::stages::numbering::Numbering;
use super::stages::outbox::Outbox;
use crate::context::TopicContext;
use crate::coop::Coop;
use crate::error::{Action, Error, ErrorKind};
use crate::partitions::Partitions;
use crate::pending::Pending;
use crate::port::{
    Account, AttemptLimit, ConsumerId, ConsumerSignal, Delays, Granter, KeepNewest, KeyShared,
    NewPool, OnDelay, OnGap, Ports, ShardCall, Subscribe, UnattachedConsumer, nanos,
};
use crate::stop::Stop;
use crate::wait::Waiter;
use crate::{
    Backoff, DispatchRate, Durability, InitialPosition, KeyRange, SubscriptionKind, Verdict,
};

/// The maximum value of [`SubscribeBuilder::window`].
pub const WINDOW_MESSAGES_MAX: u32 = 1 << 20;

/// The default window size.
const WINDOW_MESSAGES: u32 = 1_000;

/// Configures and opens a [`Consumer`] or a handler. Created by
/// [`Topic::subscribe`](crate::Topic::subscribe).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct SubscribeBuilder {
    whole: Partitions,
    /// The first of those partitions.
    topic: Arc<TopicContext>,
    subscription: String,
    kind: SubscriptionKind,
    initial: Option<InitialPosition>,
    read_compacted: bool,
    durable: bool,
    name: String,
    window: u32,
    auto: bool,
    on_drop: Option<OnDrop>,
    stops: Vec<Stop>,
    priority_level: i32,
    key_shared: KeyShared,
    delays: Delays,
    ignores_delays: bool,
    is_exactly_once: bool,
    is_handler: bool,
    is_pool: bool,
    /// Whether it is the pool of [`Workers`](crate::workers::Workers).
    runs_jobs: bool,
    attempts: AttemptLimit,
    key_concurrency: Option<u32>,
    key_rate: Option<DispatchRate>,
    /// Whether `kind` was given. The default differs for a pool.
    has_kind: bool,
    keep_newest: Option<KeepNewest>,
    /// Whether an ack timeout was given. That in `delays` is 0 both without one and for an invalid one.
    has_ack_timeout: bool,
    has_histograms: bool,
}

impl SubscribeBuilder {
    pub(crate) fn new(whole: Partitions, subscription: String) -> SubscribeBuilder {
        SubscribeBuilder {
            topic: Arc::clone(whole.first()),
            whole,
            subscription,
            kind: SubscriptionKind::Exclusive,
            initial: None,
            read_compacted: false,
            durable: true,
            name: String::new(),
            window: WINDOW_MESSAGES,
            auto: true,
            on_drop: None,
            stops: Vec::new(),
            priority_level: 0,
            key_shared: KeyShared::default(),
            delays: Delays::default(),
            ignores_delays: false,
            is_exactly_once: false,
            is_handler: false,
            is_pool: false,
            runs_jobs: false,
            attempts: AttemptLimit::Policy,
            key_concurrency: None,
            key_rate: None,
            has_kind: false,
            keep_newest: None,
            has_ack_timeout: false,
            has_histograms: false,
        }
    }

    /// Sets how entries are distributed among consumers. The default is
    /// [`SubscriptionKind::Exclusive`], or `Shared` for a [pool](SubscribeBuilder::open_shared).
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// use pelton::SubscriptionKind;
    ///
    /// // An Exclusive subscription has one consumer.
    /// let only = topic.subscribe("billing").open()?;
    /// assert!(topic.subscribe("billing").open().is_err());
    ///
    /// // A Shared one divides its messages among any number.
    /// let workers = topic.subscribe("workers").kind(SubscriptionKind::Shared);
    /// let (first, second) = (workers.clone().open()?, workers.open()?);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn kind(mut self, kind: SubscriptionKind) -> SubscribeBuilder {
        (self.kind, self.has_kind) = (kind, true);
        self
    }

    /// Sets where a new subscription starts. The default is [`InitialPosition::Earliest`], the oldest
    /// message that the topic keeps. A [non-durable](SubscribeBuilder::non_durable) one starts at the oldest
    /// message that still waits for its first subscriber, or else at the end.
    ///
    /// Opening fails with [`ErrorKind::Gap`] if entries from there on were removed. An existing
    /// subscription resumes from its cursor; use [`Topic::seek`](crate::Topic::seek) to move it.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::InitialPosition;
    ///
    /// producer.send("order 1")?.wait()?;
    /// let mut billing = topic.subscribe("billing").open()?;
    /// let mut screen = topic.subscribe("screen").initial(InitialPosition::Latest).open()?;
    /// producer.send("order 2")?.wait()?;
    ///
    /// assert_eq!(billing.recv_message()?.payload(), b"order 1");
    /// assert_eq!(screen.recv_message()?.payload(), b"order 2");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn initial(mut self, initial: InitialPosition) -> SubscribeBuilder {
        self.initial = Some(initial);
        self
    }

    /// Starts with the latest value of each key, and continues with the messages that are sent later.
    /// The topic needs [compaction](crate::Topic::set_compaction); without it, nothing is skipped.
    ///
    /// The subscription skips superseded messages when its first consumer attaches, and after a seek.
    /// That counts as acking them. A new one starts at [`InitialPosition::Earliest`] by default, even
    /// if it is non-durable.
    ///
    /// Opening fails on a non-persistent topic, and unless the subscription is Exclusive or Failover.
    /// Either all of its consumers set this or none.
    ///
    /// With `keep_newest`, that limit counts only the messages that follow the view. A subscription
    /// that reaches it, or falls behind on a memory topic whose memory runs out, also drops the
    /// view's unacked values and counts them as missed. Seek to `Earliest` to get them again.
    pub fn read_compacted(mut self) -> SubscribeBuilder {
        self.read_compacted = true;
        self
    }

    /// Makes a new subscription non-durable.
    ///
    /// It exists only in memory and is deleted with its last consumer. It keeps no entries that others
    /// have released, so a receive fails with [`Gap`](crate::RecvError::Gap) if it falls too far behind.
    pub fn non_durable(mut self) -> SubscribeBuilder {
        self.durable = false;
        self
    }

    /// Sets the consumer's name in statistics. It is empty by default.
    pub fn name(mut self, name: impl Into<String>) -> SubscribeBuilder {
        self.name = name.into();
        self
    }

    /// Sets the maximum number of messages granted but not yet received. The default is 1,000.
    ///
    /// The value must be from 1 to [`WINDOW_MESSAGES_MAX`]. The consumer's queue grows as needed, up
    /// to a slot for each message of the window. Each partition has a window of this size.
    pub fn window(mut self, messages: u32) -> SubscribeBuilder {
        self.window = messages;
        self
    }

    /// Disables automatic grants. The consumer receives nothing until you call [`Consumer::grant`].
    /// It does not apply to a [handler](SubscribeBuilder::handler).
    pub fn manual_permits(mut self) -> SubscribeBuilder {
        self.auto = false;
        self
    }

    /// Sets the action for deliveries that are dropped unsettled. The default is [`OnDrop::Nack`].
    pub fn on_drop(mut self, on_drop: OnDrop) -> SubscribeBuilder {
        self.on_drop = Some(on_drop);
        self
    }

    /// Lets `stop` end the receives of this consumer, pool or stage. From then on they return
    /// [`RecvError::Stopped`](crate::error::RecvError::Stopped), also those that are waiting, and
    /// iterators and streams end.
    ///
    /// Messages that were received before can still be settled, and [`Consumer::close`] stores
    /// their acks. Those that are only prefetched use no attempt, and go to another consumer once
    /// this one is closed.
    ///
    /// If this is called with several signals, any of them ends the receives. A
    /// [handler](SubscribeBuilder::handler) does not open with one.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// let stop = pelton::workers::Stop::new();
    /// let mut consumer = topic.subscribe("billing").stop_on(&stop).open()?;
    /// topic.producer().open()?.send_batch(["a", "b", "c"])?;
    ///
    /// for message in consumer.messages() {
    ///     stop.stop(); // usually on another thread
    ///     message?.ack();
    /// }
    /// consumer.close()?;
    /// assert_eq!(topic.subscribe("billing").open()?.recv_message()?.payload(), b"b");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn stop_on(mut self, stop: &Stop) -> SubscribeBuilder {
        self.stops.push(stop.clone());
        self
    }

    /// Sets the delays before the retries of an entry that this consumer nacks or drops. The delay starts at
    /// `initial` and doubles with each nack, up to `max`. Both are rounded up to milliseconds.
    /// `max` also caps the first delay, so if `initial` exceeds it, every delay is `max`. If either is
    /// zero, there is no delay.
    ///
    /// It replaces the [policy's](crate::Policy::redelivery_backoff). Without either, the first retry is
    /// immediate, and later ones wait 100 ms, doubling to a minute. An ordered subscription, or the key,
    /// [waits for the retry](crate::Delivery::nack).
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// use std::time::Duration;
    ///
    /// let consumer = topic
    ///     .subscribe("billing")
    ///     .redelivery_backoff(Duration::from_millis(100), Duration::from_secs(60))
    ///     .open()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn redelivery_backoff(mut self, initial: Duration, max: Duration) -> SubscribeBuilder {
        self.delays.redelivery = Some(Backoff {
            initial_ms: nanos(initial).div_ceil(1_000_000),
            multiplier: 2.0,
            max_ms: nanos(max).div_ceil(1_000_000),
        });
        self
    }

    /// Makes an entry a [dead letter](crate::policy#dead-letters) once it has been delivered this many times
    /// without an ack. It must not be zero, and a non-persistent topic refuses it.
    ///
    /// The limit replaces those of [`Policy::dead_letter`](crate::Policy::dead_letter) for this
    /// consumer. It is not stored, and does not affect other subscriptions.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// let mut consumer = topic.subscribe("billing").attempts(2).open()?;
    /// let mut dead = engine.topic("orders-billing-DLQ").open()?.subscribe("dlq").open()?;
    ///
    /// topic.producer().open()?.send("order 1")?;
    /// consumer.recv_message()?.nack();
    /// consumer.recv_message()?.nack();
    /// assert_eq!(dead.recv_message()?.payload(), b"order 1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "max_deliveries")]
    pub fn attempts(mut self, attempts: u32) -> SubscribeBuilder {
        self.attempts = AttemptLimit::Own(attempts);
        self
    }

    /// Makes it deliver delayed entries at once, as a reader does.
    pub(super) fn ignore_delays(mut self) -> SubscribeBuilder {
        self.ignores_delays = true;
        self
    }

    /// Nacks a delivery that is not settled within `timeout` of its receive, so that the job of a worker
    /// that hangs goes to another. Time in the window does not count. Use
    /// [`Delivery::extend_ack_timeout`](crate::Delivery::extend_ack_timeout) for a job that takes longer.
    ///
    /// A timeout counts towards the [dead-letter](crate::policy#dead-letters) limits. A late ack still completes
    /// the entry, but a late nack or drop is ignored. If the consumer has stopped receiving, the others
    /// also get what it has prefetched, and its keys or its active role, until it receives again.
    ///
    /// The timeout must not be zero. It is rounded up to milliseconds and capped at about 49 days. On an
    /// ordered subscription it [rewinds](crate::Delivery::nack) as any nack does, and cumulative acks
    /// fail. Handlers and stages cannot have one.
    ///
    /// Each receive of a [`Consumer`] with a timeout notifies the shard, which makes it slower. In
    /// a batch, the time counts from the receive of each message. While an atomic write waits, no
    /// delivery of its inputs' consumers times out, and each has its whole time again afterwards.
    ///
    /// A `Consumer` has stopped receiving if a delivery times out and it has received no later one
    /// within the last half of the timeout. It has also stopped if it leaves its window untouched
    /// for a whole timeout while the subscription has another consumer; that time doubles with each
    /// such stall. It then gets no new entries, and the subscription leaves the fast path. It loses
    /// its keys or its active role only if it holds nothing else, and never loses fixed key ranges.
    pub fn ack_timeout(mut self, timeout: Duration) -> SubscribeBuilder {
        let ms = u32::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX);
        (self.has_ack_timeout, self.delays.ack_timeout_ms) = (true, ms);
        self
    }

    /// Makes the subscription lossy: it keeps the topic's newest `messages` and drops older ones, so its
    /// backlog does not hold up the topic's producers. Other subscriptions lose nothing. The next message
    /// tells how many were [missed](crate::Entry::missed).
    ///
    /// A batch is kept whole, and dropping can lag by up to 100 ms, so a consumer may get more. If a
    /// shard's lossy backlogs exceed their share of its memory, the largest gets fewer. Backlog quotas do
    /// not apply.
    ///
    /// The limit must not be zero. It is stored with the subscription, and stays when a consumer attaches
    /// without one. The first consumer to attach can change it, and `u64::MAX` removes it.
    ///
    /// A stalled consumer keeps what it has prefetched in memory, about 1 MiB at most. Its next
    /// receive skips the entries that have been dropped, and waits for the newest. A `try_recv`
    /// cannot wait, so it finds nothing once, and the next poll gets messages that can be as old as
    /// the pause between two polls plus 100 ms. A handler gets all that it has prefetched.
    ///
    /// The statistic `evicted_messages` can exceed the sum of the missed messages, because it also
    /// counts dropped ones that were received but not acked. When memory runs out, the topic's
    /// newest message counts with its [framed](crate::Message::framed_bytes) bytes plus 32.
    ///
    /// A non-persistent topic has no backlog and refuses this option, so use a memory topic.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("prices").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// let mut consumer = topic.subscribe("screen").keep_newest(2).open()?;
    /// for price in ["101", "102", "103", "104", "105"] {
    ///     producer.send(price)?;
    /// }
    /// # producer.flush()?;
    /// # topic.subscriptions()?;
    ///
    /// // Some time later:
    /// let message = consumer.recv_message()?;
    /// assert_eq!((message.missed(), message.payload()), (3, &b"104"[..]));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn keep_newest(mut self, messages: u64) -> SubscribeBuilder {
        self.keep_newest.get_or_insert(KeepNewest::ALL).messages = messages;
        self
    }

    /// Like [`SubscribeBuilder::keep_newest`], for the [framed](crate::Message::framed_bytes) bytes of the
    /// messages. With both, the smaller limit applies. A consumer that sets either replaces both.
    pub fn keep_newest_bytes(mut self, bytes: u64) -> SubscribeBuilder {
        self.keep_newest.get_or_insert(KeepNewest::ALL).bytes = bytes;
        self
    }

    /// Gives the subscription latency histograms of its own, which the
    /// [metrics](crate::Engine::metrics), `pelton top` and `pelton topics stats --json` show.
    /// Otherwise its latencies are mixed with all others of its shard.
    ///
    /// They cover all of its consumers from now on, and last until it is deleted or the engine
    /// stops. Each partition has its own, of about 90 KiB.
    ///
    /// The subscription is sampled independently of the other topics on its shard, and its
    /// histograms follow it to another shard.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// let consumer = topic.subscribe("router").latency_histograms().open()?;
    /// let page = engine.metrics()?.to_prometheus();
    /// assert!(page.contains("pelton_subscription_end_to_end_seconds_bucket"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn latency_histograms(mut self) -> SubscribeBuilder {
        self.has_histograms = true;
        self
    }

    /// Sets the consumer's priority level. Lower levels take precedence; the default is 0.
    ///
    /// A Shared subscription dispatches to a level only while no consumer of a lower level can
    /// accept an entry. A Failover subscription elects its active consumer from the lowest level.
    ///
    /// If the active Failover consumer leaves and one of the same name returns, it cannot displace
    /// the new active consumer for 1 s. Each further departure within a minute doubles that, up to
    /// 30 s.
    pub fn priority_level(mut self, level: i32) -> SubscribeBuilder {
        self.priority_level = level;
        self
    }

    /// Limits the consumer to entries whose [key hashes](crate::key_hash) are in these ranges. The effect
    /// depends on the subscription:
    ///
    /// - **KeyShared:** the consumer owns the ranges, and entries outside those of all consumers wait.
    ///   Either all consumers of a subscription set ranges, or none do. Opening fails with
    ///   [`ErrorKind::Conflict`] if ranges overlap, or if one ends before it starts.
    /// - **Exclusive and [non-durable](SubscribeBuilder::non_durable):** the ranges are a filter. Other
    ///   entries are skipped, and do not count as [missed](crate::Entry::missed). Ranges may overlap, and one
    ///   that ends before it starts matches nothing.
    /// - **Shared, Failover or durable Exclusive:** opening fails, because a filter would take the other keys
    ///   from the subscription's other or later consumers too.
    ///
    /// Entries without a key are spread over all hashes. An empty list is the same as not calling this.
    pub fn key_ranges(mut self, ranges: impl IntoIterator<Item = KeyRange>) -> SubscribeBuilder {
        self.key_shared.ranges = ranges.into_iter().collect();
        self
    }

    /// Relaxes per-key ordering on a KeyShared subscription.
    ///
    /// When a key moves to another consumer, dispatch does not wait for the previous consumer's
    /// acks.
    pub fn allow_out_of_order_delivery(mut self) -> SubscribeBuilder {
        self.key_shared.allow_out_of_order_delivery = true;
        self
    }

    /// Opens the consumer. Blocks until it is attached and a new subscription is durable.
    ///
    /// # Errors
    /// Fails if the options are invalid, or conflict with the subscription's other consumers.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// let consumer = topic.subscribe("billing").name("worker-1").window(100).open()?;
    /// assert_eq!((consumer.subscription(), consumer.permits()), ("billing", 100));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(self) -> Result<Consumer, Error> {
        let action = self.action();
        self.topic.wait_policy().call(action, || self.begin())
    }

    /// The non-blocking form of [`SubscribeBuilder::open`].
    pub fn begin(self) -> Pending<Result<Consumer, Error>> {
        match self.whole.can_grow() {
            true => self.begin_round_robin(),
            false => self.begin_as("a consumer", |consumer| consumer),
        }
    }

    /// Like [`SubscribeBuilder::begin`], for a type that wraps the consumer of one partition. `call` names it.
    pub(super) fn begin_as<T: 'static>(
        self,
        call: &str,
        convert: fn(Consumer) -> T,
    ) -> Pending<Result<T, Error>> {
        if let Err(error) = self.whole.only(call).and_then(|_| self.check()) {
            return Pending::ready(Err(error));
        }
        // Every entry costs at least one permit, so a ring as large as the window never overflows.
        let runs = self.window as usize;
        let window = self.new_window();
        let (unattached, mut account, ports) =
            UnattachedConsumer::new(runs, window.initial_permits(0));
        account.accept_leases();
        if !window.is_manual() {
            account.set_window(self.window);
        }
        self.subscribe(account, ports, None, move |builder, id| {
            convert(builder.into_consumer(unattached, id))
        })
    }

    fn new_window(&self) -> Window {
        Window::new(self.window, self.auto || self.is_exactly_once)
    }

    fn into_consumer(self, queue: UnattachedConsumer, id: ConsumerId) -> Consumer {
        let shards = self.topic.shards();
        let handle = queue.attach(id, shards.clone());
        Consumer {
            pacer: Pacer::new(),
            ticket: Ticket::NONE,
            is_reader: false,
            partitions: None,
            acker: Acker::new(&handle, shards, (&self.topic.name, self.ack_options())),
            stop_link: StopLink::new(&self.stops, &self.whole, &handle),
            handle,
            window: self.new_window(),
            current: None,
            taken: 0,
            singles_end: 0,
            converter: Default::default(),
            screen: Default::default(),
            batch: Default::default(),
            key_check: super::KeyCheck::new(self.kind),
            waiter: Waiter::new(shards.wait_policy()),
            coop: Coop::new(&self.topic.engine.clock),
            topic: self.topic,
            subscription: self.subscription,
            is_ordered: self.kind.is_single() && !self.has_ack_timeout,
            name: self.name,
        }
    }

    /// Attaches a closure that is called for each entry on the shard's own thread.
    ///
    /// This avoids the queue and thread switch of a [`Consumer`]. Permits are replenished
    /// automatically. The call blocks until the handler is attached, and it stays attached until
    /// the guard is dropped.
    ///
    /// The handler **must not block**, because that stalls every topic on its shard. Blocking calls
    /// of this crate return `WouldBlock` inside it. If it panics, it is detached and its entries
    /// are redelivered.
    ///
    /// The panic hook runs on the shard's thread. After a clean shutdown, or after the guard is
    /// dropped, forwarded outputs repeat only if a destination was blocked while an entry's outputs
    /// were partly stored. Outputs that wait for their destination are outside the memory limit.
    ///
    /// # Errors
    /// Same as [`SubscribeBuilder::open`]. A handler runs on one shard, so it needs
    /// [one partition](crate::Topic#partitions).
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::Verdict;
    ///
    /// let archive = engine.topic("archive").open()?;
    /// let mut archived = archive.subscribe("audit").open()?;
    /// let mut forwarder = archive.forwarder()?;
    ///
    /// let _guard = topic.subscribe("copy").handler(move |entry| {
    ///     match entry.forward_entry(&mut forwarder) {
    ///         Ok(()) => Verdict::Ack,
    ///         Err(_) => Verdict::Reject,
    ///     }
    /// })?;
    ///
    /// producer.send("order 1")?;
    /// assert_eq!(archived.recv_message()?.payload(), b"order 1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn handler(
        self,
        handler: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static,
    ) -> Result<HandlerGuard, Error> {
        let action = self.action();
        self.topic
            .wait_policy()
            .call(action, || self.begin_handler(handler))
    }

    /// The non-blocking form of [`SubscribeBuilder::handler`].
    pub fn begin_handler(
        mut self,
        handler: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static,
    ) -> Pending<Result<HandlerGuard, Error>> {
        self.is_handler = true;
        if let Err(error) = self.whole.only("a handler").and_then(|_| self.check()) {
            return Pending::ready(Err(error));
        }
        let signal = Arc::new(ConsumerSignal::new());
        let (mut granter, mut account) = Granter::pair();
        account.accept_removals();
        let _no_shard_to_notify = granter.grant(self.window);
        let numbering =
            || Numbering::new(&self.topic.name, &self.subscription, self.topic.durability);
        let numbering = self.is_exactly_once.then(numbering);
        let outbox = Outbox::new(Arc::clone(&signal), self.topic.durability, numbering);
        let (handler, error) = wrap(handler, &self.topic, &self.subscription, outbox);
        let ports = Ports::Handler {
            handler,
            granter,
            rewinds: self.rewinds(),
            signal: Arc::clone(&signal),
        };
        self.subscribe(account, ports, None, |builder, id| {
            HandlerGuard::new(builder.whole, builder.subscription, id, signal, error)
        })
    }

    fn ack_options(&self) -> AckOptions {
        AckOptions {
            on_drop: match self.is_exactly_once {
                true => OnDrop::Keep,
                false => self.on_drop.unwrap_or_default(),
            },
            rewinds: self.rewinds(),
            is_keyed: self.kind == SubscriptionKind::KeyShared,
            timeout_ms: self.delays.ack_timeout_ms,
            is_stored: self.durable && self.topic.durability.is_stored(),
            source: (self.durable && !self.kind.is_single()).then_some(self.topic.id),
        }
    }

    fn has_attempts(&self) -> bool {
        matches!(self.attempts, AttemptLimit::Own(_))
    }

    /// Returns whether a nack takes back the prefetched entries that would overtake the retry.
    fn rewinds(&self) -> bool {
        self.key_shared.is_ordered(self.kind)
            && !self.is_pool
            && self.topic.durability != Durability::NonPersistent
    }

    fn on_delay(&self) -> OnDelay {
        // In a compacted view, a delayed value would replace a newer one.
        if self.ignores_delays || self.read_compacted {
            OnDelay::Ignore
        } else if self.is_exactly_once {
            OnDelay::Wait
        } else {
            OnDelay::Overtake
        }
    }

    /// Makes opening fail unless entries arrive in order, and numbers the outputs of a handler.
    pub(super) fn for_stage(self) -> SubscribeBuilder {
        SubscribeBuilder {
            is_exactly_once: true,
            ..self
        }
    }

    pub(super) fn whole(&self) -> &Partitions {
        &self.whole
    }

    /// Returns why an entry could overtake another.
    fn reordering(&self) -> Option<&'static str> {
        if !self.kind.is_single() {
            Some(
                "a Shared or KeyShared subscription does not; use Exclusive or Failover, and \
                 partition the topic to work in parallel",
            )
        } else if self.topic.durability == Durability::NonPersistent {
            Some("those of a non-persistent topic have no position; use a memory topic")
        } else {
            let why = "an ack_timeout can give up an entry whose outputs are still being stored; remove it";
            self.has_ack_timeout.then_some(why)
        }
    }

    fn invalid(&self, why: impl std::fmt::Display) -> Error {
        self.action().error(ErrorKind::Invalid, why)
    }

    fn check(&self) -> Result<(), Error> {
        if let Some(why) = self.reordering().filter(|_| self.is_exactly_once) {
            let why = format!("an exactly-once stage must receive entries in order, but {why}");
            return Err(self.invalid(why));
        }
        if let Some(why) = self.invalid_option().or_else(|| self.invalid_key_limit()) {
            return Err(self.invalid(why));
        }
        if (1..=WINDOW_MESSAGES_MAX).contains(&self.window) {
            return Ok(());
        }
        let window = self.window;
        Err(self.invalid(format_args!(
            "invalid window {window}; use 1 to {WINDOW_MESSAGES_MAX} messages"
        )))
    }

    fn subscribe<T: 'static>(
        self,
        account: Account,
        ports: Ports,
        pool: Option<Box<NewPool>>,
        attach: impl FnOnce(SubscribeBuilder, ConsumerId) -> T + Send + 'static,
    ) -> Pending<Result<T, Error>> {
        let request = Subscribe {
            kind: self.kind,
            initial: self
                .initial
                .unwrap_or(match self.durable || self.read_compacted {
                    true => InitialPosition::Earliest,
                    false => InitialPosition::Latest,
                }),
            takes_unclaimed: self.initial.is_none() && !self.durable,
            read_compacted: self.read_compacted,
            on_gap: OnGap::Stop,
            durable: self.durable,
            consumer: self.name.clone(),
            priority_level: self.priority_level,
            key_shared: self.key_shared.clone(),
            delays: Delays {
                delivery: self.on_delay(),
                ..self.delays
            },
            attempts: match self.attempts {
                AttemptLimit::Policy if self.is_exactly_once => AttemptLimit::Unlimited,
                limit => limit,
            },
            keep_newest: self.keep_newest,
            has_histograms: self.has_histograms,
            is_embedded: true,
            pool,
            ..Subscribe::shared(self.topic.id, self.subscription.clone(), account)
        };
        let call = ShardCall::subscribe(request, ports);
        Arc::clone(&self.topic).request(call, |result| match result {
            Ok(id) => Ok(attach(self, id)),
            Err(failure) => Err(self.action().failed(failure)),
        })
    }

    pub(super) fn action(&self) -> Action {
        Action::Subscribe(self.topic.name.clone(), self.subscription.clone())
    }
}
