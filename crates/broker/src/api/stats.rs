//! Statistics of topics, subscriptions and consumers. Reading them resets nothing.

use std::sync::Arc;

use pelton_flow::DispatchRate;
use pelton_metrics::Throttled;
use pelton_storage::{Durability, LogStats, Position};
use serde::Serializer;

use super::{
    ConsumerId, FastPath, KeyedPoolStats, SubscriptionKind, SubscriptionLatency, Waited,
    WriteCounts,
};
use crate::keys::{Draining, KeyRange};

/// One part of a walk over a shard's topics in name order, small enough for a turn.
#[derive(Clone, Debug, PartialEq)]
pub struct Paged<T> {
    /// The results for this page's topics.
    pub content: T,
    /// If more topics follow, the name to continue after.
    pub next: Option<String>,
}

/// The parts of a shard's memory that can only be found by visiting its topics, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicMemory {
    /// The state of the topics and their subscriptions, without that of their entries.
    pub state: u64,
    /// The state with which the subscriptions track unacked and delayed entries, and the topics'
    /// ids.
    pub tracking: u64,
    /// The index records that count both in `tracking` and in the log's index.
    pub tracked_index: u64,
    /// The part of the log's backlog that was never written, and so is not resident.
    pub untouched_backlog: u64,
}

/// Disk use and collection work of one shard.
///
/// Counters start at 0 when the engine is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct StorageStats {
    /// Bytes of the segments and packs.
    pub disk_bytes: u64,
    /// Stored bytes of the entries that a subscription or retention still needs.
    pub live_bytes: u64,
    /// Pack files.
    pub packs: u64,
    /// Bytes of the packs.
    pub pack_bytes: u64,
    /// Bytes of the index that are in memory.
    pub index_bytes: u64,
    /// Counter: packs written.
    pub packs_written: u64,
    /// Counter: bytes copied into packs.
    pub collected_bytes: u64,
    /// Counter: collections that failed.
    pub collections_failed: u64,
    /// Counter: index pages read from disk.
    pub index_pages_read: u64,
}

impl StorageStats {
    pub(crate) fn of(log: &LogStats) -> StorageStats {
        StorageStats {
            disk_bytes: log.disk_bytes,
            live_bytes: log.live_bytes,
            packs: log.packs,
            pack_bytes: log.pack_bytes,
            index_bytes: log.index_bytes,
            packs_written: log.packs_written,
            collected_bytes: log.collected_bytes,
            collections_failed: log.collections_failed,
            index_pages_read: log.index_pages_read,
        }
    }
}

/// Statistics of a shard's topics.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct BrokerStats {
    /// The engine's rate limit.
    pub dispatch_rate: DispatchRate,
    /// Bytes of the read buffers in use.
    pub read_bytes: u64,
    /// The limit on `read_bytes`.
    pub read_bytes_max: u64,
    /// Token totals by [`pelton_flow::ScopeKind`] and [`pelton_flow::Unit`].
    pub tokens: [[Tokens; 2]; 3],
    /// One per topic, in name order.
    pub topics: Vec<TopicStats>,
}

/// The sum over some token buckets, in messages or bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Tokens {
    /// Tokens spent ahead of the rate, because entries are delivered whole.
    pub debt: u64,
    /// Unspent tokens leased from limits that span shards.
    pub leased: u64,
}

/// A topic in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicSummary {
    /// The name.
    pub name: String,
    /// The durability, with which it must be opened.
    pub durability: Durability,
}

/// Statistics of a topic.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct TopicStats {
    /// The name.
    pub name: String,
    /// Producers attached.
    pub producers: usize,
    /// Messages appended since the engine was opened, plus those recovered.
    pub messages: u64,
    /// Bytes of the bodies published since the engine was opened.
    pub published_bytes: u64,
    /// Messages delivered since the engine was opened, also by subscriptions that have ended.
    pub delivered_messages: u64,
    /// Bytes of their entries.
    pub delivered_bytes: u64,
    /// Stored entries, including retained ones.
    pub entries: u64,
    /// Bytes of their properties and bodies.
    pub bytes: u64,
    /// Reads from disk that are in flight.
    pub reads: u32,
    /// Entries read from disk on the current shard.
    pub entries_read: u64,
    /// Whether the topic is terminated.
    pub terminated: bool,
    /// The size limit of its backlog quota.
    pub backlog_bytes_max: Option<u64>,
    /// The age of the oldest message id that it remembers, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_id_age_ms: Option<u64>,
    /// Its writes, from the first one on.
    #[serde(skip)]
    pub writes: Option<Box<WriteCounts>>,
    /// Whether its messages bypass the shard. `None` unless it has had a producer of the library.
    #[serde(skip)]
    pub fast_path: Option<Box<FastPath>>,
    /// One per subscription.
    pub subscriptions: Vec<SubscriptionStats>,
}

/// Statistics of a subscription.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct SubscriptionStats {
    /// The name.
    pub name: String,
    /// The subscription type. Without consumers, the most recent one.
    #[serde(rename = "type")]
    pub kind: SubscriptionKind,
    /// The active consumer of an Exclusive or Failover subscription.
    pub active_consumer: Option<String>,
    /// Whether an unacked-message cap blocks it.
    pub blocked: bool,
    /// An operator or the policy has paused it.
    pub paused: bool,
    /// Acked ranges after the first unacked entry.
    pub ack_ranges: u64,
    /// Everything up to this entry is acked.
    #[serde(serialize_with = "ledger_and_entry")]
    pub mark_delete: Option<Position>,
    /// Entries not yet acked.
    pub backlog_entries: u64,
    /// Messages not yet acked.
    pub backlog_messages: u64,
    /// Bytes of the entries not yet acked, as limited by `backlogQuota`.
    pub backlog_bytes: u64,
    /// Messages delivered and not yet acked.
    pub unacked_messages: u64,
    /// Entries queued for replay.
    pub replay_entries: u64,
    /// KeyShared hashes whose previous owner still holds entries.
    pub draining_keys: u64,
    /// Entries that wait for a delivery time or redelivery delay.
    pub delayed_entries: u64,
    /// Messages delivered since the engine was opened.
    pub delivered_messages: u64,
    /// Bytes of their entries.
    pub delivered_bytes: u64,
    /// Messages acked since the engine was opened.
    pub acked_messages: u64,
    /// Whether it outlives its last consumer.
    pub durable: bool,
    /// A seek is not yet durable: nothing is delivered.
    pub seeking: bool,
    /// Messages trimmed before a non-durable subscription read them.
    pub jumped_messages: u64,
    /// Messages of a non-persistent topic that no consumer could take.
    pub dropped_messages: u64,
    /// Damaged entries that were skipped and remain in the backlog.
    pub damaged_entries: u64,
    /// The first of them.
    #[serde(serialize_with = "ledger_and_entry")]
    pub first_damaged: Option<Position>,
    /// Messages of damaged entries that the engine acked (`autoSkipNonRecoverableData`).
    pub damaged_skipped_messages: u64,
    /// Messages that outlived the topic's time to live, delivered or not.
    pub expired_messages: u64,
    /// Messages whose deadline passed before they were delivered, and that were dropped.
    pub deadline_dropped_messages: u64,
    /// Messages copied to the dead-letter topic.
    pub dead_lettered_messages: u64,
    /// Entries being copied to the dead-letter topic.
    pub dead_lettering_entries: u64,
    /// Messages that were rejected or used up their attempts, and that were discarded because the
    /// subscription is non-durable, lossy or non-persistent. A batch that the topic no longer has counts once.
    pub rejected_messages: u64,
    /// Messages that were acked because the backlog was too large (`consumer_backlog_eviction`).
    pub evicted_messages: u64,
    /// Its override of the policy's rate limit.
    pub dispatch_rate: Option<DispatchRate>,
    /// Throttling since its creation or the engine's start.
    #[serde(flatten, serialize_with = "by_name")]
    pub throttled: Throttled,
    /// Delayed messages that dispatch has reached so far.
    pub delayed_messages: u64,
    /// The size of the delayed index.
    pub delayed_index_bytes: u64,
    /// Messages returned unacked for any reason.
    pub returned_messages: u64,
    /// Chunked messages whose last chunk was delivered.
    pub chunked_messages: u64,
    /// Unused permits of ended attachments, minus their debt.
    pub revoked_permits: i64,
    /// Rises with each change of the active consumer, rewind, seek and move, and when the last
    /// consumer leaves.
    pub read_epoch: u64,
    /// Whether a dispatch pass is scheduled.
    pub wanted: bool,
    /// Its next entry is being read.
    pub awaits_read: bool,
    /// The first unread entry, if it exists yet.
    #[serde(serialize_with = "ledger_and_entry")]
    pub read_position: Option<Position>,
    /// When acks last moved `mark_delete`; 0 if they have not.
    pub mark_delete_unix_ms: u64,
    /// The latest activity of any past or present consumer.
    pub last: Timestamps,
    /// Time spent waiting, by reason.
    pub waited: Waited,
    /// Messages that were nacked, rejected or timed out. A rewind counts as one.
    pub failed_attempts: u64,
    /// Messages that the workers of pools have received and not settled.
    pub running_jobs: u64,
    /// How long the oldest unacked message has been due, or 0.
    pub oldest_due_age_ms: u64,
    /// Present for KeyShared subscriptions.
    pub keys: Option<KeyStats>,
    /// Present if its consumers are keyed pools, or its last ones were.
    pub keyed_pool: Option<KeyedPoolStats>,
    /// Present if one of its consumers has asked for histograms.
    #[serde(skip)]
    pub latency: Option<Arc<SubscriptionLatency>>,
    /// One per consumer.
    pub consumers: Vec<ConsumerStats>,
}

/// Times of the latest activity in Unix milliseconds, or 0 for never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Timestamps {
    /// The last grant. A grant by a library consumer that was not parked is dated to the preceding
    /// delivery.
    pub flow_unix_ms: u64,
    /// The last delivery.
    pub sent_unix_ms: u64,
    /// The last ack.
    pub acked_unix_ms: u64,
}

/// The key assignment. Consumers are identified by the slot of their [`ConsumerStats::id`].
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct KeyStats {
    /// Whether the consumers chose their ranges.
    pub sticky: bool,
    /// Entries of a key may overtake each other.
    pub out_of_order: bool,
    /// Hashes with their owner, ascending.
    pub ranges: Vec<(KeyRange, u32)>,
    /// Hashes that a former owner still holds entries of.
    pub draining: Vec<Draining>,
    /// Drains that have ended.
    pub drained_keys: u64,
}

/// Statistics of a consumer.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct ConsumerStats {
    /// The id that it attached with; names need not be unique.
    pub id: ConsumerId,
    /// The name.
    pub name: String,
    /// Whether an unacked-message cap blocks it.
    pub blocked: bool,
    /// Whether its ring or socket has room.
    pub writable: bool,
    /// Permits in messages; below zero is debt.
    pub available_permits: i64,
    /// Messages delivered to it.
    pub delivered_messages: u64,
    /// Messages it holds.
    pub unacked_messages: u64,
    /// Moving average, 0 before the first delivery.
    pub avg_messages_per_entry: f64,
    /// Bytes of the entries delivered to it.
    pub delivered_bytes: u64,
    /// Messages that were acked while it held them.
    pub acked_messages: u64,
    /// Messages that it returned unacked.
    pub returned_messages: u64,
    /// Chunked messages whose last chunk it got.
    pub chunked_messages: u64,
    /// Permits revoked by seeks. Each seek resets the other counters.
    pub revoked_permits: i64,
    /// Drains of keys that it held and that have ended.
    pub drained_keys: u64,
    /// The time of the first grant, or 0.
    pub first_flow_unix_ms: u64,
    /// The time of the first delivery, or 0.
    pub first_sent_unix_ms: u64,
    /// The latest activity.
    pub last: Timestamps,
}

/// A position as the array `[ledger, entry]`.
fn ledger_and_entry<S: serde::Serializer>(
    position: &Option<Position>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let pair = position.map(|position| [position.ledger, position.entry]);
    serde::Serialize::serialize(&pair, serializer)
}

/// Serializes each counter under its name in Pulsar's statistics.
fn by_name<S: Serializer>(throttled: &Throttled, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(throttled.fields())
}
