//! Creating, growing and deleting partitioned topics, with and without crashes.

use std::net::TcpStream;

use pelton_testkit::{Client, Request, Server, send_frame, wait_until};
use serde_json::json;

use super::fixture::Fixture;

const INTENT: &str = "intent/persistent://public/default/t";

/// Sends a request without waiting for the response.
fn begin(it: &Fixture, method: &str, body: &str) -> TcpStream {
    let path = "/admin/v2/persistent/public/default/t/partitions";
    Request::new(method, path)
        .body(body)
        .begin(it.server.address_of("http"))
}

fn partitioned(count: u32) -> Fixture {
    let it = Fixture::start();
    it.run(&format!("PUT t/partitions {count}"));
    it.subscribe("t-partition-0");
    it
}

#[test]
fn new_partitions_inherit_subscriptions() {
    let it = partitioned(1);
    it.run("POST t/partitions 4");
    let topics = [0, 1, 2, 3].map(|n| format!("t-partition-{n}"));
    topics.iter().for_each(|topic| it.publish(topic, 25));
    let it = it.restart(&[]);
    for topic in &topics {
        let mut client = it.consumer(topic);
        assert_eq!(it.backlog(topic), 25, "{topic}");
        client.flow(2, 25);
        (0..25).for_each(|n| assert_eq!(client.receive(), [n]));
    }
}

#[test]
fn partitions_are_listed_and_subscribable_once_created() {
    let it = Fixture::start();
    it.run("PUT t/partitions?createLocalTopicOnly=false 3");
    assert_eq!(it.topic_count(), 3);
    assert_eq!(
        it.get("partitioned"),
        json!(["persistent://public/default/t"])
    );
    it.run(r#"PUT t-partition-1/subscription/s?replicated=false {"ledgerId":-1,"entryId":-1,"partitionIndex":-1}"#);
    it.run("PUT t/subscription/s");
    it.expect(409, "PUT t/subscription/s");
    it.run("DELETE t-partition-2");
    assert_eq!(it.get("t-partition-2/subscriptions"), json!(["s"]));
    let _busy = it.consumer("t-partition-2");
    it.expect(412, "DELETE t/subscription/s");
    assert_eq!(it.get("t-partition-0/subscriptions"), json!(["s"]));
    it.run("DELETE t/subscription/s?force=true");
    it.expect(404, "DELETE t/subscription/s");
    it.run(r#"PUT go/partitions {"properties":null,"partitions":2}"#);
    assert_eq!(it.topic_count(), 5);
}

#[test]
fn partitions_declared_by_an_older_version_are_created_at_start() {
    let it = partitioned(1).restart(&[("partitions/persistent://public/default/t", "3")]);
    assert_eq!(it.topic_count(), 3);
    assert_eq!(it.get("t-partition-2/subscriptions"), json!(["s"]));
}

#[test]
fn a_producer_and_partitioning_never_both_create_a_topic() {
    let server = Server::start(&["--shards=2"]);
    let mut client = Client::connected(&server);
    let address = server.address_of("http");
    for round in 0..40 {
        let topic = format!("t{round}");
        let path = format!("/admin/v2/persistent/public/default/{topic}/partitions");
        let request = Request::new("PUT", &path).body("2");
        let admin = request.begin(address);
        // Varies which side is ahead.
        (0..round % 10).for_each(|_| client.ping());
        let attached = client.produce(&topic, round, "p").is_ok();
        let response = request.response(admin);
        assert!(!attached || response.status == 409, "{}", response.head);
    }
}

#[test]
fn a_refused_deletion_changes_nothing() {
    let it = partitioned(3);
    it.publish("t-partition-0", 5);
    let mut client = it.consumer("t-partition-2");
    it.expect(412, "DELETE t/partitions");
    client.produce("t-partition-1", 1, "p").unwrap();
    client.close_consumer(2);
    it.expect(412, "DELETE t/partitions?force=false");
    assert_eq!(it.backlog("t-partition-0"), 5);
    it.run("DELETE t/partitions?force=true&deleteSchema=true");
    assert_eq!(it.restart(&[]).topic_count(), 0);
}

#[test]
fn a_kill_during_deletion_leaves_nothing() {
    let it = partitioned(60);
    (1..60).for_each(|n| it.run(&format!("PUT t-partition-{n}")));
    let _request = begin(&it, "DELETE", "");
    wait_until(|| it.topic_count() < 60);
    let it = it.restart(&[]);
    assert_eq!(it.topic_count(), 0);
    it.expect(404, "GET t/partitions");
}

#[test]
fn a_kill_during_growth_leaves_every_partition_subscribed() {
    let it = partitioned(1);
    let _request = begin(&it, "POST", "60");
    wait_until(|| it.topic_count() > 1);
    let it = it.restart(&[]);
    assert_eq!(it.get("t/partitions")["partitions"], 60);
    for n in 0..60 {
        assert_eq!(
            it.get(&format!("t-partition-{n}/subscriptions")),
            json!(["s"])
        );
    }
}

#[test]
fn stored_intents_are_completed_once_at_start() {
    let mut it = partitioned(1);
    for (intent, subscriptions) in [
        (r#"{"grow":{"from":1,"to":3}}"#, json!(["s"])),
        (
            r#"{"subscribe":{"name":"u","earliest":true}}"#,
            json!(["s", "u"]),
        ),
        (r#"{"unsubscribe":{"name":"s"}}"#, json!(["u"])),
    ] {
        it = it.restart(&[(INTENT, intent)]);
        assert_eq!(it.get("t-partition-2/subscriptions"), subscriptions);
    }
    it.run("POST t/messageTTL 60");
    let it = it.restart(&[(INTENT, r#"{"delete":{"partitions":3,"keep_schema":false}}"#)]);
    assert_eq!(it.topic_count(), 0);
    it.run("PUT t/partitions 2");
    assert!(it.get("t/messageTTL").is_null());
    assert_eq!(it.restart(&[]).topic_count(), 2);
}

#[test]
fn a_skip_in_several_parts_is_exact_across_kills() {
    let it = Fixture::start();
    let mut client = it.consumer("t");
    client.produce("t", 1, "p").unwrap();
    for start in (0..12_000).step_by(1_000) {
        let frames = (start..start + 1_000).flat_map(|n| send_frame(1, n, b"x"));
        client.write(&Vec::from_iter(frames));
        client.receipt(start + 999);
    }
    it.run("POST t/subscription/s/skip/11000");
    let mut it = it.restart(&[]);
    assert_eq!(it.backlog("t"), 1_000);

    let mut client = it.consumer("t");
    client.flow(2, 1);
    let (ledger, entry) = client.receive_id();
    let intent = json!({ "skip": [{ "subscription": "s", "ledger": ledger, "entry": entry }] });
    for _ in 0..2 {
        it = it.restart(&[(INTENT, &intent.to_string())]);
        assert_eq!(it.backlog("t"), 999);
    }
    it.run("POST t/all_subscription/expireMessages/0");
    assert_eq!(it.restart(&[]).backlog("t"), 0);
}
