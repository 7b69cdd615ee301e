//! The place where one request at a time waits for its reply.

use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Wake, Waker};

use crate::port::{BODY_KEPT_MAX, Replied, ReplyState, Request, ShardHandle, ShardOp, UserWaker};

const NO_ALARM: u64 = u64::MAX;

/// An alarm cannot be cancelled, so this bounds how long a shard keeps one that nobody needs.
const ALARM_NS_MAX: u64 = 1_000_000_000;

/// A preempted responder holds up only its own reply: if the request gives up meanwhile, later ones
/// use other slots.
#[derive(Debug)]
#[repr(C, align(128))]
pub(super) struct Slot {
    state: ReplyState,
    #[expect(
        clippy::disallowed_types,
        reason = "a cell without unsafe code: `state` admits one thread, so nobody waits for it"
    )]
    buffer: std::sync::Mutex<Vec<u8>>,
    /// A time at which a shard wakes the slot. It outlasts the request that set it and serves the
    /// following ones, so most requests set none.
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

/// Rings the alarm.
impl Wake for Slot {
    fn wake(self: Arc<Self>) {
        // A task that registers too late for this wake-up sees the store, and sets another alarm.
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

    /// Gives up, so that every responder is told that its reply was discarded. Returns the ticket if
    /// it has a reply by now, whose responder was told otherwise.
    pub(crate) fn withdraw(mut self) -> Option<Ticket> {
        self.is_withdrawn = self.try_withdraw();
        (!self.is_withdrawn).then_some(self)
    }

    fn try_withdraw(&self) -> bool {
        // First, because afterwards the waker may be that of the next request.
        if self.slot.state.has_waker() {
            self.slot.waker.clear();
        }
        self.slot.state.withdraw()
    }

    /// Has `waker` woken by the reply, when `shard` stops, and at `deadline_ns` at the latest. The
    /// caller must check all three afterwards.
    pub(crate) fn register(&self, waker: &Waker, shard: &ShardHandle, deadline_ns: u64) {
        let slot = &self.slot;
        slot.waker.register(waker);
        slot.state.request_wake();
        let alarm_ns = slot.alarm_ns.load(Ordering::SeqCst);
        if alarm_ns == NO_ALARM || alarm_ns > deadline_ns {
            let until_ns = deadline_ns.min(shard.now_ns() + ALARM_NS_MAX);
            slot.alarm_ns.store(until_ns, Ordering::SeqCst);
            let alarm = Waker::from(Arc::clone(slot));
            let sleep = shard.call(Request::Shard(ShardOp::Sleep { until_ns }));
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
