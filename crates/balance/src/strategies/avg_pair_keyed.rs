//! `avg-pair-keyed`: a deliberately flawed `avg` that counts hits per pair. If two shards alternate
//! as the maximum, the pair changes every round and never triggers.

use std::collections::BTreeMap;

use crate::{
    AvgParams,
    view::{Pick, View, at_most, lowest_first},
};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AvgPairKeyed {
    params: AvgParams,
    /// Low and high hits of each pair that was imbalanced in the last round.
    hits: BTreeMap<[usize; 2], [u32; 2]>,
}

impl AvgPairKeyed {
    pub(crate) fn new(params: AvgParams) -> Self {
        Self {
            params,
            hits: BTreeMap::new(),
        }
    }

    pub(crate) fn plan(&mut self, view: &View<'_>) -> Vec<Pick> {
        let order = lowest_first(view.shards, |shard| view.score(shard));
        let mut picks = Vec::new();
        let mut hits = BTreeMap::new();
        for i in 0..order.len() / 2 {
            let [to, from] = [order[i], order[order.len() - 1 - i]];
            let gap = view.score(from) - view.score(to);
            if gap < self.params.low {
                continue;
            }
            let [low, high] = self.hits.get(&[to, from]).copied().unwrap_or_default();
            let low = low + 1;
            let high = if gap >= self.params.high { high + 1 } else { 0 };
            let fires = high >= self.params.hits_high || low >= self.params.hits_low;
            hits.insert([to, from], if fires { [0, 0] } else { [low, high] });
            let target = gap * self.params.share;
            if fires && target > self.params.min_target {
                let units = at_most(view.movable(from), target);
                picks.extend(units.map(|unit| Pick { unit, from, to }));
            }
        }
        self.hits = hits;
        picks
    }
}
