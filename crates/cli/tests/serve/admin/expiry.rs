//! The deletion of inactive topics and unused subscriptions.

use std::time::{Duration, Instant};

use pelton_testkit::{TIMEOUT, wait_within};
use serde_json::{Value, json};

use super::fixture::{Fixture, NAMESPACE};

const NO_SUBSCRIPTIONS: &str = "delete_when_no_subscriptions";
const CAUGHT_UP: &str = "delete_when_subscriptions_caught_up";

fn policy(mode: &str, seconds: u32, is_on: bool) -> Value {
    json!({
        "inactiveTopicDeleteMode": mode,
        "maxInactiveDurationSeconds": seconds,
        "deleteWhileInactive": is_on,
    })
}

fn set(it: &Fixture, scope: &str, policy: &Value) {
    it.run(&format!("POST {scope}/inactiveTopicPolicies {policy}"));
}

fn topics(it: &Fixture) -> Vec<String> {
    let names: Vec<String> = serde_json::from_value(it.get("")).unwrap();
    let local = |name: &String| name.rsplit('/').next().unwrap().to_owned();
    names.iter().map(local).collect()
}

/// Waits until a topic that is created now has expired. A whole sweep has then seen the others as
/// they are for longer than a timeout of 0.
fn await_sweeps(it: &Fixture) {
    set(
        it,
        "/admin/v2/namespaces/zz/last",
        &policy(NO_SUBSCRIPTIONS, 1, true),
    );
    it.run("PUT /admin/v2/persistent/zz/last/t");
    // The pause after a sweep is ten times as long as that was, and one that deletes can be slow.
    let has_expired = || it.server.poll_log(&["inactive topic", "zz/last/t"]);
    wait_within(10 * TIMEOUT, || {
        has_expired().then_some(()).ok_or("no sweep has come")
    });
}

#[test]
fn each_mode_deletes_only_the_topics_that_nobody_needs() {
    let it = Fixture::start();
    for topic in ["backlog", "caught-up", "exempt"] {
        it.subscribe(topic);
    }
    for topic in ["backlog", "retained", "unread"] {
        it.publish(topic, 1);
    }
    it.run(r#"POST retained/retention {"retentionTimeInMinutes":60,"retentionSizeInMB":-1}"#);
    set(&it, "exempt", &policy(CAUGHT_UP, 0, false));
    it.run(r#"PUT unread/properties {"a":"b"}"#);
    let _consumer = it.consumer("consumer");
    let mut producer = it.client();
    producer.produce("producer", 1, "p").unwrap();
    await_sweeps(&it);
    assert_eq!(it.topic_count(), 7);

    set(&it, NAMESPACE, &policy(NO_SUBSCRIPTIONS, 0, true));
    await_sweeps(&it);
    let mut left = vec![
        "backlog",
        "caught-up",
        "consumer",
        "exempt",
        "producer",
        "retained",
    ];
    assert_eq!(topics(&it), left);
    set(&it, NAMESPACE, &policy(CAUGHT_UP, 0, true));
    await_sweeps(&it);
    left.remove(1);
    assert_eq!(topics(&it), left);
    it.run("PUT unread");
    assert_eq!(it.get("unread/properties"), json!({}));
}

#[test]
fn a_partitioned_topic_expires_as_a_whole() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    it.subscribe("p-partition-1");
    set(&it, "p", &policy(NO_SUBSCRIPTIONS, 0, true));
    await_sweeps(&it);
    assert_eq!(topics(&it), ["p-partition-0", "p-partition-1"]);
    it.run("DELETE p/subscription/s");
    it.server.expect_log(&["inactive topic", "default/p\""]);
    assert_eq!((it.topic_count(), it.get("partitioned")), (0, json!([])));
}

#[test]
fn clients_that_come_and_go_between_checks_postpone_expiry() {
    let it = Fixture::start();
    for topic in ["opened", "read", "zz"] {
        it.subscribe(topic);
    }
    it.publish("read", 1);
    set(&it, NAMESPACE, &policy(CAUGHT_UP, 3, true));
    it.run("POST read/subscriptionExpirationTime 0.05");
    let start = Instant::now();
    while !it.server.poll_log(&["inactive topic", "default/zz"]) {
        assert!(start.elapsed() < TIMEOUT);
        it.publish("opened", 0);
        it.subscribe("read");
    }
    // Either would be missing from a topic or subscription that was created again.
    assert_eq!([it.backlog("opened"), it.backlog("read")], [0, 1]);
}

#[test]
fn only_subscriptions_without_consumers_expire() {
    let it = Fixture::start();
    let _consumer = it.consumer("t");
    it.subscribe("exempt");
    it.run("PUT t/subscription/unused");
    it.publish("t", 2);
    it.run("POST exempt/subscriptionExpirationTime?subscriptionExpirationTime=0");
    it.run(&format!("POST {NAMESPACE}/subscriptionExpirationTime 0.01"));
    it.server.expect_log(&["unused subscription \"unused\""]);
    await_sweeps(&it);
    for topic in ["t", "exempt"] {
        assert_eq!(it.get(&format!("{topic}/subscriptions")), json!(["s"]));
    }
    assert_eq!(it.backlog("t"), 2);
}

#[test]
fn subscriptions_that_have_had_consumers_expire_no_later_than_one_that_has_not() {
    let it = Fixture::start();
    let names = Vec::from_iter((0..20).map(|n| format!("n{n}")));
    for name in &names {
        let mut client = it.consumer(name);
        client.flow(2, 1);
        client.close_consumer(2);
    }
    it.run("PUT t");
    it.run("PUT t/subscription/unused");
    it.run(&format!("POST {NAMESPACE}/subscriptionExpirationTime 0.05"));
    it.server.expect_log(&["unused subscription \"unused\""]);
    await_sweeps(&it);
    for n in 0..names.len() {
        let left = it.get(&format!("n{n}/subscriptions"));
        assert_eq!(left, json!([]), "{n}");
    }
}

/// Restarts a server while a topic and a subscription are on their way to expiry. Returns it with the
/// start of the restart and their time, unless the host was so slow that they may have expired before.
fn restart_before_expiry(seconds: u32) -> Option<(Fixture, Instant, Duration)> {
    let (it, time) = (Fixture::start(), Duration::from_secs(seconds.into()));
    it.run("PUT topic");
    it.subscribe("subscribed");
    let (unused_since, minutes) = (Instant::now(), f64::from(seconds) / 60.0);
    set(&it, "topic", &policy(NO_SUBSCRIPTIONS, seconds, true));
    it.run(&format!(
        "POST subscribed/subscriptionExpirationTime {minutes}"
    ));
    await_sweeps(&it);
    let start = Instant::now();
    let it = it.restart(&[]);
    (unused_since.elapsed() < time).then_some((it, start, time))
}

#[test]
fn the_time_starts_again_after_a_restart() {
    let restarted = [6, 15, 30].into_iter().find_map(restart_before_expiry);
    let (it, start, time) = restarted.expect("one restart was in time");
    it.run("PUT subscribed/unload");
    for _ in 0..2 {
        it.server.expect_log(&["deleted the"]);
        assert!(start.elapsed() >= time);
    }
    assert_eq!(topics(&it), ["subscribed"]);
    assert_eq!(it.get("subscribed/subscriptions"), json!([]));
}
