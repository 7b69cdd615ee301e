//! The output of a balancing round.

use std::fmt;

use crate::report::{Round, ShardId, UnitId};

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
