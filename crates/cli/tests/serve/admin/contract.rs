//! Routes honour or refuse every method, parameter and body field.

use pelton_testkit::{Request, Response, send_frame_with};
use pelton_wire::MessageMetadata;
use serde_json::json;

use super::fixture::{Fixture, NAMESPACE};

#[test]
fn a_wrong_method_gets_405_with_allow() {
    let it = Fixture::start();
    let routes = [
        (
            "GET, HEAD",
            "/ /metrics /pelton/overview /pelton/explain /lookup/v2/topic/persistent/a/b/t",
        ),
        (
            "GET, HEAD",
            "@brokers/health @brokers/ready @brokers/pelton @brokers/configuration/values",
        ),
        (
            "GET, HEAD",
            "@clusters @clusters/pelton @tenants @brokers/version @namespaces/a @persistent/a/b",
        ),
        (
            "GET, HEAD",
            "@namespaces/a/b/topics @namespaces/a/b/permissions @schemas/a/b/t/schema/0",
        ),
        (
            "GET, HEAD",
            "#/stats #/internalStats #/partitioned-stats #/subscriptions #/policies $/explain",
        ),
        ("GET, HEAD, POST, DELETE", "@schemas/a/b/t/schema"),
        (
            "GET, HEAD, POST, PUT, DELETE",
            "@tenants/a #/partitions #/retention #/s/dispatchRate @brokers/dispatchRate",
        ),
        ("POST, PUT, DELETE", "@namespaces/a/b/permissions/r"),
        ("GET, HEAD, PUT, DELETE", "@namespaces/a/b"),
        ("PUT, DELETE", "# $"),
        ("PUT", "#/unload"),
        (
            "POST",
            "#/terminate #/all_subscription/expireMessages/1 $/pause $/resume $/skip_all",
        ),
        (
            "POST",
            "$/skip/1 $/expireMessages/1 $/resetcursor $/resetcursor/1",
        ),
    ];
    for (allow, paths) in routes {
        let paths = paths
            .replace('$', "#/subscription/s")
            .replace('#', "@persistent/a/b/t")
            .replace('@', "/admin/v2/");
        for path in paths.split(' ') {
            for method in ["GET", "POST", "PUT", "DELETE", "PATCH"]
                .iter()
                .filter(|&it| !allow.contains(it))
            {
                let Response { status, head, .. } = it.server.send(Request::new(method, path));
                let is_refused = status == 405 && head.contains(&format!("allow: {allow}\r\n"));
                assert!(is_refused, "{method} {path}: {head}");
            }
        }
    }
    it.expect(200, "HEAD /metrics");
}

#[test]
fn unsupported_parameters_are_refused_by_name() {
    let it = Fixture::start();
    it.subscribe("t");
    for (request, cause) in [
        ("DELETE t?force=yes", "force"),
        ("DELETE t?force=false&force=true", "force"),
        ("GET t/retention?applied=1", "applied"),
        ("POST t/messageTTL?isGlobal=true 5", "isGlobal"),
        ("POST t/messageTTL?messageTTL=6 5", "messageTTL"),
        ("PUT t/subscription/u?replicated=true", "replicated"),
        (
            r#"PUT t/subscription/u {"ledgerId":1,"entryId":1,"batchIndex":1}"#,
            "batchIndex",
        ),
        (
            r#"PUT t/subscription/u {"ledgerId":-1,"entryId":-1,"properties":{"a":1}}"#,
            "properties",
        ),
        (r#"PUT u {"a":1}"#, "properties"),
        ("DELETE t/properties", "key"),
        (
            "GET /lookup/v2/topic/persistent/a/b/t?listenerName=x",
            "listenerName",
        ),
        (&format!("GET {NAMESPACE}/topics?mode=SOME"), "mode"),
    ] {
        assert!(
            it.expect(412, request).to_string().contains(cause),
            "{request}"
        );
    }
    assert_eq!(it.get("t/subscriptions"), json!(["s"]));
    it.run("POST t/messageTTL?messageTTL=5&isGlobal=false&authoritative=true");
}

#[test]
fn parameters_that_keep_the_meaning_are_ignored() {
    let it = Fixture::start();
    it.run("PUT t?trace=1&trace=2");
    it.run("POST t/messageTTL?trace=1 5");
    assert_eq!(it.get("t/messageTTL"), 5);
    assert_eq!(
        it.get("t/stats?getEarliestTimeInBacklog=true")["msgInCounter"],
        0
    );
    // In Pulsar these parameters belong to other routes.
    it.run("DELETE t?trace=1&replicated=true&bundle=b");
    it.expect(404, "GET t/stats");
}

#[test]
fn parameters_of_reads_are_honoured() {
    let it = Fixture::start();
    it.run("PUT t/partitions 1");
    let mut client = it.consumer("t-partition-0");
    client.produce("t-partition-0", 1, "p").unwrap();
    let stats = it.get("t/partitioned-stats?perPartition=false&excludePublishers=true&excludeConsumers=True&getPreciseBacklog=false");
    assert_eq!(
        json!([
            stats["partitions"],
            stats["publishers"],
            stats["subscriptions"]["s"]["consumers"]
        ]),
        json!([{}, [], []])
    );
    it.run(r#"POST t/subscriptionDispatchRate {"dispatchThrottlingRateInMsg":7}"#);
    assert_eq!(
        it.get("t-partition-0/s/dispatchRate?applied=true")["dispatchThrottlingRateInMsg"],
        7
    );
    it.expect(404, "GET u/partitions?checkAllowAutoCreation=false");
    assert_eq!(
        it.get("/pelton/explain?subscription=u")["waiting"],
        json!([])
    );
}

#[test]
fn resetcursor_honours_excluded_and_batch_index() {
    let it = Fixture::start();
    let mut client = it.consumer("t");
    // Retains what `s` skips.
    it.run("PUT t/subscription/idle");
    client.produce("t", 1, "batch").unwrap();
    let batch = MessageMetadata {
        num_messages_in_batch: Some(5),
        ..MessageMetadata::default()
    };
    client.write(&send_frame_with(1, batch, b"opaque to the server"));
    client.flow(2, 5);
    let (ledger, entry) = client.receive_id();
    client.close_consumer(2);
    it.publish("t", 1);
    for (excluded, index, backlog) in [
        (true, -1, 1),
        (false, -1, 6),
        (false, 2, 4),
        (true, 2, 3),
        (true, 0, 5),
        (true, 4, 1),
    ] {
        let id = json!({ "ledgerId": ledger, "entryId": entry, "partitionIndex": -1, "excluded": excluded, "batchIndex": index });
        it.run(&format!("POST t/subscription/s/resetcursor {id}"));
        assert_eq!(it.backlog("t"), backlog, "{id}");
    }
}
