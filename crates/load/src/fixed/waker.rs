//! A waker that unparks a thread, so that it can wait for many consumers at once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Wake, Waker},
    thread::{self, Thread},
    time::Duration,
};

/// Wakes the thread that created it.
#[derive(Debug)]
pub(crate) struct ThreadWaker {
    shared: Arc<Shared>,
    waker: Waker,
}

#[derive(Debug)]
struct Shared {
    thread: Thread,
    woken: AtomicBool,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

impl ThreadWaker {
    pub(crate) fn new() -> ThreadWaker {
        let shared = Arc::new(Shared {
            thread: thread::current(),
            woken: AtomicBool::new(false),
        });
        ThreadWaker {
            waker: Waker::from(Arc::clone(&shared)),
            shared,
        }
    }

    /// Clears earlier wake-ups and returns the waker. Poll with it before calling
    /// [`ThreadWaker::park`].
    pub(crate) fn arm(&self) -> &Waker {
        self.shared.woken.store(false, Ordering::Release);
        &self.waker
    }

    /// Sleeps until woken, at most for `ns`; may return early.
    pub(crate) fn park(&self, ns: u64) {
        if !self.shared.woken.load(Ordering::Acquire) {
            thread::park_timeout(Duration::from_nanos(ns));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wake_up_between_arming_and_parking_is_not_lost() {
        let waker = ThreadWaker::new();
        let armed = waker.arm().clone();
        armed.wake_by_ref();
        // Blocks for an hour if the wake-up is lost.
        waker.park(3_600_000_000_000);
        thread::scope(|scope| {
            let armed = waker.arm().clone();
            scope.spawn(move || armed.wake());
            while !waker.shared.woken.load(Ordering::Acquire) {
                waker.park(3_600_000_000_000);
            }
        });
    }
}
