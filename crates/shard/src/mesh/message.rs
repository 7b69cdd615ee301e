//! Messages on the data lane between shards.

use std::sync::Arc;

use pelton_broker::storage::EntryBuf;
use pelton_broker::{CopyEnd, CopyHead, CopyId, DetachedTopic, Letters, LimitMessage, TopicId};

use crate::endpoint::consumers::ConsumerPort;
use crate::endpoint::producer_port::ProducerPort;
use crate::port::{Data, Stamped};

#[derive(Debug)]
pub(crate) enum PeerMessage {
    Redirected(Redirected),
    DeadLetterReply {
        token: u64,
        stored: Result<usize, String>,
    },
    /// An update of a limit that spans shards.
    Limit(LimitMessage),
    Move(MoveId, MoveMessage),
}

/// An item for whichever shard owns its topic. It follows the topic if that has moved.
#[derive(Debug)]
pub(crate) enum Redirected {
    Data(Data),
    Control(Box<Stamped>),
    /// The broker of shard `origin` bounds how many are in flight.
    DeadLetter {
        origin: u32,
        token: u64,
        letters: Box<Letters>,
        hop: LetterHop,
    },
}

/// The topic that a dead letter tries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LetterHop {
    /// The first partition of its topic, if that has any.
    FirstPartition,
    /// Its topic, which is created if necessary.
    Named,
}

/// Identifies a migration among those of its source shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MoveId(pub(crate) u64);

/// A migration and the shard at its other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MovePeer {
    pub(crate) shard: u32,
    pub(crate) id: MoveId,
}

/// The migration protocol. The `migration` module shows the sequence.
#[derive(Debug)]
pub(crate) enum MoveMessage {
    /// Proposes a topic that needs `memory_bytes`. `copy` is set if it is durable.
    Offer {
        memory_bytes: u64,
        copy: Option<Box<CopyHead>>,
    },
    Accepted,
    /// The target declines the offer or has failed to store the copy.
    Refused(AbortReason),
    Batch(CopyBatch),
    BatchAppended,
    /// Follows the last batch, with the cursors and the policy.
    Commit(Box<CopyEnd>),
    /// The copy is synced and the metadata refers to it.
    Committed(CopyId),
    /// The source keeps the topic.
    Cancel,
    Transfer(Box<TopicTransfer>),
    /// The target has attached the topic and dispatched from it.
    Adopted(Adoption),
    /// The source has redirected everything that it received for this topic.
    Drained(TopicId),
}

/// Consecutive entries of one block.
#[derive(Debug)]
pub(crate) struct CopyBatch {
    pub(crate) block: Arc<EntryBuf>,
    pub(crate) first: u32,
    pub(crate) count: u32,
}

/// A topic and its ports in transit. The holder owns the topic.
#[derive(Debug)]
pub(crate) struct TopicTransfer {
    /// The global id, as known to handles.
    pub(crate) id: TopicId,
    pub(crate) topic: DetachedTopic,
    pub(crate) producers: Vec<(u32, ProducerPort)>,
    pub(crate) consumers: Vec<(u32, ConsumerPort)>,
}

/// The target's measurements of a migration. Times are monotonic nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Adoption {
    pub(crate) arrived_ns: u64,
    pub(crate) resumed_ns: u64,
    pub(crate) unacked_messages: u64,
}

/// Why a migration was abandoned.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AbortReason {
    #[error("the target shard did not answer in time")]
    TimedOut,
    #[error("the target shard is stopping")]
    TargetStopping,
    #[error("the target shard has no memory left for the topic's backlog")]
    NoMemory,
    #[error("the topic's previous move has not finished")]
    StillArriving,
    #[error("the topic's entries were not copied to the target shard in time")]
    CopyStalled,
    #[error("the topic gets new entries faster than they can be copied")]
    Outpaced,
    #[error("an entry of the topic cannot be read")]
    Damaged,
    /// The message of an error from either shard's broker.
    #[error("{0}")]
    Broker(String),
}
