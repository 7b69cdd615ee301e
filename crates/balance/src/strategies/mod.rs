//! The balancing strategies and their state.

mod avg;
mod avg_pair_keyed;
mod hits;
mod multi_hit;
mod multi_hit_3;
mod overload;
mod pair_fill;
mod placement;
mod threshold;
mod transfer;
mod uniform;

use self::avg::Avg;
use self::avg_pair_keyed::AvgPairKeyed;
use self::multi_hit::MultiHit;
use self::multi_hit_3::MultiHit3;
use self::overload::Overload;
use self::pair_fill::PairFill;
use self::threshold::Threshold;
use self::transfer::Transfer;
use self::uniform::Uniform;
use crate::{
    Plan, Policy, Round, Strategy,
    view::{Pick, View},
};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Planner {
    Threshold(Threshold),
    Overload(Overload),
    Uniform(Uniform),
    MultiHit(MultiHit),
    MultiHit3(MultiHit3),
    Avg(Avg),
    AvgPairKeyed(AvgPairKeyed),
    Transfer(Transfer),
    PairFill(PairFill),
}

impl Planner {
    /// Creates the policy's strategy with zeroed counters.
    pub(crate) fn new(policy: &Policy, shards: usize) -> Self {
        match policy.strategy {
            Strategy::Threshold(params) => Self::Threshold(Threshold::new(params, shards)),
            Strategy::Overload(params) => Self::Overload(Overload::new(params)),
            Strategy::Uniform(params) => Self::Uniform(Uniform::new(params)),
            Strategy::MultiHit(params) => Self::MultiHit(MultiHit::new(params, shards)),
            Strategy::MultiHit3(params) => Self::MultiHit3(MultiHit3::new(params, shards)),
            Strategy::Avg(params) => Self::Avg(Avg::new(params, shards)),
            Strategy::AvgPairKeyed(params) => Self::AvgPairKeyed(AvgPairKeyed::new(params)),
            Strategy::Transfer(params) => Self::Transfer(Transfer::new(params, shards)),
            Strategy::PairFill(params) => Self::PairFill(PairFill::new(params, shards)),
        }
    }

    /// Returns the picks of one round, and stores the scores and events in `plan`.
    pub(crate) fn plan(&mut self, view: &View<'_>, plan: &mut Plan) -> Vec<Pick> {
        plan.scores = view.raw_scores();
        match self {
            Self::Threshold(strategy) => strategy.plan(view, &mut plan.scores),
            Self::Overload(strategy) => strategy.plan(view),
            Self::Uniform(strategy) => strategy.plan(view),
            Self::MultiHit(strategy) => strategy.plan(view),
            Self::MultiHit3(strategy) => strategy.plan(view),
            Self::Avg(strategy) => strategy.plan(view),
            Self::AvgPairKeyed(strategy) => strategy.plan(view),
            Self::Transfer(strategy) => strategy.plan(view, &mut plan.scores),
            Self::PairFill(strategy) => strategy.plan(view, &mut plan.hot_units),
        }
    }

    /// Records a move that completed in `round`.
    pub(crate) fn moved(&mut self, from: Option<usize>, to: Option<usize>, round: Round) {
        match self {
            Self::Transfer(strategy) => strategy.moved(from, to, round),
            Self::PairFill(strategy) => strategy.moved(from, to, round),
            Self::Threshold(_)
            | Self::Overload(_)
            | Self::Uniform(_)
            | Self::MultiHit(_)
            | Self::MultiHit3(_)
            | Self::Avg(_)
            | Self::AvgPairKeyed(_) => {}
        }
    }
}
