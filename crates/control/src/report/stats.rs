//! Topic statistics with Pulsar's field names. Additional fields are under `pelton`.

use pelton_ordered::OrderedMap;
use pelton_shard::broker::keys::Draining;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{
    COMPACTION_SUBSCRIPTION, ConsumerStats, Explanation, FoundTopic, Reason, SubscriptionStats,
    Timestamps,
};
use pelton_shard::metrics::Histogram;
use serde_json::{Map, Value, json};

use super::measured::Measured;
use super::overview::Latency;

/// A counter reported as a rate: its JSON key, its metric name and help if it has a metric, and its
/// getter.
pub type Rate<T> = (
    &'static str,
    Option<(&'static str, &'static str)>,
    fn(&T) -> u64,
);

/// The rates of a subscription.
#[rustfmt::skip]
pub const SUBSCRIPTION_RATES: [Rate<SubscriptionStats>; 7] = [
    ("msgRateOut", Some(("pulsar_subscription_msg_rate_out", "Messages delivered")), |it| it.delivered_messages),
    ("msgThroughputOut", Some(("pulsar_subscription_msg_throughput_out", "Bytes delivered")), |it| it.delivered_bytes),
    ("msgRateRedeliver", Some(("pulsar_subscription_msg_rate_redeliver", "Messages returned for redelivery")), |it| it.returned_messages),
    ("messageAckRate", Some(("pulsar_subscription_msg_ack_rate", "Messages acked")), |it| it.acked_messages),
    ("msgDropRate", Some(("pulsar_subscription_msg_drop_rate", "Messages dropped")), |it| it.dropped_messages),
    ("msgRateExpired", Some(("pulsar_subscription_msg_rate_expired", "Messages expired")), |it| it.expired_messages),
    ("chunkedMessageRate", None, |it| it.chunked_messages),
];

/// The rates of a consumer.
#[rustfmt::skip]
pub const CONSUMER_RATES: [Rate<ConsumerStats>; 5] = [
    ("msgRateOut", Some(("pulsar_consumer_msg_rate_out", "Messages delivered")), |it| it.delivered_messages),
    ("msgThroughputOut", Some(("pulsar_consumer_msg_throughput_out", "Bytes delivered")), |it| it.delivered_bytes),
    ("msgRateRedeliver", Some(("pulsar_consumer_msg_rate_redeliver", "Messages returned for redelivery")), |it| it.returned_messages),
    ("messageAckRate", Some(("pulsar_consumer_msg_ack_rate", "Messages acked")), |it| it.acked_messages),
    ("chunkedMessageRate", None, |it| it.chunked_messages),
];

/// Returns the statistics of a topic without Pulsar clients. `with_client` can extend those of a consumer,
/// and gets its subscription and its slot.
pub fn topic(
    measured: &Measured,
    found: &FoundTopic,
    explanations: &[Explanation],
    with_client: &dyn Fn(Value, &str, u32) -> Value,
) -> Value {
    let (topic, times) = (measured.stats(), &found.times);
    let subscriptions = topic.subscriptions.iter().map(|sub| {
        let explanation = explanations.iter().find(|it| it.subscription == sub.name);
        let reasons = explanation.map_or(&[][..], |it| &it.reasons);
        let mut value = subscription(measured, sub, reasons);
        let properties = found.subscription_settings.properties.get(&sub.name);
        value["subscriptionProperties"] = properties.map_or_else(|| json!({}), |it| json!(it));
        value["earliestMsgPublishTimeInBacklog"] = 0.into();
        value["lastExpireTimestamp"] = json!(times.expired_ms.get(&sub.name).unwrap_or(&0));
        if let Some(latency) = &sub.latency {
            let summary = |it: &Histogram| Latency::from(it.summary());
            value["pelton"]["latencies"] = json!({
                "endToEnd": summary(&latency.end_to_end),
                "delivery": summary(&latency.delivery),
                "ack": summary(&latency.ack),
            });
        }
        let details = by_consumer(sub, reasons);
        let consumers = sub.consumers.iter().map(|it| {
            let value = consumer(measured, sub, it, &details[&it.id.slot]);
            with_client(value, &sub.name, it.id.slot)
        });
        value["consumers"] = consumers.collect();
        (sub.name.clone(), value)
    });
    let backlogs = (topic.subscriptions.iter()).filter(|sub| sub.name != COMPACTION_SUBSCRIPTION);
    json!({
        "msgRateIn": measured.rate_in(),
        "msgRateOut": measured.rate_out(),
        "msgInCounter": topic.messages,
        "msgOutCounter": topic.delivered_messages,
        "msgThroughputIn": measured.bytes_in(),
        "msgThroughputOut": measured.bytes_out(),
        "bytesInCounter": topic.published_bytes,
        "bytesOutCounter": topic.delivered_bytes,
        "storageSize": topic.bytes,
        "backlogSize": backlogs.map(|sub| sub.backlog_bytes).max().unwrap_or(0),
        "publishers": [],
        "waitingPublishers": 0,
        "topicEpoch": found.epoch,
        "ownerBroker": null,
        "topicCreationTimeStamp": times.created_ms,
        "lastPublishTimeStamp": times.published_ms,
        "earliestMsgPublishTimeInBacklogs": 0,
        "subscriptions": subscriptions.collect::<Map<_, _>>(),
        "replication": {},
        "deduplicationStatus": if found.policy.deduplication_enabled { "Enabled" } else { "Disabled" },
        "pelton": {
            "shard": measured.shard(),
            "producers": topic.producers,
            "entries": topic.entries,
            "terminated": topic.terminated,
            "clientsThroughMesh": 0,
        },
    })
}

fn subscription(measured: &Measured, sub: &SubscriptionStats, reasons: &[Reason]) -> Value {
    let keys = sub.keys.as_ref();
    let is_unused = sub.consumers.is_empty() && sub.last == Timestamps::default();
    let mut value = json!({
        "type": if is_unused { json!("None") } else { json!(sub.kind) },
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
        "markDeletePosition": format_end(sub.mark_delete),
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
}

/// Groups the details by consumer slot, in one pass per list because there may be thousands of
/// consumers.
fn by_consumer<'a>(
    sub: &SubscriptionStats,
    reasons: &'a [Reason],
) -> OrderedMap<u32, ConsumerDetails<'a>> {
    let all = sub
        .consumers
        .iter()
        .map(|it| (it.id.slot, ConsumerDetails::default()));
    let mut all: OrderedMap<_, _> = all.collect();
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
        "metadata": {},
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

/// Formats a position as `LEDGER:ENTRY`.
#[must_use]
pub fn format_position(position: Option<Position>) -> Option<String> {
    position.map(|at| at.to_string())
}

/// Clamps a field that Pulsar's tools parse as a 32-bit integer.
pub(super) fn as_i32(number: impl Into<i128>) -> i32 {
    number.into().clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

/// Formats the last entry of a range. As in Pulsar, an empty range ends at the entry -1.
#[must_use]
pub fn format_end(position: Option<Position>) -> String {
    format_position(position).unwrap_or_else(|| "-1:-1".to_owned())
}
