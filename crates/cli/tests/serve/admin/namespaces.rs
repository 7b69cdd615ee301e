//! Tenants, namespaces and the rights that come with them.

use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton_testkit::{Client, Request, Server, binary};
use pelton_wire::commands::{Connect, SubType};
use serde_json::json;

use super::fixture::{Fixture, NAMESPACE};

const TENANT: &str = "/admin/v2/tenants/acme";
const ACME: &str = "/admin/v2/namespaces/acme";

#[test]
fn names_in_use_exist_without_being_created() {
    let it = Fixture::start();
    it.expect(404, &format!("GET {ACME}/a"));
    it.subscribe("acme/a/t");
    it.run(&format!("POST {ACME}/b/messageTTL 5"));
    it.run(&format!(
        r#"POST {ACME}/c/permissions/r ["admin","consume"]"#
    ));
    assert_eq!(it.get(ACME), json!(["acme/a", "acme/b", "acme/c"]));
    for path in [TENANT, &format!("{ACME}/a"), NAMESPACE] {
        it.expect(409, &format!("PUT {path}"));
    }
    assert_eq!(it.get(&format!("{ACME}/b"))["message_ttl_in_seconds"], 5);
    let auth = it.get(&format!("{ACME}/c"))["auth_policies"].take();
    assert_eq!(auth["namespace_auth"], json!({ "r": ["consume"] }));
    let error = it.expect(409, &format!("DELETE {ACME}/a"));
    assert!(error.to_string().contains("force=true"), "{error}");
    it.expect(412, &format!("DELETE {NAMESPACE}"));
}

#[test]
fn a_deleted_namespace_leaves_nothing() {
    let it = Fixture::start();
    let schema = "/admin/v2/schemas/acme/a/t/schema";
    it.run(&format!("PUT {TENANT}"));
    for name in ["a", "ab"] {
        it.run(&format!(
            r#"PUT {ACME}/{name} {{"message_ttl_in_seconds":5}}"#
        ));
        it.run(&format!(r#"POST {ACME}/{name}/permissions/r ["consume"]"#));
    }
    it.expect(200, &format!(r#"POST {schema} {{"type":"STRING"}}"#));
    it.run(&format!("DELETE {ACME}/a"));
    let it = it.restart(&[]);
    it.expect(404, &format!("DELETE {ACME}/a"));
    it.expect(404, &format!("GET {schema}"));
    assert!(it.get(&format!("{ACME}/a/messageTTL")).is_null());
    assert_eq!(it.get(&format!("{ACME}/a/permissions")), json!({}));
    assert_eq!(it.get(&format!("{ACME}/ab/messageTTL")), 5);
    assert_eq!(it.get(ACME), json!(["acme/ab"]));
}

#[test]
fn forced_deletion_closes_clients_and_spares_other_namespaces() {
    let it = Fixture::start();
    for topic in ["t", "acme/ab/t", "acme/c/t", "public/other/t"] {
        it.subscribe(topic);
    }
    it.run("PUT /admin/v2/persistent/acme/a/p/partitions 2");
    it.run("PUT /admin/v2/non-persistent/acme/a/n");
    it.run(&format!("POST {ACME}/a/messageTTL 5"));
    let mut client = it.consumer("acme/a/t");
    client.produce("acme/a/p-partition-1", 1, "p").unwrap();
    it.run(&format!("DELETE {ACME}/a?force=true"));
    assert_eq!(it.get(ACME), json!(["acme/ab", "acme/c"]));
    it.expect(404, &format!("DELETE {ACME}/a?force=true"));

    it.expect(412, &format!("DELETE {NAMESPACE}?force=true"));
    it.expect(412, "DELETE /admin/v2/tenants/public?force=true");
    it.expect(409, &format!("DELETE {TENANT}"));
    it.run(&format!("DELETE {TENANT}?force=true"));
    let it = it.restart(&[]);
    assert_eq!(it.get("/admin/v2/tenants"), json!(["public"]));
    for namespace in ["default", "other"] {
        let path = format!("/admin/v2/persistent/public/{namespace}/t/subscriptions");
        assert_eq!(it.get(&path), json!(["s"]));
    }
}

#[test]
fn what_would_not_be_enforced_is_refused() {
    let it = Fixture::start();
    it.run("PUT t/partitions 1");
    let create = "PUT /admin/v2/namespaces/public/new";
    for (request, cause) in [
        (
            &format!(r#"{create} {{"encryption_required":true}}"#)[..],
            "encryption_required",
        ),
        (
            &format!(r#"{create} {{"offload_threshold":1}}"#),
            "offload_threshold",
        ),
        (
            &format!(r#"{create} {{"is_allow_auto_update_schema":"no"}}"#),
            "isAllowAutoUpdateSchema",
        ),
        (
            &format!(r#"{create} {{"replication_clusters":["west"]}}"#),
            "west",
        ),
        (
            &format!(r#"{create} {{"message_ttl_in_seconds":"x"}}"#),
            "messageTTL",
        ),
        (
            &format!(r#"{create} {{"auth_policies":{{"namespace_auth":{{"r":["produce"]}}}}}}"#),
            "auth_policies",
        ),
        (&format!("{create} []"), "invalid namespace policies"),
        ("PUT /admin/v2/tenants/a%2Fb", "tenant name"),
        (
            &format!(r#"PUT {TENANT} {{"adminRoles":"r"}}"#),
            "invalid tenant",
        ),
        (
            &format!(r#"PUT {NAMESPACE}/schemaCompatibilityStrategy "SOME""#),
            "SOME",
        ),
        (
            r#"PUT t-partition-0/schemaCompatibilityStrategy "FULL""#,
            "whole topic",
        ),
        (
            r#"POST t/autoTopicCreation {"allowAutoTopicCreation":false}"#,
            "namespace",
        ),
        (
            &format!(
                r#"POST {NAMESPACE}/autoTopicCreation {{"allowAutoTopicCreation":true,"topicType":"partitioned"}}"#
            ),
            "defaultNumPartitions",
        ),
        ("POST t/maxTopicsPerNamespace 1", "on a namespace"),
        ("POST t/isAllowAutoUpdateSchema false", "on a namespace"),
        (
            "POST t-partition-0/schemaValidationEnforced true",
            "whole topic",
        ),
        (
            r#"POST t/subscribeRate {"subscribeThrottlingRatePerConsumer":1,"ratePeriodInSecond":0}"#,
            "ratePeriodInSecond",
        ),
        ("POST t/maxProducers -1", "0 (no limit)"),
        ("POST t/subscriptionExpirationTime -1", "0 (never)"),
        (r#"POST t/publishRate {"messages":1}"#, "messages"),
        (
            r#"POST t/inactiveTopicPolicies {"deleteWhileInactive":true}"#,
            "maxInactiveDurationSeconds",
        ),
        (
            r#"POST t/inactiveTopicPolicies {"deleteWhileInactive":true,"maxInactiveDurationSeconds":-1}"#,
            "negative",
        ),
        (r#"POST t/permissions/r ["admin"]"#, "only on a namespace"),
    ] {
        let reason = it.expect(412, request).to_string();
        assert!(reason.contains(cause), "{request}: {reason}");
    }
    assert_eq!(
        it.get("/admin/v2/namespaces/public"),
        json!(["public/default"])
    );
    assert_eq!(it.get("/admin/v2/tenants"), json!(["public"]));
}

#[test]
fn auto_creation_overrides_the_default_partitions() {
    let server = Server::start(&["--default-partitions=3"]);
    let topics = "/admin/v2/persistent/public/default";
    server.update("PUT", &format!("{topics}/a/subscription/s"), "");
    let policy = r#"{"allowAutoTopicCreation":true,"topicType":"non-partitioned"}"#;
    server.post(&format!("{NAMESPACE}/autoTopicCreation"), policy);
    server.update("PUT", &format!("{topics}/b/subscription/s"), "");
    for (topic, count) in [("a", 3), ("b", 0)] {
        let path = format!("{topics}/{topic}");
        assert_eq!(
            server.get(&format!("{path}/partitions"))["partitions"],
            count
        );
        assert_eq!(server.get(&format!("{path}/subscriptions")), json!(["s"]));
    }
}

#[test]
fn tenants_and_namespaces_survive_a_backup_and_a_repair() {
    let dir = tempfile::tempdir().unwrap();
    let serve = |name| {
        Server::start(&[
            "--shards=1",
            &format!("--data={}", dir.path().join(name).display()),
        ])
    };
    let run = |arguments: &[&str]| {
        let mut command = Command::new(binary());
        let output = command
            .args(arguments)
            .current_dir(dir.path())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let server = serve("data");
    server.update("PUT", TENANT, r#"{"adminRoles":["boss"]}"#);
    server.update("PUT", &format!("{ACME}/a"), "");
    run(&[
        "backup",
        "copy",
        &format!("--url=http://{}", server.address_of("http")),
    ]);
    std::fs::write(dir.path().join("copy/meta.redb"), "damaged").unwrap();
    run(&["log", "repair", "copy"]);
    let copy = serve("copy");
    assert_eq!(copy.get(TENANT)["adminRoles"], json!(["boss"]));
    assert_eq!(copy.get(ACME), json!(["acme/a"]));
}

/// A server with the superuser `root` and the roles `boss` and `user`.
struct Secured(Server);

impl Secured {
    fn start(dir: &Path) -> Secured {
        let users = dir.join("users");
        let hash = bcrypt::hash("secret", 4).unwrap();
        std::fs::write(&users, format!("root:{hash}\nboss:{hash}\nuser:{hash}\n")).unwrap();
        let users = format!("--password-file={}", users.display());
        Secured(Server::start(&[&users, "--superuser-roles=root"]))
    }

    #[track_caller]
    fn expect(&self, role: &str, status: u16, request: &str) -> String {
        let (method, rest) = request.split_once(' ').unwrap();
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let header = format!("Basic {}", STANDARD.encode(format!("{role}:secret")));
        let response = self.0.send(
            Request::new(method, path)
                .header("authorization", &header)
                .body(body),
        );
        assert_eq!(response.status, status, "{role}: {request}");
        response.text()
    }

    /// Returns whether a role may produce to a topic, and whether it may consume from it.
    fn access(&self, role: &str, topic: &str) -> [bool; 2] {
        let mut client = Client::raw(&self.0);
        client.send(Connect {
            protocol_version: Some(20),
            auth_method_name: Some("basic"),
            auth_data: Some(pelton_wire::Secret(format!("{role}:secret").as_bytes())),
            ..Connect::default()
        });
        client.expect("CONNECTED", |it| {
            matches!(it, pelton_wire::Command::Connected(_)).then_some(())
        });
        let results = [
            client.produce(topic, 1, ""),
            client.subscribe(topic, "s", SubType::Shared, 2),
        ];
        results.map(|result| {
            result
                .inspect_err(|it| assert!(it.starts_with("Authorization"), "{it}"))
                .is_ok()
        })
    }
}

#[test]
fn admin_roles_have_every_right_in_their_tenant_only() {
    let dir = tempfile::tempdir().unwrap();
    let it = Secured::start(dir.path());
    it.expect(
        "root",
        204,
        &format!(r#"PUT {TENANT} {{"adminRoles":["boss"]}}"#),
    );
    assert_eq!(
        it.expect("boss", 200, "GET /admin/v2/tenants"),
        r#"["acme","public"]"#
    );
    it.expect("boss", 204, &format!("PUT {ACME}/a"));
    assert_eq!(
        it.expect("user", 200, "GET /admin/v2/tenants"),
        r#"["public"]"#
    );
    it.expect("user", 403, &format!("GET {TENANT}"));
    it.expect(
        "boss",
        204,
        &format!(r#"POST {ACME}/a/permissions/user ["admin"]"#),
    );
    it.expect("user", 200, &format!("GET {ACME}/a"));
    it.expect("user", 403, &format!("DELETE {ACME}/a"));
    it.expect("user", 403, &format!("PUT {ACME}/b"));
    it.expect("boss", 403, "PUT /admin/v2/namespaces/public/b");
    it.expect("boss", 403, &format!("POST {TENANT} {{}}"));
    assert_eq!(it.access("boss", "acme/a/t"), [true, true]);
    assert_eq!(it.access("boss", "acme2/a/t"), [false, false]);
    it.expect("root", 204, &format!("POST {TENANT} {{}}"));
    assert_eq!(it.access("boss", "acme/a/t"), [false, false]);
}

#[test]
fn the_rights_for_functions_are_stored_and_allow_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let it = Secured::start(dir.path());
    let rights = r#"["functions","sources","sinks","packages"]"#;
    it.expect(
        "root",
        204,
        &format!("POST {NAMESPACE}/permissions/user {rights}"),
    );
    let stored = it.expect("root", 200, &format!("GET {NAMESPACE}/permissions"));
    assert_eq!(stored, format!(r#"{{"user":{rights}}}"#));
    assert_eq!(it.access("user", "t"), [false, false]);
    it.expect("user", 403, &format!("GET {NAMESPACE}/topics"));
    it.expect("user", 403, "GET /admin/v2/broker-stats/topics");
}

#[test]
fn a_topic_permission_covers_its_partitions_and_ends_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let it = Secured::start(dir.path());
    let topics = "/admin/v2/persistent/public/default";
    for (create, topic, right, access) in [
        ("p/partitions", "p-partition-1", "produce", [true, false]),
        ("t", "t", "consume", [false, true]),
    ] {
        let grant = format!(
            r#"POST {topics}/{}/permissions/user ["{right}"]"#,
            &create[..1]
        );
        it.expect("root", 404, &grant);
        it.expect("root", 204, &format!("PUT {topics}/{create} 2"));
        it.expect("user", 403, &grant);
        it.expect("root", 204, &grant);
        assert_eq!(it.access("user", topic), access);
        assert_eq!(it.access("user", "other"), [false, false]);
        assert_eq!(it.access("boss", topic), [false, false]);
        it.expect("root", 204, &format!("DELETE {topics}/{create}?force=true"));
        it.expect("root", 204, &format!("PUT {topics}/{create} 2"));
        assert_eq!(it.access("user", topic), [false, false]);
    }
}

#[test]
fn a_grant_that_outlives_its_topic_can_be_revoked() {
    let it = Fixture::start();
    let topic = "/admin/v2/non-persistent/public/default/t";
    it.run(&format!("PUT {topic}"));
    it.run(&format!(r#"POST {topic}/permissions/r ["produce"]"#));
    let it = it.restart(&[]);
    let grants = format!("{topic}/permissions");
    assert_eq!(it.get(&grants), json!({"r": ["produce"]}));
    it.run(&format!("DELETE {grants}/r"));
}

#[test]
fn long_operations_of_several_namespaces_each_reach_all_their_topics() {
    let server = Server::start(&[]);
    let address = server.address_of("http");
    let topic = |name| format!("/admin/v2/persistent/acme/{name}/t");
    let at_once = |method, path: &dyn Fn(u32) -> String| {
        std::thread::scope(|scope| {
            for name in 70..73 {
                let (path, body) = (path(name), name.to_string());
                scope.spawn(move || {
                    let response = Request::new(method, &path).body(&body).send(address);
                    assert_eq!(response.status, 204, "{}", response.text());
                });
            }
        });
    };
    at_once("PUT", &|it| format!("{}/partitions", topic(it)));
    at_once("POST", &|it| format!("{ACME}/{it}/messageTTL"));
    for name in 70..73 {
        for index in 0..name {
            let path = format!("{}-partition-{index}/messageTTL?applied=true", topic(name));
            assert_eq!(server.get(&path), name);
        }
    }
    at_once("DELETE", &|it| format!("{}/partitions", topic(it)));
    for name in 70..73 {
        assert_eq!(server.get(&format!("{ACME}/{name}/topics")), json!([]));
    }
}

#[test]
fn a_policy_reaches_a_topic_that_is_only_named_like_a_partition() {
    let (mut it, topic) = (Fixture::start(), "/admin/v2/persistent/acme/a/t");
    it.run(&format!("PUT {topic}-partition-7"));
    it.run(&format!("PUT {topic}/partitions 2"));
    for seconds in [5, 6] {
        it.run(&format!("POST {topic}/messageTTL {seconds}"));
        assert_eq!(
            it.get(&format!("{topic}-partition-7/messageTTL?applied=true")),
            seconds
        );
        it = it.restart(&[]);
    }
}

#[test]
fn unknown_fields_of_a_tenant_are_ignored() {
    let it = Fixture::start();
    it.run(&format!(
        r#"PUT {TENANT} {{"adminRoles":["r"],"newField":1}}"#
    ));
    assert_eq!(it.get(TENANT)["adminRoles"][0], "r");
}
