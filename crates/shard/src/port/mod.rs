//! The interface between a shard and its clients: the library and the server's connections.
//!
//! Clients share no lock with a shard. They push into a ring, set a ready bit and ring the
//! doorbell. Results come back through a ring, a [`ReceiptPage`] or a [`ReplyFrom`].
//! [`ProducerHandle`] and [`ConsumerHandle`] implement the client side of this protocol.

use std::cell::Cell;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pelton_balance::Round;
use pelton_broker::flow::{Admission, ControlQuota, Granter};
use pelton_broker::storage::LeaseReader;
use pelton_broker::{
    Address, BrokerStats, ConsumerId, Event, HotTopic, Now, Paged, Reply, Request, RequestError,
    Run, SlowMessage,
};
use pelton_metrics::{Counter, Counters, ShardMetrics};
use pelton_rings::{
    CachePadded, Doorbell, Full, PriorityRing, ReadyWords, Sender, SlotReceiver, Urgency, Wake,
    priority_ring,
};
use pelton_sys::fork::{CloseOnFork, close_on_fork};
use pelton_sys::{Clock, Notifier};

mod consumer;
mod control;
mod held_owner;
pub mod memory;
mod overflow;
#[cfg(test)]
mod panic_tests;
mod precedence;
mod producer;
mod ready;
mod reply;
mod route;
mod signal;
mod sleepers;
pub(crate) mod warnings;

use crate::health::{Monitor, ShardHealth};
use crate::stats::{LaneLevels, LongTurn, ShardLoad, Span};
use memory::{Borrower, Budget, ClientMemory, MemoryStats, WaitQueue};
use overflow::{Overflow, overflow};

pub use pelton_broker::{Exemption, Settlement};

pub use consumer::handle::{AckCoalescer, ConsumerHandle, Popped, UnattachedConsumer};
pub use consumer::handler::{Called, Forwarding, Handle, Handler, HandlerDelivery, Verdict};
pub use consumer::pool::{Attachment, JobWatch, LeasedPool, PoolPort, WorkerSeat, WorkerSet};
pub use consumer::timing::sample_taken;
pub use control::backup::{BackupStep, Overwritten};
pub use control::call::{CallError, CallReply, ShardCall, TopicReport};
pub use control::frontend::{Frontend, FrontendFactory};
pub use control::moving::{Barrier, MoveError, MoveRecord, MoveTopic};
pub(crate) use control::stop::{StopFlag, StopRequest};
pub use held_owner::HeldOwner;
pub(crate) use overflow::{Lanes, OverflowReceiver};
pub use pelton_rings::{UserWaker, WakerSeat};
pub(crate) use pelton_rings::{WakerSet, catch_panic};
pub use precedence::{Precedence, Precedences, QuotaPass, RequestOrder};
pub use producer::handle::{ProducerHandle, ReceiptPages, ReceiptQueue, UnattachedProducer};
pub use producer::publish::{BODY_KEPT_MAX, Body, Publish, PublishExtras, Source};
pub use producer::receipt::{RECEIPTS_PER_PAGE, ReceiptPage, ReceiptState};
pub use producer::send_order::SendOrder;
pub(crate) use producer::slot_memory::UNCOUNTED_SLOTS_MAX;
pub(crate) use producer::spare_slots::SpareSlots;
pub use producer::tail_sender::Outline;
pub(crate) use ready::ReadyBits;
pub use ready::for_each_bit;
pub use reply::{NoReply, ReplyFrom, ReplyTo, block_on, reply};
pub use route::Route;
pub(crate) use signal::RUNS_WAITING_FEW;
pub use signal::{Awaited, CloseReason, ConsumerSignal, ProducerSignal, ProducerState};
pub use sleepers::Sleepers;
pub use warnings::Warnings;

/// The maximum number of producers, and of consumers, per engine. Their ready bits take 64 KiB per
/// shard.
///
/// Readers and handlers count as consumers, and forwarders as producers. A shard reserves 64 at a
/// time, and keeps those of closed handles for its own topics, so one of several shards can refuse
/// a handle before the total is reached.
pub const PORTS_MAX: usize = 131_072;

/// A shard is stalled if it has been awake for this long without a turn.
const ALIVE_NS: u64 = 1_000_000_000;

/// The result of a [`Request`].
pub type RequestResult = Result<Reply, RequestError>;

/// An item of the control lane.
#[derive(Debug)]
pub enum Control {
    /// A request for the broker. The shard overwrites any port slot in it.
    Request {
        /// The request.
        request: Request,
        /// The shard's ends of the producer or consumer to attach.
        ports: Ports,
        /// The reply channel.
        reply: ReplyTo<RequestResult>,
    },
    /// Installs a frontend on the shard's thread, replacing any previous one.
    InstallFrontend {
        /// Creates the frontend on that thread.
        factory: FrontendFactory,
        /// Receives the result of `factory`.
        reply: ReplyTo<io::Result<()>>,
    },
    /// Requests the shard's load since the previous such request.
    Load {
        /// The current balancing round.
        round: Round,
        /// Whether the memory topics refuse all further sends, unless the reply has
        /// [`has_memory_messages`](ShardLoad::has_memory_messages). The shard can then stop without a loss.
        closes_idle_memory: bool,
        /// The reply channel.
        reply: ReplyTo<ShardLoad>,
    },
    /// Reports a topic whose load no migration can relieve.
    Hot {
        /// The topic name.
        topic: String,
        /// The topic's load.
        hot: HotTopic,
    },
    /// Requests the shard's memory by use, with that of its first few topics.
    Memory(ReplyTo<Paged<MemoryStats>>),
    /// Requests the contents of the flight recorder.
    Trace {
        /// Memory for the copy, so that the shard need not allocate it.
        spare: Vec<Span>,
        /// Receives the spans in no order and with repeats, and the slow messages. It is `None` if
        /// the recorder is off.
        reply: ReplyTo<Option<(Vec<Span>, Vec<SlowMessage>)>>,
    },
    /// Migrates a topic to another shard.
    Move(MoveTopic),
    /// A step of a backup, sent only by [`crate::Backups`].
    Backup(BackupStep),
    /// A migration barrier, sent only by shards.
    Barrier(Barrier),
    /// Requests statistics with the first page of topics, and fills `spare` with the metrics since the
    /// shard started. [`ShardHandle::stats`] and [`ShardHandle::scrape`] add the other topics.
    Stats {
        /// Empty metrics.
        spare: Box<ShardMetrics>,
        /// Whether consumers that are behind stay on the fast path, at the cost of less exact figures.
        is_scrape: bool,
        /// The reply channel.
        reply: ReplyTo<Paged<ShardStats>>,
    },
}

impl Control {
    /// Returns the topic or port that the item follows to another shard.
    pub(crate) fn address(&self) -> Address<'_> {
        match self {
            Control::Request { request, .. } => request.address(),
            Control::Move(request) => Address::Named(&request.topic),
            Control::InstallFrontend { .. }
            | Control::Load { .. }
            | Control::Hot { .. }
            | Control::Memory(_)
            | Control::Trace { .. }
            | Control::Backup(_)
            | Control::Barrier(_)
            | Control::Stats { .. } => Address::Shard,
        }
    }

    /// Returns the number by which later sends wait for this request, if they do.
    pub(crate) fn precedence_number(&self) -> Option<u64> {
        match self {
            Control::Request { reply, .. } => reply.precedence().number(),
            _ => None,
        }
    }

    /// Makes a request hold `precedence` until it is answered, in place of the one that it held.
    pub fn set_precedence(&mut self, precedence: Precedence) {
        if let Control::Request { reply, .. } = self {
            reply.set_precedence(precedence);
        }
    }

    /// Wraps a request for the broker, and returns the receiver of its reply.
    #[must_use]
    pub fn request(request: Request, ports: Ports) -> (Control, ReplyFrom<RequestResult>) {
        let (reply, receiver) = reply();
        (
            Control::Request {
                request,
                ports,
                reply,
            },
            receiver,
        )
    }
}

/// The shard's ends of a new producer or consumer.
pub enum Ports {
    /// The request attaches nothing.
    None,
    /// For `OpenProducer`: a [`ProducerHandle`].
    Producer {
        /// The published entries.
        ring: SlotReceiver<Publish>,
        /// Its state and wake-ups.
        signal: Arc<ProducerSignal>,
    },
    /// For `Subscribe`: a [`ConsumerHandle`]. The shard queues runs that do not fit in the ring.
    Consumer {
        /// The dispatched entries.
        ring: Sender<Arrival>,
        /// Its wake-up and close reason.
        signal: Arc<ConsumerSignal>,
    },
    /// For `Subscribe`: a pool, whose offers are part of the request.
    Pool {
        /// Its partition, and the workers to wake.
        port: Arc<PoolPort>,
        /// Its close reason.
        signal: Arc<ConsumerSignal>,
    },
    /// For `Subscribe`: a handler on the shard's thread. Permits are replenished as messages are
    /// handled, so the initial grant is its window.
    Handler {
        /// Called for each entry.
        handler: Handler,
        /// The other side of the request's account, with the window granted.
        granter: Granter,
        /// Whether a nack rewinds the subscription.
        rewinds: bool,
        /// Its close reason.
        signal: Arc<ConsumerSignal>,
    },
}

impl Ports {
    /// Closes the handle in forked children. Takes a lock, so a server's connections do not call it.
    pub(crate) fn close_on_fork(&self) {
        match self {
            Ports::Producer { signal, .. } => close_on_fork(signal),
            Ports::Consumer { signal, .. }
            | Ports::Pool { signal, .. }
            | Ports::Handler { signal, .. } => close_on_fork(signal),
            Ports::None => {}
        }
    }

    /// Records the shard that the handle is attached to.
    pub(crate) fn set_home(&self, shard: u32) {
        match self {
            Ports::Producer { signal, .. } => signal.home.set(shard),
            Ports::Consumer { signal, .. }
            | Ports::Pool { signal, .. }
            | Ports::Handler { signal, .. } => signal.home.set(shard),
            Ports::None => {}
        }
    }
}

/// An item in a consumer's ring.
#[derive(Debug)]
pub enum Arrival {
    /// Entries.
    Run(Run),
    /// The right to take the following entries from the topic's shared tail.
    Lease(Box<LeaseReader>),
    /// A seek has reset the consumer and revoked all earlier runs.
    Reset {
        /// The id to use in later acks.
        becomes: ConsumerId,
        /// The new permit account, which starts at zero.
        granter: Granter,
    },
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Ports::None => "None",
            Ports::Producer { .. } => "Producer",
            Ports::Consumer { .. } => "Consumer",
            Ports::Handler { .. } => "Handler",
            Ports::Pool { .. } => "Pool",
        })
    }
}

/// An item of the data lane that is not a publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    /// The sender.
    pub consumer: ConsumerId,
    /// Its ack or nack.
    pub how: Settlement,
}

const _: () = assert!(size_of::<Data>() <= 32);

impl Data {
    /// Creates an item.
    #[inline(always)]
    #[must_use]
    pub fn new(consumer: ConsumerId, how: Settlement) -> Data {
        Data { consumer, how }
    }

    /// Returns the event for a turn that began at `now`.
    ///
    /// The broker counts a delay from that time, but the item may have been sent later, while the turn was
    /// under way. So the age of the turn is added, and the delay never ends early.
    #[inline(always)]
    pub(crate) fn event(&mut self, now: Now, clock: &Clock) -> Event<'_> {
        self.how.lengthen_delay(|| {
            let age_ns = clock.now_ns().saturating_sub(now.mono_ns);
            u32::try_from(age_ns.div_ceil(1_000_000)).unwrap_or(u32::MAX)
        });
        Event::Settle {
            consumer: self.consumer,
            how: &self.how,
        }
    }
}

/// The statistics of one shard.
#[derive(Debug)]
pub struct ShardStats {
    /// Index of the shard.
    pub shard: u32,
    /// Topic and subscription statistics.
    pub broker: BrokerStats,
    /// Metrics recorded since statistics were last requested.
    pub metrics: Box<ShardMetrics>,
    /// The last turns that were longer than 5 ms, oldest first.
    pub long_turns: Vec<LongTurn>,
    /// The current depths of the shard's lanes.
    pub lanes: LaneLevels,
    /// Diagnostic messages, such as a failure to pin the thread or the choice of disk driver.
    pub notes: Vec<String>,
}

/// A failed push. Contains the item.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PushError<T> {
    /// The lane is full.
    #[error("the shard's lane is full")]
    Full(T),
    /// The shard has stopped.
    #[error("the shard has stopped")]
    Closed(T),
}

/// A handle for sending to one shard from any thread.
///
/// Cloning is cheap and no call blocks. Only reply channels and the overflow queues allocate.
#[derive(Clone, Debug)]
pub struct ShardHandle {
    pub(crate) shared: Arc<Shared>,
    /// One per handle, to avoid sharing a cache line between threads.
    pub(crate) clock: Clock,
}

impl ShardHandle {
    /// Index of the shard.
    #[must_use]
    pub fn index(&self) -> u32 {
        self.shared.index
    }

    /// Returns the shard's budget, and the memory that its clients hold.
    #[must_use]
    pub fn memory(&self) -> &ClientMemory {
        &self.shared.memory
    }

    /// Returns a source of reservations for input that belongs to no topic, once the shard has started.
    #[must_use]
    pub fn borrower(&self) -> Option<Borrower> {
        self.shared.common_queue.get().cloned().map(Borrower::new)
    }

    /// Charges an untrusted client for a request that touches `objects` objects. Internal requests
    /// and closes are not charged.
    ///
    /// A refused client is told to wait for `backoff` longer than its quota requires.
    ///
    /// # Errors
    /// Returns [`ControlQuota`], and counts the rejection, if the client has exceeded its quota.
    pub fn admit(
        &self,
        source: &Admission,
        objects: u64,
        backoff: Duration,
    ) -> Result<(), ControlQuota> {
        source
            .admit(self.clock.now_ns(), objects)
            .map_err(|quota| ControlQuota {
                retry_after: quota.retry_after + backoff,
            })
            .inspect_err(|quota| {
                let refusals = &self.shared.refusals;
                let wait_ns = u64::try_from(quota.retry_after.as_nanos()).unwrap_or(u64::MAX);
                refusals.quota.fetch_add(1, Ordering::Relaxed);
                refusals.quota_ns.fetch_add(wait_ns, Ordering::Relaxed);
            })
    }

    /// Pushes into the control lane.
    ///
    /// # Errors
    /// Returns the item if the lane is full or the shard has stopped.
    #[expect(
        clippy::result_large_err,
        reason = "returns the item without allocating"
    )]
    pub fn control(&self, control: Control) -> Result<(), PushError<Control>> {
        let item = self.stamp(control);
        let pushed = match self.shared.overflow.control.is_empty() {
            true => self.shared.inbox.push_control(item),
            false => Err(Full(item)),
        };
        let full = &self.shared.refusals.control_full;
        self.pushed(pushed, full).map_err(|error| match error {
            PushError::Full(item) => PushError::Full(item.control),
            PushError::Closed(item) => PushError::Closed(item.control),
        })
    }

    /// Appends to the control lane's overflow queue, for threads that must not wait. The lane
    /// counts as full until the queue has drained.
    ///
    /// # Errors
    /// Returns the item if the shard has stopped.
    #[expect(
        clippy::result_large_err,
        reason = "returns the item without allocating"
    )]
    pub fn keep_control(&self, control: Control) -> Result<(), PushError<Control>> {
        let item = self.stamp(control);
        let kept = self.shared.overflow.control.send(item);
        self.shared.ring();
        kept.map_err(|back| PushError::Closed(back.control))
    }

    /// Sends a request to the broker and returns the receiver of its reply.
    ///
    /// # Errors
    /// Returns the request if the lane is full or the shard has stopped.
    #[expect(
        clippy::result_large_err,
        reason = "returns the item without allocating"
    )]
    pub fn request(
        &self,
        request: Request,
        ports: Ports,
    ) -> Result<ReplyFrom<RequestResult>, PushError<Control>> {
        let (control, receiver) = Control::request(request, ports);
        self.control(control).map(|()| receiver)
    }

    /// Sends an item, through the overflow queue if the lane is full. Returns `true` if it
    /// overflowed.
    #[inline]
    pub fn send_data(&self, data: Data) -> bool {
        let Err(PushError::Full(data)) = self.data(data) else {
            return false;
        };
        let _stopped = self.keep_data(data);
        true
    }

    /// Pushes into the data lane.
    ///
    /// # Errors
    /// Returns the item if the lane is full or the shard has stopped.
    pub fn data(&self, data: Data) -> Result<(), PushError<Data>> {
        let pushed = match self.shared.overflow.data.is_empty() {
            true => self.shared.inbox.push_data(data),
            false => Err(Full(data)),
        };
        self.pushed(pushed, &self.shared.refusals.data_full)
    }

    /// Like [`ShardHandle::keep_control`], for the data lane.
    ///
    /// # Errors
    /// Returns the item if the shard has stopped.
    pub fn keep_data(&self, data: Data) -> Result<(), PushError<Data>> {
        let kept = self.shared.overflow.data.send(data);
        self.shared.ring();
        kept.map_err(PushError::Closed)
    }

    /// Notifies the shard that the producer in `slot` has pushed entries.
    #[inline(always)]
    pub fn published(&self, slot: u32) {
        self.shared.published(slot);
    }

    /// Notifies the shard that the producer in `slot` has appended to its topic's shared tail.
    #[inline(never)]
    pub(crate) fn appended(&self, slot: u32) {
        let shared = &self.shared;
        shared.wake(
            shared
                .appends
                .set_and_ring(Urgency::Immediate, slot, shared.doorbell()),
        );
    }

    /// Returns the time on the engine's clock.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    /// Returns the place to report the warnings about its topics.
    #[must_use]
    pub fn warnings(&self) -> &Warnings {
        &self.shared.warnings
    }

    /// Notifies the shard that the consumer in `slot` has new permits or a changed state.
    pub fn granted(&self, slot: u32) {
        self.shared.granted(slot);
    }

    /// Notifies the shard that the consumer in `slot` has added to its ack counter.
    #[inline(always)]
    pub fn acked(&self, slot: u32) {
        self.shared.acked(slot);
    }

    /// Wakes the shard if it is parked, so that it polls all sources again.
    pub fn wake(&self) {
        self.shared.ring();
    }

    /// Returns `true` if the shard is parked or has taken a turn in the last second. Sends no
    /// request.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.is_alive_at(self.clock.now_ns())
    }

    pub(crate) fn is_alive_at(&self, now_ns: u64) -> bool {
        let beat_ns = self.shared.heartbeat_ns.load(Ordering::Relaxed);
        let is_fresh = now_ns.saturating_sub(beat_ns) <= ALIVE_NS;
        !self.is_closed() && is_fresh
    }

    /// Returns `true` if the shard has stopped, which also closes the rings of its handles.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.shared.inbox.is_closed()
    }

    /// Returns the shard's health without waiting for the shard.
    #[must_use]
    pub fn health(&self) -> ShardHealth {
        let (is_alive, is_stopped) = (self.is_alive(), self.is_closed());
        (self.shared.monitor).health(is_alive, is_stopped, self.clock.now_ns())
    }

    fn stamp(&self, control: Control) -> Stamped {
        Stamped::new(control, self.clock.now_ns())
    }

    fn pushed<T>(
        &self,
        result: Result<Wake, Full<T>>,
        full: &AtomicU64,
    ) -> Result<(), PushError<T>> {
        match result {
            Ok(wake) => {
                self.shared.wake(wake);
                Ok(())
            }
            Err(Full(item)) if self.is_closed() => Err(PushError::Closed(item)),
            Err(Full(item)) => {
                full.fetch_add(1, Ordering::Relaxed);
                // The push may have skipped slots, which the shard has to pass before there is room again.
                self.shared.ring();
                Err(PushError::Full(item))
            }
        }
    }
}

/// Returns `true` on a shard's thread, where waiting for a shard or a full ring could deadlock.
#[must_use]
pub fn on_shard_thread() -> bool {
    ON_SHARD_THREAD.get()
}

thread_local! {
    pub(crate) static ON_SHARD_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// A control item and when it was pushed.
#[derive(Debug)]
pub(crate) struct Stamped {
    pub(crate) control: Control,
    pub(crate) pushed_ns: u64,
    /// Whether the item had to wait for earlier data from the same client.
    pub(crate) fenced: bool,
}

impl Stamped {
    pub(crate) fn new(control: Control, pushed_ns: u64) -> Stamped {
        Stamped {
            control,
            pushed_ns,
            fenced: false,
        }
    }
}

/// Rejections since the shard last collected them. Clients write these only on failure.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    control_full: AtomicU64,
    data_full: AtomicU64,
    quota: AtomicU64,
    /// The sum of the retry delays returned to clients.
    quota_ns: AtomicU64,
}

impl Refusals {
    /// Moves the counts into the shard's own counters.
    pub(crate) fn take(&self, counters: &mut Counters) {
        let counted = [
            (Counter::RejectedControlFull, &self.control_full),
            (Counter::RejectedDataFull, &self.data_full),
            (Counter::RejectedQuota, &self.quota),
            (Counter::QuotaNs, &self.quota_ns),
        ];
        for (counter, value) in counted {
            counters.add(counter, value.swap(0, Ordering::Relaxed));
        }
    }
}

/// State shared between a shard and its clients.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) index: u32,
    pub(crate) inbox: PriorityRing<Stamped, Data>,
    overflow: Overflow,
    pub(crate) refusals: CachePadded<Refusals>,
    /// The number of [`HeldOwner`]s.
    holders: CachePadded<AtomicU64>,
    pub(crate) warnings: Box<Warnings>,
    /// The time of the last turn or poll. Only the shard writes it.
    pub(crate) heartbeat_ns: CachePadded<AtomicU64>,
    pub(crate) publishes: ReadyBits,
    pub(crate) appends: ReadyBits,
    pub(crate) grants: ReadyBits,
    pub(crate) acks: ReadyBits,
    /// One bit per peer that pushed into its mesh ring of this lane: control, data.
    pub(crate) mesh: [ReadyWords; 2],
    /// Set by the shard's thread during startup.
    pub(crate) notifier: OnceLock<Notifier>,
    pub(crate) stop: StopFlag,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) memory: Arc<ClientMemory>,
    /// Set by the shard's thread during startup.
    pub(crate) common_queue: OnceLock<Arc<WaitQueue>>,
}

impl Shared {
    /// Creates the shared state and the receiving end of the lanes.
    pub(crate) fn new(
        index: u32,
        shards: usize,
        (control_slots, data_slots): (usize, usize),
        budget: Budget,
    ) -> (Arc<Shared>, Lanes) {
        let (inbox, ring) = priority_ring(control_slots, data_slots);
        let (overflow, overflowed) = overflow();
        let lanes = Lanes {
            ring,
            overflow: overflowed,
        };
        let shared = Shared {
            index,
            inbox,
            overflow,
            refusals: CachePadded::default(),
            holders: CachePadded::default(),
            warnings: Box::new(Warnings::new()),
            heartbeat_ns: CachePadded::default(),
            publishes: ReadyBits::new(PORTS_MAX),
            appends: ReadyBits::new(PORTS_MAX),
            grants: ReadyBits::new(PORTS_MAX),
            acks: ReadyBits::new(PORTS_MAX),
            mesh: [ReadyWords::new(shards), ReadyWords::new(shards)],
            notifier: OnceLock::new(),
            stop: StopFlag::default(),
            monitor: Arc::new(Monitor::new(index)),
            memory: ClientMemory::new(budget),
            common_queue: OnceLock::new(),
        };
        shared.suspend_heartbeat();
        let shared = Arc::new(shared);
        close_on_fork(&shared);
        (shared, lanes)
    }

    /// Marks the shard as alive until its next turn. Otherwise it would look stalled between a
    /// wake-up and that turn.
    pub(crate) fn suspend_heartbeat(&self) {
        self.heartbeat_ns.store(u64::MAX, Ordering::Relaxed);
    }

    /// Asks the shard to stop, and wakes it.
    pub(crate) fn stop(&self, deadline_ns: u64, abort: bool) {
        self.stop.request(deadline_ns, abort);
        self.ring();
    }

    /// See [`ShardHandle::published`].
    #[inline(always)]
    pub(crate) fn published(&self, slot: u32) {
        self.published_with(Urgency::Immediate, slot);
    }

    #[inline(always)]
    fn published_with(&self, urgency: Urgency, slot: u32) {
        let wake = self.publishes.set_and_ring(urgency, slot, self.doorbell());
        self.wake(wake);
    }

    /// See [`ShardHandle::granted`].
    #[inline]
    pub(crate) fn granted(&self, slot: u32) {
        let wake = self
            .grants
            .set_and_ring(Urgency::Immediate, slot, self.doorbell());
        self.wake(wake);
    }

    /// See [`ShardHandle::acked`].
    #[inline(always)]
    pub(crate) fn acked(&self, slot: u32) {
        let wake = self
            .acks
            .set_and_ring(Urgency::Immediate, slot, self.doorbell());
        self.wake(wake);
    }

    /// Queues an item from the shard itself, after everything already in its control lane.
    pub(crate) fn push_to_self(&self, item: Stamped) {
        let pushed = match self.overflow.control.is_empty() {
            true => self.inbox.push_control(item),
            false => Err(Full(item)),
        };
        if let Err(Full(item)) = pushed {
            // The receiver is this shard's own.
            let _ = self.overflow.control.send(item);
        }
    }

    pub(crate) fn ring(&self) {
        let wake = self.doorbell().ring();
        self.wake(wake);
    }

    pub(crate) fn doorbell(&self) -> &Doorbell {
        self.inbox.doorbell()
    }

    /// Returns `true` if the shard was parked.
    pub(crate) fn wake(&self, wake: Wake) -> bool {
        let needed = matches!(wake, Wake::Needed);
        if needed {
            self.notify();
        }
        needed
    }

    #[inline(never)]
    fn notify(&self) {
        self.notifier.get().inspect(|it| it.wake());
        self.doorbell().woken();
    }
}

impl CloseOnFork for Shared {
    fn close_in_child(&self) {
        self.inbox.close();
        // The eventfd is the parent's too.
        self.doorbell().disarm();
    }
}
