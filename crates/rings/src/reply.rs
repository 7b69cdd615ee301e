//! The state of a slot in which one request at a time waits for its reply.
//!
//! The state decides which thread may use the slot's buffer, and whether a reply or the requester's
//! withdrawal came first. Both sides modify one word, so they always agree on that.

use crate::sync::{AtomicU64, Ordering};

/// A request holds the slot.
const OPEN: u64 = 1;
/// A responder has the buffer.
const WRITING: u64 = 2;
/// The buffer holds the reply.
const REPLIED: u64 = 4;
/// The requester has registered a waker.
const WAKES: u64 = 8;
/// The bits above the flags number the slot's requests, so that a late reply matches none.
const FLAG_BITS: u32 = 4;

/// The state of a reply slot. The slot's buffer and waker belong to the caller.
///
/// A request begins with [`open`](Self::open). It ends with a successful
/// [`withdraw`](Self::withdraw), or with [`release`](Self::release) after its reply.
#[derive(Debug, Default)]
pub struct ReplyState(AtomicU64);

/// The result of [`ReplyState::reply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replied {
    /// The request has another reply, or was withdrawn.
    Discarded,
    /// The requester will find the reply.
    Accepted,
    /// The requester will find the reply once the caller wakes it.
    AcceptedAsleep,
}

impl ReplyState {
    /// Starts a request and returns its serial number, if the slot is free. Only one thread at a time
    /// may call this.
    #[inline]
    pub fn open(&self) -> Option<u64> {
        let state = self.0.load(Ordering::Acquire);
        if state & (OPEN | WRITING) != 0 {
            return None;
        }
        let serial = (state >> FLAG_BITS) + 1;
        self.0.store(waiting(serial), Ordering::Release);
        Some(serial)
    }

    /// Returns whether that request still waits for a reply.
    #[inline]
    pub fn awaits(&self, serial: u64) -> bool {
        self.0.load(Ordering::Relaxed) & !WAKES == waiting(serial)
    }

    /// Calls `write` with exclusive use of the buffer, if that request still waits for a reply.
    #[inline]
    pub fn reply(&self, serial: u64, write: impl FnOnce()) -> Replied {
        // A guess, because a load would fetch the cache line once more.
        let mut state = waiting(serial);
        while let Err(found) =
            (self.0).compare_exchange(state, state | WRITING, Ordering::Acquire, Ordering::Relaxed)
        {
            if found & !WAKES != waiting(serial) {
                return Replied::Discarded;
            }
            state = found;
        }
        write();
        let before = self.0.fetch_add(REPLIED - WRITING, Ordering::AcqRel);
        match (before & OPEN != 0, before & WAKES != 0) {
            (false, _) => Replied::Discarded,
            (true, false) => Replied::Accepted,
            (true, true) => Replied::AcceptedAsleep,
        }
    }

    /// Returns whether the reply has arrived. The requester then has exclusive use of the buffer.
    #[inline]
    pub fn has_reply(&self) -> bool {
        self.0.load(Ordering::Acquire) & REPLIED != 0
    }

    /// Records that the requester has registered a waker. It must check
    /// [`has_reply`](Self::has_reply) before it sleeps.
    #[inline]
    pub fn request_wake(&self) {
        self.0.fetch_or(WAKES, Ordering::AcqRel);
    }

    /// Returns whether the current request has called [`request_wake`](Self::request_wake).
    #[inline]
    pub fn has_waker(&self) -> bool {
        self.0.load(Ordering::Relaxed) & WAKES != 0
    }

    /// Ends the request, so that any reply is discarded. Returns `false`, and does nothing, if it
    /// [has a reply](Self::has_reply).
    #[inline]
    #[must_use]
    pub fn withdraw(&self) -> bool {
        let close = |state| (state & REPLIED == 0).then_some(state & !OPEN);
        let closed = (self.0).try_update(Ordering::AcqRel, Ordering::Acquire, close);
        closed.is_ok()
    }

    /// Ends a request that has its reply, and gives up the buffer.
    #[inline]
    pub fn release(&self) {
        self.0.fetch_and(!OPEN, Ordering::Release);
    }
}

/// The state of a request that has no reply yet.
fn waiting(serial: u64) -> u64 {
    serial << FLAG_BITS | OPEN
}
