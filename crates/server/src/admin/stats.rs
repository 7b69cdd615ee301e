//! Counts as JSON, with Pulsar's names; ours are under `pelton`. Source: rules D146 to D151, wire spec 11.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pelton_shard::ShardStats;
use pelton_shard::broker::keys::Draining;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{
    ConsumerStats, Explanation, Reason, SubscriptionStats, Timestamps, TopicStats,
};
use pelton_wire::{Domain, TopicName};
use serde_json::{Map, Value, json};

use super::State;
use super::answer::{Answer, Answered, Failure};
use super::collector::Collector;
use super::route::Asked;
use crate::registry::Registration;

/// A count that is shown as a rate: its name in JSON, its name and help on `/metrics` if it is there.
type Rate<T> = (
    &'static str,
    Option<(&'static str, &'static str)>,
    fn(&T) -> u64,
);

#[rustfmt::skip]
pub(super) const SUBSCRIPTION_RATES: [Rate<SubscriptionStats>; 7] = [
    ("msgRateOut", Some(("pulsar_subscription_msg_rate_out", "Messages handed over")), |it| it.delivered_messages),
    ("msgThroughputOut", Some(("pulsar_subscription_msg_throughput_out", "Bytes handed over")), |it| it.delivered_bytes),
    ("msgRateRedeliver", Some(("pulsar_subscription_msg_rate_redeliver", "Messages given back")), |it| it.returned_messages),
    ("messageAckRate", Some(("pulsar_subscription_msg_ack_rate", "Messages acked")), |it| it.acked_messages),
    ("msgDropRate", Some(("pulsar_subscription_msg_drop_rate", "Messages that nobody could take")), |it| it.dropped_messages),
    ("msgRateExpired", Some(("pulsar_subscription_msg_rate_expired", "Messages expired")), |it| it.expired_messages),
    ("chunkedMessageRate", None, |it| it.chunked_messages),
];

#[rustfmt::skip]
pub(super) const CONSUMER_RATES: [Rate<ConsumerStats>; 5] = [
    ("msgRateOut", Some(("pulsar_consumer_msg_rate_out", "Messages handed over")), |it| it.delivered_messages),
    ("msgThroughputOut", Some(("pulsar_consumer_msg_throughput_out", "Bytes handed over")), |it| it.delivered_bytes),
    ("msgRateRedeliver", Some(("pulsar_consumer_msg_rate_redeliver", "Messages given back")), |it| it.returned_messages),
    ("messageAckRate", Some(("pulsar_consumer_msg_ack_rate", "Messages acked")), |it| it.acked_messages),
    ("chunkedMessageRate", None, |it| it.chunked_messages),
];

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

/// `{T}/stats`.
pub(super) async fn of_topic(state: &State, name: &str, asked: &Asked<'_>) -> Answered {
    let _exists = state.topic(name).await?;
    let all = state.stats_with_rates().await?;
    let explanations = state.explanations().await?;
    let stats = topic(state, find(&all, name)?, &explanations).await?;
    Ok(Answer::json(&without_excluded(stats, asked)?))
}

/// Empties the lists of clients that the request excludes.
fn without_excluded(mut stats: Value, asked: &Asked<'_>) -> Result<Value, Failure> {
    if asked.flag("excludePublishers", false)? {
        stats["publishers"] = json!([]);
    }
    if asked.flag("excludeConsumers", false)?
        && let Some(subscriptions) = stats["subscriptions"].as_object_mut()
    {
        for subscription in subscriptions.values_mut() {
            subscription["consumers"] = json!([]);
        }
    }
    Ok(stats)
}

/// `{T}/partitioned-stats`: field-wise sums, and each partition.
pub(super) async fn of_partitions(
    state: &State,
    names: &BTreeSet<String>,
    asked: &Asked<'_>,
) -> Answered {
    let all = state.stats_with_rates().await?;
    let explanations = state.explanations().await?;
    let (mut whole, mut partitions) =
        (json!({ "publishers": [], "subscriptions": {} }), Map::new());
    for found in names.iter().filter_map(|name| find(&all, name).ok()) {
        let one = without_excluded(topic(state, found, &explanations).await?, asked)?;
        add("", &mut whole, &one);
        partitions.insert(found.1.name.clone(), one);
    }
    if !asked.flag("perPartition", true)? {
        partitions.clear();
    }
    whole["metadata"] = json!({ "partitions": names.len() });
    whole["partitions"] = partitions.into();
    Ok(Answer::json(&whole))
}

/// Adds a field of a partition to that of the whole. Of times the latest counts; positions and shards
/// mean nothing there.
fn add(name: &str, whole: &mut Value, one: &Value) {
    match (whole, one) {
        (whole, Value::Object(fields)) => {
            for (name, field) in fields {
                if field.is_object() || !(name.ends_with("Position") || name == "shard") {
                    add(name, &mut whole[name], field);
                }
            }
            if whole.is_null() {
                *whole = json!({});
            }
        }
        (whole @ Value::Null, one) => *whole = one.clone(),
        (Value::Array(whole), Value::Array(one)) => whole.extend_from_slice(one),
        (Value::Bool(whole), Value::Bool(one)) => *whole |= one,
        (whole, Value::Number(one)) => {
            *whole = match whole.as_i64().zip(one.as_i64()) {
                Some((a, b)) if name.ends_with("Timestamp") => a.max(b).into(),
                Some((a, b)) => a.saturating_add(b).into(),
                None => json!(whole.as_f64().zip(one.as_f64()).map(|(a, b)| a + b)),
            };
        }
        _ => {}
    }
}

/// `{T}/internalStats` (rule D151).
pub(super) async fn internal(state: &State, name: &str) -> Answered {
    let all = state.stats().await?;
    let (_, topic) = find(&all, name)?;
    let cursors = topic.subscriptions.iter().map(|sub| {
        let cursor = json!({
            "markDeletePosition": text(sub.mark_delete),
            "readPosition": text(sub.read_position),
            "subscriptionHavePendingRead": sub.awaits_read && sub.replay_entries == 0,
            "subscriptionHavePendingReplayRead": sub.awaits_read && sub.replay_entries > 0,
            "pendingReadOps": if sub.awaits_read { topic.reads } else { 0 },
            "totalNonContiguousDeletedMessagesRange": sub.ack_ranges,
            "waitingReadOp": false, // nothing waits in a read at the tail (rule D61)
        });
        (sub.name.clone(), cursor)
    });
    Ok(Answer::json(&json!({
        "numberOfEntries": topic.entries,
        "totalSize": topic.bytes,
        "state": if topic.terminated { "Terminated" } else { "LedgerOpened" },
        "cursors": cursors.collect::<Map<_, _>>(),
    })))
}

async fn topic(
    state: &State,
    (shard, topic): (u32, &TopicStats),
    explanations: &[Explanation],
) -> Result<Value, Failure> {
    let name = &topic.name;
    let policy = state.topic(name).await?.found.policy;
    let collector = state.collector.borrow();
    let producers = state.shared.registry.producers().of_topic(name);
    let consumers = state.shared.registry.consumers().of_topic(name);
    let subscriptions = topic.subscriptions.iter().map(|sub| {
        let reasons = reasons_of(explanations, name, &sub.name);
        let mut value = subscription(&collector, name, sub, reasons);
        let own = by_consumer(sub, reasons, &consumers);
        let shown =
            |it: &ConsumerStats| consumer(&collector, (name, &sub.name), it, &own[&it.id.slot]);
        value["consumers"] = sub.consumers.iter().map(shown).collect();
        (sub.name.clone(), value)
    });
    let clients = producers.iter().chain(&consumers);
    let through_mesh = clients.filter(|held| held.shard() != Some(shard)).count();
    let publishers = producers
        .iter()
        .map(|held| with_client(json!({ "producerName": held.name() }), Some(held)));
    Ok(json!({
        "msgRateIn": collector.rate_in(topic),
        "msgRateOut": rate_out(&collector, topic),
        "msgInCounter": topic.messages,
        "msgOutCounter": sum(topic, |sub| sub.delivered_messages),
        "msgThroughputIn": collector.bytes_in(topic),
        "msgThroughputOut": collector.bytes_out(topic),
        "bytesInCounter": topic.published_bytes,
        "bytesOutCounter": sum(topic, |sub| sub.delivered_bytes),
        "storageSize": topic.bytes,
        "backlogSize": topic.subscriptions.iter().map(|sub| sub.backlog_bytes).max().unwrap_or(0),
        "publishers": publishers.collect::<Vec<_>>(),
        "subscriptions": subscriptions.collect::<Map<_, _>>(),
        "replication": {},
        "deduplicationStatus": if policy.deduplication_enabled { "Enabled" } else { "Disabled" },
        "pelton": {
            "shard": shard,
            "entries": topic.entries,
            "terminated": topic.terminated,
            "clientsThroughMesh": through_mesh,
        },
    }))
}

fn subscription(
    collector: &Collector,
    topic: &str,
    sub: &SubscriptionStats,
    reasons: &[Reason],
) -> Value {
    let keys = sub.keys.as_ref();
    let mut value = json!({
        "type": sub.kind,
        "isDurable": sub.durable,
        "activeConsumerName": sub.active_consumer,
        "msgOutCounter": sub.delivered_messages,
        "bytesOutCounter": sub.delivered_bytes,
        "msgBacklog": sub.backlog_messages,
        "msgBacklogNoDelayed": sub.backlog_messages.saturating_sub(sub.delayed_messages),
        "msgDelayed": sub.delayed_messages,
        "delayedMessageIndexSizeInBytes": sub.delayed_index_bytes,
        "backlogSize": sub.backlog_bytes,
        "msgInReplay": sub.replay_entries,
        "unackedMessages": as_i32(sub.unacked_messages),
        "blockedSubscriptionOnUnackedMsgs": sub.blocked,
        "totalMsgExpired": sub.expired_messages,
        "keySharedMode": keys.map(|keys| if keys.sticky { "STICKY" } else { "AUTO_SPLIT" }),
        "allowOutOfOrderDelivery": keys.is_some_and(|keys| keys.out_of_order),
        "totalNonContiguousDeletedMessagesRange": sub.ack_ranges,
        "markDeletePosition": text(sub.mark_delete),
        "lastMarkDeleteAdvancedTimestamp": sub.mark_delete_unix_ms,
    });
    value["pelton"] = json!({
        "backlogEntries": sub.backlog_entries,
        "delayedEntries": sub.delayed_entries,
        "ackedMessages": sub.acked_messages,
        "droppedMessages": sub.dropped_messages,
        "deadLettered": sub.dead_lettered_messages,
        "deadlineDropped": sub.deadline_dropped_messages,
        "totalAvailablePermits": sub.consumers.iter().map(|it| it.available_permits).sum::<i64>(),
        "permitsRevoked": sub.revoked_permits,
        "paused": sub.paused,
        "damagedEntries": sub.damaged_entries,
        "readEpoch": sub.read_epoch,
        "wanted": sub.wanted,
        "waitSeconds": sub.waited,
        "reasons": reasons,
    });
    for (name, _, count) in SUBSCRIPTION_RATES {
        value[name] = collector.rate_of(topic, sub, count).into();
    }
    // There are no filters on the server.
    for outcome in ["Processed", "Accepted", "Rejected", "Rescheduled"] {
        value[format!("filter{outcome}MsgCount")] = json!(0);
    }
    for (name, field) in sub.throttled.fields() {
        value[name] = json!(field);
    }
    let drains = keys.map_or((&[][..], 0), |keys| (&keys.draining, keys.drained_keys));
    with_drains_and_times(value, drains, sub.last)
}

/// What is known of a consumer beside its own counts.
#[derive(Default)]
struct Own<'a> {
    ranges: Vec<[u16; 2]>,
    draining: Vec<Draining>,
    reasons: Vec<&'a Reason>,
    client: Option<&'a Registration>,
}

/// By slot, with one look at each list: there may be thousands of consumers.
fn by_consumer<'a>(
    sub: &SubscriptionStats,
    reasons: &'a [Reason],
    clients: &'a [Arc<Registration>],
) -> BTreeMap<u32, Own<'a>> {
    let all = sub.consumers.iter().map(|it| (it.id.slot, Own::default()));
    let mut all: BTreeMap<_, _> = all.collect();
    if let Some(keys) = &sub.keys {
        for &(range, owner) in &keys.ranges {
            all.entry(owner)
                .or_default()
                .ranges
                .push([range.first, range.last]);
        }
        for &drain in &keys.draining {
            all.entry(drain.holder).or_default().draining.push(drain);
        }
    }
    for reason in reasons {
        if let Some(id) = reason.consumer {
            all.entry(id.slot).or_default().reasons.push(reason);
        }
    }
    for held in clients.iter().filter(|held| held.name() == sub.name) {
        if let Some(client) = held.client() {
            all.entry(client.slot).or_default().client = Some(held);
        }
    }
    all
}

fn consumer(
    collector: &Collector,
    of: (&str, &str),
    consumer: &ConsumerStats,
    own: &Own<'_>,
) -> Value {
    let draining = own
        .draining
        .iter()
        .map(|it| json!({ "hash": it.hash, "unackMsgs": it.left, "blockedAttempts": it.refused }));
    let mut value = json!({
        "consumerName": consumer.name,
        "availablePermits": as_i32(consumer.available_permits),
        "unackedMessages": as_i32(consumer.unacked_messages),
        "msgOutCounter": consumer.delivered_messages,
        "bytesOutCounter": consumer.delivered_bytes,
        "avgMessagesPerEntry": (consumer.avg_messages_per_entry + 0.5).floor() as u64,
        "blockedConsumerOnUnackedMsgs": consumer.blocked,
        "keyHashRangeArrays": own.ranges,
        "drainingHashes": draining.collect::<Vec<_>>(),
        "firstConsumedFlowTimestamp": consumer.first_flow_unix_ms,
        "firstMessagesSentTimestamp": consumer.first_sent_unix_ms,
        "pelton": {
            "permitsGranted": consumer.delivered_messages.saturating_add_signed(consumer.available_permits),
            "permitsDelivered": consumer.delivered_messages,
            "permitsRevoked": consumer.revoked_permits,
            "writable": consumer.writable,
            "reasons": own.reasons,
        },
    });
    for (name, _, count) in CONSUMER_RATES {
        value[name] = collector.rate_of_consumer(of, consumer, count).into();
    }
    let value = with_client(value, own.client);
    with_drains_and_times(value, (&own.draining, consumer.drained_keys), consumer.last)
}

fn with_drains_and_times(
    mut value: Value,
    (draining, drained): (&[Draining], u64),
    last: Timestamps,
) -> Value {
    value["drainingHashesCount"] = draining.len().into();
    value["drainingHashesUnackedMessages"] = draining.iter().map(|it| it.left).sum::<u64>().into();
    value["drainingHashesClearedTotal"] = drained.into();
    value["lastConsumedFlowTimestamp"] = last.flow_unix_ms.into();
    value["lastConsumedTimestamp"] = last.sent_unix_ms.into();
    value["lastAckedTimestamp"] = last.acked_unix_ms.into();
    value
}

fn with_client(mut value: Value, held: Option<&Registration>) -> Value {
    if let Some(client) = held.and_then(|held| held.client()) {
        value["address"] = format!("/{}", client.peer).into();
        value["clientVersion"] = client.version.as_str().into();
    }
    value
}

fn text(position: Option<Position>) -> Option<String> {
    position.map(|at| format!("{}:{}", at.ledger, at.entry))
}

pub(super) fn reasons_of<'a>(
    all: &'a [Explanation],
    topic: &str,
    subscription: &str,
) -> &'a [Reason] {
    let found = all
        .iter()
        .find(|one| one.topic == topic && one.subscription == subscription);
    found.map_or(&[], |one| &one.reasons)
}

/// For fields that Pulsar's tools read into 32 bits (rule D5).
fn as_i32(number: impl Into<i128>) -> i32 {
    number.into().clamp(i32::MIN.into(), i32::MAX.into()) as i32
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
