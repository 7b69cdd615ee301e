//! Errors of a cluster.

use std::fmt::Display;

/// A failure to join a cluster or to use its stores.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An option is invalid, or differs from that of the existing cluster.
    #[error("{0}")]
    Options(String),
    /// NATS did not answer, or refused a request.
    #[error("NATS: {0}")]
    Nats(String),
    /// A NATS server or stream could lose acknowledged writes.
    #[error("NATS could lose acknowledged writes: {0}")]
    Unsafe(String),
    /// The object store did not answer, or refused a request.
    #[error("object store: {0}")]
    Objects(String),
    /// The node's own disk or threads failed.
    #[error("{0}")]
    Local(String),
    /// Another node has taken the logical shard.
    #[error("a newer owner has fenced this one")]
    Fenced,
    /// A log lacks something that was acknowledged, or cannot be decoded.
    #[error("the replicated log is damaged: {0}; restore the cluster from a backup")]
    Damaged(String),
    /// A backup cannot be written or restored.
    #[error("{0}")]
    Backup(String),
    /// The logical shard has stopped on this node.
    #[error("the logical shard has stopped on this node")]
    Closed,
}

impl Error {
    pub(crate) fn nats(action: impl Display, cause: impl Display) -> Error {
        Error::Nats(format!("cannot {action}: {cause}"))
    }
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;
