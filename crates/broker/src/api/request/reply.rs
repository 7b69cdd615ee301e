//! The results of successful requests.

use std::collections::BTreeSet;

use pelton_storage::{Durability, Position};

use super::{RequestError, SkipTo};
use crate::api::{
    BacklogQuota, BrokerStats, ConsumerId, ConsumerStats, CopyId, Explanation, Paged, Policy,
    ProducerId, Run, StorageStats, SubscriptionSettings, TopicId, TopicMemory, TopicStats,
    TopicSummary, TopicTimes,
};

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
    /// Redelivery delays were ended.
    Retried {
        /// The number of entries that are due now.
        entries: u64,
        /// Where to continue, unless the end was reached.
        next: Option<Position>,
    },
    /// How far a skip would go.
    SkipPlan(SkipPlan),
    /// The size of a part of a backlog.
    BacklogCount(Box<BacklogCount>),
    /// Some entries of a backlog or of the compacted view, in order. Damaged ones are left out.
    Entries(Box<Entries>),
    /// The number of dead letters that were appended or taken back.
    Letters(usize),
    /// A size.
    Bytes(u64),
    /// A number of entries, and their bytes.
    Size(u64, u64),
    /// A time in Unix milliseconds, if there is one.
    Time(Option<u64>),
    /// The producer is attached.
    Producer(OpenedProducer),
    /// The consumer is attached.
    Consumer(ConsumerId),
    /// A cancellation has detached the producer.
    ProducerClosed(ProducerId),
    /// A cancellation has detached the consumer.
    ConsumerClosed(ConsumerId),
    /// The result of cancelling an entry.
    Cancellation(Cancellation),
    /// The number of the shard that has the topic.
    Shard(u32),
    /// The request completed.
    Done,
    /// The end of a topic and a subscription's position. Unknown values are `None`.
    LastPosition(LastPosition),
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
    /// The statistics of some topics. Its token totals cover only those.
    StatsPage(Box<Paged<BrokerStats>>),
    /// The statistics of one topic.
    TopicStats {
        /// The shard that owns it.
        shard: u32,
        /// The statistics.
        stats: Box<TopicStats>,
    },
    /// Disk use and collection work.
    StorageStats(Box<StorageStats>),
    /// The memory of some topics.
    MemoryPage(Paged<TopicMemory>),
    /// The names of some topics.
    NamesPage(Paged<Vec<String>>),
    /// The summaries of some topics.
    SummariesPage(Paged<Vec<TopicSummary>>),
    /// A topic's current policy.
    Policy(Box<Policy>),
    /// Like [`Reply::Explain`], for some topics.
    ExplainPage(Paged<Vec<Explanation>>),
}

/// How far a skip would go.
#[derive(Clone, Copy, Debug)]
pub struct SkipPlan {
    /// The last entry that it would ack, if any.
    pub last: Option<Position>,
    /// The rest of the skip after `last`: messages are counted in parts.
    pub rest: Option<SkipTo>,
}

/// The size of a part of a backlog.
#[derive(Clone, Copy, Debug, Default)]
pub struct BacklogCount {
    /// The unacked entries.
    pub entries: u64,
    /// Their messages, including the acked ones of a partly acked batch.
    pub messages: u64,
    /// The first of the entries.
    pub first: Option<Position>,
    /// The last of the entries.
    pub last: Option<Position>,
    /// Whether the backlog continues.
    pub has_more: bool,
}

/// The delivery state of an unacked entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EntryState {
    /// Its turn, a consumer, or the end of a pause or a limit.
    Waiting,
    /// The ack of the consumer or worker that has it.
    Delivered,
    /// The end of its backoff, or of the delay that a consumer has given it.
    BackingOff,
    /// Its delivery time.
    Delayed,
    /// Its copy in the dead-letter topic.
    GivenUp,
    /// The atomic write that acks it.
    Committing,
    /// A repair.
    Damaged,
}

impl EntryState {
    /// Returns a few words, such as "backing off".
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            EntryState::Waiting => "waiting",
            EntryState::Delivered => "delivered",
            EntryState::BackingOff => "backing off",
            EntryState::Delayed => "delayed",
            EntryState::GivenUp => "given up",
            EntryState::Committing => "committing",
            EntryState::Damaged => "damaged",
        }
    }
}

/// Where an unacked entry is on its way through a subscription.
#[derive(Debug)]
pub struct EntryStatus {
    /// Its delivery state.
    pub state: EntryState,
    /// When a worker of a pool started it, if it is running.
    pub started_unix_ms: Option<u64>,
    /// The end of its delay or backoff, if it waits and has one.
    pub due_unix_ms: Option<u64>,
    /// The name of the consumer that has it.
    pub consumer: Option<String>,
    /// The deliveries that have failed.
    pub attempts: u32,
    /// The error of the last of those, if it is known.
    pub error: Option<String>,
}

/// Some entries of a backlog or of the compacted view, in order. Damaged ones are left out.
#[derive(Debug)]
pub struct Entries {
    /// May be empty even if more follow.
    pub runs: Vec<Run>,
    /// One for each entry of a backlog, and none for the view.
    pub statuses: Vec<EntryStatus>,
    /// Where to continue, unless the end was reached.
    pub next: Option<Position>,
}

impl Entries {
    /// Returns the run and the slot of each entry, in order.
    pub fn slots(&self) -> impl Iterator<Item = (&Run, u32)> {
        (self.runs.iter()).flat_map(|run| (0..run.count).map(move |it| (run, run.first_slot + it)))
    }
}

/// The end of a topic and a subscription's position. Unknown values are `None`.
#[derive(Clone, Copy, Debug)]
pub struct LastPosition {
    /// The last entry that can be delivered, whether it still exists or not.
    pub last: Option<Position>,
    /// Messages in it, while it exists.
    pub last_messages: Option<u32>,
    /// The last entry that still exists and has not expired, with its message count.
    pub last_deliverable: Option<(Position, u32)>,
    /// The subscription has acked everything up to this entry.
    pub mark_delete: Option<Position>,
}

/// The result of cancelling a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cancellation {
    /// It was waiting, and is not delivered.
    Cancelled,
    /// It had been dispatched to a consumer, which may have received it. If it is only prefetched, a
    /// consumer of the library skips it. It is not redelivered in either case.
    MayHaveStarted,
    /// It is not in the backlog: it was acknowledged, cancelled or removed, is becoming a dead letter,
    /// or never existed.
    NotFound,
}

/// A producer that was attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedProducer {
    /// The id of the attachment.
    pub id: ProducerId,
    /// The topic's epoch, if it ever had an exclusive producer.
    pub topic_epoch: Option<u64>,
    /// Whether the topic deduplicates, until an [`Effect::Deduplicates`](crate::Effect::Deduplicates).
    pub deduplicates: bool,
    /// The highest stored sequence id for its name, if deduplication is enabled.
    pub last_sequence: Option<u64>,
    /// The last chunked messages of its name.
    pub recent_chunks: crate::RecentChunks,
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
    /// See [`crate::TopicRecord::amendments`].
    pub amendments: u32,
    /// The topic's durability.
    pub durability: Durability,
    /// The topic's policy and other settings.
    pub policy: Policy,
    /// The `age_quota` of the last [`crate::TopicOp::ApplyPolicy`].
    pub age_quota: Option<BacklogQuota>,
    /// The JSON names of the fields that [`crate::TopicOp::SetPolicy`] has changed.
    pub overridden: BTreeSet<String>,
    /// Names of its durable subscriptions.
    pub subscriptions: Vec<String>,
    /// The settings of its subscriptions, durable or not.
    pub subscription_settings: SubscriptionSettings,
    /// The subscriptions that count toward [`crate::SubscribeLimits::subscriptions`].
    pub counted_subscriptions: u32,
    /// The last entry that was appended, whether it still exists or not.
    pub last: Option<Position>,
    /// Likewise, the last entry that has reached the topic's durability.
    pub last_durable: Option<Position>,
    /// The topic's epoch, if it ever had an exclusive producer.
    pub epoch: Option<u64>,
    /// The times of its creation, last publish and last expiries.
    pub times: TopicTimes,
}

/// The result of starting a request. `Ok(None)` means that the reply follows a metadata write or
/// commit.
pub(crate) type Response = Result<Option<Reply>, RequestError>;
