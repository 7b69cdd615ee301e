//! Notices that the copy of a topic does not catch up with its producers.
//!
//! The copy is measured in *rounds*. Each covers the entries that were committed during the one
//! before, so rounds get shorter for as long as the copy is faster than the producers.

/// A single long round may be due to a burst or a slow sync.
const LOST_ROUNDS_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The ordinal at which the current round ends.
    end: u64,
    started_ns: u64,
    /// The entries of the current round.
    entries: u64,
    /// The entries of the shortest round so far.
    shortest: Option<u64>,
    /// The rounds since that one that were not clearly shorter than the one before.
    lost_rounds: u32,
}

impl CatchUp {
    /// Notes that the copy is at the ordinal `next`, and the topic's commits at `end`. If the copy has
    /// stopped gaining on them, returns how long the rest would take.
    pub(super) fn advance(&mut self, next: u64, end: u64, now_ns: u64) -> Option<u64> {
        if next < self.end {
            return None;
        }
        let (entries, took_ns) = (end - next, now_ns.saturating_sub(self.started_ns));
        (self.end, self.started_ns) = (end, now_ns);
        let before = std::mem::replace(&mut self.entries, entries);
        if self.shortest.is_none_or(|it| entries < it) {
            (self.shortest, self.lost_rounds) = (Some(entries), 0);
            return None;
        }
        if entries < before - before / 4 {
            return None;
        }
        self.lost_rounds += 1;
        // The time of a much shorter round is mostly overhead, and says little about this one.
        let rest_ns = took_ns / before * entries.min(2 * before);
        (self.lost_rounds >= LOST_ROUNDS_MAX).then_some(rest_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Copies rounds of these lengths, one entry in a nanosecond.
    fn copy(rounds: &[u64]) -> Option<u64> {
        let (mut catch_up, mut end) = (CatchUp::default(), 0);
        rounds.iter().find_map(|entries| {
            end += entries;
            (end - entries..end).find_map(|next| catch_up.advance(next, end, next))
        })
    }

    #[test]
    fn a_copy_is_outpaced_after_three_rounds_without_a_gain() {
        assert_eq!(copy(&[100, 99, 98, 97, 96]), None);
        assert_eq!(copy(&[100, 500, 200, 50, 70, 60, 1]), None);
        assert_eq!(copy(&[100, 100, 100, 100]), Some(100));
        assert_eq!(copy(&[100, 200, 400, 800, 1_600]), Some(800));
        assert_eq!(copy(&[100, 8_000, 4_000, 2_000, 1_000]), None);
        assert_eq!(copy(&[100, 50, 100, 50, 100, 50, 100]), Some(100));
    }
}
