//! Keeps a consumer a little behind a fast producer.
//!
//! Polling a shared tail takes the cache lines that the producer is about to write, which can slow a
//! stream to a third. So blocking receives, `try_recv_message` and `try_for_each` leave the tail alone for a
//! moment after a long run. Lone messages cause a pause only just after such a run.
//!
//! A worker of a pool pauses only in a blocking receive, and only if it takes from a single partition.
//!
//! Without this, the scenes `plain.stream` and `pool.recipe` are slower.

use crate::Clock;
use crate::wait::Waiter;

/// The least time between a long run that has reached the end and the next poll.
const PAUSE_NS: u64 = 4_000;

/// A run is long from this many entries on.
const LONG_RUN_ENTRIES: u32 = 16;

/// A consumer that polls without pauses stays right behind the producer and sees only short runs,
/// so it would never start to pause. It therefore tries a pause after this many short runs of
/// several entries.
const TRIAL_RUNS: u32 = 64;

/// The number of pauses that one long run causes. A stream that comes in bursts, such as a
/// handler's outputs, starts each burst with a short run, which should not end the pacing.
const PAUSES_PER_LONG_RUN: u32 = 4;

#[derive(Debug)]
pub(in crate::consumer) struct Pacer {
    /// Real time, even if the engine has a manual clock.
    clock: Clock,
    /// The end of the pause that is due, or 0.
    until_ns: u64,
    short_runs: u32,
    pauses_left: u32,
}

impl Pacer {
    pub(in crate::consumer) fn new() -> Pacer {
        Pacer {
            clock: Clock::new(),
            until_ns: 0,
            short_runs: 0,
            pauses_left: 0,
        }
    }

    /// Records a run of entries. `is_last` returns whether it was all that the tail had.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn record_run(&mut self, entries: u32, is_last: impl FnOnce() -> bool) {
        self.until_ns = 0;
        if (entries > 1 || self.pauses_left > 0) && is_last() {
            self.record_last_run(entries);
        }
    }

    #[inline(never)]
    fn record_last_run(&mut self, entries: u32) {
        self.short_runs += 1;
        if entries >= LONG_RUN_ENTRIES {
            self.pauses_left = PAUSES_PER_LONG_RUN;
        }
        if self.pauses_left > 0 || self.short_runs == TRIAL_RUNS {
            self.pauses_left = self.pauses_left.saturating_sub(1);
            (self.until_ns, self.short_runs) = (self.clock.now_ns() + PAUSE_NS, 0);
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn is_due(&self) -> bool {
        self.until_ns != 0
    }

    #[inline(never)]
    pub(in crate::consumer) fn pause(&mut self, waiter: &Waiter) {
        let until_ns = std::mem::take(&mut self.until_ns);
        while self.clock.now_ns() < until_ns && waiter.may_spin() {
            std::hint::spin_loop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_runs_of_several_entries_that_reach_the_end_cause_pauses() {
        let pauses = |entries, is_last| {
            let mut pacer = Pacer::new();
            let mut is_due = |_: &u32| (pacer.record_run(entries, || is_last), pacer.is_due()).1;
            (0..2 * TRIAL_RUNS).filter(&mut is_due).count()
        };
        let runs = [(1, true), (100, false), (2, true), (16, true)];
        assert_eq!(runs.map(|(n, is_last)| pauses(n, is_last)), [0, 0, 2, 128]);
    }

    #[test]
    fn pauses_end_soon_after_a_long_run() {
        let mut pacer = Pacer::new();
        let is_due = |entries| (pacer.record_run(entries, || true), pacer.is_due()).1;
        assert_eq!(
            [16, 1, 1, 1, 1, 2].map(is_due),
            [true, true, true, true, false, false]
        );
    }
}
