//! The error of a send that waits for its receipt.

use super::{ReceiptError, SendError};

/// An error returned by [`Sender::store`](crate::Sender::store). The message is not stored, unless this is
/// [`ReceiptError::Unknown`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The message was not queued.
    #[error(transparent)]
    Send(#[from] SendError),
    /// It was queued, but storing it failed.
    #[error(transparent)]
    Receipt(#[from] ReceiptError),
    /// Waiting would deadlock, because this thread runs a shard.
    #[error(
        "storing to {topic:?} would deadlock: this thread runs a shard; use store_async or try_send"
    )]
    #[non_exhaustive]
    WouldBlock {
        /// The topic.
        topic: String,
    },
}
