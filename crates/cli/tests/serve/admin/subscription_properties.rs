//! The properties of subscriptions, consumers and producers.

use pelton_testkit::Client;
use pelton_wire::commands::{Producer, SubType, Subscribe};
use pelton_wire::{KeyValue, Values};
use serde_json::json;

use super::fixture::Fixture;

fn pair<'a>(key: &'a str, value: &'a str) -> [KeyValue<'a>; 1] {
    let key = key.as_bytes();
    let value = value.as_bytes();
    [KeyValue { key, value }]
}

fn subscribe(
    it: &Fixture,
    own: &[KeyValue<'_>],
    shared: &[KeyValue<'_>],
) -> Result<Client, String> {
    let mut client = it.client();
    client.send(Subscribe {
        topic: "t",
        subscription: "s",
        sub_type: SubType::Shared,
        metadata: Values::new(own),
        subscription_properties: Values::new(shared),
        ..Subscribe::default()
    });
    client.response(0).map(|()| client)
}

#[test]
fn a_subscription_keeps_its_first_properties_until_they_are_replaced() {
    const PATH: &str = "t/subscription/s/properties";
    let it = Fixture::start();
    subscribe(&it, &[], &pair("team", "<ü>")).unwrap();
    subscribe(&it, &[], &pair("team", "other")).unwrap();
    // Any other change rewrites the topic's record.
    it.run("PUT t/subscription/other");
    let it = it.restart(&[]);
    assert_eq!(it.get(PATH), json!({ "team": "<ü>" }));
    it.run(&format!(r#"PUT {PATH} {{"a":"b"}}"#));
    it.run("PUT t/unload");
    let it = it.restart(&[]);
    let stats = &it.get("t/stats")["subscriptions"];
    assert_eq!(stats["s"]["subscriptionProperties"], json!({ "a": "b" }));
    assert_eq!(stats["other"]["subscriptionProperties"], json!({}));
    it.run(&format!("PUT {PATH} {{}}"));
    assert_eq!(it.get(PATH), json!({}));
}

#[test]
fn properties_reach_every_partition_and_their_sum() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    it.run(r#"PUT p/subscription/s {"ledgerId":-1,"entryId":-1,"properties":{"a":"b"}}"#);
    assert_eq!(it.get("p/subscription/s/properties"), json!({ "a": "b" }));
    // The sum of the statistics omits fields with such names.
    let new = json!({ "shard": "1", "startPosition": "2" });
    it.run(&format!("PUT p/subscription/s/properties {new}"));
    assert_eq!(it.get("p-partition-1/subscription/s/properties"), new);
    let stats = it.get("p/partitioned-stats");
    assert_eq!(stats["subscriptions"]["s"]["subscriptionProperties"], new);
}

#[test]
fn statistics_show_the_properties_of_clients() {
    let it = Fixture::start();
    let mut client = subscribe(&it, &pair("role", "in"), &[]).unwrap();
    client.send(Producer {
        topic: "t",
        metadata: Values::new(&pair("role", "out")),
        ..Producer::default()
    });
    assert_eq!(client.response(0), Ok(()));
    let stats = it.get("t/stats");
    assert_eq!(stats["publishers"][0]["metadata"], json!({ "role": "out" }));
    let consumer = &stats["subscriptions"]["s"]["consumers"][0];
    assert_eq!(consumer["metadata"], json!({ "role": "in" }));
}

#[test]
fn a_client_with_too_many_properties_is_served_without_them() {
    let it = Fixture::start();
    let too_large = "x".repeat(16 << 10);
    let _client = subscribe(&it, &pair("k", &too_large), &pair("k", &too_large)).unwrap();
    assert_eq!(it.get("t/subscription/s/properties"), json!({}));
    let stats = it.get("t/stats");
    assert_eq!(
        stats["subscriptions"]["s"]["consumers"][0]["metadata"],
        json!({})
    );
}

#[test]
fn invalid_properties_are_refused_and_change_nothing() {
    let it = Fixture::start();
    let largest = "x".repeat((16 << 10) - 1);
    subscribe(&it, &[], &pair("k", &largest)).unwrap();
    let many = serde_json::Map::from_iter((0..129).map(|n| (n.to_string(), json!(""))));
    for body in [json!({ "a": 1 }), json!([]), json!(many)] {
        it.expect(412, &format!("PUT t/subscription/s/properties {body}"));
        let position = json!({ "ledgerId": -1, "entryId": -1, "properties": body });
        it.expect(412, &format!("PUT t/subscription/new {position}"));
    }
    it.expect(404, "GET t/subscription/new/properties");
    it.expect(404, "PUT t/subscription/new/properties {}");
    let it = it.restart(&[]);
    assert_eq!(it.get("t/subscription/s/properties")["k"], largest);
}

#[test]
fn a_subscription_with_only_properties_starts_at_the_end() {
    let it = Fixture::start();
    it.run("PUT t/subscription/keeps");
    it.publish("t", 2);
    it.expect(
        412,
        r#"PUT t/subscription/s {"entryId":0,"properties":{"x":"1"}}"#,
    );
    it.run(r#"PUT t/subscription/s {"properties":{"x":"1"}}"#);
    assert_eq!(it.get("t/subscription/s/properties"), json!({ "x": "1" }));
    assert_eq!(it.backlog("t"), 0);
    it.expect(
        412,
        r#"POST t/subscription/keeps/resetcursor {"properties":{}}"#,
    );
}
