//! The wakers of any number of waits for one event.

use std::task::Waker;

use crate::idle::{IdleSet, Seat};
use crate::once_box::OnceBox;
use crate::sync::{AtomicU64, Ordering};
use crate::user_code::UserWaker;

#[derive(Debug, Default)]
struct Waiter {
    waker: UserWaker,
    /// The count that it waits for. The beginning of its wait publishes this.
    count: AtomicU64,
}

/// Wakes all that wait. It takes no memory, and waking costs one load, until the first wait.
#[derive(Debug, Default)]
pub struct WakerSet(OnceBox<IdleSet<Waiter>>);

impl WakerSet {
    /// Begins a wait.
    #[must_use]
    pub fn join(&self) -> WakerSeat {
        WakerSeat(self.0.get_or_init(IdleSet::default).join())
    }

    /// Must follow the event and a `fence(SeqCst)`.
    #[inline]
    pub fn wake_all(&self) {
        self.wake_through(u64::MAX);
    }

    /// Like [`WakerSet::wake_all`], except for those that [wait for](WakerSeat::register_for) more than `count`.
    #[inline]
    pub fn wake_through(&self, count: u64) {
        if let Some(seats) = self.0.get() {
            let is_due = |it: &Waiter| it.count.load(Ordering::Relaxed) <= count;
            seats.wake_where(u32::MAX, is_due, |it| it.waker.wake());
        }
    }
}

/// One wait for an event that others may wait for too. Dropping it ends the wait.
#[derive(Debug)]
pub struct WakerSeat(Seat<Waiter>);

impl WakerSeat {
    /// Makes the next event wake `waker`. The caller must check its condition afterwards.
    pub fn register(&self, waker: &Waker) {
        self.register_for(waker, 0);
    }

    /// Like [`WakerSeat::register`], for the first event that reaches `count`.
    pub fn register_for(&self, waker: &Waker, count: u64) {
        self.0.count.store(count, Ordering::Relaxed);
        self.0.waker.register(waker);
        self.0.begin_wait();
    }
}

impl Drop for WakerSeat {
    fn drop(&mut self) {
        self.0.cancel_wait();
        self.0.waker.clear();
    }
}
