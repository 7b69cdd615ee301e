//! Errors of the data path: send, receipt, receive, ack, grant, forward.

use std::fmt;
use std::path::PathBuf;

use super::request::{Failure, WOULD_DEADLOCK, poisoned};
use crate::port::RequestError;

/// Why an entry was not handed to the shard. It was not stored and never will be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The entry is larger than the engine takes.
    #[error(
        "sending {bytes} bytes to {topic:?} failed: an entry may have at most {max}; send less \
         at once, or raise Builder::{option}"
    )]
    TooLarge {
        /// The topic.
        topic: String,
        /// Bytes of the framed entry; of a batch, up to the message that was too much.
        bytes: usize,
        /// Most that is taken.
        max: usize,
        /// The option of [`crate::Builder`] that says so.
        option: &'static str,
    },
    /// The key is longer than [`crate::KEY_BYTES_MAX`].
    #[error(
        "sending to {topic:?} failed: a key of {bytes} bytes is too long, at most {max}; shorten \
         it or put it in the payload"
    )]
    KeyTooLong {
        /// The topic.
        topic: String,
        /// Bytes of the key.
        bytes: usize,
        /// Most that is taken.
        max: usize,
    },
    /// A batch of no messages, or of more than [`crate::MESSAGES_PER_ENTRY_MAX`].
    #[error(
        "sending a batch of {messages} messages to {topic:?} failed: a batch has 1 to {max}; \
         split it"
    )]
    BatchSize {
        /// The topic.
        topic: String,
        /// Messages in the batch; beyond the most that is taken they are not counted further.
        messages: u32,
        /// Most that is taken.
        max: u32,
    },
    /// The disk is full.
    #[error(
        "sending to {topic:?} failed: the disk under {} is full; ack or delete backlog, or free space",
        dir.display()
    )]
    DiskFull {
        /// The topic.
        topic: String,
        /// The data directory.
        dir: PathBuf,
    },
    /// The log can make no new segment file, though not for want of space.
    #[error(
        "sending to {topic:?} failed: cannot create a segment file; see the notes of \
         Engine::stats for the cause"
    )]
    NoSegment {
        /// The topic.
        topic: String,
    },
    /// A write or sync failed; the log takes nothing more.
    #[error("sending to {topic:?} failed: {}", poisoned(error))]
    Poisoned {
        /// The topic.
        topic: String,
        /// The first failure.
        error: String,
    },
    /// The producer or the engine is closed.
    #[error("sending to {topic:?} failed: the producer or its engine is closed; open a new one")]
    Closed {
        /// The topic.
        topic: String,
    },
    /// The topic was terminated.
    #[error("sending to {topic:?} failed: the topic was terminated; use another topic")]
    Terminated {
        /// The topic.
        topic: String,
    },
    /// Another producer has taken the topic for itself.
    #[error(
        "sending to {topic:?} failed: fenced by an exclusive producer; open a new producer to \
         continue"
    )]
    ProducerFenced {
        /// The topic.
        topic: String,
    },
    /// The ring is full, and this thread runs the shard that would empty it.
    #[error(
        "sending to {topic:?} would deadlock: the queue is full and this thread drives the \
         engine; call Driver::run_once, or try_send"
    )]
    WouldBlock {
        /// The topic.
        topic: String,
    },
    /// Another engine owns the topic. Not given by an embedded engine.
    #[error("sending to {topic:?} failed: this engine does not own the topic; look it up again")]
    NotOwner {
        /// The topic.
        topic: String,
    },
    /// A newer owner has fenced this one off. Not given by an embedded engine.
    #[error(
        "sending to {topic:?} failed: a newer owner has taken the topic; look it up again and \
         resend entries that have no receipt"
    )]
    Fenced {
        /// The topic.
        topic: String,
    },
    /// The topic is on the move. Not given by an embedded engine.
    #[error("sending to {topic:?} failed: the topic is moving to another owner; try again shortly")]
    OwnerChanging {
        /// The topic.
        topic: String,
    },
}

/// Why `try_send` did not send. Every variant gives the payload back.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TrySendError<T> {
    /// The producer's queue is full: wait for [`crate::Producer::ready`] or try again later.
    Full(T),
    /// It cannot be sent.
    Failed {
        /// What was to be sent.
        payload: T,
        /// Why it was not.
        error: SendError,
    },
}

impl<T> TrySendError<T> {
    /// The payload that was not sent.
    pub fn into_payload(self) -> T {
        match self {
            TrySendError::Full(payload) | TrySendError::Failed { payload, .. } => payload,
        }
    }

    /// True if trying again later can succeed.
    pub fn is_full(&self) -> bool {
        matches!(self, TrySendError::Full(_))
    }
}

impl<T> fmt::Display for TrySendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TrySendError::Full(_) => f.write_str(
                "sending without waiting failed: the producer's queue is full; wait for ready(), or send()",
            ),
            TrySendError::Failed { error, .. } => error.fmt(f),
        }
    }
}

// By hand, so that payloads need no `Debug`.
impl<T> fmt::Debug for TrySendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TrySendError::Full(_) => f.write_str("Full(..)"),
            TrySendError::Failed { error, .. } => f.debug_tuple("Failed").field(error).finish(),
        }
    }
}

impl<T> std::error::Error for TrySendError<T> {}

/// Why an entry has no position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptError {
    /// Not stored: the disk is full.
    #[error(
        "storing an entry failed: the disk under the data directory is full; ack or delete \
         backlog, or free disk space, then send it again"
    )]
    DiskFull,
    /// Not stored: the log can make no new segment file, though not for want of space.
    #[error(
        "storing an entry failed: cannot create a segment file; fix the cause given in the notes \
         of Engine::stats, and resend"
    )]
    NoSegment,
    /// Not stored: the log had been poisoned before.
    #[error("storing an entry failed: {} and resend", poisoned(error))]
    Poisoned {
        /// The first failure.
        error: String,
    },
    /// Not stored: larger than the engine takes.
    #[error("storing an entry failed: it is too large or has too many messages; send less at once")]
    Invalid,
    /// Not stored: the producer or the engine was closed before the shard took the entry.
    #[error(
        "storing an entry failed: the producer or its engine was closed before the entry was \
         accepted; send it again on a new producer"
    )]
    Closed,
    /// Not stored: the topic was terminated before the shard took the entry.
    #[error(
        "storing an entry failed: its topic was terminated before the entry was accepted; use \
         another topic"
    )]
    Terminated,
    /// Not stored: another producer had taken the topic for itself before the shard took the entry.
    #[error(
        "storing an entry failed: fenced by an exclusive producer; open a new producer to \
         continue"
    )]
    Fenced,
    /// It was to be delivered later than the topic's policy allows.
    #[error(
        "storing an entry failed: its delay exceeds delayedDeliveryMaxDelayInMillis; shorten the \
         delay or raise the limit"
    )]
    DelayTooLong,
    /// Not stored: the topic's backlog is as large as its policy allows.
    #[error(
        "storing an entry failed: the backlog quota is exceeded; consume the backlog, raise \
         backlogQuota, or use producer_request_hold"
    )]
    BacklogQuota,
    /// A write or sync failed with this entry in it: it may or may not be stored.
    #[error(
        "the entry may or may not be stored: {error}; reopen the engine and check the end of the \
         topic before resending"
    )]
    Unknown {
        /// The failure.
        error: String,
    },
    /// This thread runs the shard it would wait for. The receipt is still good.
    #[error(
        "waiting for a receipt would deadlock: this thread drives the engine; use \
         Driver::run_until, or another thread"
    )]
    WouldBlock,
}

/// Why nothing was received.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecvError {
    /// The topic was terminated, and everything of the subscription is acked.
    #[error(
        "receiving from subscription {subscription:?} of {topic:?} ended: the topic was \
         terminated and every entry is acknowledged; close the consumer, or seek"
    )]
    EndOfTopic {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// The consumer or the engine is closed, and everything handed over before has been received.
    #[error(
        "receiving from subscription {subscription:?} of {topic:?} failed: the consumer or its \
         engine is closed; subscribe again"
    )]
    Closed {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// This thread runs the shard it would wait for.
    #[error(
        "receiving from subscription {subscription:?} of {topic:?} would deadlock: this thread \
         drives the engine; use try_recv with Driver::run_once, or recv_async with \
         Driver::run_until"
    )]
    WouldBlock {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// The next entry was written by `pelton serve`, whose format the library cannot decode. It stays
    /// in the backlog, and nothing behind it is delivered until the subscription is moved past it.
    #[error(
        "receiving from subscription {subscription:?} of {topic:?} failed: entry {}:{} is in the server's format; consume it through `pelton serve`, or seek past it",
        position.ledger,
        position.entry
    )]
    ForeignEntry {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The entry.
        position: crate::Position,
    },
}

/// Why an ack was not taken, or not waited for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AckError {
    /// Cumulative acks need the order that only Exclusive has (rule D97).
    #[error(
        "acking cumulatively on subscription {subscription:?} of {topic:?} failed: it is Shared \
         or KeyShared; ack each delivery, or subscribe as Exclusive"
    )]
    CumulativeOnShared {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// The delivery came from another consumer.
    #[error(
        "acking on subscription {subscription:?} of {topic:?} failed: the delivery came from \
         another consumer; ack it there"
    )]
    Foreign {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// The engine is closed; the entries come again after it is opened.
    #[error(
        "flushing acks of subscription {subscription:?} of {topic:?} failed: the engine is \
         closed; entries with unflushed acks are redelivered after a restart"
    )]
    EngineClosed {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// The log failed: acks given before may or may not be kept.
    #[error(
        "flushing acks of subscription {subscription:?} of {topic:?} failed: {why}; reopen the \
         engine; entries with lost acks are redelivered"
    )]
    NotDurable {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// What failed.
        why: String,
    },
    /// This thread runs the shard it would wait for.
    #[error(
        "flushing acks of subscription {subscription:?} of {topic:?} would deadlock: \
         {WOULD_DEADLOCK}"
    )]
    WouldBlock {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
}

impl AckError {
    pub(crate) fn new(topic: String, subscription: String, failure: Failure) -> AckError {
        let why = match failure {
            Failure::EngineClosed => {
                return AckError::EngineClosed {
                    topic,
                    subscription,
                };
            }
            Failure::WouldBlock => {
                return AckError::WouldBlock {
                    topic,
                    subscription,
                };
            }
            Failure::Refused(RequestError::Poisoned { error }) => error,
            other => other.describe(),
        };
        AckError::NotDurable {
            topic,
            subscription,
            why,
        }
    }
}

/// Why permits were not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GrantError {
    /// More would be outstanding than the consumer's window holds.
    #[error(
        "granting {asked} messages failed: {outstanding} are outstanding and the window is \
         {window}; receive first, or subscribe with a larger window"
    )]
    Window {
        /// Messages asked for.
        asked: u32,
        /// Messages granted and not yet received.
        outstanding: i64,
        /// Most that may be outstanding.
        window: u32,
    },
}

/// Why a handler could not send something on. Nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForwardError {
    /// Too much is on its way to the topic's shard.
    #[error(
        "forwarding to {topic:?} failed: the queue to its shard is full; nack the entry to \
         retry"
    )]
    Full {
        /// The topic.
        topic: String,
    },
    /// The message is larger than the engine takes, or its key too long.
    #[error(
        "forwarding {bytes} bytes to {topic:?} failed: an entry may have at most {max}; forward \
         less at once"
    )]
    TooLarge {
        /// The topic.
        topic: String,
        /// Bytes of the framed message.
        bytes: usize,
        /// Most that is taken.
        max: usize,
    },
    /// Refused for a reason that this version of the API has no name for.
    #[error("forwarding to {topic:?} failed: {why}")]
    Refused {
        /// The topic.
        topic: String,
        /// The shard's own words.
        why: String,
    },
}
