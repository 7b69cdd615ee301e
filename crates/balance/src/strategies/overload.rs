//! `overload`: sheds load above an absolute limit. Kept for comparison: if all shards exceed the
//! limit, units circulate forever.

use super::placement::LeastRate;
use crate::{
    OverloadParams,
    view::{Pick, View, at_least},
};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Overload {
    params: OverloadParams,
    placement: LeastRate,
}

impl Overload {
    pub(crate) fn new(params: OverloadParams) -> Self {
        Self {
            params,
            placement: LeastRate::new(params.placement_seed),
        }
    }

    pub(crate) fn plan(&mut self, view: &View<'_>) -> Vec<Pick> {
        let OverloadParams { limit, extra, .. } = self.params;
        let mut picked = Vec::new();
        for &shard in view.shards {
            let score = view.score(shard);
            if score >= limit {
                let target = score * (score - limit + extra) / 100.0;
                let units = at_least(view.may_leave(shard), target);
                picked.extend(units.map(|unit| (unit, shard)));
            }
        }
        self.placement.place(view, picked)
    }
}
