//! Errors of statistics and load balancing.

use super::request::{ENGINE_CLOSED, FORKED, WOULD_DEADLOCK};

/// An error collecting statistics or explanations.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StatsError {
    /// The engine is closed.
    #[error("reading statistics of shard {shard} failed: {ENGINE_CLOSED}")]
    EngineClosed {
        /// The first shard that did not reply.
        shard: usize,
    },
    /// Waiting would deadlock, because this thread runs a shard.
    #[error("reading statistics would deadlock: {WOULD_DEADLOCK}")]
    WouldBlock,
    /// The shard sent an unexpected reply.
    #[error("reading statistics of shard {shard} failed: {why}")]
    Refused {
        /// The shard.
        shard: usize,
        /// The reason.
        why: String,
    },
    /// This process was [forked](crate::threading#forks) after the engine was opened.
    #[error("reading statistics failed: {FORKED}")]
    Forked,
}

/// An error controlling the load balancer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BalanceError {
    /// The topic could not be migrated to the requested shard.
    #[error(transparent)]
    NotMoved(crate::MoveError),
    /// The balancer's thread could not be started.
    #[error("starting the balancer failed: {error}; raise the limit on threads, and try again")]
    NotStarted {
        /// The operating system's error message.
        error: String,
    },
    /// The engine is closed.
    #[error("querying the balancer failed: {ENGINE_CLOSED}")]
    EngineClosed,
    /// Waiting would deadlock, because this thread runs a shard.
    #[error("waiting for the balancer would deadlock: {WOULD_DEADLOCK}")]
    WouldBlock,
    /// This process was [forked](crate::threading#forks) after the engine was opened.
    #[error("using the balancer failed: {FORKED}")]
    Forked,
}
