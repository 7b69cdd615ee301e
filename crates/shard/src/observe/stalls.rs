//! Detects a lane that is blocked by an unfinished push.
//!
//! A sender preempted between claiming and publishing a slot blocks everything behind it. The other
//! lane keeps running, so a busy shard would not notice without sampling. It passes over a slot that its
//! samples have found for a millisecond. A younger one usually belongs to a sender that is running.

use pelton_metrics::{Counter, Counters};

/// Sampling interval of a busy shard. Each sample takes a cache line away from the senders.
const SAMPLE_INTERVAL_NS: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct StallDetector {
    sampled_ns: u64,
    /// One for each lane, so that the pushes into one do not reset the age of a stall in the other.
    stalls: [Option<Stall>; 2],
}

/// A slot that blocks its lane, and when it was first seen.
#[derive(Clone, Copy, Debug)]
struct Stall {
    slot: usize,
    since_ns: u64,
}

impl StallDetector {
    #[inline]
    pub(super) fn is_due(&self, now_ns: u64) -> bool {
        now_ns - self.sampled_ns.min(now_ns) >= SAMPLE_INTERVAL_NS
    }

    /// Records the slot that blocks each lane now. If the last sample saw one of them, the time since
    /// then counts as stalled. Returns `true` once one has lasted for a whole sampling interval.
    pub(super) fn sample(
        &mut self,
        now_ns: u64,
        slots: [Option<usize>; 2],
        counters: &mut Counters,
    ) -> bool {
        let mut has_lasted = false;
        for (stall, slot) in self.stalls.iter_mut().zip(slots) {
            let same = stall.filter(|stall| Some(stall.slot) == slot);
            has_lasted |= same.is_some();
            let since_ns = same.map_or(now_ns, |stall| stall.since_ns);
            *stall = slot.map(|slot| Stall { slot, since_ns });
        }
        if has_lasted {
            let since_ns = now_ns.saturating_sub(self.sampled_ns);
            counters.add(Counter::ClaimedUnpublishedNs, since_ns);
        }
        self.sampled_ns = now_ns;
        has_lasted && self.stalled_ns(now_ns) >= SAMPLE_INTERVAL_NS
    }

    /// Returns the age of the oldest stall seen by the last sample, or 0.
    pub(super) fn stalled_ns(&self, now_ns: u64) -> u64 {
        let since_ns = self.stalls.iter().flatten().map(|it| it.since_ns).min();
        now_ns.saturating_sub(since_ns.unwrap_or(now_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_counts_only_if_two_samples_see_the_same_slot() {
        let (mut detector, mut counters) = (StallDetector::default(), Counters::new());
        let mut sample = |detector: &mut StallDetector, at_ns, slot| {
            detector.sample(at_ns, slot, &mut counters);
            counters.get(Counter::ClaimedUnpublishedNs)
        };
        let [first, second] = [8, 10].map(|index| [None, Some(index)]);
        assert_eq!(sample(&mut detector, 1_000, first), 0);
        assert_eq!(
            sample(&mut detector, 2_000, second),
            0,
            "a different slot is a new stall"
        );
        assert_eq!(sample(&mut detector, 5_000, second), 3_000);
        assert_eq!(detector.stalled_ns(6_000), 4_000);
        assert_eq!(sample(&mut detector, 9_000, [None; 2]), 3_000);
        assert_eq!(detector.stalled_ns(9_000), 0);
        let is_lasting = [10_000, 11_000, 1_009_999, 1_010_000]
            .map(|at_ns| detector.sample(at_ns, first, &mut counters));
        assert_eq!(is_lasting, [false, false, false, true]);
    }

    #[test]
    fn pushes_into_one_lane_do_not_hide_a_stall_of_the_other() {
        for blocked in 0..2 {
            let (mut detector, mut counters) = (StallDetector::default(), Counters::new());
            let found = (0..20).position(|step| {
                let mut slots = [Some(step); 2];
                slots[blocked] = Some(0);
                detector.sample(step as u64 * 100_000, slots, &mut counters)
            });
            assert_eq!(found, Some(10));
        }
    }
}
