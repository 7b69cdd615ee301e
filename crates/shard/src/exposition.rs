//! The Prometheus series that the pages of the library and the server share.
//!
//! Each function takes the figures of every shard, by index. Topic and subscription series have
//! Pulsar's names.

use pelton_broker::{
    ConsumerStats, FastPath, StorageStats, SubscriptionLatency, SubscriptionStats, Tokens,
    TopicStats,
};
use pelton_metrics::{Histogram, Kind, Page};
use pelton_sys::{Kv, logging};

use crate::health::{FailureKind, ShardHealth};
use crate::port::ShardStats;
use crate::port::memory::MemoryStats;
use crate::stats::LaneLevels;

/// The HTTP content type of Prometheus text.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Reads the value of a series.
pub type Get<T, V = u64> = fn(&T) -> V;

/// The name, type, help text and value of each family that has a series per topic.
pub const TOPIC_FAMILIES: [(&str, Kind, &str, Get<TopicStats>); 7] = [
    (
        "pulsar_in_bytes_total",
        Kind::Counter,
        "Bytes published.",
        |topic| topic.published_bytes,
    ),
    (
        "pulsar_out_bytes_total",
        Kind::Counter,
        "Bytes delivered.",
        |topic| topic.delivered_bytes,
    ),
    (
        "pulsar_in_messages_total",
        Kind::Counter,
        "Messages published.",
        |topic| topic.messages,
    ),
    (
        "pulsar_out_messages_total",
        Kind::Counter,
        "Messages delivered.",
        |topic| topic.delivered_messages,
    ),
    (
        "pulsar_msg_backlog",
        Kind::Gauge,
        "Backlog in messages, summed over subscriptions.",
        |topic| sum(topic, |sub| sub.backlog_messages),
    ),
    (
        "pulsar_storage_size",
        Kind::Gauge,
        "Bytes of retained entries.",
        |topic| topic.bytes,
    ),
    (
        "pulsar_storage_backlog_size",
        Kind::Gauge,
        "Bytes from the oldest unacked entry onward.",
        |topic| {
            topic
                .subscriptions
                .iter()
                .map(|sub| sub.backlog_bytes)
                .max()
                .unwrap_or(0)
        },
    ),
];

/// The name and help text of a gauge that only topics with ids have.
pub const OLDEST_ID_FAMILY: (&str, &str) = (
    "pelton_topic_oldest_id_age_seconds",
    "Age of the oldest message id that the topic remembers.",
);

/// Writes a topic's series of [`OLDEST_ID_FAMILY`], if it has one.
pub fn oldest_id(page: &mut Page, labels: &[(&str, &str)], topic: &TopicStats) {
    if let Some(ms) = topic.oldest_id_age_ms {
        page.decimal(labels, ms as f64 / 1e3);
    }
}

/// Leaves out a series while it is 0. Most of a subscription's are while it is idle, and a page can have
/// thousands of such subscriptions.
pub fn unless_zero<V: Default + PartialEq>(value: V) -> Option<V> {
    (value != V::default()).then_some(value)
}

/// Returns the value of a subscription's gauge, unless it has no such series.
pub type Gauge = Get<SubscriptionStats, Option<u64>>;

/// The name, help text and value of each gauge that has a series per subscription.
pub const SUBSCRIPTION_FAMILIES: [(&str, &str, Gauge); 11] = [
    (
        "pulsar_subscription_back_log",
        "Backlog in messages.",
        |sub| Some(sub.backlog_messages),
    ),
    (
        "pulsar_subscription_delayed",
        "Delayed messages that are not yet due.",
        |sub| unless_zero(sub.delayed_messages),
    ),
    (
        "pulsar_subscription_back_log_no_delayed",
        "Backlog in messages, excluding delayed ones.",
        |sub| Some(sub.backlog_messages.saturating_sub(sub.delayed_messages)),
    ),
    (
        "pulsar_subscription_last_acked_timestamp",
        "Time of the last ack, Unix milliseconds.",
        |sub| unless_zero(sub.last.acked_unix_ms),
    ),
    (
        "pulsar_subscription_last_consumed_timestamp",
        "Time of the last delivery, Unix milliseconds.",
        |sub| unless_zero(sub.last.sent_unix_ms),
    ),
    (
        "pulsar_subscription_last_consumed_flow_timestamp",
        "Time of the last permit grant, Unix milliseconds.",
        |sub| unless_zero(sub.last.flow_unix_ms),
    ),
    (
        "pulsar_subscription_last_mark_delete_advanced_timestamp",
        "Time the mark-delete position last advanced, Unix milliseconds.",
        |sub| unless_zero(sub.mark_delete_unix_ms),
    ),
    (
        "pulsar_subscription_in_replay",
        "Entries awaiting redelivery.",
        |sub| unless_zero(sub.replay_entries),
    ),
    (
        "pulsar_subscription_unacked_messages",
        "Messages delivered and not acked.",
        |sub| unless_zero(sub.unacked_messages),
    ),
    (
        "pulsar_subscription_blocked_on_unacked_messages",
        "1 if the unacked limit is reached.",
        |sub| unless_zero(u64::from(sub.blocked)),
    ),
    (
        "pulsar_subscription_consumers_count",
        "Consumers attached.",
        |sub| Some(sub.consumers.len() as u64),
    ),
];

/// Writes the series of one subscription, given its labels.
pub type SubscriptionSeries = fn(&mut Page, &[(&str, &str)], &SubscriptionStats);

/// The name, help text and series of a subscription's counters, except those of rate limits.
pub const SUBSCRIPTION_COUNTERS: [(&str, &str, SubscriptionSeries); 3] = [
    (
        "pelton_subscription_dead_letters_total",
        "Messages moved to the dead-letter topic.",
        |page, labels, sub| page.number(labels, sub.dead_lettered_messages),
    ),
    (
        "pelton_subscription_acked_messages_total",
        "Messages acked.",
        |page, labels, sub| page.number(labels, sub.acked_messages),
    ),
    (
        "pelton_subscription_wait_seconds_total",
        "Time spent waiting between dispatch passes, by reason.",
        |page, labels, sub| {
            for (kind, ns) in sub.waited.iter().filter(|it| it.1 > 0) {
                page.seconds(&[labels, &[("kind", kind)]].concat(), ns.into());
            }
        },
    ),
];

/// Returns the value of a subscription, unless it has no such series.
pub type JobValue = Get<SubscriptionStats, Option<f64>>;

/// The name, type, help text and value of the families that describe a subscription's jobs.
pub const JOB_FAMILIES: [(&str, Kind, &str, JobValue); 11] = [
    (
        "pelton_subscription_failed_attempts_total",
        Kind::Counter,
        "Deliveries that were nacked, rejected or timed out.",
        |sub| Some(sub.failed_attempts as f64),
    ),
    (
        "pelton_subscription_running_jobs",
        Kind::Gauge,
        "Messages that the workers of pools have received and not settled.",
        |sub| Some(sub.running_jobs as f64),
    ),
    (
        "pelton_subscription_oldest_due_age_seconds",
        Kind::Gauge,
        "Time for which the oldest unacked message has been due.",
        |sub| Some(sub.oldest_due_age_ms as f64 / 1e3),
    ),
    (
        "pelton_subscription_waiting_keys",
        Kind::Gauge,
        "Keys of a keyed pool that have a waiting job.",
        |sub| Some(sub.keyed_pool?.waiting_keys as f64),
    ),
    (
        "pelton_subscription_key_queued_jobs",
        Kind::Gauge,
        "Jobs in the queues of those keys.",
        |sub| Some(sub.keyed_pool?.queued_jobs as f64),
    ),
    (
        "pelton_subscription_throttled_keys",
        Kind::Gauge,
        "Keys that wait for a token of their rate.",
        |sub| Some(sub.keyed_pool?.throttled_keys as f64),
    ),
    (
        "pelton_subscription_key_throttle_events_total",
        Kind::Counter,
        "Waits of keys for a token.",
        |sub| Some(sub.keyed_pool?.throttle_events as f64),
    ),
    (
        "pelton_subscription_key_throttled_seconds_total",
        Kind::Counter,
        "Time for which keys have waited for tokens, summed over all keys.",
        |sub| Some(sub.keyed_pool?.throttled_us as f64 / 1e6),
    ),
    (
        "pelton_subscription_key_override_throttle_events_total",
        Kind::Counter,
        "Those waits of keys that have a rate of their own.",
        |sub| Some(with_overrides(sub)?.override_throttle_events as f64),
    ),
    (
        "pelton_subscription_key_override_throttled_seconds_total",
        Kind::Counter,
        "Time for which keys have waited for tokens of their own rates.",
        |sub| Some(with_overrides(sub)?.override_throttled_us as f64 / 1e6),
    ),
    (
        "pelton_subscription_paused_keys",
        Kind::Gauge,
        "Keys that are paused and have a waiting job.",
        |sub| Some(with_overrides(sub)?.paused_keys as f64),
    ),
];

/// A pool that uses no overrides has no series for them.
fn with_overrides(sub: &SubscriptionStats) -> Option<pelton_broker::KeyedPoolStats> {
    sub.keyed_pool.filter(|it| it.has_had_overrides)
}

/// Writes a series of the current family for each subscription of the topic that has `labels`.
pub fn jobs(page: &mut Page, labels: &[(&str, &str)], subs: &[SubscriptionStats], get: JobValue) {
    for sub in subs {
        if let Some(value) = get(sub) {
            page.decimal(&[labels, &[("subscription", &sub.name)]].concat(), value);
        }
    }
}

/// Selects one of a subscription's histograms.
pub type GetHistogram = fn(&SubscriptionLatency) -> &Histogram;

/// The name, help text and histogram of the families that a subscription has if it asks for them.
pub const LATENCY_FAMILIES: [(&str, &str, GetHistogram); 3] = [
    (
        "pelton_subscription_end_to_end_seconds",
        "Time from arrival to ack, sampled.",
        |it| &it.end_to_end,
    ),
    (
        "pelton_subscription_delivery_seconds",
        "Time from arrival to delivery, sampled.",
        |it| &it.delivery,
    ),
    (
        "pelton_subscription_ack_seconds",
        "Time from delivery to ack, sampled.",
        |it| &it.ack,
    ),
];

/// Writes a histogram of the current family for each subscription of the topic that has `labels`,
/// if it has its own.
pub fn latencies(
    page: &mut Page,
    labels: &[(&str, &str)],
    subs: &[SubscriptionStats],
    get: GetHistogram,
) {
    for sub in subs {
        if let Some(latency) = &sub.latency {
            page.histogram(
                &[labels, &[("subscription", &sub.name)]].concat(),
                get(latency),
            );
        }
    }
}

/// Returns the value of a consumer's gauge, unless it has no such series.
pub type ConsumerGauge = Get<ConsumerStats, Option<f64>>;

/// The name, help text and value of each gauge that has a series per consumer.
pub const CONSUMER_FAMILIES: [(&str, &str, ConsumerGauge); 4] = [
    (
        "pulsar_consumer_blocked_on_unacked_messages",
        "1 if the unacked limit is reached.",
        |consumer| unless_zero(consumer.blocked.into()),
    ),
    (
        "pulsar_consumer_unacked_messages",
        "Messages delivered and not acked.",
        |consumer| Some(consumer.unacked_messages as f64),
    ),
    (
        "pulsar_consumer_available_permits",
        "Permits in messages; below zero is debt.",
        |consumer| Some(consumer.available_permits as f64),
    ),
    (
        "pelton_consumer_avg_messages_per_entry",
        "Moving average of messages per entry, while it is above 1.",
        |consumer| Some((consumer.avg_messages_per_entry + 0.5).floor()).filter(|&it| it > 1.0),
    ),
];

/// Writes a series of the current family for each consumer of the subscription that has `labels`.
pub fn consumers(
    page: &mut Page,
    labels: &[(&str, &str)],
    sub: &SubscriptionStats,
    gauge: impl Fn(&ConsumerStats) -> Option<f64>,
) {
    for consumer in &sub.consumers {
        let Some(value) = gauge(consumer) else {
            continue;
        };
        let number = consumer.id.slot.to_string();
        let own = [
            ("consumer_name", &*consumer.name),
            ("consumer_id", &*number),
        ];
        page.decimal(&[labels, &own].concat(), value);
    }
}

/// Writes the series of one topic, given its labels.
pub type FastPathSeries = fn(&mut Page, &[(&str, &str)], &FastPath);

/// The name, help text and series of the gauges that tell whether messages bypass the shard.
pub const FAST_PATH_FAMILIES: [(&str, &str, FastPathSeries); 2] = [
    (
        "pelton_topic_fast_path",
        "1 if sends bypass the shard. Otherwise `fallback` says why they do not.",
        |page, labels, path| fast_path(page, labels, path.send_fallback.map(|it| it.name())),
    ),
    (
        "pelton_subscription_fast_path",
        "1 if receives bypass the shard. Otherwise `fallback` says why they do not.",
        |page, labels, path| {
            for sub in &path.subscriptions {
                let labels = [labels, &[("subscription", &sub.name)]].concat();
                fast_path(page, &labels, sub.receive_fallback.map(|it| it.name()));
            }
        },
    ),
];

fn fast_path(page: &mut Page, labels: &[(&str, &str)], fallback: Option<&str>) {
    let labels = [labels, &[("fallback", fallback.unwrap_or("none"))]].concat();
    page.number(&labels, fallback.is_none().into());
}

#[rustfmt::skip]
const STORAGE_FAMILIES: [(&str, Kind, &str, Get<StorageStats>); 9] = [
    ("pelton_storage_disk_bytes", Kind::Gauge, "Bytes of the segments and packs.", |it| it.disk_bytes),
    ("pelton_storage_live_bytes", Kind::Gauge, "Stored bytes of the entries that are still needed.", |it| it.live_bytes),
    ("pelton_storage_packs", Kind::Gauge, "Pack files.", |it| it.packs),
    ("pelton_storage_pack_bytes", Kind::Gauge, "Bytes of the packs.", |it| it.pack_bytes),
    ("pelton_storage_index_bytes", Kind::Gauge, "Bytes of the index that are in memory.", |it| it.index_bytes),
    ("pelton_storage_packs_written_total", Kind::Counter, "Packs written.", |it| it.packs_written),
    ("pelton_storage_collected_bytes_total", Kind::Counter, "Bytes copied into packs.", |it| it.collected_bytes),
    ("pelton_storage_collections_failed_total", Kind::Counter, "Collections that failed.", |it| it.collections_failed),
    ("pelton_storage_index_pages_read_total", Kind::Counter, "Index pages read from disk.", |it| it.index_pages_read),
];

fn sum(topic: &TopicStats, get: Get<SubscriptionStats>) -> u64 {
    topic.subscriptions.iter().map(get).sum()
}

/// Pairs each shard's figures with the value of its label.
fn labelled<T>(shards: impl IntoIterator<Item = (u32, T)>) -> Vec<(String, T)> {
    shards
        .into_iter()
        .map(|(shard, it)| (shard.to_string(), it))
        .collect()
}

/// Writes the health and the failure counts.
pub fn health<'a>(page: &mut Page, shards: impl IntoIterator<Item = (u32, &'a ShardHealth)>) {
    let shards = labelled(shards);
    let help = "1 if the shard can store and serve messages.";
    page.family("pelton_shard_healthy", Kind::Gauge, help);
    for (shard, health) in &shards {
        page.number(&[("shard", shard)], health.problem().is_none().into());
    }
    let help = "Failures, by the event name of their log lines.";
    page.family("pelton_failures_total", Kind::Counter, help);
    for (shard, health) in &shards {
        for &kind in FailureKind::ALL {
            page.number(
                &[("shard", shard), ("kind", kind.name())],
                health.failures(kind),
            );
        }
    }
    let help = "Failed writes to meta.redb and server.redb.";
    page.family("pelton_metadata_write_failures_total", Kind::Counter, help);
    page.number(&[], Kv::write_failures());
    let help = "Log lines dropped by the rate limit.";
    page.family("pelton_log_lines_suppressed_total", Kind::Counter, help);
    page.number(&[], logging::suppressed());
}

/// Writes disk use and collection work.
pub fn storage<'a>(page: &mut Page, shards: impl IntoIterator<Item = (u32, &'a StorageStats)>) {
    let shards = labelled(shards);
    for (name, kind, help, get) in STORAGE_FAMILIES {
        page.family(name, kind, help);
        for (shard, stats) in &shards {
            page.number(&[("shard", shard)], get(stats));
        }
    }
}

/// Writes the memory budget and its use.
pub fn memory<'a>(page: &mut Page, shards: impl IntoIterator<Item = (u32, &'a MemoryStats)>) {
    let shards = labelled(shards);
    let help = "The shard's share of the memory limit.";
    page.family("pelton_memory_limit_bytes", Kind::Gauge, help);
    for (shard, memory) in &shards {
        page.number(&[("shard", shard)], memory.limit);
    }
    let help = "Memory of the shard, by use.";
    page.family("pelton_memory_bytes", Kind::Gauge, help);
    for (shard, memory) in &shards {
        for (name, bytes) in memory.uses() {
            page.number(&[("shard", shard), ("use", name)], bytes);
        }
    }
}

/// Writes the gauges of each shard's lanes.
pub fn lanes(page: &mut Page, all: &[ShardStats]) {
    type Get = fn(&LaneLevels) -> u64;
    const BY_LANE: [(&str, &str, [Get; 2]); 2] = [
        (
            "pelton_lane_depth",
            "Items queued in a lane, including entries in producer rings.",
            [|l| l.control as u64, |l| l.data as u64 + l.entries],
        ),
        (
            "pelton_lane_capacity",
            "Capacity of a lane, excluding producer rings.",
            [|l| l.capacity.0 as u64, |l| l.capacity.1 as u64],
        ),
    ];
    let shards = all.iter().map(|of| (of.shard.to_string(), &of.lanes));
    let shards: Vec<(String, &LaneLevels)> = shards.collect();
    for (name, help, lanes) in BY_LANE {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            for (lane, get) in ["control", "data"].into_iter().zip(lanes) {
                page.number(&[("shard", shard), ("lane", lane)], get(levels));
            }
        }
    }
    const FAMILIES: [(&str, &str, Get); 2] = [
        (
            "pelton_lane_credit",
            "Control items that may run before the next data item.",
            |l| l.credit.into(),
        ),
        (
            "pelton_lane_fenced_waiting",
            "Requests waiting for earlier data from the same source.",
            |l| l.fenced as u64,
        ),
    ];
    for (name, help, get) in FAMILIES {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            page.number(&[("shard", shard)], get(levels));
        }
    }
    const AGES: [(&str, &str, Get); 2] = [
        (
            "pelton_lane_oldest_age_seconds",
            "Age of the oldest entry in a producer ring.",
            |l| l.oldest_entry_ns,
        ),
        (
            "pelton_lane_claimed_unpublished_seconds",
            "Time a lane has been blocked by a preempted sender.",
            |l| l.stalled_ns,
        ),
    ];
    for (name, help, get) in AGES {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            page.seconds(&[("shard", shard)], get(levels).into());
        }
    }
}

/// Writes the token totals of all shards.
pub fn tokens(page: &mut Page, all: &[ShardStats]) {
    type Get = fn(&Tokens) -> u64;
    const FAMILIES: [(&str, &str, Get); 2] = [
        (
            "pelton_limiter_debt_tokens",
            "Tokens spent ahead of the rate, because entries are not split.",
            |tokens| tokens.debt,
        ),
        (
            "pelton_limiter_leased_tokens",
            "Tokens that shards have leased from shared limits.",
            |tokens| tokens.leased,
        ),
    ];
    for (name, help, get) in FAMILIES {
        page.family(name, Kind::Gauge, help);
        for (row, scope) in ["broker", "topic", "subscription"].into_iter().enumerate() {
            for (column, unit) in ["msg", "bytes"].into_iter().enumerate() {
                let each = all
                    .iter()
                    .map(|shard| get(&shard.broker.tokens[row][column]));
                page.number(
                    &[("scope", scope), ("unit", unit)],
                    each.fold(0, u64::saturating_add),
                );
            }
        }
    }
}
