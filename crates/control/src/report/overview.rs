//! The data of `pelton top` and of the status page.
#![expect(
    missing_docs,
    reason = "the server's handler of /pelton/overview describes the fields"
)]

use std::collections::BTreeMap;

use pelton_ordered::{CompactSort, OrderedMap};
use pelton_shard::ShardStats;
use pelton_shard::broker::{Explanation, Reason, TopicStats, Why};
use pelton_shard::metrics::Summary;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::activity::Activity;
use super::collector::{Collector, Timing};
use super::listing::{Row, Selection, Totals};

/// Each consumer can add a reason, so a subscription lists only this many.
const WAITS_MAX: usize = 8;
const KEY_QUEUES_MAX: usize = 5;

/// Asking about one topic takes as many requests to a shard as a walk over about this many.
const WALK_TOPICS_PER_LOOKUP: u64 = 64;

/// An engine's shards and its most urgent topics.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Overview {
    pub version: String,
    pub node: Option<String>,
    pub started_unix_ms: u64,
    pub now_unix_ms: u64,
    pub connections: BTreeMap<String, u64>,
    pub topics_total: u64,
    pub topics_matched: u64,
    pub totals: Totals,
    pub shards: Vec<Shard>,
    pub topics: Vec<Topic>,
    pub key_queues: Vec<KeyQueue>,
}

/// One of the longest queues of keys, among the keyed pools of the listed subscriptions.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KeyQueue {
    pub topic: String,
    pub subscription: String,
    pub waiting: u32,
    pub why: String,
}

/// A shard's load and recent latencies.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Shard {
    pub shard: u32,
    pub topics: u64,
    pub control_depth: u64,
    pub data_depth: u64,
    pub busy_share: f64,
    pub turn: Latency,
    pub sync: Latency,
    pub read: Latency,
    pub control_wait: Latency,
    pub data_wait: Latency,
    pub end_to_end: Latency,
    pub longest_turn_ns: Option<u64>,
    pub notes: Vec<String>,
}

/// A summary of a histogram.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Latency {
    pub count: u64,
    pub p50_ns: Option<u64>,
    pub p99_ns: Option<u64>,
    pub p999_ns: Option<u64>,
    pub max_ns: u64,
}

/// A topic, with its most urgent subscriptions.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Topic {
    pub name: String,
    pub shard: u32,
    pub producers: u64,
    pub messages: u64,
    pub bytes: u64,
    pub rate_in: f64,
    pub rate_out: f64,
    pub backlog_messages: u64,
    pub stuck_subscriptions: u64,
    pub subscriptions_total: u64,
    pub subscriptions: Vec<Subscription>,
}

/// A subscription, with the first reasons for which it waits.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Subscription {
    pub name: String,
    pub r#type: String,
    pub consumers: u64,
    pub backlog_messages: u64,
    pub unacked_messages: u64,
    pub rate_out: f64,
    pub rate_acked: f64,
    pub stuck: bool,
    pub waits_total: u64,
    pub waits: Vec<Wait>,
    pub oldest_job: Option<Job>,
    pub end_to_end: Option<Latency>,
}

/// A running job of a pool.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Job {
    pub position: String,
    pub age_ms: Option<u64>,
}

/// One such reason.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Wait {
    pub kind: String,
    pub why: String,
    pub since_unix_ms: u64,
}

impl Overview {
    /// Reports on `shards` and on the selected ones of `topics`, each of which comes with its shard. The
    /// caller adds the times, the [reasons](Overview::add_waits) and what only a server has.
    pub fn new<'a>(
        shards: &[ShardStats],
        topics: impl Iterator<Item = (u32, &'a TopicStats)>,
        selection: &Selection,
        activity: &Activity,
        collector: &Collector,
    ) -> Overview {
        let mut rows = Vec::from_iter(topics.map(|(shard, it)| Row::new(shard, it, activity)));
        let shards = Vec::from_iter(shards.iter().map(|stats| Shard {
            topics: rows.iter().filter(|it| it.shard == stats.shard).count() as u64,
            ..Shard::new(stats, activity, collector)
        }));
        let (totals, topics_total) = (Totals::of(&rows), rows.len() as u64);
        let topics_matched = selection.apply(&mut rows) as u64;
        Overview {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            topics_total,
            topics_matched,
            totals,
            shards,
            topics: rows.iter().map(|it| Topic::new(it, collector)).collect(),
            ..Overview::default()
        }
    }

    /// Returns whether explaining all topics costs less than explaining the listed ones one by one.
    #[must_use]
    pub fn is_walk_cheaper(&self) -> bool {
        self.topics.len() as u64 * WALK_TOPICS_PER_LOOKUP > self.topics_total
    }

    /// Gives the listed subscriptions their reasons.
    pub fn add_waits(&mut self, explanations: &[Explanation]) {
        let by_name = explanations
            .iter()
            .map(|it| ((&*it.topic, &*it.subscription), &it.reasons));
        let by_name = OrderedMap::from_iter(by_name);
        for topic in &mut self.topics {
            for sub in &mut topic.subscriptions {
                if let Some(reasons) = by_name.get(&(&*topic.name, &*sub.name)) {
                    sub.oldest_job = reasons
                        .iter()
                        .filter_map(Job::of)
                        .max_by_key(|it| it.age_ms);
                    sub.waits_total = reasons.len() as u64;
                    sub.waits = reasons.iter().take(WAITS_MAX).map(Wait::new).collect();
                    let queue_of = |it| KeyQueue::of(it, &topic.name, &sub.name);
                    self.key_queues.extend(reasons.iter().filter_map(queue_of));
                }
            }
        }
        self.key_queues
            .compact_sort_by_key(|it| std::cmp::Reverse(it.waiting));
        self.key_queues.truncate(KEY_QUEUES_MAX);
    }

    /// Returns a row for each subscription, and for each topic without one.
    #[must_use]
    pub fn rows(&self) -> Vec<(&Topic, Option<&Subscription>)> {
        let rows = self.topics.iter().flat_map(|topic| {
            let alone = topic.subscriptions.is_empty().then_some(None);
            let subscriptions = topic.subscriptions.iter().map(Some);
            subscriptions.chain(alone).map(move |it| (topic, it))
        });
        rows.collect()
    }
}

impl From<Summary> for Latency {
    fn from(summary: Summary) -> Latency {
        Latency {
            count: summary.count,
            p50_ns: summary.p50,
            p99_ns: summary.p99,
            p999_ns: summary.p999,
            max_ns: summary.max,
        }
    }
}

impl Shard {
    fn new(stats: &ShardStats, activity: &Activity, collector: &Collector) -> Shard {
        let latency = |timing| Latency::from(collector.recent(stats, timing).summary());
        Shard {
            shard: stats.shard,
            topics: 0,
            control_depth: stats.lanes.control as u64,
            data_depth: stats.lanes.data as u64 + stats.lanes.entries,
            busy_share: activity.busy_share(stats.shard),
            turn: latency(Timing::Turn),
            sync: latency(Timing::Sync),
            read: latency(Timing::Read),
            control_wait: latency(Timing::ControlWait),
            data_wait: latency(Timing::DataWait),
            end_to_end: latency(Timing::EndToEnd),
            longest_turn_ns: stats.long_turns.iter().map(|turn| turn.took_ns).max(),
            notes: stats.notes.clone(),
        }
    }
}

impl Topic {
    fn new(row: &Row<'_>, collector: &Collector) -> Topic {
        let subscriptions = row.subscriptions.iter().map(|(sub, flow)| Subscription {
            name: sub.name.clone(),
            r#type: json!(sub.kind).as_str().unwrap_or_default().to_owned(),
            consumers: sub.consumers.len() as u64,
            backlog_messages: sub.backlog_messages,
            unacked_messages: sub.unacked_messages,
            rate_out: flow.rate_out,
            rate_acked: flow.rate_acked,
            stuck: flow.is_stuck,
            end_to_end: collector
                .recent_latency(&row.stats.name, &sub.name)
                .map(Latency::from),
            ..Subscription::default()
        });
        Topic {
            name: row.stats.name.clone(),
            shard: row.shard,
            producers: row.stats.producers as u64,
            messages: row.stats.messages,
            bytes: row.stats.bytes,
            rate_in: row.totals.rate_in,
            rate_out: row.totals.rate_out,
            backlog_messages: row.totals.backlog_messages,
            stuck_subscriptions: row.totals.stuck_subscriptions,
            subscriptions_total: row.totals.subscriptions,
            subscriptions: subscriptions.collect(),
        }
    }
}

impl Job {
    fn of(reason: &Reason) -> Option<Job> {
        let Why::JobRunning {
            position, age_ms, ..
        } = reason.why
        else {
            return None;
        };
        let position = position?.to_string();
        Some(Job { position, age_ms })
    }
}

impl KeyQueue {
    fn of(reason: &Reason, topic: &str, subscription: &str) -> Option<KeyQueue> {
        let (Why::KeyBusy { waiting, .. }
        | Why::KeyRateLimited { waiting, .. }
        | Why::KeyPaused { waiting, .. }
        | Why::KeyQueued { waiting, .. }) = reason.why
        else {
            return None;
        };
        Some(KeyQueue {
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
            waiting,
            why: reason.why.to_string(),
        })
    }
}

impl Wait {
    fn new(reason: &Reason) -> Wait {
        Wait {
            kind: json!(reason.why)["kind"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            why: reason.why.to_string(),
            since_unix_ms: reason.since_unix_ms,
        }
    }
}
