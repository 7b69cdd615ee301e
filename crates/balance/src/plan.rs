//! The output of a balancing round.

use std::fmt;

use crate::{
    Policy, Report, Round, ShardId, State, UnitId,
    state::StrategyState,
    view::{Pick, View},
};

/// The moves and events of one round.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The moves, in execution order. Their targets are final.
    pub moves: Vec<Move>,
    /// Units that are too hot for any move to help.
    pub hot_units: Vec<HotUnit>,
    /// The score used for each report, in points. Smoothed for strategies with history.
    pub scores: Vec<f64>,
}

/// A planned migration of a unit.
#[derive(Clone, Debug, PartialEq)]
pub struct Move {
    /// The unit to move.
    pub unit: UnitId,
    /// The source shard.
    pub from: ShardId,
    /// The target shard.
    pub to: ShardId,
    /// The reason for the move.
    pub reason: Reason,
}

/// The scores that led to a move, in points.
#[derive(Clone, Debug, PartialEq)]
pub struct Reason {
    /// Family of the strategy.
    pub strategy: &'static str,
    /// The source shard's score.
    pub from_score: f64,
    /// The target shard's score.
    pub to_score: f64,
    /// Load of the unit.
    pub load: f64,
    /// The highest reported score of any shard, once the whole plan is carried out.
    pub projected_max: f64,
}

/// An imbalance that no move can clearly reduce. Split the topic or give it a dedicated shard. By
/// default, reported at most once per shard every 8 rounds.
#[derive(Clone, Debug, PartialEq)]
pub struct HotUnit {
    /// The round of the event.
    pub round: Round,
    /// The higher shard.
    pub shard: ShardId,
    /// The shard's largest unit and its load in points, or `None` if it has no movable units.
    pub largest: Option<(UnitId, f64)>,
    /// The gap to the lower shard, in points.
    pub gap: f64,
    /// The round in which the shard's backoff ends.
    pub quiet_until: Round,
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

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {:.1} against {:.1} points, the unit has {:.1}, the highest shard would have {:.1}",
            self.strategy, self.from_score, self.to_score, self.load, self.projected_max
        )
    }
}

impl fmt::Display for HotUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shard, gap) = (self.shard, self.gap);
        write!(f, "shard {shard} is {gap:.1} points over its counterpart, ")?;
        match self.largest {
            Some((unit, load)) => write!(
                f,
                "and no move helps: split unit {unit} ({load:.1} points) or give it a shard of its own"
            ),
            None => write!(f, "and none of its load can move"),
        }
    }
}
