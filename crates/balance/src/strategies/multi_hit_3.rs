//! `multi-hit-3`: a simplified `multi-hit`. A shard that exceeds the mean by a margin for three
//! consecutive rounds moves half its gap to the lowest shard.

use crate::{
    MultiHit3Params,
    view::{Pick, View, at_most, highest_first, lowest},
};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MultiHit3 {
    params: MultiHit3Params,
    hits: Vec<u32>,
}

impl MultiHit3 {
    pub(crate) fn new(params: MultiHit3Params, shards: usize) -> Self {
        Self {
            params,
            hits: vec![0; shards],
        }
    }

    pub(crate) fn plan(&mut self, view: &View<'_>) -> Vec<Pick> {
        let limit = view.mean(view.shards) + self.params.margin;
        for &shard in view.shards {
            let over = view.score(shard) >= limit;
            self.hits[shard] = if over { self.hits[shard] + 1 } else { 0 };
        }
        let mut picks: Vec<Pick> = Vec::new();
        let mut receivers = Vec::new();
        for from in highest_first(view.shards, |shard| view.score(shard)) {
            let over = view.score(from) >= limit;
            if !over || self.hits[from] < self.params.hits {
                continue;
            }
            let unused = view.shards.iter().copied();
            let unused = unused.filter(|shard| !receivers.contains(shard));
            let to = lowest(unused, |shard| view.score(shard));
            self.hits[from] = 0;
            receivers.push(to);
            let half_gap = (view.score(from) - view.score(to)) / 2.0;
            let units = at_most(view.may_leave(from), half_gap);
            picks.extend(units.map(|unit| Pick { unit, from, to }));
        }
        picks
    }
}
