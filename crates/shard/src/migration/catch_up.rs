//! Notices that the copy of a topic does not catch up with its producers.
//!
//! The copy is measured in *rounds*. Each covers the entries that were committed during the one
//! before, so rounds get shorter for as long as the copy is faster than the producers.

/// A single round without a gain may be due to a burst or a slow sync, so a verdict takes this many.
const LOST_ROUNDS_MAX: u32 = 3;
/// How long the rest of a copy may take once the producers are paused. After that, the move fails.
pub(super) const PAUSE_NS_MAX: u64 = 2_000_000_000;
/// The longest rest of a copy for which producers are paused. It is only an estimate, so it
/// gets half of that time.
const REST_NS_MAX: u64 = PAUSE_NS_MAX / 2;

/// How a move continues once its copy has stopped gaining on the producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Pause the producers, and copy the rest.
    Pause,
    /// Fail the move, because the rest is too long for a pause and keeps growing.
    GiveUp,
}

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The ordinal at which the current round ends.
    end: u64,
    started_ns: u64,
    /// The entries of the current round.
    entries: u64,
    /// The entries of the shortest round so far.
    shortest: Option<u64>,
    /// How many of the rounds since that one were not clearly shorter than the one before them.
    lost_rounds: u32,
    /// How many of those were too long for a pause, and not shorter at all.
    hopeless_rounds: u32,
}

impl CatchUp {
    /// Notes that the copy is at the ordinal `next`, and the topic's commits at `end`.
    pub(super) fn advance(&mut self, next: u64, end: u64, now_ns: u64) -> Option<Verdict> {
        if next < self.end {
            return None;
        }
        let (entries, took_ns) = (end - next, now_ns.saturating_sub(self.started_ns));
        (self.end, self.started_ns) = (end, now_ns);
        let before = std::mem::replace(&mut self.entries, entries);
        if self.shortest.is_none_or(|it| entries < it) {
            self.shortest = Some(entries);
            (self.lost_rounds, self.hopeless_rounds) = (0, 0);
            return None;
        }
        if entries < before - before / 4 {
            return None;
        }
        self.lost_rounds += 1;
        // The time of a much shorter round is mostly overhead, and says little about this one.
        let rest_ns = took_ns / before * entries.min(2 * before);
        if rest_ns <= REST_NS_MAX {
            return (self.lost_rounds >= LOST_ROUNDS_MAX).then_some(Verdict::Pause);
        }
        self.hopeless_rounds += u32::from(entries >= before);
        (self.hopeless_rounds >= LOST_ROUNDS_MAX).then_some(Verdict::GiveUp)
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{GiveUp, Pause};
    use super::*;

    /// Copies rounds of these lengths, one entry in a millisecond. The first entry of the round
    /// `stalled` takes two seconds longer. Returns the first verdict, with its round.
    fn copy_with_stall(rounds: &[u64], stalled: Option<usize>) -> Option<(usize, Verdict)> {
        let (mut catch_up, mut end, mut stall_ns) = (CatchUp::default(), 0, 0);
        rounds.iter().enumerate().find_map(|(round, entries)| {
            end += entries;
            (end - entries..end).find_map(|next| {
                let verdict = catch_up.advance(next, end, next * 1_000_000 + stall_ns);
                if stalled == Some(round) {
                    stall_ns = 2_000_000_000;
                }
                Some((round, verdict?))
            })
        })
    }

    fn copy(rounds: &[u64]) -> Option<(usize, Verdict)> {
        copy_with_stall(rounds, None)
    }

    #[test]
    fn producers_are_paused_at_the_third_round_without_a_gain() {
        assert_eq!(copy(&[100, 99, 98, 97, 96]), None);
        assert_eq!(copy(&[100, 500, 200, 50, 70, 60, 1]), None);
        assert_eq!(copy(&[100, 100, 100, 100]), Some((3, Pause)));
        assert_eq!(copy(&[100, 200, 400, 800, 1_600]), Some((3, Pause)));
        assert_eq!(copy(&[100, 8_000, 4_000, 2_000, 1_000]), None);
        assert_eq!(copy(&[100, 50, 100, 50, 100, 50, 100]), Some((6, Pause)));
    }

    #[test]
    fn a_move_fails_only_if_a_long_rest_keeps_growing() {
        assert_eq!(copy(&[2_000; 9]), Some((3, GiveUp)));
        assert_eq!(copy(&[400, 800, 1_600, 3_200, 6_400]), Some((4, GiveUp)));
        let gaining = [100, 2_000, 1_600, 1_280, 1_024, 820];
        assert_eq!(copy(&gaining), Some((5, Pause)));
        let stalled = [10, 12, 12, 1_000, 20, 20];
        assert_eq!(copy_with_stall(&stalled, Some(2)), Some((5, Pause)));
    }
}
