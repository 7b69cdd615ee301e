//! Errors of the data path: send, receipt and receive.

use std::fmt;
use std::path::PathBuf;

use super::request::{FORKED, poisoned};
use super::{Error, ErrorKind};
use crate::port::RequestError;

/// An error queueing an entry. The entry will not be stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The [id](crate::Message::id) is empty or too long.
    #[error("sending to {topic:?} failed: the id has {bytes} bytes; use 1 to {max}")]
    #[non_exhaustive]
    InvalidId {
        /// The topic.
        topic: String,
        /// The id's length.
        bytes: usize,
        /// The maximum length.
        max: usize,
    },
    /// A message of a batch has an [id](crate::Message::id).
    #[error(
        "sending to {topic:?} failed: a batch is stored whole, so its messages cannot have ids; send them one by one"
    )]
    #[non_exhaustive]
    IdInBatch {
        /// The topic.
        topic: String,
    },
    /// The messages of a batch have different keys, or only some have one.
    #[error(
        "sending to {topic:?} failed: a batch is dispatched under one key, but its messages have \
         different ones; use send_batch_by_key, or give up their order with allow_mixed_keys"
    )]
    #[non_exhaustive]
    MixedKeys {
        /// The topic.
        topic: String,
    },
    /// A message for a non-persistent topic has a delivery time or a deadline.
    #[error(
        "sending to {topic:?} failed: a non-persistent topic keeps no message for a delay or a \
         deadline; use a memory topic"
    )]
    #[non_exhaustive]
    NonPersistent {
        /// The topic.
        topic: String,
    },
    /// The entry exceeds the size limit.
    #[error(
        "sending {bytes} bytes to {topic:?} failed: an entry may have at most {max}; send less \
         at once, or raise Builder::{option}"
    )]
    TooLarge {
        /// The topic.
        topic: String,
        /// The encoded size. For a batch, the size up to the first message that did not fit.
        bytes: usize,
        /// The maximum.
        max: usize,
        /// The [`Builder`](crate::Builder) option that sets the limit.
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
        /// The length of the key.
        bytes: usize,
        /// The maximum.
        max: usize,
    },
    /// The batch is empty or has more than [`crate::MESSAGES_PER_ENTRY_MAX`] messages.
    #[error(
        "sending a batch of {messages} messages to {topic:?} failed: a batch has 1 to {max}; \
         split it"
    )]
    BatchSize {
        /// The topic.
        topic: String,
        /// The number of messages. Counting stops at `max + 1`.
        messages: u32,
        /// The maximum.
        max: u32,
    },
    /// The disk is full, or only its last 5% or 1 GiB are left, whichever is smaller.
    #[error(
        "sending to {topic:?} failed: the disk under {} is full or nearly so; ack or delete backlog, or make space",
        dir.display()
    )]
    DiskFull {
        /// The topic.
        topic: String,
        /// The data directory.
        dir: PathBuf,
    },
    /// A segment file cannot be created, for a reason other than a full disk.
    #[error(
        "sending to {topic:?} failed: cannot create a segment file; see the notes of \
         Engine::metrics for the cause"
    )]
    NoSegment {
        /// The topic.
        topic: String,
    },
    /// A write or sync failed, and the engine must be reopened.
    #[error("sending to {topic:?} failed: {}", poisoned(error))]
    Poisoned {
        /// The topic.
        topic: String,
        /// The first failure.
        error: String,
    },
    /// The producer or the engine is closed.
    #[error(
        "sending to {topic:?} failed: the producer or its engine is closed; stop sending, or open a new producer if the engine still runs"
    )]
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
    /// Another producer has taken exclusive access.
    #[error(
        "sending to {topic:?} failed: fenced by an exclusive producer; open a new producer to \
         continue"
    )]
    ProducerFenced {
        /// The topic.
        topic: String,
    },
    /// The queue is full, and waiting would deadlock because this thread runs a shard.
    #[error(
        "sending to {topic:?} would deadlock: the queue is full or not open yet, and this thread drives the \
         engine; call Driver::run_once, or try_send"
    )]
    WouldBlock {
        /// The topic.
        topic: String,
    },
    /// This engine is the standby of a pair, or has handed its topics over.
    #[error("sending to {topic:?} failed: this engine does not own the topic; look it up again")]
    NotOwner {
        /// The topic.
        topic: String,
    },
    /// The other engine of a pair has taken the topics, or will because this one's storage has failed.
    #[error(
        "sending to {topic:?} failed: a newer owner has taken the topic; look it up again and \
         resend entries that have no receipt"
    )]
    Fenced {
        /// The topic.
        topic: String,
    },
    /// This process was [forked](crate::threading#forks) after the engine was opened.
    #[error("sending to {topic:?} failed: {FORKED}")]
    Forked {
        /// The topic.
        topic: String,
    },
    /// The topic is moving to another engine. Reserved: an embedded engine never returns this.
    #[error("sending to {topic:?} failed: the topic is moving to another owner; try again shortly")]
    OwnerChanging {
        /// The topic.
        topic: String,
    },
    /// A [`Sender`](crate::Sender) was given a message with a sequence id.
    #[error(
        "sending to {topic:?} failed: sequence ids belong to one producer, and a Sender has \
         one for each thread; send those with a Producer"
    )]
    SharedSequence {
        /// The topic.
        topic: String,
    },
    /// The message has a sequence id, which its topic would ignore.
    #[error(
        "sending to {topic:?} failed: the message has a sequence id, but the topic does not \
         deduplicate; set its policy deduplication_enabled, or send no sequence id"
    )]
    #[non_exhaustive]
    NoDeduplication {
        /// The topic.
        topic: String,
    },
    /// A [`Sender`](crate::Sender) could not open another queue.
    /// Each queue is a producer, so none opens while another producer has exclusive access or waits for it.
    #[error(transparent)]
    NotOpened(Error),
    /// A send of a [`Sender`](crate::Sender) has called a waker, which has used the same sender.
    #[error(
        "sending to {topic:?} failed: this thread is inside another send of the same sender; do not \
         send from a waker"
    )]
    #[non_exhaustive]
    Nested {
        /// The topic.
        topic: String,
    },
}

impl SendError {
    /// Uses the variant with which an open producer reports the same cause, if there is one.
    pub(crate) fn not_opened(topic: &str, error: Error) -> SendError {
        let topic = topic.to_owned();
        match (error.kind(), error.downcast_ref()) {
            (ErrorKind::Closed, _) => SendError::Closed { topic },
            (ErrorKind::Forked, _) => SendError::Forked { topic },
            (ErrorKind::ProducerFenced, _) => SendError::ProducerFenced { topic },
            (ErrorKind::Terminated, _) => SendError::Terminated { topic },
            (_, Some(RequestError::Poisoned { error })) => {
                let error = error.clone();
                SendError::Poisoned { topic, error }
            }
            _ => SendError::NotOpened(error),
        }
    }
}

/// An error returned by [`Producer::try_send`](crate::Producer::try_send) and
/// [`Producer::send_timeout`](crate::Producer::send_timeout). Every variant contains the unsent payload.
/// A [`Sender`](crate::Sender) only borrows its payload, and returns `()` instead.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TrySendError<T> {
    /// The producer's queue is full: wait for [`crate::Producer::ready`] or try again later.
    Full(T),
    /// The send failed for another reason.
    Failed {
        /// The unsent payload.
        payload: T,
        /// The reason.
        error: SendError,
    },
}

impl<T> TrySendError<T> {
    /// Returns the unsent payload.
    pub fn into_payload(self) -> T {
        match self {
            TrySendError::Full(payload) | TrySendError::Failed { payload, .. } => payload,
        }
    }

    /// Replaces the unsent payload.
    pub(crate) fn with<P>(self, payload: P) -> TrySendError<P> {
        match self {
            TrySendError::Full(_) => TrySendError::Full(payload),
            TrySendError::Failed { error, .. } => TrySendError::Failed { payload, error },
        }
    }

    /// Returns `true` if the queue was full, so a retry can succeed.
    pub fn is_full(&self) -> bool {
        matches!(self, TrySendError::Full(_))
    }
}

/// The text of [`TrySendError::Full`].
pub(crate) const QUEUE_FULL: &str =
    "sending failed: the producer's queue is full; wait for ready(), or send()";

impl<T> fmt::Display for TrySendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TrySendError::Full(_) => f.write_str(QUEUE_FULL),
            TrySendError::Failed { error, .. } => error.fmt(f),
        }
    }
}

// Not derived, so that `T` need not implement `Debug`.
impl<T> fmt::Debug for TrySendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TrySendError::Full(_) => f.write_str("Full(..)"),
            TrySendError::Failed { error, .. } => f.debug_tuple("Failed").field(error).finish(),
        }
    }
}

impl<T> std::error::Error for TrySendError<T> {}

/// An error storing an entry that was queued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptError {
    /// Not stored: the disk is full.
    #[error(
        "storing an entry failed: the disk under the data directory is full; ack or delete \
         backlog, or make space, then send it again"
    )]
    DiskFull,
    /// Not stored: a segment file cannot be created, for a reason other than a full disk.
    #[error(
        "storing an entry failed: cannot create a segment file; fix the cause given in the notes \
         of Engine::metrics, and resend"
    )]
    NoSegment,
    /// Not stored: the log had been poisoned before.
    #[error("storing an entry failed: {} and resend", poisoned(error))]
    Poisoned {
        /// The first failure.
        error: String,
    },
    /// Not stored: the entry is too large or has too many messages.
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
    /// Not stored: another producer has taken exclusive access.
    #[error(
        "storing an entry failed: fenced by an exclusive producer; open a new producer to \
         continue"
    )]
    Fenced,
    /// Not stored: the delivery delay exceeds the limit in the topic's policy, or the topic's TTL
    /// would remove the message before it is due.
    #[error(
        "storing an entry failed: its delay exceeds delayedDeliveryMaxDelayInMillis or ends \
         less than 100 ms before messageTTL; shorten the delay or raise that limit"
    )]
    DelayTooLong,
    /// Not stored: the topic's backlog quota is exceeded.
    #[error(
        "storing an entry failed: the backlog quota is exceeded; consume the backlog, raise \
         backlogQuota, or use producer_request_hold"
    )]
    BacklogQuota,
    /// A write or sync failed with this entry in it: it may or may not be stored.
    #[error(
        "the entry may or may not be stored: {error}; open the engine again and check the end of the \
         topic before resending"
    )]
    Unknown {
        /// The failure.
        error: String,
    },
    /// Waiting would deadlock, because this thread runs a shard. The receipt remains valid.
    #[error(
        "waiting for a receipt would deadlock: this thread drives the engine; use \
         Driver::run_until, or another thread"
    )]
    WouldBlock,
    /// Not stored: some messages of the batch are [duplicates](crate::Message::sequence), and others
    /// are not.
    #[error(
        "storing an entry failed: its batch has duplicates beside messages that are new or have no \
         sequence; send only those that are not stored yet"
    )]
    PartlyDuplicate,
    /// The [ids](crate::Message::id) that the shard's topics remember fill their memory, and this topic holds the
    /// most of it, or more than its share of the reserve.
    #[error(
        "the entry was not stored: the shard has no memory for another id of this topic; give the topic a \
         shorter time with set_id_time or a count with set_id_window, drain or bound the backlogs of memory \
         topics, or raise memory_limit"
    )]
    IdMemoryFull,
    /// The pair was created by 0.2.0 or 0.3.0, and cannot store [ids](crate::Message::id) yet.
    #[error("the entry was not stored: ids need cluster format 4; upgrade every member")]
    IdUnsupported,
    /// The [compacted](crate::Topic::set_compaction) memory topics of the shard have no room for a new key,
    /// a message without a key, or a larger value. Tombstones and other updates are still stored. A replaced
    /// message of a batch leaves a placeholder of a few bytes, so its update counts as that much larger.
    #[error(
        "the entry was not stored: the compacted memory topics of its shard have no room for a new key, a larger value, or the placeholders of partly replaced batches; delete keys, or raise memory_backlog_bytes"
    )]
    ViewFull,
    /// The topic is full of messages that wait for their first subscriber or reader: 1 GiB of them, or a
    /// quarter of [`memory_backlog_bytes`](crate::Builder::memory_backlog_bytes) for all memory topics of a shard.
    #[error(
        "the entry was not stored: the topic is full of messages that nobody has read; subscribe to it, or, \
         if it may drop them, give it a retention or a TTL, or make it non-persistent"
    )]
    Unclaimed,
    /// The topic's [dead letters](crate::policy#dead-letters) are in memory and have no consumer, and such
    /// messages take a quarter of [`memory_backlog_bytes`](crate::Builder::memory_backlog_bytes).
    #[error(
        "the entry was not stored: too many of the topic's dead letters are unread in memory; consume \
         or return them (by default they are in TOPIC-SUBSCRIPTION-DLQ), or give that topic a TTL or a \
         backlog quota that evicts"
    )]
    UnreadLetters,
}

/// An error receiving an entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecvError {
    /// The topic is terminated and the subscription has acknowledged every entry.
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
    /// The consumer or engine is closed, and no queued entries remain.
    #[error(
        "receiving from subscription {subscription:?} of {topic:?} failed: its engine is closed \
         or its pool has stopped; end the loop that receives"
    )]
    Closed {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// Waiting would deadlock, because this thread runs a shard.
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
    /// An entry from a Pulsar client cannot be decoded. **The consumer remains usable:** the next
    /// call continues with the following entry.
    ///
    /// The entry stays unacknowledged, and is redelivered once the consumer closes. To remove it,
    /// call [`ack_position`](crate::Consumer::ack_position) or
    /// [`reject_position`](crate::Consumer::reject_position). A cumulative ack of a later entry
    /// covers it too. Each chunk of a chunked message is reported separately.
    #[error(
        "receiving entry {position} from subscription {subscription:?} of {topic:?} failed: {cause}; it \
         stays unacknowledged, so consume it with a Pulsar client, or ack or reject its position"
    )]
    #[non_exhaustive]
    Undecodable {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The entry.
        position: crate::Position,
        /// The reason.
        cause: crate::DecodeError,
    },
    /// The next entries were removed before a reader or a non-durable subscription got them, or are
    /// damaged. The next receive continues after them. Damaged entries stay in the backlog.
    ///
    /// Messages that are dropped by `keep_newest`, a TTL, a deadline, an eviction, compaction or a
    /// non-persistent topic are not a gap.
    #[error(
        "receiving from subscription {subscription:?} of {topic:?} failed: {}",
        describe_gap(*.position)
    )]
    #[non_exhaustive]
    Gap {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The first of the entries, if they are damaged. Removed ones have no position.
        position: Option<crate::Position>,
    },
    /// A consumer could not attach to a partition that
    /// was added. Every later receive fails too, so that the partition is not overlooked.
    #[error(
        "following a new partition failed: {cause}; then close the consumer or the workers, and open them again"
    )]
    #[non_exhaustive]
    NewPartition {
        /// The reason.
        cause: Error,
    },
    /// This process was [forked](crate::threading#forks) after the engine was opened.
    #[error("receiving from subscription {subscription:?} of {topic:?} failed: {FORKED}")]
    Forked {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// The signal of [`stop_on`](crate::SubscribeBuilder::stop_on) has been given, and cannot be
    /// taken back. Messages that were received before can still be settled.
    #[error(
        "receiving from subscription {subscription:?} of {topic:?} ended: its stop was given; \
         settle the messages that you hold, and close the consumer"
    )]
    #[non_exhaustive]
    Stopped {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
}

fn describe_gap(position: Option<crate::Position>) -> String {
    match position {
        Some(position) => format!(
            "entry {position} is damaged; check the disk; receive or run again on this engine to go on after it, \
             and set auto_skip_non_recoverable_data to give it up, or it is reported again after a restart"
        ),
        None => "its next entries were removed; receive again to skip them, and give a reader a retention \
                 that covers its lag"
            .to_owned(),
    }
}

impl RecvError {
    /// Returns the error for the last gap of the consumer that has this `signal`.
    #[cold]
    pub(crate) fn gap(
        topic: &str,
        subscription: &str,
        signal: &crate::port::ConsumerSignal,
    ) -> RecvError {
        RecvError::Gap {
            position: signal.last_gap().and_then(|it| it.1),
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
        }
    }

    /// Returns whether it concerns only some entries, so that later ones can still be received.
    pub(crate) fn is_passing(&self) -> bool {
        matches!(self, RecvError::Undecodable { .. } | RecvError::Gap { .. })
    }

    #[cold]
    pub(crate) fn undecodable(
        topic: &str,
        subscription: &str,
        position: crate::Position,
        cause: crate::DecodeError,
    ) -> RecvError {
        RecvError::Undecodable {
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
            position,
            cause,
        }
    }
}
