//! `threshold`: compares smoothed scores with the mean. Kept for comparison: the scores lag, so it
//! keeps shedding after the imbalance is fixed (apache/pulsar#18173).

use super::placement::LeastUsage;
use crate::{
    ThresholdParams, UnitLoad,
    history::History,
    view::{Pick, View, at_least, highest, mean},
};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Threshold {
    params: ThresholdParams,
    history: History,
    placement: LeastUsage,
}

impl Threshold {
    pub(crate) fn new(params: ThresholdParams, shards: usize) -> Self {
        let history = History::new(params.history, shards);
        let placement = LeastUsage::new(history.clone(), params.margin, params.placement_seed);
        Self {
            params,
            history,
            placement,
        }
    }

    pub(crate) fn plan(&mut self, view: &View<'_>, scores: &mut [f64]) -> Vec<Pick> {
        let mean = self.step(view, scores);
        let mut picked = Vec::new();
        for &shard in view.shards {
            if scores[shard] >= mean + self.params.margin {
                picked.extend(self.shed(view, shard, scores[shard] - mean));
            }
        }
        if picked.is_empty() && self.params.lower_boundary {
            picked = self.shed_for_idle(view);
        }
        self.placement.place(view, picked)
    }

    /// Writes the new smoothed scores to `scores` and returns their mean.
    fn step(&mut self, view: &View<'_>, scores: &mut [f64]) -> f64 {
        for &shard in view.shards {
            scores[shard] = self.history.step(shard, view.score(shard));
        }
        mean(view.shards.iter().map(|&shard| scores[shard]))
    }

    /// Picks the units to shed from a shard that is `over` points above the mean.
    fn shed(&self, view: &View<'_>, shard: usize, over: f64) -> Vec<(UnitLoad, usize)> {
        let ThresholdParams {
            margin,
            extra,
            min_target,
            ..
        } = self.params;
        let target = view.score(shard) * (over - margin + extra) / 100.0;
        if target < min_target {
            return Vec::new();
        }
        let units = at_least(view.may_leave(shard), target);
        units.map(|unit| (unit, shard)).collect()
    }

    /// Some shard is `margin` under the mean: the highest sheds 5 % of its load. The histories are
    /// stepped a second time in this round, and a shard may lose its only unit.
    fn shed_for_idle(&mut self, view: &View<'_>) -> Vec<(UnitLoad, usize)> {
        let mut scores = view.raw_scores();
        let mean = self.step(view, &mut scores);
        let shards = || view.shards.iter().copied();
        let high = highest(shards(), |shard| scores[shard]);
        let lowest_score = shards().map(|shard| scores[shard]).fold(f64::MAX, f64::min);
        let target = view.score(high) * self.params.margin / 100.0 * 0.5;
        if lowest_score >= mean - self.params.margin || target < self.params.min_target {
            return Vec::new();
        }
        let units = at_least(view.movable(high), target);
        units.map(|unit| (unit, high)).collect()
    }
}
