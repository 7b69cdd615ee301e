//! The inputs and outputs of the core.
//!
//! The shard passes each [`Event`] to [`crate::Broker::handle`], then drains the [`Effect`]s.
//! The permit and ack counters of consumers, and the shared tails of memory topics, are the only other
//! shared state.

use std::sync::Arc;

use pelton_flow::Granter;
use pelton_metrics::{StageTimes, Warning};
use pelton_storage::{DiskDone, DiskOp, LeaseReader, Position, SharedTail};

use super::{
    ConsumerId, Letters, LimitMessage, ProducerId, Publish, Receipts, Reply, Request, RequestError,
    RequestId, Run, Settlement,
};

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
