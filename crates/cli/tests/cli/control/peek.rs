//! `pelton peek`, and the admin API's peek.

use std::time::Duration;

use pelton::policy::DeadLetter;
use pelton::server::Server;
use pelton::workers::Stop;
use pelton::{Durability, Engine, InitialPosition, Message, SubscriptionKind};
use pelton_testkit::{Request, TIMEOUT, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::fixture::{Cli, assert_has, backlog, output_of, small, with_backlog};
use crate::first_message::FirstMessage;

const HOUR: Duration = Duration::from_secs(3_600);

fn open() -> (TempDir, Engine, Cli) {
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path())
        .memory_backlog_bytes(1 << 20)
        .control(true)
        .open()
        .unwrap();
    let cli = Cli::dir(dir.path());
    (dir, engine, cli)
}

/// Returns one field of each message.
fn column(cli: &Cli, arguments: &str, pointer: &str) -> Value {
    let all = cli.json(&format!("peek {arguments}"));
    let messages = all[0]["messages"].as_array().unwrap().iter();
    messages.map(|it| it.pointer(pointer).cloned()).collect()
}

#[test]
fn it_shows_the_state_of_each_job_and_consumes_nothing() {
    let (_dir, engine, cli) = open();
    let topic = with_backlog(&engine, "t", &["done", "running", "failed", "ready"]);
    let mut pool = topic
        .subscribe("s")
        .kind(SubscriptionKind::Shared)
        .redelivery_backoff(HOUR, HOUR)
        .open_shared()
        .unwrap();
    let mut producer = topic.producer().open().unwrap();
    producer
        .send_message(Message::from("later").deliver_after(HOUR))
        .unwrap()
        .wait()
        .unwrap();
    let mut next = || pool.recv_timeout(TIMEOUT).unwrap().unwrap();
    next().ack();
    let _running = next();
    next().nack();
    wait_until(|| {
        column(&cli, "t", "/state") == json!(["delivered", "backing off", "waiting", "delayed"])
    });
    assert_eq!(column(&cli, "t", "/attempts"), json!([0, 1, 0, 0]));
    assert_eq!(
        column(&cli, "t s -n 2", "/payload"),
        json!(["running", "failed"])
    );
    let ready = next();
    assert_eq!(
        (ready.payload(), ready.redelivery_count()),
        (&b"ready"[..], 0)
    );
    assert_eq!(backlog(&topic), 4);
    cli.fails("peek t -n 1001", "1 to 1000");
}

#[test]
fn it_shows_the_error_of_a_retry_and_escapes_everything() {
    const HOSTILE: &str = "a\x1b[2J\n\u{9b}\u{202e}";
    let (_dir, engine, cli) = open();
    let topic = engine.topic("t\u{202e}").open().unwrap();
    let workers = topic
        .workers("s\u{202e}")
        .backoff(HOUR, HOUR)
        .open()
        .unwrap();
    let message = Message::from(HOSTILE)
        .key(b"\xff\x1b")
        .properties(&[(HOSTILE, HOSTILE)]);
    topic
        .producer()
        .open()
        .unwrap()
        .send_message(message)
        .unwrap()
        .wait()
        .unwrap();
    let stop = Stop::new();
    let run = workers.run(stop.clone(), move |_| {
        stop.stop();
        Err(HOSTILE)
    });
    run.unwrap();

    assert_eq!(column(&cli, "t\u{202e}", "/error"), json!([HOSTILE]));
    assert_eq!(column(&cli, "t\u{202e}", "/key/base64"), json!(["/xs="]));
    let text = cli.ok("peek t\u{202e}");
    assert_has(&text, &["after 1 failed attempt", r"\xff\x1b"]);
    assert_eq!(
        text.matches(r"a\u{1b}[2J\n\u{9b}\u{202e}").count(),
        4,
        "{text}"
    );
    for command in [
        "peek",
        "peek --json",
        "top",
        "explain",
        "topics stats",
        "subscriptions list",
    ] {
        let text = cli.ok(&format!("{command} t\u{202e}"));
        assert!(
            text.contains("202e") && !text.contains(['\x1b', '\u{9b}', '\u{202e}']),
            "{text:?}"
        );
    }
}

#[test]
fn a_dead_letter_has_the_number_of_its_deliveries_whatever_ended_them() {
    let (_dir, engine, cli) = open();
    for (name, max_deliveries, max_redeliver_count) in [
        ("closed", 3, 0),
        ("nacked", 3, 0),
        ("counted", 0, 2),
        ("rejected", 9, 0),
    ] {
        let topic = with_backlog(&engine, name, &["job"]);
        let limits = DeadLetter {
            max_deliveries,
            max_redeliver_count,
            ..DeadLetter::default()
        };
        topic
            .update_policy(|it| it.dead_letter = Some(limits.clone()))
            .unwrap();
        for attempt in 1..=3 {
            let mut worker = topic
                .subscribe("s")
                .kind(SubscriptionKind::Shared)
                .open()
                .unwrap();
            let job = worker.recv_timeout(TIMEOUT).unwrap().unwrap();
            match (name, attempt) {
                ("closed", _) => {}
                ("rejected", 3) => job.reject(),
                _ => job.nack(),
            }
            worker.close().unwrap();
        }
        wait_until(|| backlog(&topic) == 0);
        assert_eq!(
            column(&cli, &format!("{name}-s-DLQ"), "/deadLetter/attempts"),
            json!([3]),
            "{name}"
        );
    }
}

#[test]
fn it_reads_a_paused_backlog_from_disk_in_both_formats_and_without_acked_messages() {
    let (dir, engine, cli) = open();
    let topic = with_backlog(&engine, "t", &[]);
    let mut producer = topic.producer().open().unwrap();
    producer
        .send_batch(["acked", "0"].map(Message::from))
        .unwrap();
    (1..200).for_each(|it| drop(producer.send(it.to_string()).unwrap()));
    let mut consumer = topic.subscribe("s").open().unwrap();
    consumer.recv_message().unwrap().ack();
    consumer.close().unwrap();
    assert!(engine.shutdown(TIMEOUT).clean);

    let engine = small(dir.path()).control(true).open().unwrap();
    engine
        .topic("t")
        .open()
        .unwrap()
        .set_paused("s", true)
        .unwrap();
    let server = Server::builder()
        .pulsar("127.0.0.1:0")
        .start(&engine)
        .unwrap();
    let mut produce = std::process::Command::new(pelton_testkit::binary());
    output_of(
        produce
            .args(["produce", "t", "200", "--url"])
            .arg(server.pulsar_url().unwrap()),
    )
    .unwrap();
    let expected = Value::from_iter((0..=200).map(|it| it.to_string()));
    assert_eq!(column(&cli, "t -n 1000", "/payload"), expected);
}

#[test]
fn neither_peek_shows_the_placeholders_of_a_compacted_batch() {
    let (_dir, engine, cli) = open();
    let topic = engine
        .topic("t")
        .durability(Durability::Memory)
        .open()
        .unwrap();
    topic.set_compaction(true).unwrap();
    let mut producer = topic.producer().allow_mixed_keys().open().unwrap();
    // These fit only because the large message of each batch is replaced by a placeholder.
    for key in 0..1_000_u32 {
        let key = key.to_le_bytes();
        let batch = [
            Message::new(&[0; 4_000]).key(b"hot"),
            Message::from("kept").key(&key),
        ];
        producer.send_batch(batch).unwrap().wait().unwrap();
    }
    topic
        .create_subscription("s", InitialPosition::Earliest)
        .unwrap();
    assert_eq!(column(&cli, "t -n 2", "/payload"), json!(["kept", "kept"]));
    assert_eq!(column(&cli, "t -n 2", "/batchIndex"), json!([1, 1]));

    let server = Server::builder()
        .admin("127.0.0.1:0")
        .start(&engine)
        .unwrap();
    for route in [
        "subscription/s/position/1",
        "examinemessage?initialPosition=earliest",
    ] {
        let path = format!("/admin/v2/persistent/public/default/t/{route}");
        let response = Request::new("GET", &path).send(&server.admin_addr().unwrap().to_string());
        assert_eq!(response.text(), "kept", "{}", response.head);
    }
}

#[test]
fn its_size_counts_escapes_and_a_cut_is_reported() {
    let (_dir, engine, cli) = open();
    let zeros = "\0".repeat(30_000);
    super::fixture::with_backlog(&engine, "zeros", &[&*zeros; 100]);
    assert!(cli.ok("peek zeros --count 100 --json").len() < 9 << 20);
    assert_has(
        &cli.ok("peek zeros --count 100"),
        &["47 of 100", "limit of 8 MiB"],
    );
}
