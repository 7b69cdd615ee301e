//! Detects a pool whose workers all hang.
//!
//! A worker is *interrupted* from the moment at which its entry times out or is cancelled until it receives
//! again. That is normal for a short time. If it holds for all workers and lasts, no job starts any more.

use crate::api::{Interrupted, Interruption};

/// Lets an async worker drop its job, or a spare thread start.
const GRACE_NS: u64 = 1_000_000_000;
/// The time that a cancelled job may take in a pool without a timeout.
const CANCELLED_NS: u64 = 10_000_000_000;
const REPEAT_NS: u64 = 60_000_000_000;

#[derive(Debug, Default)]
pub(super) struct HangCheck {
    due_ns: Option<u64>,
}

impl HangCheck {
    pub(super) fn due_ns(&self) -> Option<u64> {
        self.due_ns
    }

    /// Starts the time again after an interruption, which shows that a worker had received meanwhile.
    pub(super) fn on_interrupted(
        &mut self,
        why: Interruption,
        workers: Interrupted,
        timeout_ns: Option<u64>,
        now_ns: u64,
    ) {
        // A cancelled job that ignores the cancellation is not late before its timeout.
        let allowed_ns = match why == Interruption::TimedOut && workers.cancelled == 0 {
            true => GRACE_NS,
            false => timeout_ns.map_or(CANCELLED_NS, |it| it + GRACE_NS),
        };
        self.due_ns = are_all(workers).then_some(now_ns + allowed_ns);
    }

    /// Returns whether the check was due, and has found all workers still interrupted.
    pub(super) fn tick(&mut self, workers: impl FnOnce() -> Interrupted, now_ns: u64) -> bool {
        let hangs = self.due_ns.take_if(|it| *it <= now_ns).is_some() && are_all(workers());
        if hangs {
            self.due_ns = Some(now_ns + REPEAT_NS);
        }
        hangs
    }
}

fn are_all(workers: Interrupted) -> bool {
    workers.others == 0 && workers.timed_out + workers.cancelled > 0
}
