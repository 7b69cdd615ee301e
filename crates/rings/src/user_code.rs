//! Catches panics of user code that runs on a shard's thread: handlers, destructors and wakers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Waker;

use crate::waker_slot::WakerSlot;

/// Calls `run`, and returns `None` if it panics. Its state may then be inconsistent.
pub fn catch_panic<T>(run: impl FnOnce() -> T) -> Option<T> {
    let payload = match catch_unwind(AssertUnwindSafe(run)) {
        Ok(value) => return Some(value),
        Err(payload) => payload,
    };
    // Dropping the payload can panic too, so a second payload is leaked.
    if let Err(payload) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
        std::mem::forget(payload);
    }
    None
}

/// A [`WakerSlot`] that catches panics when woken or dropped.
#[derive(Debug, Default)]
pub struct UserWaker(WakerSlot);

impl UserWaker {
    /// See [`WakerSlot::register`].
    #[inline(never)]
    pub fn register(&self, waker: &Waker) {
        self.0.register(waker);
    }

    /// See [`WakerSlot::wake`].
    pub fn wake(&self) {
        self.0.take_each(|waker| _ = catch_panic(|| waker.wake()));
    }

    /// Drops the registered waker.
    pub fn clear(&self) {
        self.0.take_each(|waker| _ = catch_panic(|| drop(waker)));
    }
}

impl Drop for UserWaker {
    fn drop(&mut self) {
        self.clear();
    }
}
