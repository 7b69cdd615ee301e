//! An entry that a producer hands to the core, and what becomes of it.

use std::num::{NonZeroU32, NonZeroU64};

use pelton_storage::{IdHash, Position};

use super::ProducerId;

/// An entry to publish.
#[derive(Clone, Copy, Debug, Default)]
pub struct Publish<'a> {
    /// The framed messages.
    pub body: &'a [u8],
    /// See [`pelton_storage::NewEntry::shared`].
    pub shared: Option<&'a pelton_storage::SharedBody>,
    /// Messages in `body`, 1 to [`MESSAGES_PER_ENTRY_MAX`].
    pub messages: u32,
    /// Hash of the entry's key, 0 without one.
    pub key_hash: u32,
    /// The producer's counter for receipts, incremented for each entry.
    pub sequence: u64,
    /// The entries that the producer has appended to the shared tail itself. They need no receipt, but
    /// count in the sequence number that is stored.
    pub appended: u64,
    /// The sequence ids for deduplication, if any.
    pub numbered: Option<Numbered>,
    /// When the producer submitted it, in monotonic nanoseconds.
    pub arrived_ns: u64,
    /// The earliest delivery time in Unix milliseconds, or 0. Applies to Shared and KeyShared.
    pub deliver_at_ms: u64,
    /// The delivery deadline in Unix milliseconds, or 0 for none.
    pub deadline_ms: u64,
    /// Set if the entry is a chunk of a larger message.
    pub chunk: Option<Chunk>,
    /// Set if an exactly-once stage has produced the entry.
    pub output: Option<OutputId>,
    /// The id of an idempotent send.
    pub id: Option<&'a IdHash>,
    /// Set for an output to a `Written` topic whose input is durable. Its receipt lets that input be
    /// acked, and so waits for a sync. Such an entry has no sequence ids, id, times or chunk.
    pub needs_sync: bool,
    /// The limits that do not apply to it.
    pub exemption: Exemption,
}

/// The limits of a topic's backlog that an entry may pass. Each variant includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exemption {
    /// All limits apply.
    #[default]
    None,
    /// It is the output of a job, and may use the margin of the disk.
    Output,
    /// It passes the backlog quota, and may use the memory that is reserved for the follow-ups of jobs.
    FollowUp,
    /// It is a follow-up between the topics of different workers. Plain sends to one of those can use up the
    /// memory for follow-ups, so it may exceed the limit, which they cannot.
    Cycle,
    /// It waits for nothing that only a consumer can free.
    Full,
}

/// Identifies an output of an exactly-once stage. It is stored only if its sequence exceeds the
/// highest one of its stream, whatever the topic's policy and whichever producer sends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputId {
    /// Stored in place of the producer's number.
    pub stream: NonZeroU64,
    /// Rises within the stream.
    pub sequence: u64,
}

/// One part of a message that is too large for one entry. A Shared subscription delivers all parts
/// to the same consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Uniquely identifies the message.
    pub message: u64,
    /// The zero-based index of this chunk.
    pub id: u32,
    /// The number of chunks in the message.
    pub count: NonZeroU32,
}

/// The sequence ids of an entry, scoped to the producer name. With deduplication, an entry is
/// stored only if `first` exceeds the highest stored id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbered {
    /// The id of the first message.
    pub first: u64,
    /// The id of the last message, at least `first`.
    pub last: u64,
    /// The action for a batch that has duplicates and other messages.
    pub overlap: Overlap,
}

/// The treatment of a batch whose first sequence id is a duplicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overlap {
    /// It is refused unless all of its ids are duplicates.
    Refuse,
    /// It is always refused, because it has messages without an id.
    HasUnnumbered,
    /// It is stored whole unless all of its ids are duplicates.
    Store,
}

impl Numbered {
    /// The sequences from `first` to `last`.
    #[must_use]
    pub fn new(first: u64, last: u64) -> Numbered {
        Numbered {
            first,
            last,
            overlap: Overlap::Refuse,
        }
    }

    pub(crate) fn highest(self) -> u64 {
        self.last.max(self.first)
    }
}

/// The maximum number of messages in an entry.
pub const MESSAGES_PER_ENTRY_MAX: u32 = 100_000;

/// Outcome of `count` sequences from `first_sequence` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipts {
    /// The producer.
    pub producer: ProducerId,
    /// The first sequence covered.
    pub first_sequence: u64,
    /// The number of sequences, at least 1.
    pub count: u32,
    /// Their common outcome.
    pub outcome: Outcome,
}

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Stored with the topic's durability; entries are consecutive from this position on.
    Stored(Position),
    /// The topic is non-persistent. Each entry is delivered to the consumers that are ready.
    Unstored,
    /// A duplicate: this sequence id or a higher one is already stored with the topic's durability.
    Duplicate,
    /// An entry with the same id is already stored at this position, with the topic's durability.
    DuplicateOf(Position),
    /// Definitely not stored.
    Refused(Refusal),
    /// The log failed before the outcome was known: it may or may not be there after a reopen.
    Unknown,
}

/// Why an entry was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The disk is full.
    DiskFull,
    /// The log cannot create a segment, for a reason other than space. The core reports `DiskFull`,
    /// and the shard substitutes this.
    NoSegment,
    /// The log is poisoned by an earlier failure.
    Poisoned,
    /// The entry is too large, or its message count is out of range.
    Invalid,
    /// The entry has neither messages nor a body: the shard's placeholder for one it could not
    /// decode.
    Malformed,
    /// The producer is not attached any more, or an earlier refusal stopped it.
    Closed,
    /// The topic was terminated.
    Terminated,
    /// Another producer took exclusive access.
    Fenced,
    /// The delivery delay exceeds the policy's maximum, or the TTL would remove an entry of the
    /// library before it is due.
    DelayTooLong,
    /// The backlog quota is exceeded.
    BacklogQuota,
    /// Some messages of the batch are duplicates, and others are not.
    PartlyDuplicate,
    /// The shard has no memory for another id.
    IdMemoryFull,
    /// The log cannot store ids until its cluster is upgraded.
    IdUnsupported,
    /// The entry would take the compacted views of the shard's memory topics beyond their bound.
    ViewFull,
    /// The topic keeps as many entries as it may for a subscriber that has yet to come.
    Unclaimed,
    /// Too many of the topic's dead letters are unread in memory.
    UnreadLetters,
}
