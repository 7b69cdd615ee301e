//! `/pelton/overview`: rates, stuck subscriptions, selection and bounds.

use std::process::Command;
use std::time::Duration;

use pelton_testkit::{Client, Request, Server, binary, wait_for};
use pelton_wire::Secret;
use pelton_wire::commands::{Command as Reply, Connect, SubType};
use serde_json::{Value, json};

const TOPICS: &str = "/admin/v2/persistent/public/default";

fn overview(server: &Server, query: &str) -> Value {
    server.get(&format!("/pelton/overview?{query}"))
}

fn overview_when(server: &Server, holds: impl Fn(&Value) -> bool) -> Value {
    wait_for(|| match overview(server, "") {
        all if holds(&all) => Ok(all),
        all => Err(all),
    })
}

/// Returns the names in a list, without the default namespace.
fn names(list: &Value) -> Vec<&str> {
    let all = list.as_array().expect("a list").iter();
    all.map(|it| it["name"].as_str().expect("a name"))
        .map(|name| name.trim_start_matches("persistent://public/default/"))
        .collect()
}

fn publish(client: &mut Client, topic: &str, id: u64, messages: u64) {
    assert_eq!(client.produce(topic, id, "p"), Ok(()));
    for sequence in 0..messages {
        client.publish(id, sequence, b"m");
        client.receipt(sequence);
    }
}

/// Runs `observe` while `step` is repeated with a rising number.
fn during<T>(mut step: impl FnMut(u64) + Send, observe: impl FnOnce() -> T) -> T {
    let (running, stopped) = std::sync::mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for number in 0.. {
                step(number);
                let waited = stopped.recv_timeout(Duration::from_millis(2));
                if waited == Err(std::sync::mpsc::RecvTimeoutError::Disconnected) {
                    break;
                }
            }
        });
        let _running = running;
        observe()
    })
}

/// Passes one message through the producer and consumer of [`Server::backlog`].
fn pass_one(client: &mut Client, sequence: u64) {
    client.publish(1, sequence, b"m");
    client.receipt(sequence);
    client.flow(2, 1);
    let id = client.receive_id();
    client.ack(2, id);
}

#[test]
fn the_first_response_has_rates_and_later_ones_follow_the_load() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 0);
    let first = during(|n| pass_one(&mut client, n), || overview(&server, ""));
    let totals = &first["totals"];
    let topic = &first["topics"][0];
    let shard = &first["shards"][0];
    assert!(totals["rateIn"].as_f64() > Some(0.0), "{first}");
    assert!(totals["rateOut"].as_f64() > Some(0.0), "{first}");
    assert_eq!(topic["rateIn"], totals["rateIn"]);
    assert_eq!(topic["subscriptions"][0]["rateOut"], totals["rateOut"]);
    assert!(shard["endToEnd"]["maxNs"].as_u64() > Some(0), "{shard}");
    let busy = shard["busyShare"].as_f64().unwrap();
    assert!(busy > 0.0 && busy <= 1.0, "{shard}");
    assert!(first["nowUnixMs"].as_u64() > first["startedUnixMs"].as_u64());

    let idle = overview_when(&server, |all| all["totals"]["rateIn"] == 0.0);
    assert_eq!(idle["totals"]["stuckSubscriptions"], 0);
}

#[test]
fn stuck_subscriptions_come_before_larger_backlogs() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 50);
    assert_eq!(client.subscribe("u", "held", SubType::Shared, 3), Ok(()));
    publish(&mut client, "u", 4, 2);
    server.update("PUT", &format!("{TOPICS}/u/subscription/empty"), "");
    let all = during(
        |n| pass_one(&mut client, 50 + n),
        || overview_when(&server, |all| all["totals"]["stuckSubscriptions"] == 1),
    );
    assert_eq!(names(&all["topics"]), ["u", "t"]);
    let subscriptions = &all["topics"][0]["subscriptions"];
    assert_eq!(names(subscriptions), ["held", "empty"]);
    assert_eq!(subscriptions[0]["stuck"], true);
    assert_eq!(subscriptions[0]["waits"][0]["kind"], "no_permits");
    assert_eq!(subscriptions[1]["stuck"], false);

    server.post(&format!("{TOPICS}/u/subscription/held/skip/1"), "");
    let all = overview(&server, "topic=u");
    assert_eq!(all["topics"][0]["stuckSubscriptions"], 0, "{all}");
}

#[test]
fn the_first_response_shows_what_was_stuck_before() {
    let server = Server::start(&[]);
    let _client = server.backlog(SubType::Shared, 1);
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(overview(&server, "")["totals"]["stuckSubscriptions"], 1);
}

#[test]
fn search_topic_and_limit_select_topics_but_not_totals() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    let subscriptions = [
        ("Orders", "billing"),
        ("Orders", "Äudit log"),
        ("orders-eu", "s"),
        ("mail", "s"),
    ];
    for ((topic, name), id) in subscriptions.into_iter().zip(10..) {
        assert_eq!(client.subscribe(topic, name, SubType::Shared, id), Ok(()));
    }
    for (query, matched, listed) in [
        ("", 3, &["Orders", "mail", "orders-eu"][..]),
        ("search=ORD", 2, &["Orders", "orders-eu"]),
        ("search=ord&limit=1", 2, &["Orders"]),
        ("search=%C3%A4udit%20L", 1, &["Orders"]),
        ("search=nothing", 0, &[]),
        ("topic=Orders", 1, &["Orders"]),
        ("topic=persistent://public/default/mail", 1, &["mail"]),
        ("topic=orders", 0, &[]),
        ("limit=0", 3, &[]),
    ] {
        let all = overview(&server, query);
        assert_eq!(names(&all["topics"]), listed, "{query}");
        assert_eq!(all["topicsMatched"], matched, "{query}");
        assert_eq!(all["topicsTotal"], 3, "{query}");
        assert_eq!(all["totals"]["subscriptions"], 4, "{query}");
    }
    let found = &overview(&server, "search=bill")["topics"][0];
    assert_eq!(names(&found["subscriptions"]), ["billing"]);
    assert_eq!(found["subscriptionsTotal"], 2);
    let (status, body) = server.http("GET", "/pelton/overview?limit=-1", "");
    assert!(status == 412 && body.contains("parameter limit"), "{body}");
}

#[test]
fn the_response_is_bounded() {
    let server = Server::start(&[]);
    // On a busy host, one request for all 1,001 partitions could exceed the server's time limit.
    for topic in 0..13 {
        server.update("PUT", &format!("{TOPICS}/p{topic}/partitions"), "77");
        for name in ["a", "b", "c"] {
            server.update("PUT", &format!("{TOPICS}/p{topic}/subscription/{name}"), "");
        }
    }
    for (query, topics, subscriptions) in [("", 100, 3), ("limit=5000", 1000, 2), ("limit=1", 1, 3)]
    {
        let all = overview(&server, query);
        assert_eq!(names(&all["topics"]).len(), topics);
        assert_eq!(all["totals"]["subscriptions"], 3003);
        let topic = &all["topics"][0];
        assert_eq!(names(&topic["subscriptions"]).len(), subscriptions);
        assert_eq!(topic["subscriptionsTotal"], 3);
        assert_eq!(topic["subscriptions"][0]["waits"][0]["kind"], "no_consumer");
    }

    let mut client = Client::connected(&server);
    for id in 10..20 {
        assert_eq!(client.subscribe("t", "s", SubType::Shared, id), Ok(()));
    }
    publish(&mut client, "t", 1, 1);
    let sub = &overview(&server, "topic=t")["topics"][0]["subscriptions"][0];
    assert_eq!(sub["waits"].as_array().unwrap().len(), 8, "{sub}");
    assert!(sub["waitsTotal"].as_u64() >= Some(10), "{sub}");
}

#[test]
fn other_namespaces_are_left_out_of_totals_and_searches() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    let secret = secret.to_str().unwrap();
    let token = |args: &[&str]| {
        let output = Command::new(binary()).arg("token").args(args).output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        text.trim().to_owned()
    };
    token(&["secret", secret]);
    let [root, reader] =
        ["root", "reader"].map(|role| token(&["create", "--secret", secret, "--role", role]));
    let flags = ["--superuser-roles=root", "--token-secret", secret];
    let server = Server::start(&flags);
    let mut client = Client::raw(&server);
    client.send(Connect {
        protocol_version: Some(20),
        auth_method_name: Some("token"),
        auth_data: Some(Secret(root.as_bytes())),
        ..Connect::default()
    });
    client.expect("CONNECTED", |it| {
        matches!(it, Reply::Connected(_)).then_some(())
    });
    for (topic, id) in [("acme/granted/t", 1), ("acme/hidden/t", 2)] {
        assert_eq!(
            client.subscribe(topic, "s", SubType::Shared, 10 + id),
            Ok(())
        );
        publish(&mut client, topic, id, 3);
    }
    let ask = |token: &str, method, path: &str, body| {
        let request = Request::new(method, path).body(body);
        server
            .send(request.header("authorization", &format!("Bearer {token}")))
            .body
    };
    let get = |token: &str, query: &str| -> Value {
        let path = format!("/pelton/overview?{query}");
        serde_json::from_slice(&ask(token, "GET", &path, "")).unwrap()
    };
    let grant = "/admin/v2/namespaces/acme/granted/permissions/reader";
    ask(&root, "POST", grant, r#"["consume"]"#);

    let totals = &get(&reader, "")["totals"];
    let counts = json!([totals["backlogMessages"], totals["subscriptions"]]);
    assert_eq!(counts, json!([3, 1]));
    // The samples that the reader caused must cover the hidden topic too.
    let totals = &get(&root, "")["totals"];
    let counts = json!([totals["backlogMessages"], totals["rateIn"]]);
    assert_eq!(counts, json!([6, 0.0]));
    for query in ["search=hidden", "topic=acme/hidden/t"] {
        assert_eq!(get(&reader, query)["topicsMatched"], 0, "{query}");
        assert_eq!(get(&root, query)["topicsMatched"], 1, "{query}");
    }
}
