//! Control requests, replies and errors.

use std::collections::{BTreeMap, BTreeSet};

use pelton_flow::{Account, DispatchRate};
use pelton_storage::{Durability, Encoding, Position};

use super::{
    BacklogPolicy, BacklogQuota, Backoff, BrokerStats, ConsumerId, ConsumerStats, CopyEnd,
    CopyHead, CopyId, Delivered, Explanation, Letter, Paged, Policy, ProducerId, Run, StorageStats,
    TopicId, TopicStats, TopicSummary,
};
use crate::keys::{AssignError, KeyRange};

/// The durable subscription whose unacked messages are a topic's compacted view. It has no
/// consumers, and backlog quotas ignore it.
pub const COMPACTION_SUBSCRIPTION: &str = "__compaction";

/// Text that users attach to a subscription. The engine only stores it.
pub type SubscriptionProperties = BTreeMap<String, String>;

/// A control request to a shard.
#[derive(Debug)]
pub enum Request {
    /// Opens a topic, creating it if necessary.
    OpenTopic {
        /// Topic name, checked by [`crate::check_name`].
        name: String,
        /// Must match the durability of an existing topic.
        durability: Durability,
    },
    /// Like [`Request::OpenTopic`], but a new topic is created together with its subscriptions in
    /// one metadata write, so neither a publish nor a crash can come between them.
    CreateTopic {
        /// Topic name, checked by [`crate::check_name`].
        name: String,
        /// Must match the durability of an existing topic.
        durability: Durability,
        /// Durable subscriptions, at the earliest position. Ignored if the topic exists.
        subscriptions: BTreeSet<String>,
        /// Becomes [`FoundTopic::is_partition`]. Ignored if the topic exists.
        is_partition: bool,
    },
    /// Sets the fields of a topic's policy that are not [pinned](FoundTopic::pinned).
    ApplyPolicy {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// The new values.
        policy: Box<Policy>,
        /// The fields to unpin first.
        unpin: BTreeSet<String>,
    },
    /// Looks up a topic without creating it.
    FindTopic {
        /// Topic name.
        name: String,
    },
    /// Deletes a topic that has neither producers nor consumers, with its subscriptions.
    DeleteTopic {
        /// Topic name.
        name: String,
    },
    /// Attaches a producer. If it waits for exclusive access, the reply is deferred until it has
    /// it.
    OpenProducer(Box<OpenProducer>),
    /// Detaches a producer.
    CloseProducer {
        /// The id of the attachment.
        producer: ProducerId,
    },
    /// Refuses the producers with this name that wait for exclusive access. Attached ones are
    /// unaffected.
    CancelProducer {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Producer name.
        name: String,
    },
    /// Attaches a consumer, creating the subscription if necessary.
    Subscribe(Box<Subscribe>),
    /// Detaches a consumer and redelivers its unacked entries.
    CloseConsumer {
        /// The id of the attachment.
        consumer: ConsumerId,
    },
    /// Replies once the consumer's earlier acks are as durable as the topic.
    FlushAcks {
        /// The id of the attachment.
        consumer: ConsumerId,
    },
    /// Applies and flushes acks from a consumer that may have closed. Fails if any is invalid.
    Ack(Box<Acks>),
    /// Returns a consumer's statistics, including its earlier acks.
    ConsumerStats {
        /// The id of the attachment.
        consumer: ConsumerId,
    },
    /// Like [`crate::Event::NackAll`], and returns the consumer's statistics, which separate
    /// earlier deliveries from later ones.
    NackAll {
        /// The id of the attachment.
        consumer: ConsumerId,
    },
    /// Creates a durable subscription without a consumer, unless it exists.
    CreateSubscription {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name, checked by [`crate::check_name`].
        subscription: String,
        /// Where it starts.
        initial: InitialPosition,
    },
    /// Deletes a subscription that has no consumers.
    Unsubscribe {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
    },
    /// Moves a cursor, and replies once that is as durable as the topic. Every consumer gets a
    /// [`crate::Effect::Reset`]. Seeks are applied in order.
    Seek {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// The target.
        to: SeekTo,
    },
    /// Acks up to 10,000 of a subscription's oldest entries, even if consumers hold them.
    Skip {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// The end of the skip.
        to: SkipTo,
    },
    /// Finds the last entry that a skip would ack, without changing anything.
    PlanSkip {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// The end of the skip.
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
    /// Returns the end of a topic and a subscription's mark-delete position.
    LastPosition {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
    },
    /// Returns the next few entries of the compacted view, without delivering them.
    ReadCompacted {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// From [`Reply::Entries`]; `None` for the start.
        from: Option<Position>,
    },
    /// Removes messages from the compacted view. Replies once that is as durable as the topic.
    Compact {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Each entry with the messages that stay, as in [`crate::Event::AckBatch`].
        entries: Vec<(Position, Box<[u64]>)>,
        /// If true, those stay too that a subscription which reads the view still needs: its consumer
        /// may hold the values that they delete.
        are_tombstones: bool,
    },
    /// Returns the size of a topic's entries after a position.
    BytesAfter {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// `None` counts all entries.
        after: Option<Position>,
    },
    /// Replaces the properties of a subscription.
    SetProperties {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// All of its properties.
        properties: SubscriptionProperties,
    },
    /// Terminates a topic: publishes are refused, and the backlog is still delivered.
    Terminate {
        /// From [`Reply::Topic`].
        topic: TopicId,
    },
    /// Replaces a topic's policy.
    SetPolicy {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// The complete policy.
        policy: Box<Policy>,
    },
    /// Returns a topic's policy.
    Policy {
        /// From [`Reply::Topic`].
        topic: TopicId,
    },
    /// Like [`Request::SetPolicy`] if the policy is still `expected`. Otherwise changes nothing,
    /// and replies with [`Reply::Policy`].
    ReplacePolicy {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// The policy from which the new one was derived.
        expected: Box<Policy>,
        /// The complete policy.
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
    /// Overrides the policy's rate limit for one subscription.
    SetSubscriptionRate {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// `None` removes the override.
        rate: Option<DispatchRate>,
    },
    /// Pauses or resumes dispatch for a subscription.
    SetPaused {
        /// From [`Reply::Topic`].
        topic: TopicId,
        /// Subscription name.
        subscription: String,
        /// False resumes.
        paused: bool,
    },
    /// Prepares to receive a copy of another shard's durable topic.
    BeginCopy(Box<CopyHead>),
    /// Completes a copy. Replies once the metadata assigns the topic to this shard.
    EndCopy(CopyId, Box<CopyEnd>),
    /// Changes the engine's rate limit. Send it to shard 0, which notifies the others.
    SetDispatchRate {
        /// The limit for all subscriptions on all shards together.
        rate: DispatchRate,
    },
    /// Changes [`crate::Options::max_unacked_messages`] for this run. Send it to every shard.
    SetUnackedLimit {
        /// 0 means unlimited.
        messages: u64,
    },
    /// Appends a dead letter, creating the topic if necessary. Replies once it is as durable as the
    /// topic.
    DeadLetter(Box<Letter>),
    /// Returns the statistics of every topic at one instant, for tests and the simulator. The work
    /// is unbounded; a running engine uses [`Request::StatsPage`].
    Stats,
    /// Returns the statistics of the next few topics.
    StatsPage {
        /// From [`Paged::next`]; empty for the first page.
        after: String,
    },
    /// Returns the statistics of one topic.
    TopicStats {
        /// From [`Reply::Topic`].
        topic: TopicId,
    },
    /// Returns the log's disk use and collection work.
    StorageStats,
    /// Returns the names of the next few topics.
    NamesPage {
        /// From [`Paged::next`]; empty for the first page.
        after: String,
    },
    /// Like [`Request::NamesPage`], with what is needed to open each topic.
    SummariesPage {
        /// From [`Paged::next`]; empty for the first page.
        after: String,
    },
    /// Explains the stalled subscriptions of one topic. `None` explains all at once, which is as
    /// unbounded as [`Request::Stats`].
    Explain {
        /// From [`Reply::Topic`].
        topic: Option<TopicId>,
    },
    /// Explains the stalled subscriptions of the next few topics.
    ExplainPage {
        /// From [`Paged::next`]; empty for the first page.
        after: String,
    },
}

impl Request {
    /// Returns the topic id in the request, if it has one.
    #[must_use]
    pub fn topic(&self) -> Option<TopicId> {
        match self {
            Request::OpenProducer(request) => Some(request.topic),
            Request::Subscribe(request) => Some(request.topic),
            Request::Ack(request) => Some(request.topic),
            Request::CancelProducer { topic, .. }
            | Request::Unsubscribe { topic, .. }
            | Request::Seek { topic, .. }
            | Request::Skip { topic, .. }
            | Request::PlanSkip { topic, .. }
            | Request::FlushSubscription { topic, .. }
            | Request::LastPosition { topic, .. }
            | Request::ReadCompacted { topic, .. }
            | Request::Compact { topic, .. }
            | Request::BytesAfter { topic, .. }
            | Request::SetProperties { topic, .. }
            | Request::ApplyPolicy { topic, .. }
            | Request::Terminate { topic }
            | Request::TopicStats { topic }
            | Request::CreateSubscription { topic, .. }
            | Request::Policy { topic }
            | Request::ReplacePolicy { topic, .. }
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
            | Request::Stats
            | Request::StatsPage { .. }
            | Request::StorageStats
            | Request::NamesPage { .. }
            | Request::SummariesPage { .. }
            | Request::ExplainPage { .. } => None,
        }
    }

    /// Replaces the topic id, which differs on each shard that the topic migrates to.
    pub fn set_topic(&mut self, id: TopicId) {
        match self {
            Request::OpenProducer(request) => request.topic = id,
            Request::Subscribe(request) => request.topic = id,
            Request::Ack(request) => request.topic = id,
            Request::CancelProducer { topic, .. }
            | Request::Unsubscribe { topic, .. }
            | Request::Seek { topic, .. }
            | Request::Skip { topic, .. }
            | Request::PlanSkip { topic, .. }
            | Request::FlushSubscription { topic, .. }
            | Request::LastPosition { topic, .. }
            | Request::ReadCompacted { topic, .. }
            | Request::Compact { topic, .. }
            | Request::BytesAfter { topic, .. }
            | Request::SetProperties { topic, .. }
            | Request::ApplyPolicy { topic, .. }
            | Request::Terminate { topic }
            | Request::TopicStats { topic }
            | Request::CreateSubscription { topic, .. }
            | Request::Policy { topic }
            | Request::ReplacePolicy { topic, .. }
            | Request::SetPolicy { topic, .. }
            | Request::SetAgeQuota { topic, .. }
            | Request::SetPaused { topic, .. }
            | Request::SetSubscriptionRate { topic, .. }
            | Request::Explain { topic: Some(topic) } => *topic = id,
            _ => {}
        }
    }
}

/// Acks addressed by subscription name.
#[derive(Debug)]
pub struct Acks {
    /// From [`Reply::Topic`].
    pub topic: TopicId,
    /// Subscription name.
    pub subscription: String,
    /// The sender.
    pub consumer: ConsumerId,
    /// Whether the acks are cumulative.
    pub cumulative: bool,
    /// Each entry with its unacked messages, as in [`crate::Event::AckBatch`].
    pub entries: Vec<(Position, Box<[u64]>)>,
}

/// A producer to attach.
#[derive(Debug)]
pub struct OpenProducer {
    /// From [`Reply::Topic`].
    pub topic: TopicId,
    /// The name that scopes its sequence ids. Need not be unique.
    pub name: String,
    /// The access mode.
    pub access: ProducerAccess,
    /// The epoch of its previous attachment, if any. It is refused if another producer has had
    /// exclusive access since.
    pub topic_epoch: Option<u64>,
    /// The refusals that stop it.
    pub stop_on: StopOn,
    /// The format of the bodies that it publishes, which is stored with each entry.
    pub encoding: Encoding,
    /// The port slot assigned by the shard.
    pub slot: u32,
}

/// The refusals after which all entries of a producer are refused as [`crate::Refusal::Closed`].
/// Its client then opens a new producer and resends what has no receipt, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopOn {
    /// No refusal stops it.
    Never,
    /// An exceeded backlog quota, even if the policy is to hold producers.
    Quota,
    /// Also a full disk, any refused chunk, and any refusal on a topic with deduplication.
    Refusal,
}

impl OpenProducer {
    /// Creates a request for shared access. The shard assigns the port later.
    #[must_use]
    pub fn shared(topic: TopicId, name: impl Into<String>) -> OpenProducer {
        OpenProducer {
            topic,
            name: name.into(),
            access: ProducerAccess::Shared,
            topic_epoch: None,
            stop_on: StopOn::Never,
            encoding: Encoding::Native,
            slot: 0,
        }
    }
}

impl From<OpenProducer> for Request {
    fn from(request: OpenProducer) -> Request {
        Request::OpenProducer(Box::new(request))
    }
}

/// The access mode of a producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub enum ProducerAccess {
    /// Shares the topic with any number of other shared producers.
    #[default]
    Shared,
    /// Exclusive access. Fails if there is another producer.
    Exclusive,
    /// Exclusive access. Waits until there is no other producer.
    WaitForExclusive,
    /// Exclusive access. Fences the other producers and refuses the waiting ones.
    ExclusiveWithFencing,
}

/// A producer that was attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedProducer {
    /// The id of the attachment.
    pub id: ProducerId,
    /// The topic's epoch, if it ever had an exclusive producer.
    pub topic_epoch: Option<u64>,
    /// The highest stored sequence id for its name, if deduplication is enabled.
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
    /// The subscription type. Must match that of the attached consumers.
    pub kind: SubscriptionKind,
    /// Where a new subscription starts.
    pub initial: InitialPosition,
    /// Whether the subscription is stored and retains its backlog. A non-durable one is deleted
    /// with its last consumer. Must match an existing subscription.
    pub durable: bool,
    /// The consumer name, used in statistics and Failover elections.
    pub consumer: String,
    /// Lower numbers take precedence. Shared serves a level only while no consumer of a lower one
    /// is ready; Failover elects within the lowest.
    pub priority_level: i32,
    /// The key assignment of a KeyShared subscription. A non-durable Exclusive one skips the
    /// entries outside the ranges, if there are any.
    pub key_shared: KeyShared,
    /// How it delays entries.
    pub delays: Delays,
    /// Whether the subscription skips what compaction has removed, when its first consumer attaches
    /// and after each seek. Must match the attached consumers.
    pub read_compacted: bool,
    /// The properties of a new subscription. An existing one keeps its own.
    pub properties: SubscriptionProperties,
    /// The shard's side of its permits.
    pub account: Account,
    /// The port slot assigned by the shard.
    pub slot: u32,
}

/// The delays that a consumer asks for. With either, later entries overtake earlier ones even on an
/// Exclusive or Failover subscription, which then ignores cumulative acks.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Delays {
    /// Whether delivery times apply, as they always do on Shared and KeyShared subscriptions.
    pub delivery: bool,
    /// Replaces the policy's backoff for this consumer's nacks, which then never rewind.
    pub redelivery: Option<Backoff>,
}

/// The key assignment of a KeyShared subscription. The first consumer determines the mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyShared {
    /// This consumer's sticky hash ranges. Empty for automatic assignment.
    pub ranges: Vec<KeyRange>,
    /// Whether entries of a key may be delivered out of order rather than wait.
    pub allow_out_of_order_delivery: bool,
}

/// The result of a successful request.
#[derive(Debug)]
pub enum Reply {
    /// The topic is open.
    Topic(TopicId),
    /// The topic exists.
    Found(Box<FoundTopic>),
    /// Entries were skipped.
    Skipped {
        /// The number of newly acked messages.
        messages: u64,
        /// True if the target was not reached. Repeat the request.
        more: bool,
    },
    /// How far a skip would go.
    SkipPlan {
        /// The last entry that it would ack, if any.
        last: Option<Position>,
        /// What remains to be planned after `last`: messages are counted in parts.
        rest: Option<SkipTo>,
    },
    /// Some entries of the compacted view, in order. Damaged ones are left out.
    Entries {
        /// May be empty even if more follow.
        runs: Vec<Run>,
        /// Where to continue, unless the end was reached.
        next: Option<Position>,
    },
    /// A size.
    Bytes(u64),
    /// The producer is attached.
    Producer(OpenedProducer),
    /// The consumer is attached.
    Consumer(ConsumerId),
    /// The request completed.
    Done,
    /// The end of a topic and a subscription's position. Unknown values are `None`.
    LastPosition {
        /// The last entry that can be delivered, whether it still exists or not.
        last: Option<Position>,
        /// Messages in it, while it exists.
        last_messages: Option<u32>,
        /// The last entry that still exists and has not expired, with its message count.
        last_deliverable: Option<(Position, u32)>,
        /// The subscription has acked everything up to this entry.
        mark_delete: Option<Position>,
    },
    /// The shard is ready to receive a copy.
    Copy(CopyId),
    /// The statistics of one consumer.
    ConsumerStats {
        /// The consumer's counters.
        stats: Box<ConsumerStats>,
        /// The backlog of its subscription.
        backlog_messages: u64,
    },
    /// Statistics.
    Stats(Box<BrokerStats>),
    /// The subscriptions that are stalled or have a stalled consumer.
    Explain(Vec<Explanation>),
    /// The statistics of some topics, and their deliveries in the same order. Its token totals cover
    /// only those.
    StatsPage(Box<Paged<(BrokerStats, Vec<Delivered>)>>),
    /// The statistics of one topic.
    TopicStats {
        /// The shard that owns it.
        shard: u32,
        /// The statistics.
        stats: Box<TopicStats>,
        /// Its deliveries.
        delivered: Delivered,
    },
    /// Disk use and collection work.
    StorageStats(Box<StorageStats>),
    /// The names of some topics.
    NamesPage(Paged<Vec<String>>),
    /// The summaries of some topics.
    SummariesPage(Paged<Vec<TopicSummary>>),
    /// A topic's current policy.
    Policy(Box<Policy>),
    /// Like [`Reply::Explain`], for some topics.
    ExplainPage(Paged<Vec<Explanation>>),
}

/// Why a request was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The name is not valid.
    #[error("{what} name {name:?} {why}")]
    InvalidName {
        /// The kind of resource.
        what: Resource,
        /// The name, truncated to 64 characters.
        name: String,
        /// The violated constraint.
        why: &'static str,
    },
    /// The topic exists with another durability.
    #[error(
        "topic {name:?} was created with durability {existing:?}, not {asked:?}: use that durability, or delete it first"
    )]
    DurabilityMismatch {
        /// The topic.
        name: String,
        /// The topic's durability.
        existing: Durability,
        /// The requested durability.
        asked: Durability,
    },
    /// A durable topic was requested on an engine without a directory.
    #[error(
        "topic {name:?} requires durability {asked:?}, but this engine is in memory: use Engine::builder(dir), or durability memory"
    )]
    NoDirectory {
        /// The topic.
        name: String,
        /// The requested durability.
        asked: Durability,
    },
    /// No such topic, subscription, producer or consumer.
    #[error("no {what} {name:?}")]
    NotFound {
        /// The kind of resource.
        what: Resource,
        /// The requested name.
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
        "subscription {subscription:?} of topic {topic:?} is limited to {limit} consumer(s): close one, or raise maxConsumersPerSubscription"
    )]
    TooManyConsumers {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The maximum number of consumers.
        limit: u32,
    },
    /// A KeyShared consumer's hash ranges cannot be assigned.
    #[error("subscribing to {subscription:?} of topic {topic:?} failed: {why}")]
    KeyRanges {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The cause.
        why: AssignError,
    },
    /// The KeyShared mode differs from that of the attached consumers.
    #[error(
        "subscription {subscription:?} of topic {topic:?} uses another Key_Shared mode: match its consumers (sticky or automatic ranges, ordered or not), or close them first"
    )]
    KeySharedMode {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// Producers or consumers are still attached.
    #[error("{what} {name:?} is in use by {users} producer(s) or consumer(s): close them first")]
    InUse {
        /// The kind of resource.
        what: Resource,
        /// The requested name.
        name: String,
        /// Their number.
        users: usize,
    },
    /// Another producer has exclusive access or is waiting for it.
    #[error("topic {topic:?} has an exclusive producer, attached or waiting: close it first")]
    ProducerBusy {
        /// The topic.
        topic: String,
    },
    /// Exclusive access is unavailable, or the producer's epoch is stale.
    #[error(
        "topic {topic:?} has other producers, or was taken over by one: close them first, or open one with access ExclusiveWithFencing"
    )]
    ProducerFenced {
        /// The topic.
        topic: String,
    },
    /// The backlog quota is exceeded, and its action is not eviction.
    #[error(
        "the backlog of topic {topic:?} has reached its quota: consume it, or change backlogQuota"
    )]
    BacklogQuota {
        /// The topic.
        topic: String,
        /// The quota's action.
        policy: BacklogPolicy,
    },
    /// The policy is invalid.
    #[error("the policy for topic {topic:?} is not valid: {why}")]
    InvalidPolicy {
        /// The topic.
        topic: String,
        /// The invalid setting and its valid range.
        why: &'static str,
    },
    /// The topic was terminated.
    #[error("topic {topic:?} was terminated: it accepts no new messages")]
    Terminated {
        /// The topic.
        topic: String,
    },
    /// The topic or subscription does not support the operation, or not in its current state.
    #[error("{what} {name:?} {why}")]
    NotPossible {
        /// The kind of resource.
        what: Resource,
        /// The requested name.
        name: String,
        /// The cause, and any alternative.
        why: &'static str,
    },
    /// An entry that the request depends on could not be read.
    #[error("reading topic {topic:?} failed: {error}")]
    ReadFailed {
        /// The topic.
        topic: String,
        /// The I/O error.
        error: String,
    },
    /// The engine began to shut down before the request was executed.
    #[error("the engine is shutting down")]
    ShuttingDown,
    /// The metadata could not be written.
    #[error("writing the metadata of {name:?} failed: {error}; nothing was changed")]
    Metadata {
        /// The topic.
        name: String,
        /// The store's error message.
        error: String,
    },
    /// The log is poisoned.
    #[error("the log is poisoned ({error}): reopen the engine")]
    Poisoned {
        /// The first failure.
        error: String,
    },
}

/// How the consumers of a subscription share its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub enum SubscriptionKind {
    /// One consumer receives all entries in order.
    #[default]
    Exclusive,
    /// One active consumer receives all entries in order. The others are on standby.
    Failover,
    /// Any number of consumers, round robin among those with permits.
    Shared,
    /// Any number of consumers; entries of one key go to one of them, in order.
    #[serde(rename = "Key_Shared")]
    KeyShared,
}

impl SubscriptionKind {
    /// Returns whether one consumer at a time receives all entries in order.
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
    /// After the last entry.
    Latest,
    /// At the first entry that still exists.
    Earliest,
    /// At this entry, or the next one that exists.
    At(Position),
    /// At the first entry published at this Unix millisecond or later.
    Since(u64),
}

/// The target of a seek.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeekTo {
    /// The position at which a new subscription would start.
    Start(InitialPosition),
    /// At this message of an entry, counted from 0.
    Message {
        /// The entry.
        position: Position,
        /// The first message to deliver.
        index: u32,
    },
    /// At the messages of this entry that are in `still`.
    Part {
        /// The entry.
        position: Position,
        /// A bit set of the messages to deliver, as in [`crate::Event::AckBatch`].
        still: Box<[u64]>,
    },
}

impl From<InitialPosition> for SeekTo {
    fn from(start: InitialPosition) -> Self {
        SeekTo::Start(start)
    }
}

/// The end of a skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipTo {
    /// Everything that can be delivered now.
    End,
    /// This many unacked messages, rounded up to whole entries.
    Messages(u64),
    /// Up to and including this entry.
    Through(Position),
    /// To the first entry that was published then or later.
    PublishedAt {
        /// Unix milliseconds.
        unix_ms: u64,
    },
}

/// A topic that exists.
#[derive(Clone, Debug, PartialEq)]
pub struct FoundTopic {
    /// The topic's id.
    pub id: TopicId,
    /// The name under which the topic was created.
    pub name: String,
    /// Whether the library created the topic as part of a partitioned topic.
    pub is_partition: bool,
    /// The topic's durability.
    pub durability: Durability,
    /// The topic's policy.
    pub policy: Policy,
    /// The JSON names of the fields that [`Request::SetPolicy`] has changed.
    pub pinned: BTreeSet<String>,
    /// The override set by [`crate::Request::SetAgeQuota`].
    pub age_quota: Option<BacklogQuota>,
    /// Names of its durable subscriptions.
    pub subscriptions: Vec<String>,
    /// The properties of the subscriptions that have any, by name.
    pub properties: BTreeMap<String, SubscriptionProperties>,
    /// The last entry that was appended, whether it still exists or not.
    pub last: Option<Position>,
}

/// The result of starting a request. `Ok(None)` means that the reply follows a metadata write or
/// commit.
pub(crate) type Response = Result<Option<Reply>, RequestError>;

/// The kind of resource that a [`RequestError`] refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A topic.
    Topic,
    /// A subscription.
    Subscription,
    /// A producer.
    Producer,
    /// A consumer.
    Consumer,
    /// A shard's table of producer or consumer slots.
    SlotTable,
}

impl std::fmt::Display for Resource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Topic => "topic",
            Self::Subscription => "subscription",
            Self::Producer => "producer",
            Self::Consumer => "consumer",
            Self::SlotTable => "the shard's table of",
        })
    }
}

impl RequestError {
    pub(crate) fn not_found(what: Resource, name: impl Into<String>) -> Self {
        let name = name.into();
        Self::NotFound { what, name }
    }

    pub(crate) fn not_possible(what: Resource, name: &str, why: &'static str) -> Self {
        let name = name.to_owned();
        Self::NotPossible { what, name, why }
    }

    pub(crate) fn no_consumer(id: ConsumerId) -> Self {
        Self::not_found(Resource::Consumer, format!("{id:?}"))
    }
}
