//! `uniform`: the highest message rate against the lowest, one pair a round. Kept for comparison.

use super::placement::LeastRate;
use crate::{
    UniformParams,
    view::{Pick, View, highest},
};

/// Messages per second per point.
const RATE_PER_POINT: f64 = 1000.0;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Uniform {
    params: UniformParams,
    placement: LeastRate,
}

impl Uniform {
    pub(crate) fn new(params: UniformParams) -> Self {
        Self {
            params,
            placement: LeastRate::new(params.placement_seed),
        }
    }

    pub(crate) fn plan(&mut self, view: &View<'_>) -> Vec<Pick> {
        let UniformParams {
            ratio_percent,
            share,
            min_rate,
            ..
        } = self.params;
        let rate = |shard: usize| view.score(shard) * RATE_PER_POINT;
        let shards = || view.shards.iter().copied();
        let high = highest(shards(), rate);
        let lowest_rate = shards().map(rate).fold(f64::MAX, f64::min);
        // Count an idle shard as one message per second to avoid dividing by zero.
        let lowest_rate = if lowest_rate.abs() <= 1e-6 {
            1.0
        } else {
            lowest_rate
        };
        let difference = rate(high) - lowest_rate;
        let mut left = (difference * share).trunc();
        if difference * 100.0 / lowest_rate <= ratio_percent || left < min_rate {
            return Vec::new();
        }
        let mut picked = Vec::new();
        for unit in view.may_leave(high) {
            let rate = unit.load * RATE_PER_POINT;
            if 0.0 < rate && rate <= left + min_rate {
                left -= rate;
                picked.push((unit, high));
            }
        }
        self.placement.place(view, picked)
    }
}
