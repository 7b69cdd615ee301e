//! Counts as JSON, with Pulsar's names, and the overview that the page shows. Source: wire spec 11.

use pelton_metrics::{Histogram, ShardMetrics};
use pelton_shard::ShardStats;
use pelton_shard::broker::{ConsumerStats, Explanation, SubscriptionStats, TopicStats};
use pelton_wire::{Domain, TopicName};
use serde_json::{Value, json};

use super::State;
use super::answer::{Answer, Answered, Failure};
use super::collector::Collector;
use crate::serve::Counters;

/// Topics that the overview lists: those with the largest backlog.
const TOPICS_SHOWN: usize = 100;

/// A topic among the statistics of all shards, and its shard.
pub(super) fn find<'a>(
    all: &'a [ShardStats],
    name: &str,
) -> Result<(u32, &'a TopicStats), Failure> {
    let topics = all.iter().flat_map(|shard| {
        let number = shard.shard;
        shard.broker.topics.iter().map(move |topic| (number, topic))
    });
    let found = topics.into_iter().find(|(_, topic)| topic.name == name);
    found.ok_or_else(|| Failure::not_found(format!("no topic {name:?}")))
}

pub(super) async fn of_topic(state: &State, name: &str) -> Answered {
    let policy = state.topic(name).await?.found.policy;
    let all = state.stats().await?;
    let explanations = state.explanations().await?;
    let (shard, topic) = find(&all, name)?;
    let collector = state.collector.borrow();
    let subscriptions = topic.subscriptions.iter().map(|subscription| {
        let explanation = explanation_of(&explanations, name, &subscription.name);
        let value = of_subscription(&collector, name, subscription, explanation);
        (subscription.name.clone(), value)
    });
    let subscriptions: serde_json::Map<String, Value> = subscriptions.collect();
    let producers = state.shared.producers.of_topic(name);
    let consumers = state.shared.consumers.of_topic(name);
    let clients = producers.iter().chain(&consumers);
    let through_mesh = clients.filter(|held| held.shard() != Some(shard)).count();
    let publishers = producers
        .iter()
        .map(|held| json!({ "producerName": held.name }));
    let out: u64 = sum(topic, |subscription| subscription.delivered_messages);
    Ok(Answer::json(&json!({
        "msgRateIn": collector.rate_in(topic),
        "msgRateOut": rate_out(&collector, topic),
        "msgInCounter": topic.messages,
        "msgOutCounter": out,
        "msgThroughputIn": collector.bytes_in(topic),
        "msgThroughputOut": collector.bytes_out(topic),
        "bytesInCounter": topic.published_bytes,
        "bytesOutCounter": sum(topic, |sub| sub.delivered_bytes),
        "storageSize": topic.bytes,
        "backlogSize": topic.subscriptions.iter().map(|sub| sub.backlog_bytes).max().unwrap_or(0),
        "publishers": publishers.collect::<Vec<_>>(),
        "subscriptions": subscriptions,
        "replication": {},
        "deduplicationStatus": if policy.deduplication_enabled { "Enabled" } else { "Disabled" },
        "pelton": {
            "shard": shard,
            "entries": topic.entries,
            "terminated": topic.terminated,
            "clientsThroughMesh": through_mesh,
        },
    })))
}

fn of_subscription(
    collector: &Collector,
    topic: &str,
    sub: &SubscriptionStats,
    explanation: Option<&Explanation>,
) -> Value {
    let consumers: Vec<Value> = sub.consumers.iter().map(of_consumer).collect();
    let mut value = json!({
        "type": sub.kind,
        "isDurable": sub.durable,
        "activeConsumerName": sub.active_consumer,
        "msgRateOut": collector.rate_out(topic, sub),
        "messageAckRate": collector.rate_acked(topic, sub),
        "msgOutCounter": sub.delivered_messages,
        "msgThroughputOut": collector.rate_of(topic, sub, |sub| sub.delivered_bytes),
        "bytesOutCounter": sub.delivered_bytes,
        "msgRateExpired": collector.rate_of(topic, sub, |sub| sub.expired_messages),
        "msgBacklog": sub.backlog_messages,
        "backlogSize": sub.backlog_bytes,
        "msgInReplay": sub.replay_entries,
        "unackedMessages": as_i32(sub.unacked_messages),
        "blockedSubscriptionOnUnackedMsgs": sub.blocked,
        "totalMsgExpired": sub.expired_messages,
        "drainingHashesCount": sub.draining_keys,
        "totalNonContiguousDeletedMessagesRange": sub.ack_ranges,
        "markDeletePosition": sub.mark_delete.map(|at| format!("{}:{}", at.ledger, at.entry)),
        "consumers": consumers,
        "pelton": {
            "backlogEntries": sub.backlog_entries,
            "delayedEntries": sub.delayed_entries,
            "ackedMessages": sub.acked_messages,
            "expiredMessages": sub.expired_messages,
            "droppedMessages": sub.dropped_messages,
            "deadLetteredMessages": sub.dead_lettered_messages,
            "deadlineDroppedMessages": sub.deadline_dropped_messages,
            "totalAvailablePermits": sub.consumers.iter().map(|it| it.available_permits).sum::<i64>(),
            "paused": sub.paused,
            "damagedEntries": sub.damaged_entries,
            "reasons": explanation.map_or(&[][..], |explanation| &explanation.reasons),
        },
    });
    // There are no filters on the server.
    for outcome in ["Processed", "Accepted", "Rejected", "Rescheduled"] {
        value[format!("filter{outcome}MsgCount")] = json!(0);
    }
    for (name, field) in sub.throttled.fields() {
        value[name] = json!(field);
    }
    value
}

fn of_consumer(consumer: &ConsumerStats) -> Value {
    json!({
        "consumerName": consumer.name,
        "availablePermits": as_i32(consumer.available_permits),
        "unackedMessages": as_i32(consumer.unacked_messages),
        "msgOutCounter": consumer.delivered_messages,
        "avgMessagesPerEntry": (consumer.avg_messages_per_entry + 0.5).floor() as u64,
        "blockedConsumerOnUnackedMsgs": consumer.blocked,
        "pelton": {
            "permitsGranted": consumer.delivered_messages.saturating_add_signed(consumer.available_permits),
            "permitsDelivered": consumer.delivered_messages,
            "writable": consumer.writable,
        },
    })
}

/// For fields that Pulsar's tools read into 32 bits (rule D5).
fn as_i32(number: impl Into<i128>) -> i32 {
    number.into().clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

/// What waits, of one topic or of all, and why: each reason with the sentence that says it.
pub(super) fn explained(state: &State, all: &[Explanation]) -> Answered {
    let waiting: Vec<Value> = all.iter().map(with_sentences).collect();
    let now_ms = state.clock.wall_ms();
    Ok(Answer::json(
        &json!({ "nowUnixMs": now_ms, "waiting": waiting }),
    ))
}

fn with_sentences(explanation: &Explanation) -> Value {
    let mut value = json!(explanation);
    if let Some(reasons) = value["reasons"].as_array_mut() {
        for (value, reason) in reasons.iter_mut().zip(&explanation.reasons) {
            value["text"] = reason.why.to_string().into();
        }
    }
    value
}

/// Everything the page shows, taken at one time.
pub(super) async fn overview(state: &State) -> Answered {
    let all = state.stats().await?;
    let explanations = state.explanations().await?;
    let collector = state.collector.borrow();
    let shards: Vec<Value> = all
        .iter()
        .map(|shard| of_shard(shard, collector.recent(shard.shard)))
        .collect();
    let mut topics: Vec<(u32, &TopicStats)> = all
        .iter()
        .flat_map(|shard| shard.broker.topics.iter().map(|topic| (shard.shard, topic)))
        .collect();
    let topics_total = topics.len();
    topics.sort_by_key(|&(_, topic)| {
        let backlog = sum(topic, |subscription| subscription.backlog_messages);
        (std::cmp::Reverse(backlog), &topic.name)
    });
    topics.truncate(TOPICS_SHOWN);
    let topics: Vec<Value> = topics
        .into_iter()
        .map(|(shard, topic)| shown(&collector, &explanations, shard, topic))
        .collect();
    Ok(Answer::json(&json!({
        "version": env!("CARGO_PKG_VERSION"),
        "startedUnixMs": state.shared.started_ms,
        "connections": of_connections(&state.shared.counters),
        "shards": shards,
        "topicsTotal": topics_total,
        "topics": topics,
    })))
}

fn of_shard(shard: &ShardStats, recent: &ShardMetrics) -> Value {
    let latencies = |histogram: &Histogram| {
        let summary = histogram.summary();
        json!({
            "count": summary.count, "p50Ns": summary.p50, "p99Ns": summary.p99,
            "p999Ns": summary.p999, "maxNs": summary.max,
        })
    };
    json!({
        "shard": shard.shard,
        "topics": shard.broker.topics.len(),
        "controlDepth": shard.lanes.control,
        "dataDepth": shard.lanes.data as u64 + shard.lanes.entries,
        "turn": latencies(&recent.turn),
        "sync": latencies(&recent.sync),
        "read": latencies(&recent.read),
        "controlWait": latencies(&recent.control_wait),
        "dataWait": latencies(&recent.data_wait),
        "longestTurnNs": shard.long_turns.iter().map(|turn| turn.took_ns).max(),
        "notes": shard.notes,
    })
}

fn shown(
    collector: &Collector,
    explanations: &[Explanation],
    shard: u32,
    topic: &TopicStats,
) -> Value {
    let subscriptions = topic.subscriptions.iter().map(|sub| {
        let explanation = explanation_of(explanations, &topic.name, &sub.name);
        let reasons = explanation.map_or(&[][..], |explanation| &explanation.reasons);
        let waits = reasons.iter().map(
            |reason| json!({ "why": reason.why.to_string(), "sinceUnixMs": reason.since_unix_ms }),
        );
        json!({
            "name": sub.name,
            "type": sub.kind,
            "consumers": sub.consumers.len(),
            "backlogMessages": sub.backlog_messages,
            "unackedMessages": sub.unacked_messages,
            "rateOut": collector.rate_out(&topic.name, sub),
            "waits": waits.collect::<Vec<_>>(),
        })
    });
    json!({
        "name": topic.name,
        "shard": shard,
        "producers": topic.producers,
        "messages": topic.messages,
        "bytes": topic.bytes,
        "rateIn": collector.rate_in(topic),
        "subscriptions": subscriptions.collect::<Vec<_>>(),
    })
}

fn of_connections(counters: &Counters) -> Value {
    let counts = counters
        .all()
        .map(|(name, value)| (name.to_owned(), value.into()));
    Value::Object(counts.into_iter().collect())
}

fn explanation_of<'a>(
    all: &'a [Explanation],
    topic: &str,
    subscription: &str,
) -> Option<&'a Explanation> {
    all.iter()
        .find(|one| one.topic == topic && one.subscription == subscription)
}

/// Of all subscriptions; not the -0 that a sum of nothing is.
pub(super) fn rate_out(collector: &Collector, topic: &TopicStats) -> f64 {
    let subs = topic.subscriptions.iter();
    subs.fold(0.0, |sum, sub| sum + collector.rate_out(&topic.name, sub))
}

pub(super) fn sum(topic: &TopicStats, of: impl Fn(&SubscriptionStats) -> u64) -> u64 {
    topic.subscriptions.iter().map(of).sum()
}

/// The namespace of a topic as a label; topics that no client can reach have none.
pub(super) fn namespace_of(topic: &str) -> Option<String> {
    let name = TopicName::parse(topic).ok()?;
    matches!(name.domain, Domain::Persistent | Domain::NonPersistent)
        .then(|| format!("{}/{}", name.namespace.tenant, name.namespace.name))
}
