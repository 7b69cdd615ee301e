//! `--cluster-name` and `--require-namespaces`.

use pelton_testkit::binary;
use pelton_wire::ServerError;
use pelton_wire::commands::{Command, PartitionedMetadata, SubType};
use serde_json::json;

use super::fixture::{Fixture, NAMESPACE};

const TENANT: &str = "/admin/v2/tenants/acme";
const ACME: &str = "/admin/v2/namespaces/acme";

#[test]
fn the_cluster_has_its_name_everywhere() {
    let it = Fixture::start();
    it.run(&format!("PUT {TENANT}"));
    it.subscribe("t");
    it.run(&format!("POST {NAMESPACE}/publishRate {{}}"));
    assert_eq!(it.get(TENANT)["allowedClusters"], json!(["pelton"]));

    let it = it.restart_with(&["--cluster-name=west"]);
    assert_eq!(it.get("/admin/v2/clusters"), json!(["west"]));
    for list in ["clusters", "brokers"] {
        let own = it.get(&format!("/admin/v2/{list}/west"));
        assert_eq!(it.get(&format!("/admin/v2/{list}/standalone")), own);
        it.expect(404, &format!("GET /admin/v2/{list}/pelton"));
    }
    let tenant = it.get(TENANT);
    assert_eq!(tenant["allowedClusters"], json!(["west"]));
    it.run(&format!("POST {TENANT} {tenant}"));
    it.expect(
        412,
        &format!(r#"POST {TENANT} {{"allowedClusters":["pelton"]}}"#),
    );
    let document = it.get(NAMESPACE);
    assert_eq!(document["replication_clusters"], json!(["west"]));
    assert!(document["publishMaxMessageRate"]["west"].is_object());
    it.run(&format!("PUT {ACME}/copy {document}"));
    let (_, metrics) = it.server.http("GET", "/metrics", "");
    assert!(metrics.contains(r#"pulsar_topics_count{cluster="west"} 1"#));
    assert!(metrics.contains(r#"{cluster="west",namespace="public/default""#));
    assert!(!metrics.contains(r#"cluster="pelton""#));
}

#[test]
fn an_unusable_cluster_name_is_a_usage_error() {
    for name in ["", "a/b", "a\"", "health", ".."] {
        let mut command = std::process::Command::new(binary());
        command.args(["serve", "--print-config", "--cluster-name", name]);
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{name}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("--cluster-name"));
    }
}

#[test]
fn required_namespaces_must_be_created_unless_they_are_in_use() {
    let it = Fixture::start();
    it.subscribe("old/ns/t");
    let it = it.restart_with(&["--require-namespaces"]);
    for topic in ["t", "old/ns/t", "old/ns/new"] {
        it.publish(topic, 1);
    }
    let is_refused = || {
        let mut client = it.client();
        let topic = "acme/a/t";
        let producer = client.produce(topic, 1, "p");
        for error in [producer, client.subscribe(topic, "s", SubType::Shared, 2)] {
            assert!(
                error
                    .unwrap_err()
                    .starts_with("TopicNotFound: no namespace \"acme/a\"")
            );
        }
        client.send(PartitionedMetadata {
            topic,
            ..Default::default()
        });
        let error = client.expect("metadata", |command| match command {
            Command::PartitionedMetadataResponse(it) => Some(it.error),
            _ => None,
        });
        assert_eq!(error, Some(ServerError::TopicNotFound));
        for request in [
            "PUT /admin/v2/persistent/acme/a/t",
            "PUT /admin/v2/persistent/acme/a/t/partitions 2",
            "PUT /admin/v2/persistent/acme/a/t/subscription/s",
            "GET /admin/v2/persistent/acme/a",
            r#"POST /admin/v2/schemas/acme/a/t/schema {"type":"STRING"}"#,
            &format!("POST {ACME}/a/messageTTL 5"),
            &format!(r#"POST {ACME}/a/permissions/r ["consume"]"#),
            &format!("GET {ACME}/a"),
        ] {
            let reason = it.expect(404, request).to_string();
            assert!(reason.contains("no namespace"), "{request}: {reason}");
        }
    };
    is_refused();
    it.expect(404, &format!("PUT {ACME}/a"));
    it.run(&format!("PUT {TENANT}"));
    it.run(&format!("PUT {ACME}/a"));
    it.publish("acme/a/t", 1);
    it.run(&format!("DELETE {ACME}/a?force=true"));
    is_refused();
    it.run("DELETE /admin/v2/tenants/old?force=true");
    assert!(it.client().produce("old/ns/t", 1, "p").is_err());
}
