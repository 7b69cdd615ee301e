//! The identifiers that requests, events and effects carry.

use pelton_storage::{TopicKey, TopicSlot};

/// Identifies a topic on this shard. The id of a deleted topic is not reused within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicId(pub u32);

/// Identifies an attached producer. Slots are reused, and `serial` distinguishes their users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerId {
    /// The index of its port and ready bit, assigned by the shard.
    pub slot: u32,
    /// Increases with every attachment on the shard.
    pub serial: u32,
}

/// Identifies an attached consumer, in the same way as [`ProducerId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, serde::Serialize)]
pub struct ConsumerId {
    /// The index of its port, assigned by the shard.
    pub slot: u32,
    /// Increases with every attachment on the shard.
    pub serial: u32,
}

impl ConsumerId {
    /// An id that no consumer has.
    pub const NOBODY: ConsumerId = ConsumerId {
        slot: u32::MAX,
        serial: 0,
    };
}

/// Matches a request with its [`crate::Effect::Reply`]. Assigned by the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Identifies one delivery of an entry to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryId {
    /// The entry, or the last chunk of a message.
    pub ordinal: u64,
    /// The low bits of the number of messages that the consumer has been given, up to and including
    /// this entry.
    pub number: u32,
}

/// A topic in the log of a shard that does not own it yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyId {
    pub(crate) slot: TopicSlot,
    pub(crate) key: TopicKey,
}
