//! The wakers of any number of waits for one event.

use std::task::Waker;

use crate::idle::{IdleSet, Seat};
use crate::once_box::OnceBox;
use crate::user_code::UserWaker;

/// Wakes all that wait. It takes no memory, and waking costs one load, until the first wait.
#[derive(Debug, Default)]
pub struct WakerSet(OnceBox<IdleSet<UserWaker>>);

impl WakerSet {
    /// Begins a wait.
    #[must_use]
    pub fn join(&self) -> WakerSeat {
        WakerSeat(self.0.get_or_init(IdleSet::default).join())
    }

    /// Must follow the event and a `fence(SeqCst)`.
    #[inline]
    pub fn wake_all(&self) {
        if let Some(seats) = self.0.get() {
            seats.wake(u32::MAX, UserWaker::wake);
        }
    }
}

/// One wait for an event that others may wait for too. Dropping it ends the wait.
#[derive(Debug)]
pub struct WakerSeat(Seat<UserWaker>);

impl WakerSeat {
    /// Makes the next event wake `waker`. The caller must check its condition afterwards.
    pub fn register(&self, waker: &Waker) {
        UserWaker::register(&self.0, waker);
        self.0.begin_wait();
    }
}

impl Drop for WakerSeat {
    fn drop(&mut self) {
        self.0.cancel_wait();
        self.0.clear();
    }
}
