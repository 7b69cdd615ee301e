//! Statistics, explanations and metrics.

use std::collections::BTreeMap;

use pelton_testkit::{Client, Server};
use pelton_wire::commands::{SubType, Unsubscribe};
use serde_json::{Value, json};

use crate::commands::ok;

const TOPIC: &str = "persistent://public/default/t";
const PATH: &str = "/admin/v2/persistent/public/default/t";

const OF_BOTH: &str = "msgRateOut msgThroughputOut msgOutCounter bytesOutCounter msgRateRedeliver
    messageAckRate chunkedMessageRate unackedMessages drainingHashesCount drainingHashesClearedTotal
    drainingHashesUnackedMessages lastConsumedFlowTimestamp lastConsumedTimestamp lastAckedTimestamp
    pelton/permitsRevoked pelton/reasons";

const OF_CONSUMER: &str = "consumerName availablePermits avgMessagesPerEntry address clientVersion
    blockedConsumerOnUnackedMsgs drainingHashes keyHashRangeArrays firstConsumedFlowTimestamp
    firstMessagesSentTimestamp pelton/permitsGranted pelton/permitsDelivered pelton/writable";

const OF_SUBSCRIPTION: &str = "type activeConsumerName msgBacklog msgBacklogNoDelayed backlogSize
    msgDelayed msgInReplay blockedSubscriptionOnUnackedMsgs allowOutOfOrderDelivery keySharedMode
    msgRateExpired totalMsgExpired lastMarkDeleteAdvancedTimestamp delayedMessageIndexSizeInBytes
    msgDropRate filterProcessedMsgCount dispatchThrottledMsgs pelton/backlogEntries pelton/wanted
    pelton/totalAvailablePermits pelton/deadLettered pelton/deadlineDropped pelton/damagedEntries
    pelton/readEpoch pelton/waitSeconds/key_blocked";

/// Required metric families, as a prefix and its suffixes. Those with a `?` need have no series in the scene.
const FAMILIES: [(&str, &str); 4] = [
    (
        "pulsar_subscription_",
        "back_log back_log_no_delayed delayed? unacked_messages in_replay? consumers_count
        blocked_on_unacked_messages? msg_rate_out? msg_throughput_out? msg_rate_redeliver? msg_ack_rate
        msg_drop_rate? msg_rate_expired? last_acked_timestamp? last_consumed_timestamp
        last_consumed_flow_timestamp last_mark_delete_advanced_timestamp? dispatch_throttled_msgs
        dispatch_throttled_bytes dispatch_throttled_msg_events dispatch_throttled_bytes_events",
    ),
    (
        "pulsar_consumer_",
        "available_permits unacked_messages blocked_on_unacked_messages? msg_rate_out?
        msg_throughput_out? msg_rate_redeliver? msg_ack_rate?",
    ),
    (
        "pulsar_",
        "out_messages_total out_bytes_total rate_out throughput_out msg_backlog storage_read_rate
        ml_reads_inflight_bytes ml_reads_available_inflight_bytes broker_pending_bytes_to_dispatch",
    ),
    (
        "pelton_",
        "consumer_avg_messages_per_entry? subscription_dispatch_throttled_seconds_total
        subscription_wait_seconds_total dispatch_stage_seconds_sum dispatch_seconds_sum
        end_to_end_seconds_sum delayed_late_seconds_sum deadline_late_seconds_sum
        key_drain_seconds_sum failover_gap_seconds_sum plan_entries_sum plan_returned_entries_total
        entries_read_total stale_completions_total flow_ignored_total ack_ignored_total
        redeliveries_total dead_letters_total deadline_dropped_total damaged_entries
        permit_conservation_violations_total dispatch_watchdog_rescue_total
        limiter_debt_tokens limiter_leased_tokens",
    ),
];

/// Publishes three messages and delivers two, which stay unacked.
fn scene(server: &Server, topic: &str, kind: SubType) -> Client {
    let mut client = Client::connected(server);
    assert_eq!(client.subscribe(topic, "s", kind, 1), Ok(()));
    assert_eq!(client.produce(topic, 2, "p"), Ok(()));
    for sequence in 0..3 {
        client.publish(2, sequence, b"x");
        client.receipt(sequence);
    }
    client.flow(1, 2);
    client.receive();
    client.receive();
    client
}

fn has(value: &Value, fields: &str) {
    for field in fields.split_whitespace().chain(OF_BOTH.split_whitespace()) {
        assert!(
            value.pointer(&format!("/{field}")).is_some(),
            "{field}: {value}"
        );
    }
}

#[test]
fn all_required_fields_and_metrics_are_present() {
    let server = Server::start(&["--shards", "1"]);
    let client = scene(&server, TOPIC, SubType::KeyShared);
    let sub = &server.get(&format!("{PATH}/stats"))["subscriptions"]["s"];
    let consumer = &sub["consumers"][0];
    has(sub, OF_SUBSCRIPTION);
    has(consumer, OF_CONSUMER);
    assert_eq!(consumer["keyHashRangeArrays"], json!([[0, 65_535]]));
    assert_eq!(consumer["address"], format!("/{}", client.peer()));
    assert_eq!(consumer["pelton"]["reasons"][0]["kind"], "no_permits");

    let rate = r#"{"dispatchThrottlingRateInMsg":1000,"dispatchThrottlingRateInByte":1000}"#;
    server.post(&format!("{PATH}/dispatchRate"), rate);
    let (_, page) = server.http("GET", "/metrics", "");
    for (prefix, names) in FAMILIES {
        for name in names.split_whitespace() {
            let start = match name.strip_suffix('?') {
                Some(name) => format!("\n# TYPE {prefix}{name} "),
                None => format!("\n{prefix}{name}{{"),
            };
            assert!(page.contains(&start), "{prefix}{name}");
        }
    }
    assert!(page.contains("\npelton_plan_entries_sum{shard=\"0\"} 2\n"));
    let (_, less) = server.http(
        "GET",
        "/metrics?exposeConsumerLevelMetricsInPrometheus=false",
        "",
    );
    assert!(less.contains("subscription=") && !less.contains("consumer_id="));
}

#[test]
fn a_subscription_is_explained_at_its_own_path_and_shows_its_cursor() {
    let server = Server::start(&[]);
    let _client = scene(&server, TOPIC, SubType::Shared);
    let why = server.get(&format!("{PATH}/subscription/s/explain"));
    let reason = &why["reasons"][0];
    assert_eq!(
        json!([
            why["schema"],
            why["topic"],
            why["type"],
            reason["kind"],
            why["sinceUnixMs"]
        ]),
        json!([1, TOPIC, "Shared", "no_permits", reason["sinceUnixMs"]])
    );
    assert!(reason["lastFlowAgoMs"].is_u64(), "{reason}");
    let (status, _) = server.http("GET", &format!("{PATH}/subscription/x/explain"), "");
    assert_eq!(status, 404);
    let cursor = &server.get(&format!("{PATH}/internalStats"))["cursors"]["s"];
    let next = cursor["readPosition"].as_str();
    assert!(next.is_some_and(|next| next.ends_with(":2")), "{cursor}");
}

#[test]
fn the_statistics_of_a_partitioned_topic_are_sums() {
    let server = Server::start(&[]);
    server.update("PUT", &format!("{PATH}/partitions"), "3");
    let names = [0, 2].map(|number| format!("{TOPIC}-partition-{number}"));
    let _clients = names
        .each_ref()
        .map(|name| scene(&server, name, SubType::Shared));
    let whole = server.get(&format!("{PATH}/partitioned-stats"));
    let sub = &whole["subscriptions"]["s"];
    assert_eq!(
        json!([
            whole["metadata"]["partitions"],
            whole["msgInCounter"],
            sub["unackedMessages"]
        ]),
        json!([3, 6, 4])
    );
    assert_eq!(sub["consumers"].as_array().map(Vec::len), Some(1));
    assert_eq!(sub["consumers"][0]["unackedMessages"], 4);
    let sent_ms = |sub: &Value| sub["lastConsumedTimestamp"].as_u64().expect("a time");
    let each = names.map(|name| sent_ms(&whole["partitions"][name]["subscriptions"]["s"]));
    assert_eq!(sent_ms(sub), each[0].max(each[1]));
}

#[test]
fn a_consumer_that_stops_reading_is_unwritable_until_it_resumes() {
    let server = Server::start(&[]);
    let [mut producer, mut slow] = [(); 2].map(|()| Client::connected(&server));
    assert_eq!(slow.subscribe(TOPIC, "s", SubType::Shared, 1), Ok(()));
    slow.flow(1, 1_000);
    slow.ping();
    assert_eq!(producer.produce(TOPIC, 2, "p"), Ok(()));
    // Enough to fill the socket buffers, but not the consumer's ring.
    for sequence in 0..60 {
        producer.publish(2, sequence, &vec![sequence as u8; 1 << 19]);
        producer.receipt(sequence);
    }
    let sub = &server.get(&format!("{PATH}/stats"))["subscriptions"]["s"];
    let reason = &sub["consumers"][0]["pelton"]["reasons"][0];
    assert_eq!(
        json!([reason["kind"], reason["highWaterMark"]]),
        json!(["unwritable", 1 << 20])
    );
    assert!(reason["queuedBytes"].as_u64() >= Some(1 << 19), "{reason}");
    assert!(sub["msgOutCounter"].as_u64() < Some(60), "{sub}");
    let none_wait = || {
        server
            .http("GET", "/metrics", "")
            .1
            .contains("to_dispatch{cluster=\"pelton\"} 0\n")
    };
    assert!(!none_wait());
    for sequence in 0..60 {
        assert_eq!(slow.receive().last(), Some(&sequence));
    }
    slow.ping();
    assert!(none_wait());
}

/// Returns every series of `/metrics` that may only grow, and the counters of topic `t`.
fn counters(server: &Server) -> BTreeMap<String, f64> {
    let page = server.http("GET", "/metrics", "").1;
    let stats = server.get(&format!("{PATH}/stats"));
    let mut all = BTreeMap::new();
    let mut grows = false;
    for line in page.lines().filter(|line| !line.starts_with("# HELP ")) {
        let (series, value) = line.rsplit_once(' ').unwrap();
        if series.starts_with("# TYPE ") {
            grows = value == "counter" || value == "histogram";
        } else if grows {
            all.insert(series.to_owned(), value.parse().unwrap());
        }
    }
    let fields = stats.as_object().unwrap().iter();
    let fields = fields.filter(|(name, _)| name.ends_with("Counter"));
    all.extend(fields.map(|(name, value)| (name.clone(), value.as_f64().unwrap())));
    all
}

#[test]
fn no_counter_falls_when_clients_subscriptions_and_topics_leave() {
    let server = Server::start(&["--shards=2", "--balance=false", "--durability=synced"]);
    let out = format!(
        r#"pulsar_out_messages_total{{cluster="pelton",namespace="public/default",topic="{TOPIC}"}}"#
    );
    let mut before = BTreeMap::new();
    let mut check = |step: &str, delivered: f64| {
        let now = counters(&server);
        for (series, value) in &now {
            assert!(
                before.get(series).is_none_or(|it| it <= value),
                "{series} fell after {step}"
            );
        }
        assert_eq!([now[&out], now["msgOutCounter"]], [delivered; 2], "{step}");
        before = now;
    };
    let mut client = server.backlog(SubType::Shared, 5);
    server.post(
        &format!("{PATH}/subscriptionDispatchRate"),
        r#"{"dispatchThrottlingRateInMsg":4}"#,
    );
    check("the start", 0.0);
    ok(&server, "consume t -n 5");
    check("a reader", 5.0);
    client.flow(2, 5);
    (0..5).for_each(|_| drop(client.receive()));
    ok(&server, "produce other x");
    ok(&server, "consume other -n 1");
    check("a consumer", 10.0);
    server.update("DELETE", &format!("{PATH}/subscriptionDispatchRate"), "");
    server.update(
        "DELETE",
        "/admin/v2/persistent/public/default/other?force=true",
        "",
    );
    check("a deleted topic and rate", 10.0);
    client.send(Unsubscribe {
        consumer_id: 2,
        ..Unsubscribe::default()
    });
    client.response(0).unwrap();
    check("an unsubscribe", 10.0);
    drop(client);
    server.update("PUT", &format!("{PATH}/unload"), "");
    check("a move", 10.0);
}
