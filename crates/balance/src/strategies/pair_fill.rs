//! `pair-fill`, the default strategy.
//!
//! Pairs trigger as in `avg`, but only on reports newer than the last move. Shards above the mean
//! then fill those below it. If no unit fits, the strategy moves one that lowers the pair's
//! maximum, or reports a hot unit.
//!
//! A busiest shard that no move can relieve is *stuck*. It would raise the mean and take the idlest
//! shard as its partner for ever, so the others are balanced as if it did not exist.

use super::hits::{HitCounters, Limits};
use crate::{
    HotUnit, PairFillParams, Round, UnitLoad,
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
        let mut live: Vec<usize> = view.shards.iter().copied().filter(newer).collect();
        while let Some((high, gap)) = self.stuck(view, &live) {
            live.retain(|&shard| shard != high);
            if self.fires(view, &[high], gap) {
                self.counters.clear(&[high]);
                events.push(self.report_hot(view, high, gap));
            }
        }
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

    /// Returns the busiest of `live` with its gap to the idlest, if it is stuck.
    fn stuck(&self, view: &View<'_>, live: &[usize]) -> Option<(usize, f64)> {
        let [low, .., high] = lowest_first(live, |shard| view.score(shard))[..] else {
            return None;
        };
        let gap = view.score(high) - view.score(low);
        let is_stuck = gap >= self.params.low
            && self.best_single(view, high, gap).is_none()
            && shed_by(high, &self.fill(view, live)) < self.min_gain(view);
        is_stuck.then_some((high, gap))
    }

    /// Counts a gap for `ends`, the busiest last, and returns whether it is time to act.
    fn fires(&mut self, view: &View<'_>, ends: &[usize], gap: f64) -> bool {
        self.counters.count(ends, gap)
            && self.counters.reached(ends)
            && view.round >= self.quiet_until[ends[ends.len() - 1]]
    }

    /// Returns the pairs with enough hits, as `[low, high]`.
    fn fired_pairs(&mut self, view: &View<'_>, live: &[usize]) -> Vec<[usize; 2]> {
        let order = lowest_first(live, |shard| view.score(shard));
        let mut fired = Vec::new();
        // An odd middle shard keeps its counters.
        for i in 0..order.len() / 2 {
            let ends = [order[i], order[order.len() - 1 - i]];
            let gap = view.score(ends[1]) - view.score(ends[0]);
            if self.fires(view, &ends, gap) {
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
        self.counters.clear(&[low, high]);
        let filled = shed_by(high, picks);
        let gap = view.score(high) - view.score(low);
        let single = self.best_single(view, high, gap);
        let single = single.filter(|unit| relief(unit, gap) > filled + EPSILON);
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
        (filled < self.min_gain(view)).then(|| self.report_hot(view, high, gap))
    }

    /// Returns the unit whose move across `gap` relieves `high` most, if that is worth a move.
    fn best_single(&self, view: &View<'_>, high: usize, gap: f64) -> Option<UnitLoad> {
        best(&view.may_leave(high), |unit| relief(unit, gap))
            .filter(|unit| relief(unit, gap) >= self.min_gain(view))
    }

    /// Starts the backoff of a shard that cannot be relieved.
    fn report_hot(&mut self, view: &View<'_>, high: usize, gap: f64) -> HotUnit {
        self.quiet_until[high] = view.round + self.params.backoff_rounds;
        let largest = largest_first(view.units(high).to_vec());
        HotUnit {
            round: view.round,
            shard: view.reports[high].shard,
            largest: largest.first().map(|unit| (unit.unit, unit.load)),
            gap,
            quiet_until: self.quiet_until[high],
        }
    }
}

/// Returns by how much moving `unit` lowers the maximum of two shards that are `gap` apart.
fn relief(unit: &UnitLoad, gap: f64) -> f64 {
    unit.load.min(gap - unit.load)
}

/// Returns the load that `picks` take from `shard`.
fn shed_by(shard: usize, picks: &[Pick]) -> f64 {
    let leaving = picks.iter().filter(|pick| pick.from == shard);
    total(leaving.map(|pick| pick.unit.load))
}
