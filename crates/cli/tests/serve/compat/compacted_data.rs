//! Compacted views, subscription properties, both kinds of quota and the library's message
//! attributes, as 72dcd2d stored them.

use pelton::{Engine, Message};
use pelton_testkit::TIMEOUT;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{packs, unpack_from};
use crate::compaction::fixture::Fixture;

const PROPERTIES: [(&str, &str); 2] = [("language", "en"), ("é", "")];
const EVENT_TIME_MS: u64 = 1_700_000_000_000;

fn quotas() -> Value {
    json!({
        "destination_storage": { "limitSize": 4_096, "limitTime": -1, "policy": "producer_exception" },
        "message_age": { "limitSize": -1, "limitTime": 2_000_000_000, "policy": "producer_request_hold" },
    })
}

pub(super) fn write() -> TempDir {
    let data = Fixture::start().kill();
    let engine = Engine::builder(data.path()).segment_bytes(2 << 20);
    let engine = engine.open().unwrap();
    let topic = engine.topic("attributes").open().unwrap();
    drop(topic.subscribe("s").open().unwrap());
    let message = Message::new(b"payload").key(b"key");
    let message = message.properties(&PROPERTIES).event_time_ms(EVENT_TIME_MS);
    let receipt = topic
        .producer()
        .open()
        .unwrap()
        .send_message(message)
        .unwrap();
    receipt.wait().unwrap();
    engine.shutdown(TIMEOUT);

    let it = Fixture::open(data);
    let mut writer = it.writer("t");
    writer.send("a=1 b=1 a=2 c=1 b= d=1,a=3,c=2,e=1,d=2,c=");
    it.compact("t");
    // Enough to move the view out of the log.
    for _ in 0..100 {
        writer.send(&format!("filler={}", "x".repeat(90_000)));
    }
    writer.send("filler= f=1,f=2");
    it.compact("t");
    writer.send("a=4");
    it.update("PUT", "waiting", "");
    it.update("POST", "waiting/compactionThreshold", "1000000");
    it.update("PUT", "limited/subscription/s", "");
    let properties = r#"{"team":"<ü>"}"#;
    it.update("PUT", "limited/subscription/s/properties", properties);
    for (kind, quota) in quotas().as_object().unwrap() {
        let path = format!("limited/backlogQuota?backlogQuotaType={kind}");
        it.update("POST", &path, &quota.to_string());
    }
    it.kill()
}

#[test]
fn views_properties_and_quotas_open_whole() {
    let mut data = unpack_from("72dcd2d", "compacted");
    assert!(packs(data.path(), 0) + packs(data.path(), 1) > 0);
    // The second pass reads whatever the first one migrated.
    for _ in 0..2 {
        let it = Fixture::open(data);
        assert_eq!(it.view("t"), ["a=3", "e=1", "d=2", "f=2", "a=4"]);
        assert_eq!(it.get("waiting/compactionThreshold"), 1_000_000);
        assert_eq!(it.get("limited/backlogQuotaMap"), quotas());
        let properties = it.get("limited/subscription/s/properties");
        assert_eq!(properties, json!({ "team": "<ü>" }));
        data = it.kill();
    }

    // A view that has not had a job goes with its threshold.
    let it = Fixture::open(data);
    assert_eq!(it.get("waiting/subscriptions"), json!(["__compaction"]));
    it.update("DELETE", "waiting/compactionThreshold", "");
    assert_eq!(it.get("waiting/subscriptions"), json!([]));
}

#[test]
fn message_attributes_open_whole() {
    let data = unpack_from("72dcd2d", "compacted");
    let engine = Engine::builder(data.path()).segment_bytes(2 << 20);
    let engine = engine.open().unwrap();
    let topic = engine.topic("attributes").open().unwrap();
    let received = topic.subscribe("s").open().unwrap().recv_message().unwrap();
    let message = received.message();
    assert_eq!(message.payload, b"payload");
    assert_eq!(message.key, Some(&b"key"[..]));
    assert_eq!(message.event_time_ms, EVENT_TIME_MS);
    assert_eq!(Vec::from_iter(message.properties.iter()), PROPERTIES);
}
