//! The inputs and outputs of the core.
//!
//! The shard passes each [`Event`] to [`crate::Broker::handle`], then drains the [`Effect`]s.
//! The permit and ack counters of consumers, and the shared tails of memory topics, are the only other
//! shared state.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;

use pelton_flow::Granter;
use pelton_metrics::{StageTimes, Warning};
use pelton_storage::{DiskDone, DiskOp, EntryBuf, IdHash, LeaseReader, Position, SharedTail};

use super::{Letters, LimitMessage, Reason, Reply, Request, RequestError, Settlement, Why};

/// The time of a turn, read once and used throughout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic nanoseconds, for durations and deadlines.
    pub mono_ns: u64,
    /// Unix milliseconds, for publish times and limits based on them. May step in either direction.
    pub wall_ms: u64,
}

pub(crate) const NS_PER_MS: u64 = 1_000_000;

/// Returns the earlier of two deadlines.
#[inline(always)]
#[must_use]
pub fn earlier(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        _ => a.or(b),
    }
}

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

/// Matches a request with its [`Effect::Reply`]. Assigned by the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// An input to the core.
#[derive(Debug)]
pub enum Event<'a> {
    /// A control request. Produces exactly one [`Effect::Reply`].
    Request {
        /// Returned in the reply.
        id: RequestId,
        /// The request.
        request: Request,
    },
    /// One entry from a producer. May be held: see [`Handled`].
    Publish {
        /// The producer.
        producer: ProducerId,
        /// The entry.
        entry: &'a Publish<'a>,
    },
    /// A producer has appended to its topic's shared tail, and was [asked](pelton_storage::Appender::wake)
    /// to say so.
    Appended {
        /// The producer's port slot.
        slot: u32,
    },
    /// An ack or nack.
    Settle {
        /// The sender.
        consumer: ConsumerId,
        /// Its kind and its entries.
        how: &'a Settlement,
    },
    /// A parked consumer has granted permits, or a leased one wants its takes reconciled.
    Granted {
        /// The consumer.
        consumer: ConsumerId,
    },
    /// A consumer has added to its [ack counter](pelton_flow::AckSender). The core also reads the
    /// counter before any event or request that must follow those acks.
    Acked {
        /// The consumer's port slot.
        slot: u32,
    },
    /// A consumer's ring or socket is full, or has room again. Dispatch skips unwritable consumers.
    Writable {
        /// The consumer.
        consumer: ConsumerId,
        /// Whether there is room.
        writable: bool,
    },
    /// A [`DiskOp`] completed.
    Disk(DiskDone),
    /// A [`MetaOp`] completed.
    Meta(MetaDone),
    /// The shard that owns a dead-letter topic replied to [`crate::ShardOp::DeadLetter`].
    DeadLettered {
        /// The token from [`Effect::DeadLetter`].
        token: u64,
        /// How many of the copies are durable, from the first on. The others are sent again.
        stored: Result<usize, String>,
    },
    /// Another shard's [`Effect::Limit`] arrived.
    Limit {
        /// The target shard.
        from: u32,
        /// The message.
        message: LimitMessage,
    },
    /// Ends a turn: [`crate::Broker::dispatch`], then [`crate::Broker::commit`].
    Tick,
}

/// Whether the core accepted an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a held publish stays with its producer"]
pub enum Handled {
    /// The event was consumed, and its memory can be reused.
    Taken,
    /// There is no room for this publish. Retry it in a later turn, before any later entry of the
    /// same producer.
    Held,
    /// Like `Held`, for a producer that [forwards](super::StopOn::is_forwarder), and waits for the backlog quota.
    HeldByQuota,
    /// Likewise, while too many of the topic's messages or dead letters wait for a first consumer.
    HeldUnclaimed,
}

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

/// An action for the shard to execute.
#[derive(Debug)]
pub enum Effect {
    /// Passes a run to the consumer's ring or handler. It already counts as delivered.
    HandOver {
        /// The recipient.
        consumer: ConsumerId,
        /// The entries.
        run: Run,
    },
    /// A pool has been given a run, which the shard counts as it does an [`Effect::HandOver`].
    Dispatched {
        /// The number of entries.
        entries: u32,
        /// The number of messages.
        messages: u32,
        /// Whether they needed no read.
        was_cached: bool,
    },
    /// A pool has new offers. Wake waiting workers for them.
    Offered {
        /// The pool.
        consumer: ConsumerId,
        /// The most workers to wake.
        wake_ups: u32,
    },
    /// Like [`Effect::Reset`], for a pool. Wake all of its workers.
    PoolReset {
        /// The old id.
        consumer: ConsumerId,
        /// The new id, with the same port.
        becomes: ConsumerId,
    },
    /// Lets the producer append entries with sequence ids above all that it has sent, during one
    /// opening of the shared tail.
    Credit {
        /// The recipient.
        producer: ProducerId,
        /// See [`pelton_storage::Ids::credit`].
        opening: u64,
    },
    /// Lets the producer append to a tail that has a watermark. A durable topic gets that only with
    /// its first stream, so the producer cannot be given it when it opens.
    Tail {
        /// The recipient.
        producer: ProducerId,
        /// The topic's tail.
        tail: Arc<SharedTail>,
    },
    /// Lets the consumer take entries itself, after those that it was handed so far.
    Lease {
        /// The recipient.
        consumer: ConsumerId,
        /// Its side of the read lease.
        reader: Box<LeaseReader>,
    },
    /// A seek replaced this attachment with one that has no permits or unacked messages. Earlier
    /// deliveries are void, and acks with the old id are ignored.
    Reset {
        /// The old id.
        consumer: ConsumerId,
        /// The new id, with the same port.
        becomes: ConsumerId,
        /// The consumer's side of its permits.
        granter: Granter,
    },
    /// The consumer may be waiting for what has just happened: the answer to an [`Settlement::Rewind`], or
    /// a new limit on its read lease.
    Wake {
        /// The recipient.
        consumer: ConsumerId,
    },
    /// The consumer's [question](Settlement::AskIfDrained) has an answer, or has to be asked again. Of the
    /// workers of a pool, this concerns only those that wait for one.
    Answered {
        /// The recipient.
        consumer: ConsumerId,
    },
    /// The topic is terminated and the subscription has no backlog. Sent once per attachment.
    EndOfTopic {
        /// The recipient.
        consumer: ConsumerId,
    },
    /// The subscription has reached a gap. See [`OnGap`](super::OnGap).
    Gap {
        /// The recipient.
        consumer: ConsumerId,
        /// Its first entry, unless that has been removed.
        position: Option<Position>,
    },
    /// The topic of this producer was terminated: its publishes are refused.
    Terminated {
        /// The recipient.
        producer: ProducerId,
    },
    /// The topic's deduplication has been switched on or off.
    Deduplicates {
        /// The recipient.
        producer: ProducerId,
        /// The new setting.
        is_on: bool,
    },
    /// Another producer took exclusive access, so this one's publishes are refused. It must still
    /// be closed.
    Fenced {
        /// The recipient.
        producer: ProducerId,
    },
    /// Receipts for consecutive publishes of one producer, in order.
    Receipts(Receipts),
    /// The reply to an [`Event::Request`].
    Reply {
        /// The request's id.
        id: RequestId,
        /// The result.
        reply: Result<Reply, RequestError>,
    },
    /// Execute this and report with [`Event::Disk`].
    Disk(DiskOp),
    /// Execute this after all earlier ones, and report with [`Event::Meta`].
    Meta(MetaOp),
    /// Send [`crate::ShardOp::DeadLetter`] to the shard that owns the letters' topic, and report with
    /// [`Event::DeadLettered`]. The entries stay unacked until then.
    DeadLetter {
        /// Returned with the result.
        token: u64,
        /// The copies to append.
        letters: Box<Letters>,
    },
    /// Deliver this to another shard as [`Event::Limit`], in order.
    Limit {
        /// The target shard.
        to: u32,
        /// The message.
        message: LimitMessage,
    },
    /// A Failover consumer became active or inactive.
    Active {
        /// The recipient.
        consumer: ConsumerId,
        /// The new state.
        active: bool,
    },
    /// The log's state changed. Affects all producers of durable topics on the shard.
    LogState(LogState),
    /// The latency breakdown of a sampled entry that was acked.
    Stages {
        /// The time in each stage, adding up to the total latency.
        spent_ns: StageTimes,
        /// The messages that it stands for, at least 1.
        samples: u32,
    },
    /// Log a likely mistake. It is already counted.
    Warning(Box<Warned>),
}

/// A likely mistake, and where it was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warned {
    /// The mistake.
    pub kind: Warning,
    /// The topic.
    pub topic: String,
    /// The subscription, unless it concerns the whole topic.
    pub subscription: Option<String>,
    /// The text, for a kind that has none of its own.
    pub text: Option<&'static str>,
}

/// Consecutive entries of one block for one consumer.
#[derive(Debug)]
pub struct Run {
    /// The block that contains the entries.
    pub block: Arc<EntryBuf>,
    /// The slot of the first entry in the block.
    pub first_slot: u32,
    /// The ordinal of the first entry, by which the [ack counter](pelton_flow::AckSender) knows it.
    pub first_ordinal: u64,
    /// The number of entries, at least 1.
    pub count: u32,
    /// The number of messages, which was debited from the permits.
    pub messages: u32,
    /// The redelivery count of every entry in the run.
    pub redeliveries: u32,
    /// The messages before the first entry that were removed without a delivery, and that no earlier
    /// run has reported.
    pub missed: u64,
    /// The unacked messages, as in [`crate::AckPart::still`], if the run is one partially acked batch.
    pub still: Option<Box<[u64]>>,
    /// The topic's maximum delivery lag or 0, if an entry may have a [deadline](Run::deadline_ms).
    pub max_lag_ms: Option<u64>,
}

impl Run {
    /// Returns the Unix millisecond from which an entry is late on a topic with this maximum delivery
    /// lag, or `u64::MAX`.
    #[must_use]
    #[inline(always)]
    pub fn deadline_ms(entry: &pelton_storage::EntryMeta, max_lag_ms: u64) -> u64 {
        let due_ms = entry.publish_ms.max(entry.deliver_at_ms);
        pelton_flow::expires_ms(due_ms, max_lag_ms, entry.deadline_ms)
    }

    /// Returns how many entries precede the first that has a deadline.
    #[must_use]
    pub fn before_deadline(&self, max_lag_ms: u64) -> u32 {
        let slots = self.first_slot..self.first_slot + self.count;
        let has_none = |&it: &u32| Run::deadline_ms(&self.block.meta(it), max_lag_ms) == u64::MAX;
        slots.take_while(has_none).count() as u32
    }

    /// Returns the unacked messages of the entry in a slot of the block.
    #[inline]
    pub fn messages_at(&self, slot: u32) -> u32 {
        match self.still {
            Some(_) => self.messages,
            None => self.block.messages(slot),
        }
    }

    /// Returns which messages of the entry in a slot are unacked and not placeholders. It also holds for an
    /// entry that dispatch has not reached yet.
    pub fn unacked_at(&self, slot: u32) -> super::AckSet {
        let messages = self.block.messages(slot);
        let stored = super::AckSet::of_letter(messages, self.block.properties(slot));
        let mut unacked = stored.unwrap_or_else(|| super::AckSet::full(messages));
        if let Some(still) = &self.still {
            unacked.merge(still);
        }
        unacked
    }

    /// Returns the ordinal and the unacked messages of each entry from `slot` to the end of the run.
    /// `ordinal` is that of the entry in `slot`.
    pub fn entries_from(&self, slot: u32, ordinal: u64) -> impl Iterator<Item = (u64, u32)> {
        let slots = slot..self.first_slot + self.count;
        (ordinal..).zip(slots.map(|slot| self.messages_at(slot)))
    }
}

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

/// Whether the log accepts publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogState {
    /// Publishes are accepted.
    Open,
    /// Only the margin of the disk is left. Publishes are refused, except for outputs and follow-ups.
    AtMargin,
    /// Publishes are refused until acks free a segment or disk space is freed.
    DiskFull,
    /// A write or sync failed. Publishes are refused until the engine is reopened.
    Poisoned(String),
}

/// Writes of one metadata transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaOp {
    /// Returned in [`MetaDone`].
    pub token: u64,
    /// Key and value; `None` deletes.
    pub writes: Vec<(String, Option<Vec<u8>>)>,
}

/// Outcome of a [`MetaOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaDone {
    /// The operation's token.
    pub token: u64,
    /// The store's error message on failure.
    pub result: Result<(), String>,
}

impl Now {
    pub(crate) fn us_since(self, mono_ns: u64) -> u64 {
        self.mono_ns.saturating_sub(mono_ns) / 1_000
    }

    pub(crate) fn ms_until(self, mono_ns: u64) -> u64 {
        mono_ns.saturating_sub(self.mono_ns).div_ceil(1_000_000)
    }

    /// Converts a monotonic instant to Unix milliseconds, using the current offset between the
    /// clocks.
    pub(crate) fn wall_ms_at(self, mono_ns: u64) -> u64 {
        match mono_ns.checked_sub(self.mono_ns) {
            Some(ahead_ns) => self.wall_ms.saturating_add(ahead_ns.div_ceil(1_000_000)),
            None => self
                .wall_ms
                .saturating_sub((self.mono_ns - mono_ns + 500_000) / 1_000_000),
        }
    }

    /// Like [`Now::wall_ms_at`], but maps 0 ("never") to 0.
    pub(crate) fn unix_ms(self, mono_ns: u64) -> u64 {
        match mono_ns {
            0 => 0,
            _ => self.wall_ms_at(mono_ns),
        }
    }

    /// Returns a reason that has applied since `mono_ns`.
    pub(crate) fn reason(self, mono_ns: u64, why: Why) -> Reason {
        Reason {
            since_unix_ms: self.wall_ms_at(mono_ns),
            consumer: None,
            why,
        }
    }
}
