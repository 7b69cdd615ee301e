//! Each side finds the topics, partitions and policies that the other one stored.

use serde_json::json;

use super::library_data::backlog;
use super::{NAMESPACE, TOPICS, library, serve, unpack, unpack_from};
use crate::snapshot::Stats;

#[test]
fn the_server_adopts_the_partitions_and_policies_of_an_old_library() {
    let data = unpack("library");
    // The second pass reads the records that the first one wrote.
    for _ in 0..2 {
        let server = serve(data.path());
        assert_eq!(
            server.get(&format!("{TOPICS}/parts/partitions"))["partitions"],
            3
        );
        let stats = server.get(&format!("{TOPICS}/holes/stats"));
        assert_eq!(stats["subscriptions"]["s"]["msgBacklog"], 5);
        server.post(&format!("{NAMESPACE}/maxConsumersPerSubscription"), "9");
        server.post(
            &format!("{NAMESPACE}/maxUnackedMessagesOnSubscription"),
            "99",
        );
        let own = server.get(&format!("{TOPICS}/policies/policies"));
        assert_eq!(own["deduplicationEnabled"], true);
        assert_eq!(own["maxUnackedMessagesOnSubscription"], json!(null));
        let applied = server.get(&format!("{TOPICS}/policies/policies?applied=true"));
        assert_eq!(applied["maxConsumersPerSubscription"], 1);
        assert_eq!(applied["maxUnackedMessagesOnSubscription"], 99);
        server.stop();
    }
}

#[test]
fn no_policy_of_the_namespace_deletes_the_backlog_of_an_old_library() {
    let data = unpack("library");
    let ttl = |topic: &str| {
        let engine = library(data.path()).open().unwrap();
        let opened = engine.topic(topic).open().unwrap();
        // A move rewrites the topic's record.
        engine
            .move_topic(topic, 1 - opened.shard() as u32, "test")
            .unwrap();
        opened.policy().unwrap().message_ttl_seconds
    };
    assert_eq!([ttl("holes"), ttl("new")], [0, 0]);
    let server = serve(data.path());
    server.post(&format!("{NAMESPACE}/messageTTL"), "1");
    let quota = r#"{"limitSize": 1, "policy": "consumer_backlog_eviction"}"#;
    server.post(&format!("{NAMESPACE}/backlogQuota"), quota);
    let stats = server.get(&format!("{TOPICS}/holes/stats"));
    assert_eq!(stats["subscriptions"]["s"]["msgBacklog"], 5);
    server.stop();
    assert_eq!([ttl("holes"), ttl("new")], [0, 1]);

    let server = serve(data.path());
    let (status, _) = server.http("DELETE", &format!("{TOPICS}/holes/messageTTL"), "");
    assert_eq!(status, 204);
    server.stop();
    assert_eq!(ttl("holes"), 1);
}

#[test]
fn the_library_finds_the_topics_of_an_old_server() {
    let data = unpack("server");
    // 19aa724 created a partition on first use, and a server of today creates the others.
    serve(data.path()).stop();
    let engine = library(data.path()).open().unwrap();
    assert_eq!(engine.topic("parts").partition_count().unwrap(), 3);
    let holes = engine.topic("holes").open().unwrap();
    assert_eq!(holes.name(), "holes");
    let stats = engine.stats().unwrap();
    assert_eq!(
        stats.subscription("holes", "s").unwrap().backlog_messages,
        5
    );
}

#[test]
fn two_spellings_stay_two_topics_until_one_is_deleted() {
    let data = unpack("mixed");
    let full = "persistent://public/default/by-library";
    let server = serve(data.path());
    let stats = server.get(&format!("{TOPICS}/by-library/stats"));
    assert_eq!(stats["subscriptions"]["s"]["msgBacklog"], 1);
    assert_eq!(server.get(TOPICS).as_array().unwrap().len(), 3);
    let (_, metrics) = server.http("GET", "/metrics", "");
    for name in ["by-library", full] {
        assert!(metrics.contains(&format!("topic={name:?}")), "{name}");
    }
    server.stop();

    let engine = library(data.path()).open().unwrap();
    for name in ["by-library", full] {
        let to = 1 - engine.topic(name).open().unwrap().shard();
        engine.move_topic(name, to as u32, "test").unwrap();
    }
    assert_eq!(backlog(&engine, "by-library", "s"), ["l0", "l1"]);
    engine.delete_topic("by-library").unwrap();
    assert!(engine.delete_topic("by-library").is_err());
    drop(engine);
    let engine = library(data.path()).open().unwrap();
    assert_eq!(backlog(&engine, "by-library", "s"), ["l2"]);
}

#[test]
fn marked_partitions_and_pinned_fields_open_whole() {
    let data = unpack_from("one-catalog", "shared");
    let server = serve(data.path());
    assert_eq!(
        server.get(&format!("{TOPICS}/parts/partitions"))["partitions"],
        2
    );
    server.post(&format!("{NAMESPACE}/maxConsumersPerSubscription"), "9");
    server.post(&format!("{NAMESPACE}/messageTTL"), "99");
    for topic in ["parts-partition-1", "short"] {
        let applied = server.get(&format!("{TOPICS}/{topic}/policies?applied=true"));
        assert_eq!(applied["maxConsumersPerSubscription"], 7, "{topic}");
        assert_eq!(applied["messageTTL"], 99, "{topic}");
    }
}
