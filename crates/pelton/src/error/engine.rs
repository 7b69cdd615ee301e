//! Errors of statistics and load balancing.

use super::request::{ENGINE_CLOSED, WOULD_DEADLOCK};

/// Why there are no statistics.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StatsError {
    /// The engine is closed.
    #[error("reading statistics of shard {shard} failed: {ENGINE_CLOSED}")]
    EngineClosed {
        /// The first shard that did not answer.
        shard: usize,
    },
    /// This thread runs the shard it would wait for.
    #[error("reading statistics would deadlock: {WOULD_DEADLOCK}")]
    WouldBlock,
    /// The shard answered with something else.
    #[error("reading statistics of shard {shard} failed: {why}")]
    Refused {
        /// The shard.
        shard: usize,
        /// Its own words.
        why: String,
    },
}

/// Why the balancer was not asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BalanceError {
    /// A topic did not get to the shard that it was to be pinned to.
    #[error(transparent)]
    NotMoved(crate::MoveError),
    /// Its thread could not be started.
    #[error("starting the balancer failed: {error}; raise the limit on threads, and try again")]
    NotStarted {
        /// The kernel's own words.
        error: String,
    },
    /// The engine is closed.
    #[error("querying the balancer failed: {ENGINE_CLOSED}")]
    EngineClosed,
    /// This thread runs a shard, and its answer would be waited for.
    #[error("waiting for the balancer would deadlock: {WOULD_DEADLOCK}")]
    WouldBlock,
}
