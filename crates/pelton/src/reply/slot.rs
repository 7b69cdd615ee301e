//! The place where one request at a time waits for its reply.

use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Wake, Waker};

use crate::port::{BODY_KEPT_MAX, Replied, ReplyState, Request, ShardHandle, ShardOp, UserWaker};

const NO_ALARM: u64 = u64::MAX;

/// The furthest ahead that an alarm is set. A shard's timer cannot be cancelled, so this limits how
/// long it keeps one for a request that has ended. A longer timeout takes several alarms.
const ALARM_NS_MAX: u64 = 1_000_000_000;

/// Holds the reply to one request, and is then reused.
///
/// A responder has exclusive use of the buffer while it copies its reply. If it is preempted there and
/// the request times out, the slot stays unavailable until the responder continues. Later requests
/// take other slots, so nobody waits for it.
#[derive(Debug)]
#[repr(C, align(128))]
pub(super) struct Slot {
    state: ReplyState,
    #[expect(
        clippy::disallowed_types,
        reason = "a cell without unsafe code: `state` admits one thread, so nobody waits for it"
    )]
    buffer: std::sync::Mutex<Vec<u8>>,
    /// When a shard's timer will next wake this slot, or [`NO_ALARM`]. See [`Ticket::register`].
    alarm_ns: AtomicU64,
    waker: UserWaker,
}

impl Slot {
    pub(super) fn new() -> Arc<Slot> {
        Arc::new(Slot {
            state: ReplyState::default(),
            buffer: Default::default(),
            alarm_ns: AtomicU64::new(NO_ALARM),
            waker: UserWaker::default(),
        })
    }

    /// Starts a request and returns its serial number, if the slot is free. Only the owner of the
    /// mailbox calls this.
    pub(super) fn open(self: &Arc<Slot>) -> Option<(Ticket, u64)> {
        let serial = self.state.open()?;
        let ticket = Ticket {
            slot: Arc::clone(self),
            taken: Vec::new(),
            is_withdrawn: false,
        };
        Some((ticket, serial))
    }

    pub(super) fn awaits(&self, serial: u64) -> bool {
        self.state.awaits(serial)
    }

    /// Returns `false` if the request has a reply or has given up.
    pub(super) fn reply(&self, serial: u64, payload: &[u8]) -> bool {
        let replied = self.state.reply(serial, || {
            let mut buffer = self.buffer();
            buffer.clear();
            buffer.reserve(payload.len() + 7);
            let padding = padding(&buffer);
            buffer.resize(padding, 0);
            buffer.extend_from_slice(payload);
        });
        if replied == Replied::AcceptedAsleep {
            self.waker.wake();
        }
        replied != Replied::Discarded
    }

    fn buffer(&self) -> impl DerefMut<Target = Vec<u8>> {
        self.buffer.try_lock().expect("the state admits one thread")
    }
}

/// Returns the bytes that precede the payload, so that it starts at a multiple of 8.
fn padding(buffer: &[u8]) -> usize {
    buffer.as_ptr().addr().wrapping_neg() % 8
}

/// Called by the shard when the slot's alarm is due, or when the shard stops.
impl Wake for Slot {
    fn wake(self: Arc<Self>) {
        // Clear the alarm before waking. A task that registers its waker too late for this wake-up
        // then sees that no alarm is set, and sets another.
        self.alarm_ns.store(NO_ALARM, Ordering::SeqCst);
        self.waker.wake();
    }
}

/// A request's hold on its slot. Replies are refused once it is dropped.
#[derive(Debug)]
pub(crate) struct Ticket {
    slot: Arc<Slot>,
    /// The slot's buffer, after [`Ticket::take_reply`].
    taken: Vec<u8>,
    /// Once set, the slot may belong to another request.
    is_withdrawn: bool,
}

impl Ticket {
    #[inline]
    pub(crate) fn has_reply(&self) -> bool {
        self.slot.state.has_reply()
    }

    /// Ends the request, so that any later reply is discarded. If a reply has arrived in the
    /// meantime, this returns the ticket instead: its responder was told that the reply was
    /// accepted, so the requester must get it.
    pub(crate) fn withdraw(mut self) -> Option<Ticket> {
        self.is_withdrawn = self.try_withdraw();
        (!self.is_withdrawn).then_some(self)
    }

    fn try_withdraw(&self) -> bool {
        // Clear the waker before withdrawing. Afterwards the slot is free, and the waker in it may
        // belong to the next request.
        if self.slot.state.has_waker() {
            self.slot.waker.clear();
        }
        self.slot.state.withdraw()
    }

    /// Arranges for `waker` to be woken when the reply arrives, when `shard` stops, and no later
    /// than `deadline_ns`. The caller must check all three afterwards, and call this again after an
    /// early wake-up.
    ///
    /// The library works with any executor, so it cannot use an executor's timer. It asks the shard
    /// for one instead, an *alarm*. That costs a request to the shard, so an alarm belongs to the
    /// slot and stays set after its request ends. Later requests usually have later deadlines, and
    /// can rely on it.
    pub(crate) fn register(&self, waker: &Waker, shard: &ShardHandle, deadline_ns: u64) {
        let slot = &self.slot;
        slot.waker.register(waker);
        slot.state.request_wake();
        let alarm_ns = slot.alarm_ns.load(Ordering::SeqCst);
        // An alarm at or before the deadline is enough. If it is early, the task polls and comes
        // back here.
        if alarm_ns == NO_ALARM || alarm_ns > deadline_ns {
            let until_ns = deadline_ns.min(shard.now_ns() + ALARM_NS_MAX);
            slot.alarm_ns.store(until_ns, Ordering::SeqCst);
            let alarm = Waker::from(Arc::clone(slot));
            let sleep = shard.call(Request::Shard(ShardOp::Sleep { until_ns }));
            // If the shard has already answered or stopped, it will not call the waker, so do that
            // here.
            if sleep.poll(&alarm).is_ready() {
                alarm.wake();
            }
        }
    }

    /// Must follow [`Ticket::has_reply`].
    pub(super) fn take_reply(&mut self) {
        self.taken = std::mem::take(&mut *self.slot.buffer());
    }

    /// Must follow [`Ticket::take_reply`].
    pub(super) fn payload(&self) -> &[u8] {
        &self.taken[padding(&self.taken)..]
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.is_withdrawn || self.try_withdraw() {
            return;
        }
        // The withdrawal failed, so there is a reply and the ticket owns the buffer. Put it back for
        // the next request, unless it is too large to keep.
        let mut buffer = self.slot.buffer();
        if self.taken.capacity() > 0 {
            *buffer = std::mem::take(&mut self.taken);
        }
        if buffer.capacity() > BODY_KEPT_MAX {
            *buffer = Vec::new();
        }
        drop(buffer);
        self.slot.state.release();
    }
}
