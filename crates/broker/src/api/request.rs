//! Requests: what clients ask of a shard's control lane, and what they are answered.

use std::collections::BTreeSet;

use pelton_flow::{Account, DispatchRate};
use pelton_storage::{Durability, Position};

use crate::keys::{AssignError, KeyRange};
use crate::{BacklogPolicy, BrokerStats, ConsumerStats, Explanation, FoundTopic, Letter, Policy};
use crate::{ConsumerId, ProducerId, TopicId};
use crate::{CopyEnd, CopyHead, CopyId};

/// What a client can ask of a shard's control lane.
#[derive(Debug)]
pub enum Request {
    /// Opens a topic, made if it does not exist.
    OpenTopic {
        /// Topic name, checked by [`crate::check_name`].
        name: String,
        /// Must match the durability an existing topic was made with.
        durability: Durability,
    },
    /// Like [`Request::OpenTopic`], but a new topic is created together with its subscriptions in one
    /// metadata write, so neither a publish nor a crash can come between them.
    CreateTopic {
        /// Topic name, checked by [`crate::check_name`].
        name: String,
        /// Must match the durability of an existing topic.
        durability: Durability,
        /// Durable subscriptions, at the earliest position. Ignored if the topic exists.
        subscriptions: BTreeSet<String>,
    },
    /// A topic that exists; none is made.
    FindTopic {
        /// Topic name.
        name: String,
    },
    /// Deletes a topic that has neither producers nor consumers, with its subscriptions.
    DeleteTopic {
        /// Topic name.
        name: String,
    },
    /// Attaches a producer, or has it wait for its turn: then the answer comes with that.
    OpenProducer(Box<OpenProducer>),
    /// Detaches a producer. What it published stays.
    CloseProducer {
        /// The attachment.
        producer: ProducerId,
    },
    /// Producers of that name wait for their turn no more: their requests are refused. Those that are
    /// attached stay.
    CancelProducer {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Theirs.
        name: String,
    },
    /// Attaches a consumer to a subscription, made if it does not exist.
    Subscribe(Box<Subscribe>),
    /// Detaches a consumer; what it held is delivered again to others.
    CloseConsumer {
        /// The attachment.
        consumer: ConsumerId,
    },
    /// Answers when every ack that the consumer gave before is as durable as its topic.
    FlushAcks {
        /// The attachment.
        consumer: ConsumerId,
    },
    /// Acks of an attachment that may have ended; answered as [`Request::FlushAcks`] is, or with why one of
    /// them does not count (rules D98 and D99).
    Ack(Box<Acks>),
    /// Counts of one consumer, with every ack that it gave before.
    ConsumerStats {
        /// The attachment.
        consumer: ConsumerId,
    },
    /// As [`crate::Event::NackAll`], answered with the consumer's counts: they tell what was handed over
    /// before from what is after.
    NackAll {
        /// The attachment.
        consumer: ConsumerId,
    },
    /// Deletes a subscription that has no consumers.
    Unsubscribe {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
    },
    /// Moves a subscription, back or forth; answered when that is as durable as the topic. Every
    /// attachment ends and, of handles in this process, goes on as a new one: [`crate::Effect::Reset`].
    /// Several of them are carried out in order (rules D133 and D134).
    Seek {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// Where it goes on.
        to: SeekTo,
    },
    /// Acks the lowest entries of a subscription, up to 10,000 at once, whoever holds them.
    Skip {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// How far.
        to: SkipTo,
    },
    /// Finds the last entry that a skip would ack, without changing anything.
    PlanSkip {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// How far.
        to: SkipTo,
        /// The `last` entry of the [`Reply::SkipPlan`] that this request continues.
        after: Option<Position>,
    },
    /// Like [`Request::FlushAcks`], for a subscription that need not have a consumer.
    FlushSubscription {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
    },
    /// Where a topic ends, and how far a subscription is.
    LastPosition {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
    },
    /// Ends a topic: it takes no publish any more and serves what it has (rule D132).
    Terminate {
        /// From [`Reply::Topic`].
        topic: TopicId,
    },
    /// Changes what a topic's subscriptions go by, from now on.
    SetPolicy {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// All of it.
        policy: Box<Policy>,
    },
    /// Gives the backlog an age limit whose action differs from that of the policy's size limit. It
    /// applies while the policy has a backlog quota, follows a move, and is not persisted.
    SetAgeQuota {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Replaces the policy's age limit; `limit_size` is unused. `None` removes the override.
        quota: Option<crate::BacklogQuota>,
    },
    /// Gives one subscription a rate limit of its own instead of that of its topic's policy.
    SetSubscriptionRate {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// `None`: that of the policy again.
        rate: Option<DispatchRate>,
    },
    /// Pauses a subscription, or resumes it: while it is paused, its consumers get nothing.
    SetPaused {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// False resumes.
        paused: bool,
    },
    /// Makes a place for a durable topic of another shard, whose entries follow.
    BeginCopy(Box<CopyHead>),
    /// All of them are there, and this is the rest: answered when the topic is this shard's.
    EndCopy(CopyId, Box<CopyEnd>),
    /// Changes the rate limit of the engine; asked of shard 0, which tells the others.
    SetDispatchRate {
        /// All subscriptions of all shards together.
        rate: DispatchRate,
    },
    /// Changes [`crate::Options::max_unacked_messages`] for this run; asked of every shard.
    SetUnackedLimit {
        /// 0: any number.
        messages: u64,
    },
    /// Appends a dead letter to a topic of this shard, made if it does not exist; answered when that
    /// is as durable as the topic.
    DeadLetter(Box<Letter>),
    /// Counts of every topic and subscription.
    Stats,
    /// Why subscriptions and consumers get nothing, of one topic or of all (rule D144).
    Explain {
        /// From [`Reply::Topic`].
        topic: Option<TopicId>,
    },
}

impl Request {
    /// The topic that it names by its id.
    #[must_use]
    pub fn topic(&self) -> Option<TopicId> {
        match self {
            Request::OpenProducer(asked) => Some(asked.topic),
            Request::Subscribe(asked) => Some(asked.topic),
            Request::Ack(asked) => Some(asked.topic),
            Request::CancelProducer { topic, .. }
            | Request::Unsubscribe { topic, .. }
            | Request::Seek { topic, .. }
            | Request::Skip { topic, .. }
            | Request::PlanSkip { topic, .. }
            | Request::FlushSubscription { topic, .. }
            | Request::LastPosition { topic, .. }
            | Request::Terminate { topic }
            | Request::SetPolicy { topic, .. }
            | Request::SetAgeQuota { topic, .. }
            | Request::SetPaused { topic, .. }
            | Request::SetSubscriptionRate { topic, .. } => Some(*topic),
            Request::Explain { topic } => *topic,
            Request::OpenTopic { .. }
            | Request::CreateTopic { .. }
            | Request::FindTopic { .. }
            | Request::DeleteTopic { .. }
            | Request::CloseProducer { .. }
            | Request::CloseConsumer { .. }
            | Request::FlushAcks { .. }
            | Request::ConsumerStats { .. }
            | Request::NackAll { .. }
            | Request::DeadLetter(_)
            | Request::BeginCopy(_)
            | Request::EndCopy(..)
            | Request::SetDispatchRate { .. }
            | Request::SetUnackedLimit { .. }
            | Request::Stats => None,
        }
    }

    /// The same by another id: a topic has one in each core that it has been in.
    pub fn set_topic(&mut self, id: TopicId) {
        match self {
            Request::OpenProducer(asked) => asked.topic = id,
            Request::Subscribe(asked) => asked.topic = id,
            Request::Ack(asked) => asked.topic = id,
            Request::CancelProducer { topic, .. }
            | Request::Unsubscribe { topic, .. }
            | Request::Seek { topic, .. }
            | Request::Skip { topic, .. }
            | Request::PlanSkip { topic, .. }
            | Request::FlushSubscription { topic, .. }
            | Request::LastPosition { topic, .. }
            | Request::Terminate { topic }
            | Request::SetPolicy { topic, .. }
            | Request::SetAgeQuota { topic, .. }
            | Request::SetPaused { topic, .. }
            | Request::SetSubscriptionRate { topic, .. }
            | Request::Explain { topic: Some(topic) } => *topic = id,
            _ => {}
        }
    }
}

/// Acks that name their subscription.
#[derive(Debug)]
pub struct Acks {
    /// From [`Reply::Topic`].
    pub topic: TopicId,
    /// Subscription name.
    pub subscription: String,
    /// The attachment that gives them.
    pub consumer: ConsumerId,
    /// Whether all before an entry is acked with it.
    pub cumulative: bool,
    /// Each with what is left of it, as in [`crate::Event::AckBatch`].
    pub entries: Vec<(Position, Box<[u64]>)>,
}

/// A producer to attach.
#[derive(Debug)]
pub struct OpenProducer {
    /// From [`Reply::Topic`].
    pub topic: TopicId,
    /// Stored with its entries by hash; sequences count for each name. Need not be unique.
    pub name: String,
    /// Whether it shares the topic with others.
    pub access: ProducerAccess,
    /// The topic's epoch when it was attached before: it is refused if others had the topic for
    /// themselves since. `None`: it never was.
    pub topic_epoch: Option<u64>,
    /// The refusals that stop it.
    pub stop_on: StopOn,
    /// The port the shell keeps for it.
    pub slot: u32,
}

/// The refusals after which all entries of a producer are refused as [`crate::Refusal::Closed`]. Its
/// client then opens a new producer and resends what has no receipt, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopOn {
    /// None.
    Never,
    /// An exceeded backlog quota, even if the policy is to hold producers.
    Quota,
    /// Also a full disk, any refused chunk, and any refusal on a topic with deduplication.
    Refusal,
}

impl OpenProducer {
    /// One that shares the topic; the shell has yet to choose its port.
    #[must_use]
    pub fn shared(topic: TopicId, name: impl Into<String>) -> OpenProducer {
        OpenProducer {
            topic,
            name: name.into(),
            access: ProducerAccess::Shared,
            topic_epoch: None,
            stop_on: StopOn::Never,
            slot: 0,
        }
    }
}

impl From<OpenProducer> for Request {
    fn from(asked: OpenProducer) -> Request {
        Request::OpenProducer(Box::new(asked))
    }
}

/// Whether a producer shares its topic with others (rule D142).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub enum ProducerAccess {
    /// With any number of others that share it too.
    #[default]
    Shared,
    /// With nobody; refused while there is another producer.
    Exclusive,
    /// With nobody; waits until there is no other producer.
    WaitForExclusive,
    /// With nobody; the others are detached, whoever waits is refused.
    ExclusiveWithFencing,
}

/// A producer that was attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedProducer {
    /// The attachment.
    pub id: ProducerId,
    /// The topic's epoch; `None` if nobody ever had it for himself.
    pub topic_epoch: Option<u64>,
    /// The highest sequence of its name, if the topic's policy says that they count and one has come.
    pub last_sequence: Option<u64>,
    /// The last chunked messages of its name.
    pub recent_chunks: crate::RecentChunks,
}

/// A consumer to attach.
#[derive(Debug)]
pub struct Subscribe {
    /// From [`Reply::Topic`].
    pub topic: TopicId,
    /// Subscription name, checked by [`crate::check_name`].
    pub subscription: String,
    /// Must match while others are attached.
    pub kind: SubscriptionKind,
    /// Where a new subscription starts.
    pub initial: InitialPosition,
    /// Whether a new subscription is kept, and holds back what it has not acked. One that is not is
    /// a cursor in memory that ends with its last consumer (rule D137). Must match an existing one.
    pub durable: bool,
    /// Shown in statistics; Failover elects by it.
    pub consumer: String,
    /// Lower numbers come first: Shared serves others only while none of these can take an entry,
    /// Failover elects among the lowest (rules D69 and D77).
    pub priority_level: i32,
    /// How keys are shared out; KeyShared only.
    pub key_shared: KeyShared,
    /// The shard's side of its permits.
    pub account: Account,
    /// The port the shell keeps for it.
    pub slot: u32,
}

/// How a KeyShared subscription shares out its keys: as its first consumer asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyShared {
    /// The hashes this consumer wants; none: they are shared out (rules D83 to D85).
    pub ranges: Vec<KeyRange>,
    /// Entries of a key may overtake each other, and nobody waits for them (rule D93).
    pub allow_out_of_order_delivery: bool,
}

/// What a request was answered with.
#[derive(Debug)]
pub enum Reply {
    /// The topic is open.
    Topic(TopicId),
    /// The topic exists.
    Found(Box<FoundTopic>),
    /// Entries are acked.
    Skipped {
        /// Messages in them that were not acked.
        messages: u64,
        /// It is not yet as far as it was asked to go: ask again.
        more: bool,
    },
    /// How far a skip would go.
    SkipPlan {
        /// The last entry that it would ack, if any.
        last: Option<Position>,
        /// What remains to be planned after `last`: messages are counted in parts.
        rest: Option<SkipTo>,
    },
    /// The producer is attached.
    Producer(OpenedProducer),
    /// The consumer is attached.
    Consumer(ConsumerId),
    /// The thing asked for is done.
    Done,
    /// Where a topic ends, and how far a subscription is; `None` where nothing is known of it.
    LastPosition {
        /// The last entry that can be delivered, whether it still exists or not.
        last: Option<Position>,
        /// Messages in it, while it exists.
        last_messages: Option<u32>,
        /// The last entry that still exists and has not expired, with its message count.
        last_deliverable: Option<(Position, u32)>,
        /// Everything of the subscription up to this entry is done.
        mark_delete: Option<Position>,
    },
    /// There is a place for a topic of another shard.
    Copy(CopyId),
    /// Counts of one consumer.
    ConsumerStats {
        /// Its own.
        stats: Box<ConsumerStats>,
        /// Messages of its subscription that are not acked.
        backlog_messages: u64,
    },
    /// Statistics.
    Stats(Box<BrokerStats>),
    /// Every subscription that is not moving, or of which a consumer is not.
    Explain(Vec<Explanation>),
}

/// Why a request was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The name is not valid.
    #[error("{what} name {name:?} {why}")]
    InvalidName {
        /// "topic" or "subscription".
        what: &'static str,
        /// As given, cut to 64 characters.
        name: String,
        /// What is wrong and what would be right.
        why: &'static str,
    },
    /// The topic exists with another durability.
    #[error(
        "topic {name:?} was made with durability {existing:?}, not {asked:?}: open it with that, or delete it first"
    )]
    DurabilityMismatch {
        /// The topic.
        name: String,
        /// What it has.
        existing: Durability,
        /// What was asked.
        asked: Durability,
    },
    /// A durable topic was asked of an engine that has no directory.
    #[error(
        "topic {name:?} asks for durability {asked:?}, but this engine is in memory: use Engine::builder(dir), or durability memory"
    )]
    NoDirectory {
        /// The topic.
        name: String,
        /// What was asked.
        asked: Durability,
    },
    /// No such topic, subscription, producer or consumer.
    #[error("no {what} {name:?}")]
    NotFound {
        /// "topic" and the like.
        what: &'static str,
        /// As asked.
        name: String,
    },
    /// Another consumer holds an Exclusive subscription, or others use another kind.
    #[error(
        "subscription {subscription:?} of topic {topic:?} is {kind:?} and has {consumers} consumer(s): close them first, or subscribe with kind {kind:?} if that is Shared"
    )]
    ConsumerBusy {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The kind in use.
        kind: SubscriptionKind,
        /// Consumers attached.
        consumers: usize,
    },
    /// The subscription has as many consumers as the topic's policy allows.
    #[error(
        "subscription {subscription:?} of topic {topic:?} may have {limit} consumer(s): close one, or raise maxConsumersPerSubscription"
    )]
    TooManyConsumers {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// Consumers it may have.
        limit: u32,
    },
    /// The keys that a KeyShared consumer asked for cannot be its own.
    #[error("subscribing to {subscription:?} of topic {topic:?} failed: {why}")]
    KeyRanges {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// Which range, and who has it.
        why: AssignError,
    },
    /// A KeyShared subscription shares out its keys in another way.
    #[error(
        "subscription {subscription:?} of topic {topic:?} shares its keys in another way: subscribe as its consumers did (with or without ranges, in order or not), or close them first"
    )]
    KeySharedMode {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// Something is still attached.
    #[error("{what} {name:?} is in use by {users} producer(s) or consumer(s): close them first")]
    InUse {
        /// "topic" or "subscription".
        what: &'static str,
        /// As asked.
        name: String,
        /// How many.
        users: usize,
    },
    /// Another producer has the topic for itself, or waits for that.
    #[error(
        "topic {topic:?} has a producer that shares it with nobody, or one that waits for that: close it first"
    )]
    ProducerBusy {
        /// The topic.
        topic: String,
    },
    /// There are other producers, or some had the topic for themselves since.
    #[error(
        "topic {topic:?} has other producers, or was taken over by one: close them first, or open one with access ExclusiveWithFencing"
    )]
    ProducerFenced {
        /// The topic.
        topic: String,
    },
    /// Its backlog is as large as its policy allows, and that does not evict.
    #[error(
        "the backlog of topic {topic:?} is as large as its policy allows: consume it, or change backlogQuota"
    )]
    BacklogQuota {
        /// The topic.
        topic: String,
        /// What the policy does: whether producers are to wait or to hear so.
        policy: BacklogPolicy,
    },
    /// The policy cannot be gone by.
    #[error("the policy for topic {topic:?} is not valid: {why}")]
    InvalidPolicy {
        /// The topic.
        topic: String,
        /// Which part, and what would be valid.
        why: &'static str,
    },
    /// The topic was terminated.
    #[error("topic {topic:?} was terminated: it takes nothing more, and serves what it has")]
    Terminated {
        /// The topic.
        topic: String,
    },
    /// What is asked is not to be had of this kind of topic or subscription.
    #[error("{what} {name:?} {why}")]
    NotPossible {
        /// "topic" or "subscription".
        what: &'static str,
        /// As asked.
        name: String,
        /// Why, and what would be possible.
        why: &'static str,
    },
    /// The subscription's next entry is in a format that its consumers cannot decode.
    #[error(
        "entry {}:{} of topic {topic:?} is in another format (the library and the server cannot read each other's messages): consume it with the one that wrote it, or skip it",
        position.ledger,
        position.entry
    )]
    ForeignEntry {
        /// The topic.
        topic: String,
        /// The entry.
        position: Position,
    },
    /// An entry that the request depends on could not be read.
    #[error("reading topic {topic:?} failed: {error}")]
    ReadFailed {
        /// The topic.
        topic: String,
        /// The I/O error.
        error: String,
    },
    /// The engine began to shut down before the request was carried out.
    #[error("the engine is shutting down")]
    ShuttingDown,
    /// The metadata could not be written.
    #[error("writing the metadata of {name:?} failed: {error}; nothing was changed")]
    Metadata {
        /// The topic.
        name: String,
        /// What the store said.
        error: String,
    },
    /// The log takes nothing more.
    #[error("the log is poisoned since {error}: reopen the engine")]
    Poisoned {
        /// The first failure.
        error: String,
    },
}

/// How the consumers of a subscription share its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub enum SubscriptionKind {
    /// One consumer, position order.
    #[default]
    Exclusive,
    /// Any number of consumers, one of them active: position order, and another takes over.
    Failover,
    /// Any number of consumers, round robin among those with permits.
    Shared,
    /// Any number of consumers; entries of one key go to one of them, in order.
    #[serde(rename = "Key_Shared")]
    KeyShared,
}

impl SubscriptionKind {
    /// Whether one consumer at a time gets all entries, in position order.
    #[must_use]
    pub fn is_single(self) -> bool {
        matches!(
            self,
            SubscriptionKind::Exclusive | SubscriptionKind::Failover
        )
    }
}

/// Where a new subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialPosition {
    /// Behind the last entry.
    Latest,
    /// At the first entry that still exists.
    Earliest,
    /// At this entry, or at the first one behind it that exists.
    At(Position),
    /// At the first entry published at this Unix millisecond or later.
    Since(u64),
}

/// Where a subscription goes on after a seek (rule D135).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeekTo {
    /// As a new subscription would start.
    Start(InitialPosition),
    /// At this message of an entry, counted from 0.
    Message {
        /// The entry.
        position: Position,
        /// The first message that comes.
        index: u32,
    },
    /// At this entry, and of it the messages that `still` has, as in [`crate::Event::AckBatch`].
    Part {
        /// The entry.
        position: Position,
        /// 64 messages a word, bit 1: comes again. Missing words are 0.
        still: Box<[u64]>,
    },
}

impl From<InitialPosition> for SeekTo {
    fn from(start: InitialPosition) -> Self {
        SeekTo::Start(start)
    }
}

/// How far an operator skips.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipTo {
    /// Everything that can be delivered now.
    End,
    /// So many messages that are not acked; an entry goes as a whole.
    Messages(u64),
    /// Up to and including this entry.
    Through(Position),
    /// To the first entry that was published then or later.
    PublishedAt {
        /// Unix milliseconds.
        unix_ms: u64,
    },
}
