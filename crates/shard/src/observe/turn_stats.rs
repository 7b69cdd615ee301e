//! Measures busy time and keeps the most recent long turns.

use std::collections::VecDeque;

use pelton_metrics::{Counter, Recorder, ShardMetrics};

use crate::stats::{LONG_TURN_NS, LongTurn, TurnWork};

const LONG_TURNS_KEPT: usize = 32;

#[derive(Debug)]
pub(super) struct TurnStats {
    /// The latest turn that did work.
    last: LongTurn,
    /// True until its end time is known.
    is_open: bool,
    long_turns: VecDeque<LongTurn>,
    durations: Recorder,
    /// Total time spent in turns that did work.
    busy_ns: u64,
}

impl TurnStats {
    pub(super) fn new() -> TurnStats {
        TurnStats {
            last: LongTurn {
                started_ns: 0,
                took_ns: 0,
                credit: 0,
                work: TurnWork::default(),
            },
            is_open: false,
            long_turns: VecDeque::with_capacity(LONG_TURNS_KEPT),
            durations: Recorder::default(),
            busy_ns: 0,
        }
    }

    /// Ends the open turn. Reuses the clock read of the next turn or idle period. Returns the
    /// turn's start and work, if one was open.
    #[inline(always)]
    pub(super) fn close(
        &mut self,
        now_ns: u64,
        metrics: &mut ShardMetrics,
    ) -> Option<(u64, &TurnWork)> {
        if !std::mem::take(&mut self.is_open) {
            return None;
        }
        let took_ns = now_ns.saturating_sub(self.last.started_ns);
        self.busy_ns = self.busy_ns.wrapping_add(took_ns);
        let counters = &mut metrics.counters;
        counters.increment(Counter::Turns);
        counters.add(Counter::BusyNs, took_ns);
        self.durations.record(took_ns);
        if took_ns > LONG_TURN_NS {
            self.keep_long_turn(took_ns, metrics);
        }
        Some((self.last.started_ns, &self.last.work))
    }

    #[cold]
    fn keep_long_turn(&mut self, took_ns: u64, metrics: &mut ShardMetrics) {
        metrics.counters.increment(Counter::LongTurns);
        if self.long_turns.len() == LONG_TURNS_KEPT {
            self.long_turns.pop_front();
        }
        let turn = LongTurn {
            took_ns,
            ..self.last
        };
        self.long_turns.push_back(turn);
    }

    /// Records the work of a turn. Turns without work do not count as busy time.
    #[inline(always)]
    pub(super) fn record(
        &mut self,
        started_ns: u64,
        credit: u32,
        work: TurnWork,
        metrics: &mut ShardMetrics,
    ) {
        if work.items() == 0 {
            return;
        }
        let counters = &mut metrics.counters;
        counters.add(Counter::ItemsControl, u64::from(work.control));
        counters.add(Counter::ItemsData, u64::from(work.data));
        (self.last.started_ns, self.last.credit, self.last.work) = (started_ns, credit, work);
        self.is_open = true;
    }

    /// Moves the durations of the turns since the last call into `metrics`.
    pub(super) fn drain_into(&mut self, metrics: &mut ShardMetrics) {
        self.durations.drain_into(&mut metrics.turn);
    }

    pub(super) fn busy_ns(&self) -> u64 {
        self.busy_ns
    }

    pub(super) fn long_turn_ending_at(&self, now_ns: u64) -> Option<LongTurn> {
        let last = self.long_turns.back().copied();
        last.filter(|turn| turn.started_ns + turn.took_ns >= now_ns)
    }

    /// Returns the recorded long turns, oldest first.
    pub(super) fn long_turns(&self) -> Vec<LongTurn> {
        self.long_turns.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turn_ends_at_the_next_clock_read_and_long_turns_are_recorded() {
        let mut stats = TurnStats::new();
        let metrics = &mut ShardMetrics::new();
        stats.record(
            1_000,
            32,
            TurnWork {
                control: 1,
                ..TurnWork::default()
            },
            metrics,
        );
        stats.close(3_000, metrics);
        stats.record(
            3_000,
            7,
            TurnWork {
                data: 64,
                published: 64,
                ..TurnWork::default()
            },
            metrics,
        );
        stats.close(3_000 + LONG_TURN_NS + 1, metrics);
        stats.record(10_000_000, 32, TurnWork::default(), metrics);
        stats.close(90_000_000, metrics);
        let counters = &metrics.counters;
        assert_eq!(counters.get(Counter::Turns), 2);
        assert_eq!(counters.get(Counter::BusyNs), 2_000 + LONG_TURN_NS + 1);
        assert_eq!(counters.get(Counter::LongTurns), 1);
        assert_eq!(counters.get(Counter::ItemsData), 64);
        let record = stats.long_turns()[0];
        assert_eq!((record.credit, record.work.published), (7, 64));
    }

    #[test]
    fn only_the_latest_records_are_kept() {
        let mut stats = TurnStats::new();
        let metrics = &mut ShardMetrics::new();
        for i in 0..100 {
            let start = i * 10 * LONG_TURN_NS;
            stats.record(
                start,
                0,
                TurnWork {
                    data: 1,
                    ..TurnWork::default()
                },
                metrics,
            );
            stats.close(start + 2 * LONG_TURN_NS, metrics);
        }
        assert_eq!(stats.long_turns().len(), LONG_TURNS_KEPT);
        assert_eq!(
            stats.long_turns().last().map(|t| t.started_ns),
            Some(990 * LONG_TURN_NS)
        );
    }
}
