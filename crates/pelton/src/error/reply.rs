//! The error of a request that gets no reply.

use super::data::{ReceiptError, SendError};
use super::request::FORKED;

/// The reason that a [request](crate::Producer::request) has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// The request was not sent.
    #[error(transparent)]
    Send(#[from] SendError),
    /// The request was not sent, because the producer's queue had no room in time.
    #[error("sending a request failed: the producer's queue is full; try again later")]
    Full,
    /// The request was queued, but storing it failed.
    #[error(transparent)]
    Receipt(#[from] ReceiptError),
    /// The request was not stored, because its [sequence id](crate::Message::sequence) is that of an
    /// earlier message, which is now as durable as its topic. A reply to that one goes to its own request.
    #[error(
        "a request to {topic:?} gets no reply: its sequence id is stored already; only a new request \
         needs a higher one"
    )]
    Duplicate {
        /// The topic.
        topic: String,
    },
    /// No reply came in time. The request was sent, and may still be processed.
    #[error(
        "a request to {topic:?} got no reply in time, and may still be processed; check that a \
         consumer replies and that stages forward its properties, or raise the timeout"
    )]
    Timeout {
        /// The topic.
        topic: String,
    },
    /// The engine stopped first. A request that was stored is delivered after a restart.
    #[error(
        "a request to {topic:?} got no reply: the engine is closed; if the request was stored, it \
         is processed after a restart"
    )]
    Closed {
        /// The topic.
        topic: String,
    },
    /// Waiting would deadlock, because this thread runs a shard. The call has done nothing.
    #[error(
        "waiting for a reply from {topic:?} would deadlock: this thread runs a shard; use \
         try_request and PendingReply::try_take, or request_async"
    )]
    WouldBlock {
        /// The topic.
        topic: String,
    },
    /// This process was [forked](crate::threading#forks) after the request was sent.
    #[error("waiting for a reply from {topic:?} failed: {FORKED}")]
    Forked {
        /// The topic.
        topic: String,
    },
    /// The [`PendingReply`](crate::PendingReply) has already returned its outcome.
    #[error("waiting for a reply failed: an earlier call has returned the outcome; drop it")]
    Finished,
}
