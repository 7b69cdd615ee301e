//! Decides when a topic stops checking the delivery times and deadlines of its entries.
//!
//! The checks slow down every entry, and keep pools off the fast path. So they end once entries without times
//! follow. A topic that mixes both kinds would then switch back and forth, which costs more than the checks do.
//! From the second time on, it therefore waits for a second without such an entry.

const QUIET_NS: u64 = 1_000_000_000;

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::topic) struct Activity {
    /// Whether the topic's subscriptions check times.
    is_active: bool,
    /// No entry from this ordinal on has times.
    timed_end: u64,
    /// Whether it has ever been found [quiet](Activity::take_quiet).
    was_quiet: bool,
    not_before_ns: u64,
}

impl Activity {
    #[inline(always)]
    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(super) fn timed_end(&self) -> u64 {
        self.timed_end
    }

    /// Records new entries with times, which end before the ordinal `end`. Returns whether the checks have to start.
    pub(super) fn on_timed(&mut self, end: u64, now_ns: u64) -> bool {
        self.timed_end = end;
        if self.was_quiet {
            self.not_before_ns = now_ns + QUIET_NS;
        }
        !std::mem::replace(&mut self.is_active, true)
    }

    /// Starts the checks for the entries that the topic already has.
    pub(super) fn restart(&mut self, timed_end: u64) {
        (self.is_active, self.timed_end) = (true, timed_end);
    }

    /// Returns whether a topic that ends at the ordinal `end` should expect no further entries with times.
    pub(in crate::topic) fn take_quiet(&mut self, end: u64, now_ns: u64) -> bool {
        let is_quiet = self.timed_end < end && self.not_before_ns <= now_ns;
        self.was_quiet |= is_quiet;
        is_quiet
    }

    /// Ends the checks if the topic is quiet. Returns whether it did.
    pub(super) fn try_retire(&mut self, end: u64, now_ns: u64) -> bool {
        self.is_active = !self.take_quiet(end, now_ns);
        !self.is_active
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_end_with_the_next_plain_entry_and_later_only_after_a_quiet_second() {
        let mut activity = Activity::default();
        assert!(activity.on_timed(1, 0) && !activity.on_timed(2, 0));
        assert_eq!([2, 3].map(|end| activity.try_retire(end, 0)), [false, true]);
        assert!(activity.on_timed(4, 10));
        let times = [10, QUIET_NS + 9, QUIET_NS + 10];
        assert_eq!(
            times.map(|now_ns| activity.try_retire(5, now_ns)),
            [false, false, true]
        );
    }
}
