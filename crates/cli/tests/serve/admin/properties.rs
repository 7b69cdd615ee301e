//! The properties of topics, and the documents that describe topics.

use serde_json::json;

use super::fixture::Fixture;

#[test]
fn properties_are_merged_stored_and_deleted_with_their_topic() {
    let it = Fixture::start();
    it.run(r#"PUT t {"a b+":"1","c":"2"}"#);
    it.run(r#"PUT p/partitions {"partitions":2,"properties":{"a b+":"1","c":"2"}}"#);
    it.expect(409, r#"PUT t {"x":"y"}"#);
    it.expect(
        409,
        r#"PUT p/partitions {"partitions":2,"properties":{"x":"y"}}"#,
    );
    for topic in ["t", "p"] {
        it.run(&format!(r#"PUT {topic}/properties {{"c":"3","<é>":""}}"#));
        it.run(&format!("DELETE {topic}/properties?key=a+b%2B"));
    }
    let it = it.restart(&[]);
    let expected = json!({ "c": "3", "<é>": "" });
    it.run("PUT t/unload");
    assert_eq!(it.get("t/properties"), expected);
    assert_eq!(it.get("p/partitions")["properties"], expected);
    for path in ["t", "p/partitions"] {
        it.run(&format!("DELETE {path}"));
    }
    for topic in ["t", "p"] {
        it.expect(404, &format!("GET {topic}/properties"));
        it.expect(404, &format!("PUT {topic}/properties {{}}"));
        it.run(&format!("PUT {topic}"));
        assert_eq!(it.get(&format!("{topic}/properties")), json!({}));
    }
}

#[test]
fn a_creation_that_fails_or_crashes_leaves_no_properties() {
    let crashed = (
        "properties/persistent://public/default/crashed",
        r#"{"a":"b"}"#,
    );
    let it = Fixture::start().restart(&[crashed]);
    it.expect(
        412,
        r#"PUT failed/partitions {"partitions":1001,"properties":{"a":"b"}}"#,
    );
    for topic in ["crashed", "failed"] {
        it.subscribe(topic);
        assert_eq!(it.get(&format!("{topic}/properties")), json!({}));
    }
}

#[test]
fn properties_are_bounded() {
    let it = Fixture::start();
    let large = "x".repeat(40_000);
    it.run(&format!("PUT t {}", json!({ "a": large })));
    let error = it.expect(412, &format!("PUT t/properties {}", json!({ "b": large })));
    assert!(error.to_string().contains("the limit is 65536"), "{error}");
    assert_eq!(it.get("t/properties"), json!({ "a": large }));
}

#[test]
fn broker_stats_and_internal_info_describe_the_topics() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    it.run("PUT p/subscription/s");
    it.publish("p-partition-1", 3);
    it.run("POST p-partition-1/subscription/s/skip/2");
    it.expect(200, "POST p-partition-1/terminate");
    let name = "persistent://public/default/p-partition-1";
    let all = it.get("/admin/v2/broker-stats/topics");
    let topics = &all["public/default"]["0x00000000_0xffffffff"]["persistent"];
    assert_eq!(topics.as_object().unwrap().len(), 2);
    assert_eq!(topics[name]["subscriptions"]["s"]["msgBacklog"], 1);

    let ledger = it.get("p-partition-1/lastMessageId")["ledgerId"].take();
    let at = |entry| json!({ "ledgerId": ledger, "entryId": entry });
    let info = it.get("p-partition-1/internal-info");
    assert_eq!(info["cursors"], json!({ "s": { "markDelete": at(1) } }));
    assert_eq!(info["terminatedPosition"], at(2));
    assert_eq!(it.get("p/internal-info")["partitions"][name], info);
    it.expect(404, "GET missing/internal-info");
}
