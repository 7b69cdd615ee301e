//! The planning step and the state it keeps between rounds.
//!
//! For a dry run, plan on a clone of the state.

use std::collections::BTreeMap;

use crate::{
    plan::{Move, Plan, Reason},
    policy::Policy,
    report::{Report, Round, ShardId, UnitId},
    strategies::Planner,
    view::{Pick, View},
};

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
    strategy: Option<StrategyState>,
    /// Moves in progress.
    running: Vec<Move>,
    /// The last policy's grace period, which outlives the counters.
    grace_rounds: Round,
    /// The first round in which each unit may move again.
    not_before: BTreeMap<UnitId, Round>,
}

/// Counters indexed by report position. Valid for one policy and one list of shards.
#[derive(Clone, Debug, PartialEq)]
struct StrategyState {
    policy: Policy,
    members: Vec<ShardId>,
    planner: Planner,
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
    fn planner<'a>(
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

/// Plans the moves of `round`.
///
/// `reports` must hold one report per shard, with shards and units in ascending order. The result
/// is deterministic. A change of shards or policy resets the counters.
///
/// Each move is in progress until it is passed to [`State::finish`].
///
/// # Panics
/// When the reports are not in ascending order of their shards.
#[must_use]
pub fn plan(reports: &[Report], round: Round, policy: &Policy, state: &mut State) -> Plan {
    assert!(
        reports.is_sorted_by(|a, b| a.shard < b.shard),
        "one report per shard, in ascending order of shards"
    );
    state.not_before.retain(|_, not_before| *not_before > round);
    state.grace_rounds = policy.grace_rounds;
    let State {
        strategy,
        running,
        not_before,
        ..
    } = state;
    let planner = StrategyState::planner(strategy, reports, policy);
    let fresh = |&shard: &usize| reports[shard].as_of.saturating_add(policy.stale_rounds) >= round;
    let shards: Vec<usize> = (0..reports.len()).filter(fresh).collect();
    let mut plan = Plan::default();
    if shards.is_empty() {
        plan.scores = reports.iter().map(|report| report.score).collect();
        return plan;
    }
    let view = View {
        round,
        reports,
        shards: &shards,
        running,
        held: not_before,
        move_cost: policy.move_cost,
    };
    let mut picks = planner.plan(&view, &mut plan);
    // A random target may be the unit's own shard.
    picks.retain(|pick| pick.from != pick.to);
    picks.truncate(policy.max_moves_per_round.unwrap_or(usize::MAX));
    plan.moves = with_reasons(&picks, reports, policy.strategy.family(), &plan.scores);
    running.extend_from_slice(&plan.moves);
    plan
}

fn with_reasons(
    picks: &[Pick],
    reports: &[Report],
    strategy: &'static str,
    scores: &[f64],
) -> Vec<Move> {
    let mut projected: Vec<f64> = reports.iter().map(|report| report.score).collect();
    for pick in picks {
        projected[pick.from] -= pick.unit.load;
        projected[pick.to] += pick.unit.load;
    }
    let projected_max = projected.into_iter().fold(f64::MIN, f64::max);
    let with_reason = |pick: &Pick| Move {
        unit: pick.unit.unit,
        from: reports[pick.from].shard,
        to: reports[pick.to].shard,
        reason: Reason {
            strategy,
            from_score: scores[pick.from],
            to_score: scores[pick.to],
            load: pick.unit.load,
            projected_max,
        },
    };
    picks.iter().map(with_reason).collect()
}
