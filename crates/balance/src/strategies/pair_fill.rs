//! `pair-fill`, the default strategy.
//!
//! Pairs trigger as in `avg`, but only on reports newer than the last move. Shards above the mean
//! then fill those below it. If no unit fits, the strategy moves one that lowers the pair's
//! maximum, or reports a hot unit.

use super::hits::{HitCounters, Limits};
use crate::{
    HotUnit, PairFillParams, Round,
    view::{EPSILON, Pick, View, best, highest_first, largest_first, lowest, lowest_first, total},
};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PairFill {
    params: PairFillParams,
    counters: HitCounters,
    /// Per shard the round in which its last move ended; 0 before any.
    last_move: Vec<Round>,
    /// Per shard, the round in which its backoff ends.
    quiet_until: Vec<Round>,
}

impl PairFill {
    pub(crate) fn new(params: PairFillParams, shards: usize) -> Self {
        let limits = Limits {
            low: params.low,
            high: params.high,
            hits_low: params.hits_low,
            hits_high: params.hits_high,
        };
        Self {
            params,
            counters: HitCounters::new(limits, shards),
            last_move: vec![0; shards],
            quiet_until: vec![0; shards],
        }
    }

    pub(crate) fn plan(&mut self, view: &View<'_>, events: &mut Vec<HotUnit>) -> Vec<Pick> {
        let newer =
            |shard: &usize| view.as_of(*shard) > self.last_move[*shard] && !view.is_moving(*shard);
        let live: Vec<usize> = view.shards.iter().copied().filter(newer).collect();
        let fired = self.fired_pairs(view, &live);
        if fired.is_empty() {
            return Vec::new();
        }
        let mut picks = self.fill(view, &live);
        for ends in fired {
            events.extend(self.relieve_with_one_unit(view, ends, &mut picks));
        }
        picks
    }

    /// Records a move, which makes both shards' reports up to `round` stale.
    pub(crate) fn moved(&mut self, from: Option<usize>, to: Option<usize>, round: Round) {
        for shard in [from, to].into_iter().flatten() {
            self.last_move[shard] = self.last_move[shard].max(round);
        }
    }

    /// Returns the pairs with enough hits, as `[low, high]`.
    fn fired_pairs(&mut self, view: &View<'_>, live: &[usize]) -> Vec<[usize; 2]> {
        let order = lowest_first(live, |shard| view.score(shard));
        let mut fired = Vec::new();
        // An odd middle shard keeps its counters.
        for i in 0..order.len() / 2 {
            let ends = [order[i], order[order.len() - 1 - i]];
            let gap = view.score(ends[1]) - view.score(ends[0]);
            if self.counters.count(ends, gap)
                && self.counters.reached(ends)
                && view.round >= self.quiet_until[ends[1]]
            {
                fired.push(ends);
            }
        }
        fired
    }

    /// Returns the smallest gain that justifies a move.
    fn min_gain(&self, view: &View<'_>) -> f64 {
        self.params.min_gain + view.move_cost
    }

    /// Moves load from every shard above the mean to those below it, rounding to the nearest unit.
    fn fill(&self, view: &View<'_>, live: &[usize]) -> Vec<Pick> {
        let mean = view.mean(live);
        let mut excess: Vec<f64> = view.raw_scores();
        excess.iter_mut().for_each(|score| *score -= mean);
        let mut donors = highest_first(live, |shard| excess[shard]);
        donors.retain(|&shard| excess[shard] >= self.min_gain(view));
        let mut picks = Vec::new();
        for from in donors {
            // A donor sheds at most its excess over the mean.
            let mut rest = excess[from];
            for unit in view.may_leave(from) {
                let to = lowest(live.iter().copied(), |shard| excess[shard]);
                let load = unit.load;
                let slack = (load / 2.0).min(self.params.low / 6.0) + EPSILON;
                if 0.0 < load && load <= rest + slack && load <= -excess[to] + slack {
                    picks.push(Pick { unit, from, to });
                    rest -= load;
                    excess[from] -= load;
                    excess[to] += load;
                }
            }
        }
        picks
    }

    /// Prefers one unit that relieves the pair more than the fill did; else reports it as hot.
    fn relieve_with_one_unit(
        &mut self,
        view: &View<'_>,
        [low, high]: [usize; 2],
        picks: &mut Vec<Pick>,
    ) -> Option<HotUnit> {
        self.counters.clear([low, high]);
        let leaving = picks.iter().filter(|pick| pick.from == high);
        let filled = total(leaving.map(|pick| pick.unit.load));
        let gap = view.score(high) - view.score(low);
        let relief = |load: f64| load.min(gap - load);
        let single = best(&view.may_leave(high), |unit| relief(unit.load));
        let single = single.filter(|unit| {
            let gain = relief(unit.load);
            gain > filled + EPSILON && gain >= self.min_gain(view)
        });
        let others_send = picks.iter().any(|pick| pick.to == low && pick.from != high);
        if let Some(unit) = single
            && !others_send
        {
            picks.retain(|pick| pick.from != high);
            picks.push(Pick {
                unit,
                from: high,
                to: low,
            });
            return None;
        }
        if filled >= self.min_gain(view) {
            return None;
        }
        self.quiet_until[high] = view.round + self.params.backoff_rounds;
        let largest = largest_first(view.units(high).to_vec());
        Some(HotUnit {
            round: view.round,
            shard: view.reports[high].shard,
            largest: largest.first().map(|unit| (unit.unit, unit.load)),
            gap,
            quiet_until: self.quiet_until[high],
        })
    }
}
