//! Wakes further workers if those that were woken do not take their entries.
//!
//! An application can keep the future of a receive without polling it, as across a `select!`. Such a
//! worker seems to wait, and takes a wake-up that it never acts on. Waking every worker for each entry
//! would cost a large pool most of its time. So one is woken, and the shard looks a moment later.
//!
//! The same check follows a burst that wakes only some threads, in case those are all preempted.

use std::ops::Range;

use crate::api::PoolWorkers;

/// An entry waits beside a free worker for at most two of these.
const INTERVAL_NS: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct Reminder {
    due_ns: Option<u64>,
    /// The messages that the pool had been given when the reminder was set.
    given: u64,
}

impl Reminder {
    pub(super) fn due_ns(&self) -> Option<u64> {
        self.due_ns
    }

    /// Plans a look at the first `given` messages of the pool, unless an earlier one is planned.
    pub(super) fn set(&mut self, given: u64, now_ns: u64) {
        if self.due_ns.is_none() {
            (self.due_ns, self.given) = (Some(now_ns + INTERVAL_NS), given);
        }
    }

    /// Looks at the pool if that is due. `untaken` returns the numbers of the messages that wait.
    pub(super) fn tick(
        &mut self,
        workers: &dyn PoolWorkers,
        untaken: impl FnOnce() -> Range<u64>,
        now_ns: u64,
    ) {
        if self.due_ns.take_if(|it| *it <= now_ns).is_none() {
            return;
        }
        workers.begin_check();
        let untaken = untaken();
        // A worker that begins to wait later looks for entries first.
        if untaken.is_empty() || workers.waiting() == 0 {
            return;
        }
        match untaken.start < self.given {
            true => workers.wake_all(),
            false => self.set(untaken.end, now_ns),
        }
    }
}
