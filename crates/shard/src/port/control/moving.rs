//! Requests and results of topic migration.

use crate::port::ReplyTo;

/// A request to migrate a topic, with its producers and consumers, to another shard.
#[derive(Debug)]
pub struct MoveTopic {
    /// The topic name.
    pub topic: String,
    /// The target shard.
    pub to: u32,
    /// Copied to [`MoveRecord::reason`].
    pub reason: String,
    /// The reply channel.
    pub reply: ReplyTo<Result<MoveRecord, MoveError>>,
}

/// A barrier in the lanes of a topic's previous owner. Only shards create it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Barrier(pub(crate) u64);

/// The report of a completed topic migration.
///
/// Times use the engine's clock. `release_ns`, `travel_ns` and `resume_ns` add up to `pause_ns`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MoveRecord {
    /// The topic.
    pub topic: String,
    /// The source shard.
    pub from: u32,
    /// The target shard.
    pub to: u32,
    /// The reason supplied with the request.
    pub reason: String,
    /// The monotonic time at which the source received the request.
    pub requested_ns: u64,
    /// The time before the pause: waiting for earlier migrations and for the target, and copying.
    pub prepare_ns: u64,
    /// The time to detach the topic from the source. For a durable topic, this includes storing the
    /// rest of it on the target.
    pub release_ns: u64,
    /// The time in transit between the shards.
    pub travel_ns: u64,
    /// The time to install the topic on the target and dispatch once.
    pub resume_ns: u64,
    /// The time during which nothing was published or dispatched.
    pub pause_ns: u64,
    /// The time from the first dispatch until the source stopped forwarding.
    pub settle_ns: u64,
    /// The number of producers migrated.
    pub producers: usize,
    /// The number of consumers migrated.
    pub consumers: usize,
    /// The bytes of entries transferred in memory or copied between logs.
    pub bytes: u64,
    /// The number of acks and requests that the source forwarded.
    pub passed_on: u64,
    /// The number of unacknowledged messages redelivered because of the migration.
    pub redelivered_messages: u64,
}

impl MoveRecord {
    pub(crate) fn new(
        (topic, from, to): (&str, u32, u32),
        reason: &str,
        requested_ns: u64,
    ) -> MoveRecord {
        MoveRecord {
            topic: topic.to_owned(),
            from,
            to,
            reason: reason.to_owned(),
            requested_ns,
            ..MoveRecord::default()
        }
    }
}

/// An error migrating a topic. The topic stays on its shard and loses nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MoveError {
    /// No such topic.
    #[error("moving topic {topic:?} failed: there is no such topic")]
    NotFound {
        /// The requested value.
        topic: String,
    },
    /// No such shard.
    #[error("moving a topic to shard {to} failed: there are {shards} shards, numbered from 0")]
    NoShard {
        /// The requested value.
        to: u32,
        /// The number of shards.
        shards: u32,
    },
    /// The topic is already on that shard. The library does not return this, because such a move
    /// succeeds.
    #[error("moving topic {topic:?} to shard {to} failed: it is already on that shard")]
    AlreadyThere {
        /// The topic.
        topic: String,
        /// The requested value.
        to: u32,
    },
    /// The topic is a source or a destination of an open atomic writer. Every other handle follows its topic.
    #[error(
        "moving topic {topic:?} failed: {handles} atomic writer(s) keep it on its shard: close them first"
    )]
    HandlesStay {
        /// The topic.
        topic: String,
        /// The number of handles that cannot follow.
        handles: usize,
    },
    /// The topic is already migrating.
    #[error("moving topic {topic:?} failed: it is already moving; retry later")]
    OwnerChanging {
        /// The topic.
        topic: String,
    },
    /// The source or the target refused the migration.
    #[error("moving topic {topic:?} to shard {to} failed: {why}; it stays where it was")]
    Refused {
        /// The topic.
        topic: String,
        /// The requested value.
        to: u32,
        /// The shard that refused, and its reason.
        why: String,
    },
    /// The engine stopped.
    #[error("moving topic {topic:?} failed: the engine is closed")]
    EngineClosed {
        /// The topic.
        topic: String,
    },
    /// This process was forked after the engine was opened.
    #[error(
        "moving topic {topic:?} failed: this process was forked after the engine was opened; move it in the parent"
    )]
    Forked {
        /// The topic.
        topic: String,
    },
    /// Waiting would deadlock because the calling thread runs a shard.
    #[error("moving topic {topic:?} would block a thread that runs a shard: use begin_move_topic")]
    WouldBlock {
        /// The topic.
        topic: String,
    },
}
