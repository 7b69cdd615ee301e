//! The deadlines of the socket's thread.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use pelton_sys::{Clock, nanos};

/// Finds the earliest deadline. The thread polls everything whenever it wakes, so nothing is registered.
///
/// It has a clock of its own, because the engine's may be a manual one.
#[derive(Debug, Default)]
pub(crate) struct Timer {
    clock: Clock,
    earliest_ns: Cell<Option<u64>>,
}

impl Timer {
    pub(crate) fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    pub(crate) fn after(&self, time: Duration) -> u64 {
        self.now_ns() + nanos(time)
    }

    /// Ends the thread's next sleep by `deadline_ns`.
    pub(crate) fn wake_at(&self, deadline_ns: u64) {
        self.earliest_ns
            .update(|it| Some(it.unwrap_or(u64::MAX).min(deadline_ns)));
    }

    /// Returns whether a deadline has passed. If not, the thread will wake for it.
    pub(crate) fn has_passed(&self, deadline_ns: u64) -> bool {
        let has_passed = self.now_ns() >= deadline_ns;
        if !has_passed {
            self.wake_at(deadline_ns);
        }
        has_passed
    }

    /// Returns how long the thread may sleep, and forgets the deadlines.
    pub(crate) fn take_timeout_ns(&self) -> Option<u64> {
        Some(self.earliest_ns.take()?.saturating_sub(self.now_ns()))
    }

    /// Returns the result of `future`, or `None` if it takes longer than `time`.
    pub(crate) async fn limit<T>(
        &self,
        time: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let (deadline_ns, mut future) = (self.after(time), pin!(future));
        let poll = poll_fn(|task| match future.as_mut().poll(task) {
            Poll::Pending if self.has_passed(deadline_ns) => Poll::Ready(None),
            result => result.map(Some),
        });
        poll.await
    }

    pub(crate) async fn sleep(&self, ns: u64) {
        self.limit(Duration::from_nanos(ns), std::future::pending::<()>())
            .await;
    }
}
