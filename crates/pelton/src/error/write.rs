//! The errors of atomic writes.

use super::{ReceiptError, SendError};

/// An error from building or committing an atomic [`Write`](crate::Write).
///
/// Except for `Unknown` and `WouldBlock`, the error of a receipt means that nothing was stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// An input has timed out, or was redelivered, acknowledged or removed. The other inputs are
    /// redelivered, and the writer goes on.
    #[error("the write was not stored: its consumer no longer holds one of its inputs")]
    Conflict,
    /// A destination or the engine has refused this write or an earlier one. The inputs are redelivered,
    /// and the writer has stopped, unless the write was that of a [job](crate::workers::Job::commit).
    #[error("{}{}: {cause}", if *has_stopped { "the writer has stopped" } else { "the write was refused" }, topic.as_ref().map(|it| format!(" at topic {it:?}")).unwrap_or_default())]
    #[non_exhaustive]
    Refused {
        /// The destination, if the cause lies there.
        topic: Option<String>,
        /// The cause.
        cause: ReceiptError,
        /// Whether the writer has stopped, and refuses all further writes.
        has_stopped: bool,
    },
    /// The log has failed or the engine has stopped. After a restart, all of the write is there or none.
    #[error("all of the write may be stored, or none of it: {error}")]
    #[non_exhaustive]
    Unknown {
        /// The cause.
        error: String,
    },
    /// The write would exceed [`AtomicWriter::bytes_max`](crate::AtomicWriter::bytes_max).
    #[error(
        "the write would take {bytes} bytes, and the limit is {max}; split it, or send large data separately"
    )]
    #[non_exhaustive]
    TooLarge {
        /// Its size with this operation.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The write has [`WRITE_OPERATIONS_MAX`](crate::WRITE_OPERATIONS_MAX) sends and acks already.
    #[error("a write has at most {max} sends and acks; split it")]
    #[non_exhaustive]
    TooManyOperations {
        /// The limit.
        max: usize,
    },
    /// The writer was not opened with this destination.
    #[error(
        "topic {topic:?} is no destination of this writer; add it with AtomicWriterBuilder::destination"
    )]
    #[non_exhaustive]
    NotADestination {
        /// The topic.
        topic: String,
    },
    /// The topic has several [partitions](crate::Topic#partitions).
    #[error(
        "an atomic send needs one partition, but topic {topic:?} has several; use one of its partitions()"
    )]
    #[non_exhaustive]
    Partitioned {
        /// The topic.
        topic: String,
    },
    /// The message or the delivery cannot be part of this write.
    #[error("{why}")]
    #[non_exhaustive]
    Unsupported {
        /// The cause, and the remedy.
        why: &'static str,
    },
    /// The message is invalid.
    #[error(transparent)]
    Send(#[from] SendError),
    /// The call would block a thread that runs a shard.
    #[error(
        "waiting for a write would deadlock: {}",
        super::request::WOULD_DEADLOCK
    )]
    WouldBlock,
}
