//! The records of `server.redb` that were added after 19aa724.

use std::path::Path;

use pelton_testkit::Client;
use pelton_wire::commands::SubType;
use serde_json::{Value, json};

use super::{serve, unpack_from};

const TENANT: &str = "/admin/v2/tenants/acme";
const SHOP: &str = "/admin/v2/namespaces/acme/shop";
const TOPICS: &str = "/admin/v2/persistent/acme/shop";
const SCHEMA: &str = "/admin/v2/schemas/acme/shop/t/schema";

/// Paths, and the values that were posted to them.
fn policies() -> [(String, Value); 9] {
    let rate = |messages: i32, bytes: i32| json!({ "publishThrottlingRateInMsg": messages, "publishThrottlingRateInByte": bytes });
    let inactive = |mode: &str, seconds: i32| json!({ "inactiveTopicDeleteMode": mode, "maxInactiveDurationSeconds": seconds, "deleteWhileInactive": true });
    let creation =
        json!({ "allowAutoTopicCreation": false, "topicType": null, "defaultNumPartitions": null });
    [
        (SHOP, "publishRate", rate(100, -1)),
        (SHOP, "maxProducersPerTopic", json!(5)),
        (
            SHOP,
            "inactiveTopicPolicies",
            inactive("delete_when_no_subscriptions", 3_600),
        ),
        (SHOP, "subscriptionExpirationTime", json!(60)),
        (
            SHOP,
            "schemaCompatibilityStrategy",
            json!("ALWAYS_INCOMPATIBLE"),
        ),
        (SHOP, "autoTopicCreation", creation),
        (TOPICS, "t/publishRate", rate(-1, 4_096)),
        (TOPICS, "t/maxProducers", json!(1)),
        (
            TOPICS,
            "p/inactiveTopicPolicies",
            inactive("delete_when_subscriptions_caught_up", 7_200),
        ),
    ]
    .map(|(scope, name, value)| (format!("{scope}/{name}"), value))
}

pub(super) fn write(data: &Path) {
    let server = serve(data);
    let put = |path: &str, body| server.update("PUT", path, body);
    put(TENANT, r#"{"adminRoles":["boss"]}"#);
    put(SHOP, "");
    put("/admin/v2/namespaces/acme/empty", "");
    put(&format!("{TOPICS}/t"), r#"{"owner":"sales"}"#);
    put(
        &format!("{TOPICS}/p/partitions"),
        r#"{"partitions":2,"properties":{"tier":"1"}}"#,
    );
    put(&format!("{TOPICS}/t/subscription/s"), "");
    server.post(
        &format!("{SHOP}/permissions/app"),
        r#"["produce","functions","sources","sinks","packages"]"#,
    );
    server.post(&format!("{TOPICS}/t/permissions/clerk"), r#"["consume"]"#);
    assert_eq!(server.http("POST", SCHEMA, r#"{"type":"STRING"}"#).0, 200);
    for (path, value) in policies() {
        server.post(&path, &value.to_string());
    }
    server.stop();
}

#[test]
fn tenants_policies_permissions_and_properties_open_whole() {
    let data = unpack_from("admin", "admin");
    let server = serve(data.path());
    let tenant = json!({ "adminRoles": ["boss"], "allowedClusters": ["pelton"] });
    assert_eq!(server.get(TENANT), tenant);
    let namespaces = server.get("/admin/v2/namespaces/acme");
    assert_eq!(namespaces, json!(["acme/empty", "acme/shop"]));
    for (path, value) in policies() {
        assert_eq!(server.get(&path), value, "{path}");
    }
    let of = |path| server.get(&format!("{TOPICS}/{path}"));
    let app = ["produce", "functions", "sources", "sinks", "packages"];
    assert_eq!(
        of("t/permissions"),
        json!({ "app": app, "clerk": ["consume"] })
    );
    assert_eq!(of("t/properties"), json!({ "owner": "sales" }));
    assert_eq!(
        of("p/partitions"),
        json!({ "partitions": 2, "properties": { "tier": "1" } })
    );
    assert_eq!(of("t/subscriptions"), json!(["s"]));

    assert_eq!(server.http("POST", SCHEMA, r#"{"type":"INT8"}"#).0, 409);
    let mut client = Client::connected(&server);
    assert_eq!(client.produce("acme/shop/t", 1, "a"), Ok(()));
    assert!(
        client
            .produce("acme/shop/t", 2, "b")
            .unwrap_err()
            .contains("max producers")
    );
    let created = client.subscribe("acme/shop/new", "s", SubType::Shared, 3);
    assert!(created.unwrap_err().contains("autoTopicCreation"));
}
