//! The admin API over HTTP.

mod backlog;
mod capabilities;
mod cluster;
mod contract;
mod expiry;
mod fixture;
mod lifecycle;
mod limits;
mod messages;
mod names;
mod namespaces;
mod partitioned;
mod producers;
mod properties;
mod quotas;
mod refusals;
mod schema_policies;
mod schemas;
mod stats;
mod subscription_properties;

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use pelton_testkit::{Request, Server, binary, serve};
use serde_json::{Value, json};

const TOPIC: &str = "/admin/v2/persistent/public/default/orders";

fn start(data: &Path) -> Server {
    Server::run(serve(&[binary()], data).arg("--shards=2"))
}

fn explain(server: &Server, args: &[&str]) -> (Option<i32>, String) {
    let url = format!("http://{}", server.address_of("http"));
    let out = Command::new(binary())
        .args(["explain", "--url", &url])
        .args(args)
        .output()
        .unwrap();
    let text = [out.stdout, out.stderr].concat();
    (out.status.code(), String::from_utf8(text).unwrap())
}

#[test]
fn topics_and_subscriptions_are_created_listed_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    assert_eq!(
        server.http("GET", "/metrics", "").0,
        200,
        "before the first topic"
    );
    server.expect(404, "GET", &format!("{TOPIC}/stats"), "");
    server.expect(204, "PUT", TOPIC, "");
    server.expect(409, "PUT", TOPIC, "");
    let of = |name: &str| format!("{TOPIC}/subscription/{name}");
    server.expect(204, "PUT", &of("a"), "\"earliest\"");
    server.expect(409, "PUT", &of("a"), "");
    server.expect(204, "PUT", &of("b%20c"), r#"{"ledgerId":0,"entryId":0}"#);
    server.expect(412, "PUT", &of("d"), "\"somewhere\"");
    server.expect(412, "PUT", &of("d"), r#"{"ledgerId":-5,"entryId":0}"#);
    let names = server.expect(200, "GET", &format!("{TOPIC}/subscriptions"), "");
    assert_eq!(names, json!(["a", "b c"]));

    let stats = server.expect(200, "GET", &format!("{TOPIC}/stats"), "");
    let sub = &stats["subscriptions"]["a"];
    assert_eq!(
        (&sub["msgBacklog"], &sub["isDurable"]),
        (&json!(0), &json!(true))
    );
    assert_eq!(sub["pelton"]["reasons"][0]["kind"], "no_consumer");
    let (_, page) = server.http("GET", "/metrics", "");
    let line = "pulsar_subscription_back_log{cluster=\"pelton\",namespace=\"public/default\",\
                topic=\"persistent://public/default/orders\",subscription=\"a\"} 0\n";
    assert!(page.contains(line), "{page}");
    assert!(page.contains("pulsar_topics_count{cluster=\"pelton\"} 1\n"));
    assert!(page.contains("pelton_turns_total{shard=\"1\"}"));

    let listed = json!(["persistent://public/default/orders"]);
    for path in [
        "/admin/v2/namespaces/public/default/topics",
        "/admin/v2/persistent/public/default",
    ] {
        assert_eq!(server.expect(200, "GET", path, ""), listed);
    }
    let none = "/admin/v2/non-persistent/public/default";
    assert_eq!(server.expect(200, "GET", none, ""), json!([]));
    assert_eq!(
        server.expect(200, "GET", "/admin/v2/namespaces/public", ""),
        json!(["public/default"])
    );
    let found = server.expect(
        200,
        "GET",
        "/lookup/v2/topic/persistent/public/default/orders",
        "",
    );
    assert!(
        found["brokerUrl"]
            .as_str()
            .unwrap()
            .starts_with("pulsar://127.0.0.1:")
    );

    server.expect(204, "POST", &format!("{}/skip_all", of("a")), "");
    server.expect(204, "POST", &format!("{}/skip/3", of("a")), "");
    server.expect(412, "POST", &format!("{}/skip/-3", of("a")), "");
    server.expect(204, "POST", &format!("{}/expireMessages/60", of("a")), "");
    server.expect(
        204,
        "POST",
        &format!("{}/resetcursor", of("a")),
        "\"latest\"",
    );
    server.expect(
        204,
        "POST",
        &format!("{}/resetcursor/1700000000000", of("a")),
        "",
    );
    server.expect(404, "POST", &format!("{}/skip_all", of("z")), "");
    server.expect(404, "POST", &format!("{}/shake", of("a")), "");
    server.expect(204, "DELETE", &of("a"), "");
    server.expect(404, "DELETE", &of("a"), "");
    server.expect(204, "DELETE", TOPIC, "{}");
    server.expect(404, "DELETE", TOPIC, "");
    server.stop();
}

#[test]
fn topic_policies_override_namespace_policies_across_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    let of_all = |name: &str| format!("/admin/v2/namespaces/public/default/{name}");
    let applied = |server: &Server, topic: &str, name: &str| {
        server.expect(200, "GET", &format!("{topic}/{name}?applied=true"), "")
    };
    let quota = json!({ "limitSize": 1000, "limitTime": -1, "policy": "producer_exception" });
    let retention = json!({ "retentionTimeInMinutes": 10, "retentionSizeInMB": 5 });
    let set = [
        ("retention", retention),
        ("backlogQuota", quota),
        ("messageTTL", json!(60)),
        ("maxUnackedMessagesPerConsumer", json!(70)),
        ("maxUnackedMessagesPerSubscription", json!(80)),
        ("dispatchRate", rate(100)),
        ("subscriptionDispatchRate", rate(10)),
    ];
    let later = format!("{TOPIC}2");
    let stranger = "/admin/v2/persistent/public/other/t";
    server.expect(204, "PUT", TOPIC, "");
    server.expect(204, "PUT", stranger, "");
    for (name, value) in &set {
        server.expect_unset(&of_all(name));
        server.expect(204, "POST", &of_all(name), &value.to_string());
        assert_eq!(&applied(&server, TOPIC, name), value);
        assert_ne!(&applied(&server, stranger, name), value);
    }
    server.expect(
        412,
        "POST",
        &of_all("retention"),
        r#"{"retentionSizeInMB":1}"#,
    );
    // A topic's value overrides the namespace's even if it equals the default.
    let own = format!("{TOPIC}/messageTTL");
    server.expect(204, "POST", &own, "0");
    server.stop();

    let server = start(dir.path());
    server.expect(204, "PUT", &later, "");
    for (name, value) in &set {
        assert_eq!(&server.expect(200, "GET", &of_all(name), ""), value);
        assert_eq!(&applied(&server, &later, name), value);
    }
    server.expect(204, "POST", &of_all("messageTTL"), "90");
    assert_eq!(applied(&server, TOPIC, "messageTTL"), 0);
    server.expect(204, "DELETE", &own, "");
    assert_eq!(applied(&server, TOPIC, "messageTTL"), 90);
    server.expect(204, "DELETE", &of_all("messageTTL"), "");
    assert_eq!(applied(&server, &later, "messageTTL"), 0);
    // Deleting a topic deletes its policies. Partitions inherit those of their parent.
    server.expect(204, "POST", &own, "5");
    server.expect(204, "DELETE", TOPIC, "");
    server.expect(204, "PUT", &format!("{TOPIC}/partitions"), "2");
    server.expect_unset(&own);
    server.expect(204, "POST", &own, "7");
    let partition = format!("{TOPIC}-partition-1");
    server.expect(204, "PUT", &partition, "");
    assert_eq!(applied(&server, &partition, "messageTTL"), 7);
    server.stop();
}

#[test]
fn policies_take_effect_and_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    let of = |name: &str| format!("{TOPIC}/{name}");
    server.expect(404, "GET", &of("retention"), "");
    server.expect(204, "PUT", TOPIC, "");
    let set = [
        (
            "retention",
            json!({ "retentionTimeInMinutes": 10, "retentionSizeInMB": 5 }),
        ),
        ("messageTTL", json!(60)),
        ("maxUnackedMessagesOnConsumer", json!(70)),
        ("maxUnackedMessagesOnSubscription", json!(80)),
        ("deduplicationEnabled", json!(true)),
        (
            "delayedDelivery",
            json!({ "active": false, "maxDeliveryDelayInMillis": 1000 }),
        ),
        (
            "backlogQuota",
            json!({ "limitSize": 1000, "limitTime": -1, "policy": "producer_exception" }),
        ),
        ("dispatchRate", rate(100)),
        ("subscriptionDispatchRate", rate(10)),
        ("autoSkipNonRecoverableData", json!(true)),
        (
            "deadLetter",
            json!({ "maxRedeliverCount": 3, "maxDeliveries": 0, "initialSubscription": "d" }),
        ),
    ];
    for (name, value) in &set {
        server.expect_unset(&of(name));
        server.expect(204, "POST", &of(name), &value.to_string());
    }
    server.expect(412, "POST", &of("retention"), "{\"days\":1}");
    server.expect(412, "POST", &of("messageTTL"), "-1");
    server.expect(412, "POST", &of("messageTTL"), "");
    server.expect(405, "PATCH", &of("messageTTL"), "1");
    server.expect(404, "POST", &of("colour"), "1");
    let unknown = server.expect(404, "POST", &of("deadLeter"), "{}");
    assert!(unknown.to_string().contains("deadLetter"), "{unknown}");
    for (name, bad) in [
        ("deadLetter", "null"),
        ("deadLetter", r#"{"topic":"another/namespace/t"}"#),
        ("deadLetter", r#"{"initialSubscription":""}"#),
        ("delayedDelivery", r#"{"activ":true}"#),
        ("redeliveryBackoff", r#"{"multiplier":0.5}"#),
        ("maxUnackedMessagesUnblockRatio", "1.5"),
        ("failoverRebalanceQuietMillis", "18446744073709551615"),
        (
            "subscriptionKeySharedConsistentHashingReplicaPoints",
            "10001",
        ),
    ] {
        let why = server.expect(412, "POST", &of(name), bad);
        assert!(why.to_string().contains(name), "{why}");
    }
    server.stop();

    let server = start(dir.path());
    for (name, value) in &set {
        assert_eq!(&server.expect(200, "GET", &of(name), ""), value, "{name}");
    }
    let all = server.expect(200, "GET", &of("policies"), "");
    assert_eq!(all, Value::from_iter(set.clone()));
    let in_force = server.expect(200, "GET", &of("policies?applied=true"), "");
    assert!(set.iter().all(|(name, value)| in_force[name] == *value));
    assert_eq!(in_force["deadlineAction"], "drop");
    let map = server.expect(200, "GET", &of("backlogQuotaMap"), "");
    assert_eq!(map["destination_storage"], set[6].1);
    server.expect(204, "POST", &of("messageTTL?messageTTL=90"), "");
    assert_eq!(server.expect(200, "GET", &of("messageTTL"), ""), json!(90));
    for (name, _) in &set {
        server.expect(204, "DELETE", &of(name), "");
        server.expect_unset(&of(name));
    }
    server.stop();
}

fn rate(messages: i64) -> Value {
    json!({
        "dispatchThrottlingRateInMsg": messages,
        "dispatchThrottlingRateInByte": -1,
        "ratePeriodInSecond": 1,
        "relativeToPublishRate": false,
    })
}

#[test]
fn a_topic_rate_applies_to_partitions_created_before_and_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    server.expect(204, "PUT", &format!("{TOPIC}/partitions"), "2");
    server.expect(204, "PUT", &format!("{TOPIC}-partition-0"), "");
    let path = format!("{TOPIC}/dispatchRate");
    let mut whole = rate(100);
    whole["wholeTopic"] = json!(true);
    server.expect(204, "POST", &path, &whole.to_string());
    let relative = r#"{"wholeTopic":true,"relativeToPublishRate":true}"#;
    server.expect(412, "POST", &path, relative);
    server.stop();

    let server = start(dir.path());
    server.expect(204, "PUT", &format!("{TOPIC}-partition-1"), "");
    for number in 0..2 {
        let applied = format!("{TOPIC}-partition-{number}/dispatchRate?applied=true");
        assert_eq!(server.expect(200, "GET", &applied, ""), whole);
    }
    server.stop();
}

#[test]
fn setting_what_is_already_set_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    server.expect(204, "PUT", TOPIC, "");
    server.expect(204, "PUT", &format!("{TOPIC}/subscription/a"), "");
    let files =
        || ["meta.redb", "server.redb"].map(|it| std::fs::read(dir.path().join(it)).unwrap());
    for path in [
        "/admin/v2/brokers",
        "/admin/v2/namespaces/public/default",
        TOPIC,
        &format!("{TOPIC}/a"),
    ] {
        let has_written = [50, 50, 60].map(|it| {
            let (before, path) = (files(), format!("{path}/dispatchRate"));
            server.expect(204, "POST", &path, &rate(it).to_string());
            files() != before
        });
        assert_eq!(has_written, [true, false, true], "{path}");
    }
    server.stop();
}

#[test]
fn a_subscription_and_the_server_have_rates_of_their_own() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    server.expect(204, "PUT", TOPIC, "");
    server.expect(204, "PUT", &format!("{TOPIC}/subscription/a"), "");
    let paths = [
        format!("{TOPIC}/a/dispatchRate"),
        "/admin/v2/brokers/dispatchRate".to_owned(),
    ];
    for path in &paths {
        server.expect_unset(path);
        server.expect(412, "POST", path, "{\"messages\":1}");
        server.expect(405, "PATCH", path, "");
        server.expect(204, "POST", path, &rate(50).to_string());
    }
    server.expect(404, "GET", &format!("{TOPIC}/b/dispatchRate"), "");
    server.expect(
        404,
        "POST",
        &format!("{TOPIC}/b/dispatchRate"),
        &rate(5).to_string(),
    );
    server.stop();

    let server = start(dir.path());
    let (_, page) = server.http("GET", "/metrics", "");
    for path in &paths {
        assert_eq!(server.expect(200, "GET", path, ""), rate(50));
        server.expect(204, "DELETE", path, "");
        server.expect_unset(path);
    }
    let stats = server.expect(200, "GET", &format!("{TOPIC}/stats"), "");
    let sub = &stats["subscriptions"]["a"];
    assert_eq!(sub["dispatchThrottledMsgs"], 0);
    assert_eq!(sub["dispatchThrottledBytesEventsByBrokerLimit"], 0);
    for (name, more) in [
        ("pulsar_subscription_dispatch_throttled_msgs", ""),
        (
            "pulsar_subscription_dispatch_throttled_msg_events",
            ",reason=\"subscription\"",
        ),
        (
            "pelton_subscription_dispatch_throttled_seconds_total",
            ",reason=\"broker\",unit=\"msg\"",
        ),
    ] {
        let labels = "cluster=\"pelton\",namespace=\"public/default\",\
                      topic=\"persistent://public/default/orders\",subscription=\"a\"";
        assert!(
            page.contains(&format!("{name}{{{labels}{more}}} 0")),
            "{name}\n{page}"
        );
    }
    server.stop();
}

#[test]
fn explain_lists_waiting_subscriptions_and_reports_errors() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    assert_eq!(
        explain(&server, &[]),
        (Some(0), "nothing waits\n".to_owned())
    );
    server.expect(204, "PUT", TOPIC, "");
    server.expect(204, "PUT", &format!("{TOPIC}/subscription/a"), "");
    let (code, text) = explain(&server, &["orders", "a"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(
        text.starts_with("persistent://public/default/orders  a  "),
        "{text}"
    );
    assert!(
        text.contains("no_consumer") && text.contains("no consumer is attached"),
        "{text}"
    );
    for args in [&["orders", "nope"][..], &["orders", "nope", "--json"]] {
        let (code, text) = explain(&server, args);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains("has no subscription \"nope\""), "{text}");
    }
    let (code, text) = explain(&server, &["persons"]);
    assert_eq!(code, Some(1));
    assert!(
        text.contains("persistent://public/default/persons") && !text.contains("--url"),
        "{text}"
    );
    assert_eq!(text.lines().count(), 1, "{text}");
    server.stop();
}

#[test]
fn requests_to_a_partitioned_topic_cover_or_name_its_partitions() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    let ask = |status, method, row: &str, body| {
        server.expect(status, method, &format!("{TOPIC}{row}"), body)
    };
    ask(204, "PUT", "/partitions", "3");
    assert_eq!(explain(&server, &["orders"]).1, "nothing waits\n");
    for (topic, name) in [("-partition-0", "a"), ("-partition-1", "b"), ("2", "c")] {
        ask(204, "PUT", topic, "");
        ask(204, "PUT", &format!("{topic}/subscription/{name}"), "");
    }
    assert_eq!(ask(200, "GET", "/subscriptions", ""), json!(["a", "b"]));
    let waiting = |args| explain(&server, args).1.matches("no_consumer").count();
    assert_eq!(waiting(&["orders"]), 2);
    assert_eq!(waiting(&["orders", "b"]), 1);
    assert_eq!(explain(&server, &["orders", "c"]).0, Some(1));

    ask(
        204,
        "POST",
        "/dispatchRate",
        r#"{"dispatchThrottlingRateInMsg":7}"#,
    );
    server.expect(
        204,
        "POST",
        "/admin/v2/namespaces/public/default/messageTTL",
        "60",
    );
    for topic in ["", "-partition-0", "-partition-1"] {
        let applied = |part| ask(200, "GET", &format!("{topic}/{part}?applied=true"), "");
        assert_eq!(applied("dispatchRate")["dispatchThrottlingRateInMsg"], 7);
        assert_eq!(applied("messageTTL"), 60);
    }
    for (status, method, row) in [(409, "PUT", ""), (404, "GET", "/stats")] {
        let reason = ask(status, method, row, "").to_string();
        assert!(reason.contains("orders-partition-2"), "{reason}");
    }
    assert!(
        ask(409, "DELETE", "", "")
            .to_string()
            .contains("/partitions")
    );
    server.stop();
}

#[test]
fn malformed_stalled_and_cross_origin_requests_do_not_block_others() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    let response =
        server.send(Request::new("DELETE", TOPIC).header("origin", "http://elsewhere.example"));
    assert_eq!(response.status, 403, "{}", response.text());
    let address = server.address_of("http");
    let own =
        Request::new("GET", "/pelton/overview").header("origin", &format!("http://{address}"));
    assert_eq!(server.send(own).status, 200);
    let (code, text) = server.http("POST", &format!("{TOPIC}/retention"), &"x".repeat(70_000));
    assert_eq!(code, 412, "{text}");
    for path in [
        "/admin/v2/persistent/public/default/%ff",
        "/admin/v2/persistent/a b/c/d/stats",
        "//",
        "/admin",
    ] {
        let (code, _) = server.http("GET", &path.replace(' ', "%20"), "");
        assert!([200, 404, 412].contains(&code), "{path}: {code}");
    }
    let mut sockets = Vec::new();
    for bytes in [
        &b"GET / HT"[..],
        b"\0\xff\r\n\r\n",
        b"POST / HTTP/1.1\r\ncontent-length: 9\r\n\r\nx",
    ] {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.write_all(bytes).unwrap();
        sockets.push(socket);
    }
    let mut flood = vec![b'x'; 1 << 20];
    flood[..16].copy_from_slice(b"GET / HTTP/1.1\r\n");
    let mut socket = TcpStream::connect(address).unwrap();
    // The server may close the connection before reading all of an oversized head.
    let _ = socket.write_all(&flood);
    sockets.push(socket);
    for mut socket in sockets {
        socket
            .set_read_timeout(Some(Duration::from_secs(40)))
            .unwrap();
        let ended = socket.read_to_end(&mut Vec::new());
        let is_open = ended.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        assert!(!is_open, "a connection is not kept for ever");
    }
    assert_eq!(
        server.http("GET", "/admin/v2/brokers/health", ""),
        (200, "ok".to_owned())
    );
    server.stop();
}
