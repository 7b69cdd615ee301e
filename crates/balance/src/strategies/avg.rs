//! `avg`: pairs the highest and lowest shards. A pair that stays imbalanced for enough rounds moves
//! a share of its gap.

use super::hits::{HitCounters, Limits};
use crate::{
    AvgParams,
    view::{Pick, View, at_most, lowest_first},
};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Avg {
    params: AvgParams,
    counters: HitCounters,
}

impl Avg {
    pub(crate) fn new(params: AvgParams, shards: usize) -> Self {
        let limits = Limits {
            low: params.low,
            high: params.high,
            hits_low: params.hits_low,
            hits_high: params.hits_high,
        };
        Self {
            params,
            counters: HitCounters::new(limits, shards),
        }
    }

    pub(crate) fn plan(&mut self, view: &View<'_>) -> Vec<Pick> {
        let order = lowest_first(view.shards, |shard| view.score(shard));
        let gap = |[low, high]: [usize; 2]| view.score(high) - view.score(low);
        let mut apart = Vec::new();
        // An odd middle shard is paired with itself, which resets its hit counts.
        for i in 0..order.len().div_ceil(2) {
            let ends = [order[i], order[order.len() - 1 - i]];
            if self.counters.count(&ends, gap(ends)) {
                apart.push(ends);
            }
        }
        if apart.is_empty() {
            self.counters.clear_all();
        }
        let mut picks = Vec::new();
        for ends in apart {
            if !self.counters.reached(&ends) {
                continue;
            }
            // The hits are reset even if nothing can move, and no event reports that.
            self.counters.clear(&ends);
            let target = gap(ends) * self.params.share;
            if target > self.params.min_target {
                let [to, from] = ends;
                let units = at_most(view.movable(from), target);
                picks.extend(units.map(|unit| Pick { unit, from, to }));
            }
        }
        picks
    }
}
