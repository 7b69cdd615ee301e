//! Keeps a stream flowing while the shard shares its CPU with a thread that never sleeps.
//!
//! Linux gives each of the two half of that CPU. A shard that has had more than its half, even by
//! microseconds, cannot preempt the other thread when it wakes, and waits milliseconds for the next
//! scheduler tick. A steady stream causes that all the time, whether the shard spins, yields or parks
//! until the next entry. So once that is seen, the shard *rests* after its work: it sleeps for longer
//! than it has run, and senders do not wake it.

/// An entry that has waited this long is a reason to ask the kernel whether the shard lacked a CPU.
const STALL_NS: u64 = 1_000_000;
/// The least time between two such checks.
const CHECK_NS: u64 = 10_000_000;
/// The CPU is shared if the shard has waited for it for one part in this many of that time.
const WAITING_PARTS: u64 = 4;
/// How long it then counts as shared. Only further stalls show that it still is, so the period grows
/// each time that they return soon.
const PERIOD_MIN_NS: u64 = 100_000_000;
const PERIOD_MAX_NS: u64 = 6_400_000_000;
const PERIOD_GROWTH: u64 = 8;
/// Makes up for the CPU time of sleeping and waking, which the shard cannot measure.
const REST_MIN_NS: u64 = 60_000;
const REST_MAX_NS: u64 = 500_000;
/// Work below this is mostly the fixed cost of a write, which a rest spreads over more entries.
const LIGHT_WORK_NS: u64 = 100_000;
/// Entries that follow each other more closely than this would fill their ring during a rest.
const FLOOD_NS: u64 = 2_000;

/// Detects a shared CPU, and decides how long the shard rests.
#[derive(Debug, Default)]
pub(crate) struct Sharing {
    is_enabled: bool,
    /// The time of the last check, and how long the shard had waited for a CPU by then.
    checked: Option<(u64, u64)>,
    period_ns: u64,
    until_ns: u64,
    /// The start of the previous idle period, and the shard's total of entries at that time.
    idle_ns: u64,
    entries: u64,
}

impl Sharing {
    pub(crate) fn enable(&mut self) {
        self.is_enabled = true;
    }

    /// Records a backlog that began at `arrived_ns`. `runnable_ns` returns how long the thread has
    /// waited for a CPU in all.
    #[inline]
    pub(crate) fn on_backlog(
        &mut self,
        arrived_ns: u64,
        now_ns: u64,
        runnable_ns: impl FnOnce() -> u64,
    ) {
        if self.is_enabled
            && now_ns.saturating_sub(arrived_ns) >= STALL_NS
            && !self.is_shared(now_ns)
            && self
                .checked
                .is_none_or(|(at_ns, _)| now_ns >= at_ns + CHECK_NS)
        {
            self.check(now_ns, runnable_ns());
        }
    }

    #[cold]
    fn check(&mut self, now_ns: u64, runnable_ns: u64) {
        if let Some((at_ns, before_ns)) = self.checked.replace((now_ns, runnable_ns))
            && runnable_ns.saturating_sub(before_ns) >= (now_ns - at_ns) / WAITING_PARTS
        {
            self.period_ns = match now_ns - self.until_ns < self.period_ns {
                true => PERIOD_MAX_NS.min(self.period_ns * PERIOD_GROWTH),
                false => PERIOD_MIN_NS,
            };
            self.until_ns = now_ns + self.period_ns;
        }
    }

    #[inline]
    pub(crate) fn is_shared(&self, now_ns: u64) -> bool {
        now_ns < self.until_ns
    }

    /// Returns how long a shard rests that has worked since `busy_since_ns`, and has taken `entries`
    /// in all.
    pub(crate) fn rest_ns(&mut self, busy_since_ns: u64, now_ns: u64, entries: u64) -> Option<u64> {
        let worked_ns = now_ns.saturating_sub(busy_since_ns);
        let idle_ns = busy_since_ns.saturating_sub(self.idle_ns);
        let taken = entries.wrapping_sub(self.entries);
        (self.idle_ns, self.entries) = (now_ns, entries);
        // A rest would only delay a sender that waits for each entry, or one that needs all the CPU
        // time that the shard can get.
        let is_saturated =
            worked_ns > LIGHT_WORK_NS.max(idle_ns / 2) || taken > (idle_ns + worked_ns) / FLOOD_NS;
        (taken > 1 && !is_saturated).then(|| REST_MAX_NS.min(REST_MIN_NS + worked_ns * 3 / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Reports a stall every 4 ms for 10 s. Returns the checks, and the stalls outside a shared period.
    fn stall(sharing: &mut Sharing, waiting_percent: u64) -> (u32, u32) {
        let (mut checks, mut stalls, mut runnable_ns) = (0, 0, 0);
        sharing.enable();
        for now_ns in (1..=2_500).map(|tick| tick * 4 * MS) {
            if !sharing.is_shared(now_ns) {
                stalls += 1;
                runnable_ns += 4 * MS * waiting_percent / 100;
            }
            sharing.on_backlog(now_ns - 2 * MS, now_ns, || {
                checks += 1;
                runnable_ns
            });
        }
        (checks, stalls)
    }

    #[test]
    fn a_cpu_that_stays_shared_stalls_few_entries_and_is_forgotten_in_the_end() {
        let mut sharing = Sharing::default();
        assert_eq!(stall(&mut sharing, 50), (8, 16));
        assert!(!sharing.is_shared(10_000 * MS + PERIOD_MAX_NS));
    }

    #[test]
    fn a_backlog_with_another_cause_is_checked_seldom_and_changes_nothing() {
        assert_eq!(stall(&mut Sharing::default(), 5), (834, 2_500));
    }

    #[test]
    fn only_a_light_stream_rests_and_for_longer_than_it_worked() {
        let rest = |idle_ns, worked_ns, taken| {
            Sharing::default().rest_ns(idle_ns, idle_ns + worked_ns, taken)
        };
        assert!(rest(5_000, 20_000, 3) > Some(20_000));
        assert!(rest(4 * MS, 300_000, 400) > Some(300_000));
        assert_eq!(rest(5_000, 20_000, 1), None);
        assert_eq!(rest(400_000, 300_000, 50), None);
        assert_eq!(rest(200_000, 90_000, 500), None);
    }
}
