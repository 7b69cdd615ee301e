//! Load reports, the input of a balancing round.

use std::fmt;

/// Number of a round, counted from 1. A round is 1 s between the shards of a process and 60 s
/// between machines.
pub type Round = u64;

/// A shard: a core of this process, or a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardId(pub u32);

/// A unit of load that moves as a whole, such as a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnitId(pub u64);

/// The load of one shard in one round.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// The shard.
    pub shard: ShardId,
    /// The round that was sampled. Lags behind the planning round if reports are delayed.
    pub as_of: Round,
    /// The shard's load in points, including load not attributed to a unit. Must be finite.
    pub score: f64,
    /// Messages per second or any other rate, the same for all shards; only `transfer` compares it,
    /// and where it is missing the score is compared instead.
    pub throughput: Option<f64>,
    /// The shard's *current* movable units, in ascending order. Pinned units count only in the
    /// score.
    pub units: Vec<UnitLoad>,
}

/// A unit and what it contributes to the score of its shard.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct UnitLoad {
    /// The unit.
    pub unit: UnitId,
    /// Its load in points, finite and not negative.
    pub load: f64,
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for UnitId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
