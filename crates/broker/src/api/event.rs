//! The contract of the core on one page: everything that can start work, everything it can ask for.
//!
//! The shard calls [`crate::Broker::handle`] with an [`Event`] and the time, then takes
//! [`Effect`]s until there are none. Nothing else crosses but permit counters.

use std::num::NonZeroU32;
use std::sync::Arc;

use pelton_flow::Granter;
use pelton_metrics::StageTimes;
use pelton_storage::{Block, DiskDone, DiskOp, Position};

use crate::{Letter, LimitNews, Reply, Request, RequestError};

/// The time of one turn: one clock read, handed to everything the turn does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic nanoseconds: every duration and deadline.
    pub mono_ns: u64,
    /// Unix milliseconds, which may step: publish times, and what is measured against them.
    pub wall_ms: u64,
}

/// A topic open on this shard. Never reused within a run of the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicId(pub u32);

/// A producer attached to a topic. `slot` is dense and reused; `serial` tells its lives apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerId {
    /// Dense index, as the shell chose it: its ready bit and port.
    pub slot: u32,
    /// Rises with every attachment of the shard.
    pub serial: u32,
}

/// A consumer attached to a subscription: one attachment, named as [`ProducerId`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, serde::Serialize)]
pub struct ConsumerId {
    /// Dense index, as the shell chose it.
    pub slot: u32,
    /// Rises with every attachment of the shard.
    pub serial: u32,
}

/// Names a request until its [`Effect::Reply`]; chosen by the shell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// What can start work in the core.
#[derive(Debug)]
pub enum Event<'a> {
    /// A control request; answered by one [`Effect::Reply`] with the same id.
    Request {
        /// Comes back in the reply.
        id: RequestId,
        /// What is asked.
        request: Request,
    },
    /// One entry from a producer. May be held: see [`Handled`].
    Publish {
        /// The attachment that publishes.
        producer: ProducerId,
        /// The entry.
        entry: &'a Publish<'a>,
    },
    /// The consumer is done with this entry.
    Ack {
        /// Who says so; the entry may be pending elsewhere, the position decides.
        consumer: ConsumerId,
        /// The entry.
        position: Position,
    },
    /// The consumer is done with consecutive entries of one ledger.
    AckRun {
        /// Who says so.
        consumer: ConsumerId,
        /// The first entry.
        first: Position,
        /// How many, 1 or more.
        entries: u32,
    },
    /// Some messages of an entry are done (rule D95).
    AckBatch {
        /// Who says so.
        consumer: ConsumerId,
        /// The entry.
        position: Position,
        /// 64 messages a word, bit 1: not yet done. Missing words are 0.
        still: &'a [u64],
    },
    /// Everything of the subscription before this entry is done, and of it what `still` has not
    /// (Exclusive and Failover only, rule D97).
    AckCumulative {
        /// Who says so.
        consumer: ConsumerId,
        /// The last entry meant.
        position: Position,
        /// As in [`Event::AckBatch`]; empty: the whole entry.
        still: &'a [u64],
    },
    /// Deliver this entry again; its count rises. An Exclusive or Failover subscription is rewound
    /// to its first unacked entry instead (rule D66).
    Nack {
        /// Who holds it.
        consumer: ConsumerId,
        /// The entry.
        position: Position,
        /// Not before so long from now, in nanoseconds; `None`: as the topic's policy says.
        delay_ns: Option<u64>,
    },
    /// The entry goes back as if it had not been handed over; its count stays (rule D115).
    Release {
        /// Who holds it.
        consumer: ConsumerId,
        /// The entry.
        position: Position,
    },
    /// The entry is dead at once: it goes to the dead-letter topic of the topic's policy or, if that
    /// has none, is acked and counted (rule D117).
    Reject {
        /// Who holds it.
        consumer: ConsumerId,
        /// The entry.
        position: Position,
    },
    /// Deliver again everything that the consumer holds; counts rise (rule D108).
    NackAll {
        /// Who.
        consumer: ConsumerId,
    },
    /// A consumer whose dispatcher was parked has granted permits.
    Granted {
        /// The attachment.
        consumer: ConsumerId,
    },
    /// The way to a consumer is full, or has room again (rule D79): meanwhile it gets nothing and
    /// nobody waits for it.
    Writable {
        /// The attachment.
        consumer: ConsumerId,
        /// Whether there is room.
        writable: bool,
    },
    /// The shell carried out a [`DiskOp`].
    Disk(DiskDone),
    /// The shell carried out a [`MetaOp`].
    Meta(MetaDone),
    /// The shard that owns a dead-letter topic has answered [`Request::DeadLetter`].
    DeadLettered {
        /// Of the [`Effect::DeadLetter`].
        token: u64,
        /// The copy is durable, or why it is not.
        stored: Result<(), String>,
    },
    /// Another shard answers, or asks, about a limit that spans shards: [`Effect::Limit`].
    Limit {
        /// Which.
        from: u32,
        /// What it says.
        news: LimitNews,
    },
    /// End of a turn: due deadlines, one dispatch pass per dispatcher, commit, trim.
    Tick,
}

/// Whether the core took an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a held publish stays with its producer"]
pub enum Handled {
    /// Done; the event's memory is free.
    Taken,
    /// There is no room for this publish now: keep it, and everything behind it from the same
    /// producer, and offer it again in a later turn.
    Held,
}

/// One entry as a producer gives it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Publish<'a> {
    /// The framed messages.
    pub body: &'a [u8],
    /// Messages in `body`, 1 to [`MESSAGES_PER_ENTRY_MAX`].
    pub messages: u32,
    /// Hash of the entry's key, 0 without one.
    pub key_hash: u32,
    /// The producer's own number for this entry; rises by one.
    pub sequence: u64,
    /// Its numbers among all that producers of this name publish, if it has some.
    pub numbered: Option<Numbered>,
    /// When the producer handed it over, monotonic nanoseconds.
    pub arrived_ns: u64,
    /// Not to be handed over before this Unix millisecond (Shared and KeyShared, rule D122); 0: at
    /// once.
    pub deliver_at_ms: u64,
    /// Not to be handed over from this Unix millisecond on (rule D130); 0: no end.
    pub deadline_ms: u64,
    /// Which part of a message it is, if that came in several.
    pub chunk: Option<Chunk>,
}

/// One of the entries that a message too large for one was cut into. On a Shared subscription all of
/// them go to one consumer (rule D139).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Names the message: the same for all its chunks, and for those of no other.
    pub message: u64,
    /// From 0.
    pub id: u32,
    /// Chunks of the message.
    pub count: NonZeroU32,
}

/// Sequences of an entry, which count for all producers of one name if the topic's policy says so
/// (rule D141): an entry whose first one is not higher than the highest so far is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbered {
    /// Of its first message.
    pub first: u64,
    /// Of its last message, `first` or higher.
    pub last: u64,
    /// One past the highest [`Publish::sequence`] whose failure the application had seen when it
    /// sent this entry; 0 if it had seen none.
    pub failures_seen: u64,
}

impl Numbered {
    /// The sequences of a producer that learns of each failure before it sends again.
    #[must_use]
    pub fn new(first: u64, last: u64) -> Numbered {
        Numbered {
            first,
            last,
            failures_seen: u64::MAX,
        }
    }

    pub(crate) fn highest(self) -> u64 {
        self.last.max(self.first)
    }
}

/// Most messages in one entry (rule D2).
pub const MESSAGES_PER_ENTRY_MAX: u32 = 100_000;

/// What the core asks of the shell.
#[derive(Debug)]
pub enum Effect {
    /// Give this run to the consumer's ring or handler. It counts as delivered.
    HandOver {
        /// To whom.
        consumer: ConsumerId,
        /// What.
        run: Run,
    },
    /// A seek has ended this attachment, which goes on as a new one: it holds nothing and was granted
    /// nothing. What was handed over before it is gone, acks that name the old one change nothing.
    Reset {
        /// The attachment that ended.
        consumer: ConsumerId,
        /// The new one, in the same port.
        becomes: ConsumerId,
        /// The consumer's side of its permits.
        granter: Granter,
    },
    /// The topic is terminated and the consumer's subscription has no backlog: nothing more will come,
    /// unless it seeks. Once for each attachment.
    EndOfTopic {
        /// Whom to tell.
        consumer: ConsumerId,
    },
    /// Dispatch has stopped at an entry that [`crate::EntryFormat::accepts`] rejects. This holds until
    /// the next hand-over or seek, and may be repeated.
    ForeignEntry {
        /// Port slot of the consumer to tell.
        slot: u32,
        /// The entry.
        position: Position,
    },
    /// The topic of this producer was terminated: its publishes are refused.
    Terminated {
        /// Whom to tell.
        producer: ProducerId,
    },
    /// Another producer has taken the topic for itself: publishes of this one are refused. It is to be
    /// closed as usual.
    Fenced {
        /// Whom to tell.
        producer: ProducerId,
    },
    /// Answers for consecutive sequences of one producer, in order.
    Receipts(Receipts),
    /// Answers one [`Event::Request`].
    Reply {
        /// Of the request.
        id: RequestId,
        /// The answer.
        reply: Result<Reply, RequestError>,
    },
    /// Carry this out and answer with [`Event::Disk`].
    Disk(DiskOp),
    /// Carry this out, after all earlier ones, and answer with [`Event::Meta`].
    Meta(MetaOp),
    /// Ask the shard that owns the letter's topic for [`Request::DeadLetter`], and answer with
    /// [`Event::DeadLettered`]. An answer that never comes leaves the entry unacked.
    DeadLetter {
        /// Comes back in the answer.
        token: u64,
        /// What to append.
        letter: Box<Letter>,
    },
    /// Hand this to another shard, as [`Event::Limit`], in order.
    Limit {
        /// Which.
        to: u32,
        /// What to say.
        news: LimitNews,
    },
    /// Failover: this consumer is the active one from now on, or is not (rule D75).
    Active {
        /// Whom to tell.
        consumer: ConsumerId,
        /// Whether it is.
        active: bool,
    },
    /// Whether publishes to the log are taken changed; for every durable producer of the shard.
    LogState(LogState),
    /// An entry of the sample was acked: record where its time went (rule D153).
    Stages {
        /// Adds up to the time from its arrival until now.
        spent_ns: StageTimes,
        /// How many it stands for, 1 or more.
        samples: u32,
    },
}

/// Consecutive entries of one block for one consumer.
#[derive(Debug)]
pub struct Run {
    /// Holds the entries; shared, frozen.
    pub block: Arc<Block>,
    /// First slot of the block.
    pub first_slot: u32,
    /// Slots, 1 or more.
    pub count: u32,
    /// Messages in them all: what the permits were debited with.
    pub messages: u32,
    /// How often these entries were asked to be delivered again.
    pub redeliveries: u32,
    /// Of a partly acked entry, which is a run of its own: the messages that are not acked, as in
    /// [`Event::AckBatch`].
    pub still: Option<Box<[u64]>>,
}

/// Outcome of `count` sequences from `first_sequence` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipts {
    /// Whose.
    pub producer: ProducerId,
    /// First sequence answered.
    pub first_sequence: u64,
    /// Sequences answered, 1 or more.
    pub count: u32,
    /// The same for all.
    pub outcome: Outcome,
}

/// How an append ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Stored with the topic's durability; entries are consecutive from this position on.
    Stored(Position),
    /// The topic stores nothing: each entry went to whoever could take it (rule D138).
    Unstored,
    /// Not stored again: the topic has this sequence of the producer's name, or a higher one, as
    /// durable as it promises (rule D141).
    Duplicate,
    /// Not stored, for sure.
    Refused(Refusal),
    /// The log failed before the outcome was known: it may or may not be there after a reopen.
    Unknown,
}

/// Why an entry was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The disk is full.
    DiskFull,
    /// The log can make no segment, though not for want of space. Said by the shell, which knows why;
    /// the core says `DiskFull`.
    NoSegment,
    /// The log is poisoned by an earlier failure.
    Poisoned,
    /// The entry is larger than the engine takes, or its message count is out of range.
    Invalid,
    /// The entry has neither messages nor a body: the shell's placeholder for one it could not decode.
    Malformed,
    /// The producer is not attached any more, or an earlier refusal stopped it.
    Closed,
    /// The topic was terminated.
    Terminated,
    /// Another producer has taken the topic for itself.
    Fenced,
    /// It is to be delivered later than the topic's policy allows (rule D123).
    DelayTooLong,
    /// The topic's backlog is as large as its policy allows (rule D128).
    BacklogQuota,
}

/// Whether the log takes publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogState {
    /// As usual.
    Open,
    /// Publishes are refused until acks free a segment or space is made.
    DiskFull,
    /// A write or sync failed; nothing more is taken until the engine is opened again.
    Poisoned(String),
}

/// Writes of one metadata transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaOp {
    /// Comes back in [`MetaDone`].
    pub token: u64,
    /// Key and value; `None` deletes.
    pub writes: Vec<(String, Option<Vec<u8>>)>,
}

/// Outcome of a [`MetaOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaDone {
    /// Of the operation.
    pub token: u64,
    /// The store's own words on failure.
    pub result: Result<(), String>,
}
