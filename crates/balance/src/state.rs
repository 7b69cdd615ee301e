//! The planning step and the state it keeps between rounds.
//!
//! For a dry run, plan on a clone of the state.

use std::collections::BTreeMap;

use crate::{Move, Policy, Report, Round, ShardId, UnitId, strategies::Planner};

/// Rounds for which the unit of an aborted move stays where it is.
const ABORT_BLOCK_ROUNDS: Round = 8;

/// The outcome of a planned move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The unit reached its target.
    Done,
    /// The move was rolled back. The unit is not planned again for 8 rounds.
    Aborted,
    /// The move never started.
    Dropped,
}

/// A balancer's hit counters, moves in progress and grace periods.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// The strategy's state, or `None` after a reset.
    pub(crate) strategy: Option<StrategyState>,
    /// Moves in progress.
    pub(crate) running: Vec<Move>,
    /// The last policy's grace period, which outlives the counters.
    pub(crate) grace_rounds: Round,
    /// The first round in which each unit may move again.
    pub(crate) not_before: BTreeMap<UnitId, Round>,
}

/// Counters indexed by report position. Valid for one policy and one list of shards.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StrategyState {
    pub(crate) policy: Policy,
    pub(crate) members: Vec<ShardId>,
    pub(crate) planner: Planner,
}

impl State {
    /// Records the end of a planned move. Call this once per move: until then its unit is not
    /// planned again, and pair-fill skips both shards. Ignores moves that are not in progress.
    pub fn finish(&mut self, ended: &Move, round: Round, outcome: Outcome) {
        let Some(at) = self.running.iter().position(|running| running == ended) else {
            return;
        };
        self.running.swap_remove(at);
        match outcome {
            Outcome::Done => {
                self.forbid(ended.unit, (round + 1).saturating_add(self.grace_rounds));
                if let Some(strategy) = &mut self.strategy {
                    strategy.moved(ended, round);
                }
            }
            Outcome::Aborted => self.forbid(ended.unit, round + ABORT_BLOCK_ROUNDS),
            Outcome::Dropped => {}
        }
    }

    /// Prevents `unit` from moving before `round`; 0 lifts the restriction. Use this for moves that
    /// this state has not seen, for example after a coordinator failover.
    pub fn forbid(&mut self, unit: UnitId, round: Round) {
        self.not_before.insert(unit, round);
    }

    /// Resets the counters, keeping grace periods and moves in progress. This happens automatically
    /// when the shards or the policy change.
    pub fn clear_counters(&mut self) {
        self.strategy = None;
    }

    /// Returns the moves in progress.
    #[must_use]
    pub fn running(&self) -> &[Move] {
        &self.running
    }
}

impl StrategyState {
    /// Returns the planner, recreating it if the policy or the shards changed.
    pub(crate) fn planner<'a>(
        strategy: &'a mut Option<Self>,
        reports: &[Report],
        policy: &Policy,
    ) -> &'a mut Planner {
        let members = || reports.iter().map(|report| report.shard);
        let fits = |old: &Self| old.policy == *policy && old.members.iter().copied().eq(members());
        let new = || Self {
            policy: policy.clone(),
            members: members().collect(),
            planner: Planner::new(policy, reports.len()),
        };
        let fitting = strategy.take().filter(fits);
        &mut strategy.insert(fitting.unwrap_or_else(new)).planner
    }

    fn moved(&mut self, done: &Move, round: Round) {
        let place = |shard| self.members.binary_search(&shard).ok();
        // A shard that has left since has no counters any more.
        self.planner.moved(place(done.from), place(done.to), round);
    }
}
