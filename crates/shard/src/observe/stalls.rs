//! What a shard looks at now and then, because nobody tells it: a lane that stands still.
//!
//! A pusher that is interrupted between claim and publish holds up all behind it in its lane (A2.6). The
//! other lane goes on, so a busy shard would not notice.

use pelton_metrics::{Counter, Counters};
use pelton_rings::Lane;

/// Time between two looks of a busy shard: each takes a cache line from the pushers.
const LOOK_EVERY_NS: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct Levels {
    looked_ns: u64,
    stall: Option<Stall>,
}

/// A slot that is claimed and not published, and since when it is known to be.
#[derive(Clone, Copy, Debug)]
struct Stall {
    slot: (Lane, usize),
    since_ns: u64,
}

impl Levels {
    /// Whether a busy shard should look again.
    #[inline]
    pub(crate) fn is_due(&self, now_ns: u64) -> bool {
        now_ns - self.looked_ns.min(now_ns) >= LOOK_EVERY_NS
    }

    /// Takes note of the slot that a lane stands behind now. Time between two looks counts if both
    /// found the same one.
    pub(crate) fn look(
        &mut self,
        now_ns: u64,
        slot: Option<(Lane, usize)>,
        counters: &mut Counters,
    ) {
        let same = self.stall.filter(|stall| Some(stall.slot) == slot);
        if same.is_some() {
            self.count(now_ns, counters);
        }
        let since_ns = same.map_or(now_ns, |stall| stall.since_ns);
        self.stall = slot.map(|slot| Stall { slot, since_ns });
        self.looked_ns = now_ns;
    }

    /// The end of an idle time. A lane that stood still when it began did so until now: what its pusher
    /// published has just woken the shard, if anything has.
    #[inline]
    pub(crate) fn end_idle(&mut self, now_ns: u64, counters: &mut Counters) {
        if self.stall.is_some() {
            self.count(now_ns, counters);
            self.looked_ns = now_ns;
        }
    }

    /// Age of the slot that was found by the last look, 0 if there was none.
    pub(crate) fn stalled_ns(&self, now_ns: u64) -> u64 {
        let since_ns = self.stall.map_or(now_ns, |stall| stall.since_ns);
        now_ns.saturating_sub(since_ns)
    }

    fn count(&self, now_ns: u64, counters: &mut Counters) {
        let since_ns = now_ns.saturating_sub(self.looked_ns);
        counters.add(Counter::ClaimedUnpublishedNs, since_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slot_that_two_looks_find_has_stood_still() {
        let (mut levels, mut counters) = (Levels::default(), Counters::new());
        let mut look = |levels: &mut Levels, at_ns, slot| {
            levels.look(at_ns, slot, &mut counters);
            counters.get(Counter::ClaimedUnpublishedNs)
        };
        let [first, second] = [8, 10].map(|place| Some((Lane::Data, place)));
        assert_eq!(look(&mut levels, 1_000, first), 0);
        assert_eq!(
            look(&mut levels, 2_000, second),
            0,
            "others, each for a moment"
        );
        assert_eq!(look(&mut levels, 5_000, second), 3_000);
        assert_eq!(levels.stalled_ns(6_000), 4_000);
        assert_eq!(look(&mut levels, 9_000, None), 3_000);
        assert_eq!(levels.stalled_ns(9_000), 0);
        levels.look(10_000, first, &mut counters);
        levels.end_idle(60_000, &mut counters);
        assert_eq!(counters.get(Counter::ClaimedUnpublishedNs), 53_000);
        levels.look(60_500, None, &mut counters);
        levels.end_idle(90_000, &mut counters);
        assert_eq!(counters.get(Counter::ClaimedUnpublishedNs), 53_000);
    }
}
