//! Errors of exactly-once stages.

use crate::Obstacle;

use super::{Error, RecvError};

/// An error of a [`Stage`](crate::Stage). No entry is lost: one that is not acknowledged is
/// redelivered to the next stage that opens the subscription.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StageError {
    /// Receiving failed or has ended.
    #[error(transparent)]
    Recv(#[from] RecvError),
    /// The acks could not be stored.
    #[error(transparent)]
    Ack(#[from] Error),
    /// A destination takes no more outputs, so the stage cannot continue.
    #[error("forwarding to {topic:?} failed: {cause}; close the stage, whose backlog remains")]
    #[non_exhaustive]
    Destination {
        /// The destination.
        topic: String,
        /// The reason, which is not [transient](Obstacle::is_transient).
        cause: Obstacle,
    },
}
