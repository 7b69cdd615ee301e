//! Checks each entry against its deadline when the application is about to get it.
//!
//! While the current run has a deadline, the consumer keeps its attention flag set for that reason alone, so that
//! other consumers pay nothing. Its receives then only read the monotonic clock. They take the
//! [slow path](super::screen), which reads the wall clock and skips late entries, once a deadline is close.

use crate::Clock;
use crate::consumer::{Consumer, Next};
use crate::port::{Run, WallClock};

/// An estimate of the wall clock can lag by some microseconds, and so be in the previous millisecond.
const ESTIMATE_ERROR_MS: u64 = 1;

/// What a consumer knows of the deadlines in its last run that had any.
#[derive(Debug)]
pub(super) struct Deadlines {
    /// The run ends once this many messages have been received.
    end: u64,
    /// The topic's maximum delivery lag, or 0.
    max_lag_ms: u64,
    /// Every reading writes to the handle, so it is not shared with other threads.
    clock: Clock,
    wall_clock: WallClock,
}

impl Consumer {
    /// Has the receives of the current run, which is new, check deadlines if an entry has one. Returns whether
    /// they do.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn watch_deadlines(&mut self) -> bool {
        let max_lag_ms = self.current.as_ref().and_then(|it| it.max_lag_ms);
        max_lag_ms.is_some_and(|it| self.find_deadline(it))
    }

    #[cold]
    #[inline(never)]
    fn find_deadline(&mut self, max_lag_ms: u64) -> bool {
        let has_one = |run: &&Run| run.before_deadline(max_lag_ms) < run.count;
        let Some(run) = self.current.as_ref().filter(has_one) else {
            return false;
        };
        let deadlines = self.screen.deadlines.get_or_insert_with(|| {
            let clock = self.topic.engine.clock.clone();
            Box::new(Deadlines {
                end: 0,
                max_lag_ms,
                wall_clock: WallClock::new(&clock),
                clock,
            })
        });
        deadlines.end = self.handle.granter().received_total() + u64::from(run.messages);
        deadlines.max_lag_ms = max_lag_ms;
        self.handle.notices().set_checks_deadlines(true);
        true
    }

    /// Returns whether the next entry of the current run is certainly before its deadline. It ends the checks if
    /// that run has no deadlines.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_well_in_time(&mut self) -> bool {
        let received = self.handle.granter().received_total();
        let deadlines = (self.screen.deadlines.as_deref_mut()).filter(|it| received < it.end);
        let (Some(it), Some(run)) = (deadlines, &self.current) else {
            self.handle.notices().set_checks_deadlines(false);
            return true;
        };
        let meta = run.block.meta(run.first_slot.wrapping_add(self.taken));
        let now_ms = it.wall_clock.now_ms(it.clock.now_ns(), &it.clock);
        now_ms.saturating_add(ESTIMATE_ERROR_MS) < Run::deadline_ms(&meta, it.max_lag_ms)
    }

    /// Returns whether the entry that is `next` is past its deadline.
    pub(super) fn is_late(&self, next: Next) -> bool {
        let received = self.handle.granter().received_total();
        let Some(deadlines) = (self.screen.deadlines.as_ref()).filter(|it| received < it.end)
        else {
            return false;
        };
        let meta = match (next, &self.current) {
            (Next::Run, Some(run)) => Some(run.block.meta(run.first_slot + self.taken)),
            _ => self.converter.next_meta(),
        };
        meta.is_some_and(|it| {
            Run::deadline_ms(&it, deadlines.max_lag_ms) <= deadlines.clock.wall_ms()
        })
    }
}
