//! State and wake-ups that a shard shares with producers and consumers outside their rings.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::task::{Wake, Waker};

use pelton_broker::flow::WakeRequest;
use pelton_broker::storage::{Position, SharedTail};
use pelton_broker::{ConsumerId, Handled, Obstacle, Stall, TopicId, UnseenFailures};
use pelton_rings::{AtomicArc, OnceBox};
use pelton_sys::fork::CloseOnFork;

use super::UserWaker;
use super::memory::WaitQueue;
use super::{RequestOrder, SendOrder, WakerSeat, WakerSet};

/// The state of a producer, set by its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerState {
    /// Publishes are accepted.
    Open,
    /// The disk is full. Publishes are refused until space is freed.
    DiskFull,
    /// A segment cannot be created for another reason, such as the descriptor limit. The shard's
    /// notes have the cause.
    NoSegment,
    /// A write or sync failed, and the engine must be reopened. See [`ProducerSignal::reason`].
    Poisoned,
    /// The topic was terminated.
    Terminated,
    /// Another producer has taken exclusive access.
    Fenced,
    /// The engine is stopping. Entries already accepted still get receipts.
    Stopping,
    /// The producer is closed. The outcome of pending receipts is unknown.
    Closed,
}

impl ProducerState {
    const ALL: [ProducerState; 8] = [
        ProducerState::Open,
        ProducerState::DiskFull,
        ProducerState::NoSegment,
        ProducerState::Poisoned,
        ProducerState::Terminated,
        ProducerState::Fenced,
        ProducerState::Stopping,
        ProducerState::Closed,
    ];
}

/// The shard that a handle is attached to. Changes when its topic migrates.
#[derive(Debug, Default)]
pub(crate) struct Home {
    shard: AtomicU32,
}

impl Home {
    /// Must be followed by a `fence(SeqCst)` if the handle is in use.
    pub(crate) fn set(&self, shard: u32) {
        self.shard.store(shard, Ordering::Release);
    }
}

/// Shared by a producer handle, its receipts and its shard. One handle waits on it at a time.
#[derive(Debug, Default)]
pub struct ProducerSignal {
    state: AtomicU8,
    pub(crate) home: Home,
    /// Set before the producer is attached.
    pub(crate) passes_quota: AtomicBool,
    /// Set before the state that it explains.
    pub(crate) is_at_margin: AtomicBool,
    /// Whether the topic deduplicates by sequence ids.
    pub(crate) deduplicates: AtomicBool,
    /// The producer's topic if that is `Written`, set before the first send.
    pub written_topic: OnceLock<TopicId>,
    /// The source of the producer's reservations, set before it is attached.
    pub(crate) wait_queue: OnceLock<Arc<WaitQueue>>,
    /// Set before the producer is attached, if it is one of several queues of a handle.
    pub(crate) send_order: OnceLock<Arc<SendOrder>>,
    /// The requests that its entries follow, set before the first send.
    pub(crate) requests: OnceLock<Arc<RequestOrder>>,
    /// The topic's shared tail. It is set before the producer is attached, unless it has a watermark.
    pub(crate) tail: OnceLock<Arc<SharedTail>>,
    /// The entries that the handle has appended there. It changes only while the ring is empty.
    pub(crate) appended: AtomicU64,
    /// The opening of that tail in which the handle may append entries with sequence ids.
    pub(crate) credit: AtomicU64,
    /// The memory of the producer's receipt pages.
    pub(crate) receipt_bytes: AtomicUsize,
    /// The broker's answer to the first entry of the ring, as a [`Handled`].
    handled: AtomicU8,
    reason: OnceBox<String>,
    space: Bell,
    progress: Bell,
    /// The flushes of other handles that wait for its receipts.
    flushes: WakerSet,
    /// The refusals that the report of a shutdown would count.
    pub unseen: UnseenFailures,
}

impl ProducerSignal {
    /// Creates the signal of an open handle.
    #[must_use]
    pub fn new() -> ProducerSignal {
        ProducerSignal::default()
    }

    /// Returns whether [`ProducerState::DiskFull`] means that the margin of the disk is left, which the
    /// outputs of jobs may use.
    #[must_use]
    pub fn is_at_margin(&self) -> bool {
        self.is_at_margin.load(Ordering::Relaxed)
    }

    /// Returns whether the producer is for follow-ups, which no backlog quota holds.
    #[must_use]
    pub fn passes_quota(&self) -> bool {
        self.passes_quota.load(Ordering::Relaxed)
    }

    pub(crate) fn is_of(&self, topic: &str) -> bool {
        self.wait_queue.get().is_some_and(|it| it.topic() == topic)
    }

    /// Returns the index of the shard that owns the topic.
    #[inline]
    #[must_use]
    pub fn home(&self) -> u32 {
        self.home.shard.load(Ordering::Relaxed)
    }

    /// Returns the current state.
    #[inline]
    #[must_use]
    pub fn state(&self) -> ProducerState {
        ProducerState::ALL[usize::from(self.state.load(Ordering::Acquire))]
    }

    #[inline(always)]
    pub(super) fn is_open(&self) -> bool {
        self.state.load(Ordering::Acquire) == ProducerState::Open as u8
    }

    /// Returns why the topic takes no entry of this producer now.
    #[must_use]
    pub fn obstacle(&self) -> Option<Obstacle> {
        Some(match self.state() {
            ProducerState::Open => match self.handled() {
                Handled::Taken => return None,
                Handled::HeldByQuota => Obstacle::BacklogQuota,
                Handled::HeldUnclaimed => Obstacle::Unclaimed,
                Handled::Held => Obstacle::Full,
            },
            ProducerState::DiskFull | ProducerState::NoSegment => Obstacle::DiskFull,
            ProducerState::Poisoned => Obstacle::LogPoisoned,
            ProducerState::Terminated => Obstacle::Terminated,
            ProducerState::Fenced => Obstacle::Fenced,
            ProducerState::Stopping | ProducerState::Closed => Obstacle::Closed,
        })
    }

    pub(crate) fn handled(&self) -> Handled {
        match self.handled.load(Ordering::Relaxed) {
            it if it == Handled::Taken as u8 => Handled::Taken,
            it if it == Handled::HeldByQuota as u8 => Handled::HeldByQuota,
            it if it == Handled::HeldUnclaimed as u8 => Handled::HeldUnclaimed,
            _ => Handled::Held,
        }
    }

    pub(crate) fn set_handled(&self, handled: Handled) {
        self.handled.store(handled as u8, Ordering::Relaxed);
    }

    /// Returns the cause of [`ProducerState::Poisoned`].
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    /// Registers `waker` for freed ring space or a state change. The caller must check both again
    /// before sleeping.
    pub fn wait_for_space(&self, waker: &Waker) {
        self.space.register(waker);
    }

    /// Registers `waker` for completed receipts or a state change. The caller must check both again
    /// before sleeping.
    pub fn wait_for_progress(&self, waker: &Waker) {
        self.progress.register(waker);
    }

    /// Begins a wait for completed receipts or a state change. Unlike with
    /// [`ProducerSignal::wait_for_progress`], any number of threads may wait.
    #[must_use]
    pub fn join_flushes(&self) -> WakerSeat {
        self.flushes.join()
    }

    /// Must follow the pops and a `fence(SeqCst)`.
    pub(crate) fn space_freed(&self) {
        self.space.ring();
    }

    /// Must follow the completed receipts and a `fence(SeqCst)`.
    pub(crate) fn progressed(&self) {
        self.progress.ring();
        self.flushes.wake_all();
    }

    /// Makes every send fail from now on.
    pub fn close(&self) {
        self.set(ProducerState::Closed, None);
    }

    /// Sets the state and wakes waiters. From `Terminated` on, the state only advances.
    pub(crate) fn set(&self, state: ProducerState, reason: Option<&str>) {
        if let Some(text) = reason {
            // Only the first reason is kept: later failures follow from it.
            self.reason.get_or_init(|| text.to_owned());
        }
        let now = self.state();
        let ends = now as u8 >= ProducerState::Terminated as u8;
        if !(ends && (state as u8) < (now as u8)) {
            self.state.store(state as u8, Ordering::Release);
        }
        fence(Ordering::SeqCst);
        self.space_freed();
        self.progressed();
    }
}

impl CloseOnFork for ProducerSignal {
    fn close_in_child(&self) {
        (self.state).store(ProducerState::Closed as u8, Ordering::Relaxed);
    }
}

/// The reason a consumer or handler was detached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// It was closed through its handle.
    Asked,
    /// The engine stopped.
    EngineStopped,
    /// The handler panicked. Its unacknowledged entries are redelivered.
    HandlerPanicked,
}

impl CloseReason {
    const ALL: [CloseReason; 3] = [
        CloseReason::Asked,
        CloseReason::EngineStopped,
        CloseReason::HandlerPanicked,
    ];
}

/// Dispatch to a held-back consumer resumes when its ring holds at most this many runs.
pub(crate) const RUNS_WAITING_FEW: usize = 8;

/// A bit of `ConsumerSignal::halts`: the subscription has stopped at a gap. A seek clears it.
const AT_GAP: u8 = 1;
/// Another: the application has ended the consumer's receives for good.
const STOPPED: u8 = 2;

/// A topic that a consumer forwards to, and its producer.
#[derive(Debug)]
pub struct Awaited {
    /// The topic's name.
    pub topic: String,
    /// The producer's state.
    pub producer: Arc<ProducerSignal>,
}

/// Shared by a consumer handle and its shard. One task or thread waits on it at a time.
#[derive(Debug, Default)]
pub struct ConsumerSignal {
    /// 0 while open, else 1 + the index of the reason.
    closed: AtomicU8,
    /// The election count shifted left by one, with the low bit set while active.
    active: AtomicU32,
    /// Whether the end of a terminated topic was reached. Cleared by a seek.
    at_end: AtomicBool,
    /// [`AT_GAP`] and [`STOPPED`]. They share a byte, so that an empty receive tests both at once.
    halts: AtomicU8,
    /// The number of seeks. Each also pushes an `Arrival::Reset`.
    resets: AtomicU32,
    /// Whether dispatch is waiting for the ring to drain.
    held_back: AtomicBool,
    /// The bytes queued on the consumer's socket while it is backed up, or 0.
    queued_bytes: AtomicU32,
    high_water_mark: AtomicU32,
    pub(crate) home: Home,
    delivered: Bell,
    awaited: AtomicArc<Awaited>,
    gap: AtomicArc<(ConsumerId, Option<Position>)>,
}

impl ConsumerSignal {
    /// Creates the signal of an open handle.
    #[must_use]
    pub fn new() -> ConsumerSignal {
        ConsumerSignal::default()
    }

    /// Returns the index of the shard that owns the topic.
    ///
    /// If it changes while an ack is being pushed, the ack is forwarded and later items may
    /// overtake it. Acks are idempotent, so pushing it again restores the order.
    #[inline]
    #[must_use]
    pub fn home(&self) -> u32 {
        self.home.shard.load(Ordering::Relaxed)
    }

    /// Registers `waker` for new runs or a state change. The caller must check both again before
    /// sleeping.
    pub fn wait_for_delivery(&self, waker: &Waker) {
        self.delivered.register(waker);
    }

    /// Returns the close reason, or `None` while open. The ring may still hold entries.
    #[inline]
    #[must_use]
    pub fn closed(&self) -> Option<CloseReason> {
        match self.closed.load(Ordering::Acquire) {
            0 => None,
            reason => Some(CloseReason::ALL[usize::from(reason) - 1]),
        }
    }

    /// Whether it is the active consumer of a Failover subscription.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.elected().1
    }

    /// Returns the wrapping election count (0 before the first), and whether the consumer is
    /// active.
    #[must_use]
    pub fn elected(&self) -> (u32, bool) {
        let state = self.active.load(Ordering::Acquire);
        (state >> 1, state & 1 == 1)
    }

    /// Whether the topic is terminated and the subscription has no backlog.
    #[inline]
    #[must_use]
    pub fn at_end(&self) -> bool {
        self.at_end.load(Ordering::Acquire)
    }

    /// Whether the subscription has reached a gap that is not reported yet.
    #[inline]
    #[must_use]
    pub fn at_gap(&self) -> bool {
        self.halts.load(Ordering::Acquire) & AT_GAP != 0
    }

    /// Records that the gap is being reported. Returns `false` if there is none, or another thread was first.
    #[cold]
    pub fn take_gap(&self) -> bool {
        self.halts.fetch_and(!AT_GAP, Ordering::AcqRel) & AT_GAP != 0
    }

    /// Returns the id with which to pass the last gap, and its first entry if that still has a position.
    #[cold]
    #[must_use]
    pub fn last_gap(&self) -> Option<(ConsumerId, Option<Position>)> {
        self.gap.load().as_ref().map(|it| **it)
    }

    /// Whether [`ConsumerSignal::set_stopped`] was called.
    #[inline]
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.halts.load(Ordering::Acquire) & STOPPED != 0
    }

    /// Whether it is [at a gap](ConsumerSignal::at_gap) or [stopped](ConsumerSignal::is_stopped).
    #[inline]
    #[must_use]
    pub fn is_halted(&self) -> bool {
        self.halts.load(Ordering::Acquire) != 0
    }

    /// Records that the application has ended the consumer's receives. The caller must wake it.
    pub fn set_stopped(&self) {
        self.halts.fetch_or(STOPPED, Ordering::AcqRel);
    }

    /// Returns the wrapping seek count. Runs are stale until as many resets have been popped.
    #[inline]
    #[must_use]
    pub fn resets(&self) -> u32 {
        self.resets.load(Ordering::Acquire)
    }

    /// Returns `true` if dispatch is waiting for the ring to drain.
    #[inline]
    #[must_use]
    pub fn is_held_back(&self) -> bool {
        self.held_back.load(Ordering::Relaxed)
    }

    /// Clears the held-back flag if at most a few runs are `waiting`. Returns `true` if the caller
    /// must notify the shard.
    #[must_use]
    pub fn take_held_back(&self, waiting: usize) -> bool {
        waiting <= RUNS_WAITING_FEW && self.held_back.swap(false, Ordering::AcqRel)
    }

    /// Records socket backpressure, or clears it with 0 bytes. Returns `true` if the caller must
    /// notify the shard.
    #[must_use]
    pub fn record_backpressure(&self, queued_bytes: u32, high_water_mark: u32) -> bool {
        self.high_water_mark
            .store(high_water_mark, Ordering::Relaxed);
        (self.queued_bytes.swap(queued_bytes, Ordering::AcqRel) == 0) != (queued_bytes == 0)
    }

    /// Records the destination whose room or receipt the consumer waits for.
    pub fn set_awaited(&self, awaited: Option<Arc<Awaited>>) {
        self.awaited.store(awaited);
    }

    pub(crate) fn stall(&self) -> Option<Stall> {
        self.awaited.load().as_ref().map(|it| Stall::Destination {
            topic: it.topic.clone(),
            cause: it.producer.obstacle(),
        })
    }

    pub(crate) fn clogged(&self) -> Option<(u64, u64)> {
        let queued_bytes = self.queued_bytes.load(Ordering::Acquire);
        let mark = self.high_water_mark.load(Ordering::Relaxed);
        (queued_bytes > 0).then_some((queued_bytes.into(), mark.into()))
    }

    pub(crate) fn set_held_back(&self, held_back: bool) {
        self.held_back.store(held_back, Ordering::Release);
        // Pairs with the fence in `wait_for_delivery`: either the handle sees the flag before it
        // sleeps, or the caller's next check sees the drained ring.
        fence(Ordering::SeqCst);
    }

    pub(crate) fn set_at_end(&self) {
        self.at_end.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
        self.delivered.ring();
    }

    pub(crate) fn describe_gap(&self, id: ConsumerId, position: Option<Position>) {
        self.gap.store(Some(Arc::new((id, position))));
    }

    pub(crate) fn set_at_gap(&self) {
        self.halts.fetch_or(AT_GAP, Ordering::AcqRel);
        self.notify();
    }

    /// Counts a seek. Must precede the push of its `Arrival::Reset`.
    pub(crate) fn reset(&self) {
        self.at_end.store(false, Ordering::Release);
        self.halts.fetch_and(!AT_GAP, Ordering::AcqRel);
        self.resets.fetch_add(1, Ordering::AcqRel);
    }

    /// Records an election result and wakes the consumer.
    pub(crate) fn set_active(&self, active: bool) {
        let state = (self.elected().0 + 1) << 1 | u32::from(active);
        self.active.store(state, Ordering::Release);
        fence(Ordering::SeqCst);
        self.delivered.ring();
    }

    /// Wakes the consumer, so that it checks its state again.
    pub fn notify(&self) {
        fence(Ordering::SeqCst);
        self.delivered.ring();
    }

    /// Must follow the pushes and a `fence(SeqCst)`.
    pub(crate) fn delivered(&self) {
        self.delivered.ring();
    }

    /// Closes the consumer. Only the first reason is kept.
    pub(crate) fn close(&self, reason: CloseReason) {
        let code = reason as u8 + 1;
        let _ = self
            .closed
            .compare_exchange(0, code, Ordering::AcqRel, Ordering::Acquire);
        fence(Ordering::SeqCst);
        self.delivered.ring();
    }
}

impl CloseOnFork for ConsumerSignal {
    fn close_in_child(&self) {
        (self.closed).store(CloseReason::EngineStopped as u8 + 1, Ordering::Relaxed);
        // The parent receives the queued entries. A reset that never arrives revokes the child's copies.
        self.reset();
    }
}

/// Wakes the holder of a read lease, without a fence. A producer needs none, because its append has
/// acquired the registration, and the shard issues its own.
impl Wake for ConsumerSignal {
    fn wake(self: Arc<Self>) {
        self.delivered();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.delivered();
    }
}

/// A slot for one waker. Ringing costs a single load while none is registered.
#[derive(Debug, Default)]
struct Bell {
    wanted: WakeRequest,
    waker: UserWaker,
}

impl Bell {
    fn register(&self, waker: &Waker) {
        self.waker.register(waker);
        self.wanted.raise();
    }

    fn ring(&self) {
        if self.wanted.take() {
            self.waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);
    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_waker_is_woken_once_per_registration() {
        let (count, signal) = (Arc::new(Count::default()), ProducerSignal::new());
        let waker = Waker::from(Arc::clone(&count));
        signal.space_freed();
        signal.wait_for_space(&waker);
        signal.progressed();
        assert_eq!(count.0.load(Ordering::SeqCst), 0);
        signal.space_freed();
        signal.space_freed();
        assert_eq!(count.0.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn a_stopping_producer_is_never_opened_again() {
        let signal = ProducerSignal::new();
        signal.set(ProducerState::DiskFull, None);
        signal.set(ProducerState::Open, None);
        assert_eq!(signal.state(), ProducerState::Open);
        signal.set(ProducerState::Stopping, None);
        signal.set(ProducerState::Poisoned, Some("sync failed: EIO"));
        assert_eq!(signal.state(), ProducerState::Stopping);
        signal.set(ProducerState::Closed, None);
        assert_eq!(
            (signal.state(), signal.reason()),
            (ProducerState::Closed, Some("sync failed: EIO"))
        );
    }

    #[test]
    fn the_first_close_reason_is_kept() {
        let (count, signal) = (Arc::new(Count::default()), ConsumerSignal::new());
        signal.wait_for_delivery(&Waker::from(Arc::clone(&count)));
        assert_eq!(signal.closed(), None);
        signal.close(CloseReason::HandlerPanicked);
        signal.close(CloseReason::EngineStopped);
        assert_eq!(signal.closed(), Some(CloseReason::HandlerPanicked));
        assert_eq!(count.0.load(Ordering::SeqCst), 1);
    }
}
