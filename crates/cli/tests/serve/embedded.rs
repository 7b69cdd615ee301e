//! `pelton::server`: the server inside a program.

use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::producers::ProducerAccess;
use pelton::server::{Server, ServerBuilder};
use pelton::{Engine, InitialPosition, SubscriptionKind};
use pelton_testkit::{Client, Request, TIMEOUT, wait_until};
use pelton_wire::commands::{Command, Connect, SubType};
use serde_json::{Value, json};

use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

pub(crate) const TOPICS: &str = "/admin/v2/persistent/public/default";
const ANY_PORT: &str = "127.0.0.1:0";

/// The ports of a server, in this process or another.
pub(crate) struct Ports {
    pub(crate) pulsar: String,
    pub(crate) admin: String,
}

impl Ports {
    pub(crate) fn of(server: &Server) -> Ports {
        Ports {
            pulsar: server
                .pulsar_url()
                .unwrap_or_default()
                .replace("pulsar://", ""),
            admin: server
                .admin_addr()
                .map(|it| it.to_string())
                .unwrap_or_default(),
        }
    }

    pub(crate) fn client(&self) -> Client {
        let mut client = Client::at(&self.pulsar, None);
        client.connect();
        client
    }

    pub(crate) fn http(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let response = Request::new(method, path).body(body).send(&self.admin);
        (response.status, response.text())
    }

    /// Returns the JSON at `path`, or null if nothing is set there.
    pub(crate) fn get(&self, path: &str) -> Value {
        match self.http("GET", path, "") {
            (200 | 204, body) if body.is_empty() => Value::Null,
            (200, body) => serde_json::from_str(&body).unwrap(),
            other => panic!("{path}: {other:?}"),
        }
    }

    pub(crate) fn update(&self, method: &str, path: &str, body: &str) {
        assert_eq!(
            self.http(method, path, body),
            (204, String::new()),
            "{path}"
        );
    }
}

pub(crate) fn both_ports() -> ServerBuilder {
    Server::builder().pulsar(ANY_PORT).admin(ANY_PORT)
}

fn in_memory() -> Engine {
    Engine::in_memory().shards(2).open().unwrap()
}

#[test]
fn the_program_and_its_clients_fill_one_backlog() {
    let engine = in_memory();
    let topic = engine.topic("orders").open().unwrap();
    drop(topic.subscribe("s").open().unwrap());
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);

    let mut producer = topic.producer().open().unwrap();
    producer.send("own").unwrap().wait().unwrap();
    let mut client = ports.client();
    client.produce("orders", 1, "p").unwrap();
    client.publish(1, 0, b"theirs");
    client.receipt(0);

    let stats = engine.stats().unwrap();
    assert_eq!(
        stats.subscription("orders", "s").unwrap().backlog_messages,
        2
    );
    let stats = ports.get(&format!("{TOPICS}/orders/stats"));
    assert_eq!(stats["subscriptions"]["s"]["msgBacklog"], 2);
    assert_eq!(stats["publishers"][0]["producerName"], "p");
    let (status, metrics) = ports.http("GET", "/metrics", "");
    assert!(status == 200 && metrics.contains(r#"topic="persistent://public/default/orders""#));
    assert!(ports.http("GET", "/", "").1.contains("<title>"));
}

#[test]
fn the_programs_topics_create_the_namespaces_that_clients_require() {
    let engine = in_memory();
    engine.topic("persistent://a/before/t").open().unwrap();
    let builder = both_ports().cluster_name("west").require_namespaces(true);
    let server = builder.start(&engine).unwrap();
    engine.topic("persistent://a/after/t").open().unwrap();
    let ports = Ports::of(&server);
    assert_eq!(ports.get("/admin/v2/clusters"), json!(["west"]));
    let produce = |topic| ports.client().produce(topic, 1, "p").is_ok();
    let topics = ["a/before/u", "a/after/u", "a/never/u"];
    assert_eq!(topics.map(produce), [true, true, false]);
}

#[test]
fn the_programs_handles_keep_their_topic_from_expiry_and_forced_deletion() {
    let engine = in_memory();
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);
    let open = |name| {
        engine
            .topic(format!("persistent://a/b/{name}"))
            .open()
            .unwrap()
    };
    let mut producer = open("producer").producer().open().unwrap();
    let _consumer = open("consumer").subscribe("s").open().unwrap();
    open("a-first");
    let count = || {
        ports
            .get("/admin/v2/persistent/a/b")
            .as_array()
            .unwrap()
            .len()
    };
    let (status, _) = ports.http("DELETE", "/admin/v2/namespaces/a/b?force=true", "");
    assert_eq!((status, count()), (412, 3));
    // The namespace before the one that is in use must not go either.
    engine.topic("persistent://a/a/idle").open().unwrap();
    let (status, _) = ports.http("DELETE", "/admin/v2/tenants/a?force=true", "");
    let idle = ports.get("/admin/v2/persistent/a/a");
    assert_eq!(
        (status, idle[0].as_str()),
        (412, Some("persistent://a/a/idle"))
    );

    let policy = r#"{"inactiveTopicDeleteMode":"delete_when_subscriptions_caught_up",
        "maxInactiveDurationSeconds":0,"deleteWhileInactive":true}"#;
    ports.update(
        "POST",
        "/admin/v2/namespaces/a/b/inactiveTopicPolicies",
        policy,
    );
    open("z-last");
    wait_until(|| count() <= 2);
    let left = ["persistent://a/b/consumer", "persistent://a/b/producer"];
    assert_eq!(ports.get("/admin/v2/persistent/a/b"), json!(left));
    producer.send("kept").unwrap().wait().unwrap();
}

#[test]
fn expiry_gives_up_on_a_topic_that_turns_out_to_be_in_use() {
    let engine = in_memory();
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);
    let builder = |name: &str| engine.topic(format!("persistent://a/b/{name}"));
    let plain = builder("plain").open().unwrap();
    let partitioned = builder("p").open_partitioned(3).unwrap();
    let used = [&plain, &partitioned.partitions()[1]];
    // Like a producer that attaches after the last check, a fenced one is not in the statistics.
    let _fenced = used.map(|topic| {
        (topic.create_subscription("s", InitialPosition::Latest)).unwrap();
        let fenced = topic.producer().open().unwrap();
        let fencing = topic
            .producer()
            .access(ProducerAccess::ExclusiveWithFencing);
        fencing.open().unwrap().close().unwrap();
        fenced
    });
    let path = "/admin/v2/persistent/a/b";
    ports.update("PUT", &format!("{path}/plain/properties"), r#"{"a":"b"}"#);
    let all = ports.get(path);
    let policy = r#"{"inactiveTopicDeleteMode":"delete_when_subscriptions_caught_up",
        "maxInactiveDurationSeconds":0,"deleteWhileInactive":true}"#;
    let policy_path = "/admin/v2/namespaces/a/b/inactiveTopicPolicies";
    ports.update("POST", policy_path, policy);
    builder("z-last").open().unwrap();
    wait_until(|| !ports.get(path).to_string().contains("z-last"));
    ports.update("DELETE", policy_path, "");
    assert_eq!(ports.get(path), all);
    for topic in used {
        assert_eq!(topic.subscriptions().unwrap().len(), 1);
    }
    assert_eq!(ports.get(&format!("{path}/plain/properties"))["a"], "b");
    // The catalog counts the partitions again, including those that it has restored.
    builder("p-partition-1").open().unwrap();
    assert_eq!(ports.get(&format!("{path}/p/partitions"))["partitions"], 3);
    assert_eq!(ports.client().produce("a/b/plain", 1, "p"), Ok(()));
}

#[test]
fn either_port_can_be_served_alone() {
    let engine = in_memory();
    engine.topic("t").open().unwrap();
    let server = Server::builder().admin(ANY_PORT).start(&engine).unwrap();
    let ports = Ports::of(&server);
    assert_eq!(server.pulsar_url(), None);
    assert_eq!(ports.get(TOPICS), json!(["persistent://public/default/t"]));
    assert_eq!(ports.get("/admin/v2/brokers/pelton"), json!([]));
    ports.get("/admin/v2/clusters/pelton");
    ports.get("/pelton/overview");
    let (status, body) = ports.http("GET", "/lookup/v2/topic/persistent/public/default/t", "");
    assert!(status == 404 && body.contains("no Pulsar port"), "{body}");
    ports.update("PUT", &format!("{TOPICS}/t/unload"), "");
    drop(server);

    let server = Server::builder().pulsar(ANY_PORT).start(&engine).unwrap();
    assert_eq!(server.admin_addr(), None);
    Ports::of(&server).client().produce("t", 1, "p").unwrap();
}

#[test]
fn a_stopped_server_leaves_the_engine_its_subscriptions_and_room_for_another() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::builder(dir.path())
        .segment_bytes(1 << 20)
        .open()
        .unwrap();
    let server = both_ports().start(&engine).unwrap();
    let second = both_ports().start(&engine);
    assert!(second.failed_with(ErrorKind::Busy, "already has a server"));
    let ports = Ports::of(&server);
    ports.update("PUT", &format!("{TOPICS}/parts/partitions"), "2");
    let mut client = ports.client();
    client.subscribe("t", "s", SubType::Exclusive, 1).unwrap();
    client.produce("t", 2, "p").unwrap();

    server.shutdown(TIMEOUT);
    client.wait_closed();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    topic.producer().open().unwrap().send("after").unwrap();
    assert_eq!(consumer.recv().unwrap().payload(), b"after");

    // Binding the same ports shows that they were closed.
    let again = Server::builder().pulsar(&ports.pulsar).admin(&ports.admin);
    let _server = again.start(&engine).unwrap();
    ports.client().ping();
    assert_eq!(
        ports.get(&format!("{TOPICS}/parts/partitions"))["partitions"],
        2
    );
    assert!(
        engine
            .health()
            .iter()
            .all(|shard| shard.problem().is_none())
    );
}

#[test]
fn a_client_that_does_not_read_cannot_hold_up_a_shutdown() {
    let engine = Engine::in_memory().open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);
    let mut stuck = ports.client();
    let mut sender = ports.client();
    stuck.subscribe("t", "s", SubType::Exclusive, 1).unwrap();
    stuck.flow(1, 100);
    sender.produce("t", 1, "p").unwrap();
    for number in 0..32 {
        sender.publish(1, number, &vec![0; 1 << 20]);
        sender.receipt(number);
    }
    // The write timeout would close the connection after a minute.
    let mut stopping = server.begin_shutdown(Duration::from_millis(200));
    assert_eq!(stopping.wait_timeout(TIMEOUT / 2), Some(()));
    engine
        .topic("t")
        .open()
        .unwrap()
        .subscribe("s")
        .open()
        .unwrap();
}

#[test]
fn a_server_starts_and_stops_inside_a_tokio_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        Engine::builder(dir.path())
            .segment_bytes(1 << 20)
            .open()
            .unwrap()
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(async {
        let engine = open();
        let server = both_ports().start(&engine).unwrap();
        let task = tokio::spawn(server.begin_shutdown(TIMEOUT));
        task.await.unwrap();
        drop(both_ports().start(&engine).unwrap());

        let server = both_ports().start(&engine).unwrap();
        engine.topic("t").begin().await.unwrap();
        assert!(engine.shutdown(TIMEOUT).clean);
        let health = Ports::of(&server).http("GET", "/admin/v2/brokers/health", "");
        assert_eq!(health.0, 503);
        drop(server);
        let closed = both_ports().start(&engine);
        assert!(closed.failed_with(ErrorKind::Closed, "closed"));
        both_ports().start(&open()).unwrap().shutdown(TIMEOUT);
    });
}

#[test]
fn a_failed_start_names_its_cause_and_can_be_repeated() {
    let engine = in_memory();
    let taken = TcpListener::bind(ANY_PORT).unwrap();
    let taken = taken.local_addr().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    let absent = dir.path().join("absent.pem");
    std::fs::write(&secret, [7; 32]).unwrap();
    for (builder, cause) in [
        (Server::builder(), "no port"),
        (both_ports().pulsar("6650"), "cannot listen on 6650"),
        (both_ports().pulsar(taken), &taken.to_string()),
        (both_ports().admin(taken), &taken.to_string()),
        (both_ports().pulsar_tls(ANY_PORT), "pulsar_tls needs"),
        (both_ports().advertised_host("a:1"), "without a port"),
        (both_ports().cluster_name("a/b"), "cluster_name is"),
        (both_ports().tls(&absent, &absent), "absent.pem"),
        (both_ports().token_secret(&secret), "set superuser_roles"),
    ] {
        let error = builder.start(&engine).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let guarded = both_ports().token_secret(&secret).superuser_roles(["root"]);
    let server = guarded.start(&engine).unwrap();
    assert_eq!(Ports::of(&server).http("GET", TOPICS, "").0, 401);
    server.reload().unwrap();
    std::fs::remove_file(&secret).unwrap();
    assert!(
        server
            .reload()
            .failed_with(ErrorKind::Invalid, secret.to_str().unwrap())
    );
    TcpStream::connect(server.admin_addr().unwrap()).unwrap();

    let (driven, _driver) = Engine::in_memory().open_driven().unwrap();
    let blocked = both_ports().start(&driven);
    assert!(blocked.failed_with(ErrorKind::WouldBlock, "runs a shard"));
}

#[test]
fn clients_are_told_a_size_limit_that_the_engine_accepts() {
    let dir = tempfile::tempdir().unwrap();
    for (builder, least) in [
        (Engine::in_memory(), 5 << 20),
        (Engine::in_memory().entry_bytes_max(4_096), 2_048),
        (
            Engine::builder(dir.path().join("a")).segment_bytes(64 << 10),
            16 << 10,
        ),
        (
            Engine::builder(dir.path().join("b")).segment_bytes(1 << 20),
            512 << 10,
        ),
    ] {
        let engine = builder.open().unwrap();
        let server = both_ports().start(&engine).unwrap();
        let mut client = Client::at(&Ports::of(&server).pulsar, None);
        client.send(Connect::default());
        let limit = client.expect("CONNECTED", |command| match command {
            Command::Connected(connected) => connected.max_message_size,
            _ => None,
        });
        assert!(limit >= least, "{limit}");
        client.produce("t", 1, "p").unwrap();
        client.publish(1, 0, &vec![0; limit as usize]);
        client.receipt(0);
    }
}

#[test]
fn the_admin_api_deletes_nothing_that_the_program_is_using() {
    let engine = in_memory();
    let server = both_ports().start(&engine).unwrap();
    let ports = Ports::of(&server);
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    drop(topic.subscribe("idle").open().unwrap());
    let busy = topic.partitions()[1].subscribe("busy");
    let busy = busy.kind(SubscriptionKind::Shared).open().unwrap();
    for path in ["partitions", "subscription/busy"] {
        for force in [false, true] {
            let (status, body) =
                ports.http("DELETE", &format!("{TOPICS}/t/{path}?force={force}"), "");
            assert_eq!(status, 412, "{path}: {body}");
        }
    }
    let subscriptions = ports.get(&format!("{TOPICS}/t/subscriptions"));
    assert_eq!(subscriptions, json!(["busy", "idle"]));

    busy.close().unwrap();
    let mut client = ports.client();
    client
        .subscribe("t-partition-0", "idle", SubType::Shared, 1)
        .unwrap();
    ports.update("DELETE", &format!("{TOPICS}/t/partitions?force=true"), "");
    assert_eq!(engine.topic("t").partition_count().unwrap(), 0);
}

#[test]
fn a_backup_by_the_program_includes_the_catalog() {
    let dir = tempfile::tempdir().unwrap();
    let open = |name| {
        Engine::builder(dir.path().join(name))
            .segment_bytes(1 << 20)
            .open()
            .unwrap()
    };
    let rights = "/admin/v2/namespaces/public/default/permissions";
    let engine = open("data");
    let server = both_ports().start(&engine).unwrap();
    Ports::of(&server).update("POST", &format!("{rights}/r"), r#"["consume"]"#);
    engine.backup(dir.path().join("copy")).unwrap();
    let copy = open("copy");
    let restored = both_ports().start(&copy).unwrap();
    assert_eq!(
        Ports::of(&restored).get(rights),
        json!({ "r": ["consume"] })
    );
}

#[test]
fn relative_paths_survive_a_change_of_the_working_directory() {
    const CHILD: &str = "PELTON_TEST_CHANGES_DIRECTORY";
    if std::env::var_os(CHILD).is_some() {
        return change_the_working_directory();
    }
    // The working directory belongs to the process, which other tests share.
    let dir = tempfile::tempdir().unwrap();
    let test = "embedded::relative_paths_survive_a_change_of_the_working_directory";
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test])
        .env(CHILD, "1")
        .current_dir(dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(dir.path().join("copy/server.redb").exists());
    let elsewhere = std::fs::read_dir(dir.path().join("elsewhere")).unwrap();
    assert_eq!(elsewhere.count(), 0);
}

fn change_the_working_directory() {
    std::fs::create_dir("elsewhere").unwrap();
    std::fs::write("secret", [7; 32]).unwrap();
    let builder = Engine::builder("orders.data").segment_bytes(128 << 10);
    let builder = builder.trace_stalls("traces", Duration::from_millis(1));
    let engine = builder.log_bytes(256 << 10).open().unwrap();
    let guarded = both_ports()
        .token_secret("secret")
        .superuser_roles(["root"]);
    let server = guarded.start(&engine).unwrap();
    let backup = engine.begin_backup("copy");
    std::env::set_current_dir("elsewhere").unwrap();

    backup.wait().unwrap().unwrap();
    server.reload().unwrap();
    let topic = engine.topic("orders").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    // Enough for new segments and packs.
    for number in 0..100 {
        producer.send([number; 20_000]).unwrap().wait().unwrap();
    }
    for number in 0..100 {
        let delivery = consumer.recv_timeout(TIMEOUT).unwrap().unwrap();
        assert_eq!(delivery.payload(), [number; 20_000]);
        delivery.ack();
    }
    engine.backup("../later").unwrap();
    server.shutdown(TIMEOUT);
    assert!(engine.shutdown(TIMEOUT).clean);
}
