//! Topic statistics with Pulsar's field names. Additional fields are under `pelton`.

mod internal;
mod times;
mod total;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pelton_shard::broker::keys::Draining;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{
    COMPACTION_SUBSCRIPTION, ConsumerStats, Explanation, Reason, SubscriptionStats, Timestamps,
    TopicStats,
};
use serde_json::{Map, Value, json};
use tokio::time::Instant;

pub(in crate::admin) use self::internal::{internal, internal_here, partitioned_internal};
use super::cluster::owner_of;
use crate::admin::context::Context;
use crate::admin::measured::Measured;
use crate::admin::request::Request;
use crate::admin::response::{self, Result};
use crate::admin::target::Topic;
use crate::call::Visit;
use crate::registry::Registration;

/// A counter reported as a rate: its JSON key, its metric name and help if it has a metric, and its
/// getter.
type Rate<T> = (
    &'static str,
    Option<(&'static str, &'static str)>,
    fn(&T) -> u64,
);

#[rustfmt::skip]
pub(super) const SUBSCRIPTION_RATES: [Rate<SubscriptionStats>; 7] = [
    ("msgRateOut", Some(("pulsar_subscription_msg_rate_out", "Messages delivered")), |it| it.delivered_messages),
    ("msgThroughputOut", Some(("pulsar_subscription_msg_throughput_out", "Bytes delivered")), |it| it.delivered_bytes),
    ("msgRateRedeliver", Some(("pulsar_subscription_msg_rate_redeliver", "Messages returned for redelivery")), |it| it.returned_messages),
    ("messageAckRate", Some(("pulsar_subscription_msg_ack_rate", "Messages acked")), |it| it.acked_messages),
    ("msgDropRate", Some(("pulsar_subscription_msg_drop_rate", "Messages dropped")), |it| it.dropped_messages),
    ("msgRateExpired", Some(("pulsar_subscription_msg_rate_expired", "Messages expired")), |it| it.expired_messages),
    ("chunkedMessageRate", None, |it| it.chunked_messages),
];

#[rustfmt::skip]
pub(super) const CONSUMER_RATES: [Rate<ConsumerStats>; 5] = [
    ("msgRateOut", Some(("pulsar_consumer_msg_rate_out", "Messages delivered")), |it| it.delivered_messages),
    ("msgThroughputOut", Some(("pulsar_consumer_msg_throughput_out", "Bytes delivered")), |it| it.delivered_bytes),
    ("msgRateRedeliver", Some(("pulsar_consumer_msg_rate_redeliver", "Messages returned for redelivery")), |it| it.returned_messages),
    ("messageAckRate", Some(("pulsar_consumer_msg_ack_rate", "Messages acked")), |it| it.acked_messages),
    ("chunkedMessageRate", None, |it| it.chunked_messages),
];

/// How long a request may spend on reads that it has not asked for. Statistics must also respond while
/// the disk or the object store does not.
const READ_BUDGET: Duration = Duration::from_secs(2);

/// The state that the topics of one request share. All of them are on this node.
#[derive(Default)]
pub(super) struct PerRequest {
    broker: Option<String>,
    read_deadline: Option<Instant>,
}

pub(in crate::admin) async fn get(target: Topic<'_>) -> Result {
    let cx = target.cx;
    let measured = cx.measure(&[target.path.name.clone()].into()).await?;
    let measured = measured.first().ok_or_else(|| target.not_found())?;
    let stats = topic(cx, measured, &mut PerRequest::default()).await?;
    Ok(response::json(without_excluded(stats, cx.request())?))
}

/// Empties the lists of clients that the request excludes.
fn without_excluded(mut stats: Value, request: &Request) -> Result<Value> {
    if request.flag("excludePublishers", false)? {
        stats["publishers"] = json!([]);
    }
    if request.flag("excludeConsumers", false)?
        && let Some(subscriptions) = stats["subscriptions"].as_object_mut()
    {
        for subscription in subscriptions.values_mut() {
            subscription["consumers"] = json!([]);
        }
    }
    Ok(stats)
}

/// Reports the sum over all partitions, and each partition.
pub(in crate::admin) async fn partitioned(target: Topic<'_>) -> Result {
    let cx = target.cx;
    let count = target.require_partitions().await?;
    let mut partitions = target
        .gather(Visit::Stats, partitions_here(&target))
        .await?;
    let mut total = total::of(&partitions);
    if !cx.request().flag("perPartition", true)? {
        partitions.clear();
    }
    total["metadata"] = json!({ "partitions": count });
    total["partitions"] = partitions.into();
    Ok(response::json(total))
}

pub(in crate::admin) async fn partitions_here(target: &Topic<'_>) -> Result<Map<String, Value>> {
    let (cx, mut partitions) = (target.cx, Map::new());
    let names = target.partitions().await?.into_iter().map(|it| it.name);
    let mut state = PerRequest::default();
    for measured in cx.measure(&names.collect()).await? {
        let part = without_excluded(topic(cx, &measured, &mut state).await?, cx.request())?;
        partitions.insert(measured.stats().name.clone(), part);
    }
    Ok(partitions)
}

pub(super) async fn topic(
    cx: &Context,
    measured: &Measured,
    state: &mut PerRequest,
) -> Result<Value> {
    let (shard, topic) = (measured.shard(), measured.stats());
    if state.broker.is_none() {
        state.broker = owner_of(cx, shard);
    }
    let deadline = *state
        .read_deadline
        .get_or_insert(Instant::now() + READ_BUDGET);
    let name = &topic.name;
    let (owner, found) = cx.find(name).await?;
    let (policy, explanations) = (&found.settings, cx.explain(owner, found.id).await?);
    let producers = cx.server_of(name).registry.producers().of_topic(name);
    let consumers = cx.server_of(name).registry.consumers().of_topic(name);
    let subscriptions = topic.subscriptions.iter().map(|sub| {
        let reasons = reasons_of(&explanations, name, &sub.name);
        let mut value = subscription(measured, sub, reasons);
        let properties = found.subscription_settings.properties.get(&sub.name);
        value["subscriptionProperties"] = properties.map_or_else(|| json!({}), |it| json!(it));
        let details = by_consumer(sub, reasons, &consumers);
        let to_json = |it: &ConsumerStats| consumer(measured, sub, it, &details[&it.id.slot]);
        value["consumers"] = sub.consumers.iter().map(to_json).collect();
        (sub.name.clone(), value)
    });
    let clients = producers.iter().chain(&consumers);
    let through_mesh = clients
        .filter(|client| client.shard() != Some(owner.index()))
        .count();
    let (waiting, attached): (Vec<&Arc<Registration>>, _) =
        producers.iter().partition(|it| it.awaits_access());
    let publishers = attached.into_iter().map(|client| {
        let value = json!({ "producerName": client.name(), "accessMode": client.access() });
        with_client(value, Some(client))
    });
    let backlogs = (topic.subscriptions.iter()).filter(|sub| sub.name != COMPACTION_SUBSCRIPTION);
    let mut value = json!({
        "msgRateIn": measured.rate_in(),
        "msgRateOut": measured.rate_out(),
        "msgInCounter": topic.messages,
        "msgOutCounter": measured.delivered().messages,
        "msgThroughputIn": measured.bytes_in(),
        "msgThroughputOut": measured.bytes_out(),
        "bytesInCounter": topic.published_bytes,
        "bytesOutCounter": measured.delivered().bytes,
        "storageSize": topic.bytes,
        "backlogSize": backlogs.map(|sub| sub.backlog_bytes).max().unwrap_or(0),
        "publishers": publishers.collect::<Vec<_>>(),
        "waitingPublishers": waiting.len(),
        "topicEpoch": found.epoch,
        "ownerBroker": state.broker,
        "subscriptions": subscriptions.collect::<Map<_, _>>(),
        "replication": {},
        "deduplicationStatus": if policy.deduplication_enabled { "Enabled" } else { "Disabled" },
        "pelton": {
            "shard": shard,
            "entries": topic.entries,
            "terminated": topic.terminated,
            "clientsThroughMesh": through_mesh,
        },
    });
    times::add(&mut value, topic, (owner, &found), cx.request(), deadline).await?;
    Ok(value)
}

fn subscription(measured: &Measured, sub: &SubscriptionStats, reasons: &[Reason]) -> Value {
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
        "markDeletePosition": format_position(sub.mark_delete),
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
        value[name] = measured.rate_of(sub, count).into();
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

/// Facts about a consumer that its own statistics lack.
#[derive(Default)]
struct ConsumerDetails<'a> {
    ranges: Vec<[u16; 2]>,
    draining: Vec<Draining>,
    reasons: Vec<&'a Reason>,
    client: Option<&'a Registration>,
}

/// Groups the details by consumer slot, in one pass per list because there may be thousands of
/// consumers.
fn by_consumer<'a>(
    sub: &SubscriptionStats,
    reasons: &'a [Reason],
    clients: &'a [Arc<Registration>],
) -> BTreeMap<u32, ConsumerDetails<'a>> {
    let all = sub
        .consumers
        .iter()
        .map(|it| (it.id.slot, ConsumerDetails::default()));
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
    // The registry lists them by name.
    let clients = &clients[clients.partition_point(|it| it.name() < sub.name.as_str())..];
    for client in clients.iter().take_while(|it| it.name() == sub.name) {
        if let Some(attached) = client.client() {
            all.entry(attached.slot).or_default().client = Some(client);
        }
    }
    all
}

fn consumer(
    measured: &Measured,
    sub: &SubscriptionStats,
    consumer: &ConsumerStats,
    details: &ConsumerDetails<'_>,
) -> Value {
    let draining = details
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
        "keyHashRangeArrays": details.ranges,
        "drainingHashes": draining.collect::<Vec<_>>(),
        "firstConsumedFlowTimestamp": consumer.first_flow_unix_ms,
        "firstMessagesSentTimestamp": consumer.first_sent_unix_ms,
        "pelton": {
            "permitsGranted": consumer.delivered_messages.saturating_add_signed(consumer.available_permits),
            "permitsDelivered": consumer.delivered_messages,
            "permitsRevoked": consumer.revoked_permits,
            "writable": consumer.writable,
            "reasons": details.reasons,
        },
    });
    for (name, _, count) in CONSUMER_RATES {
        value[name] = measured.rate_of_consumer(sub, consumer, count).into();
    }
    let value = with_client(value, details.client);
    with_drains_and_times(
        value,
        (&details.draining, consumer.drained_keys),
        consumer.last,
    )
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

fn with_client(mut value: Value, client: Option<&Registration>) -> Value {
    let properties = client.and_then(Registration::properties);
    value["metadata"] = properties.map_or_else(|| json!({}), |it| json!(it));
    if let Some(client) = client.and_then(|client| client.client()) {
        value["address"] = format!("/{}", client.peer).into();
        value["clientVersion"] = client.version.as_str().into();
    }
    value
}

fn format_position(position: Option<Position>) -> Option<String> {
    position.map(|at| format!("{}:{}", at.ledger, at.entry))
}

pub(super) fn reasons_of<'a>(
    all: &'a [Explanation],
    topic: &str,
    subscription: &str,
) -> &'a [Reason] {
    let found = all
        .iter()
        .find(|part| part.topic == topic && part.subscription == subscription);
    found.map_or(&[], |part| &part.reasons)
}

/// Clamps a field that Pulsar's tools parse as a 32-bit integer.
fn as_i32(number: impl Into<i128>) -> i32 {
    number.into().clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

pub(super) fn sum(topic: &TopicStats, count: impl Fn(&SubscriptionStats) -> u64) -> u64 {
    topic.subscriptions.iter().map(count).sum()
}
