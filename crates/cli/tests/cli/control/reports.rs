//! A socket gives what a server gives.

use std::collections::BTreeSet;

use pelton::server::Server;
use pelton::{Engine, InitialPosition};
use pelton_testkit::{TIMEOUT, wait_until};
use serde_json::Value;

use super::fixture::{Cli, assert_has, backlog, small, with_backlog, with_letters};
use crate::snapshot::Stats;

/// Returns the path of every field.
fn fields(value: &Value, path: &str) -> BTreeSet<String> {
    match value {
        // Only a server has connections.
        Value::Object(all) if path != ".connections" => (all.iter())
            .flat_map(|(name, it)| fields(it, &format!("{path}.{name}")))
            .collect(),
        Value::Array(all) => all.iter().flat_map(|it| fields(it, path)).collect(),
        _ => [path.to_owned()].into(),
    }
}

#[test]
fn the_commands_print_the_same_for_a_socket_and_for_a_server() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let engine = small(&data).shards(2).control(true).open().unwrap();
    with_letters(&engine);
    with_backlog(&engine, "acme/prod/mail", &[]);
    let orders = with_backlog(&engine, "orders", &["a", "b"]);
    let mut consumer = orders.subscribe("s").open().unwrap();
    let _held = [(); 2].map(|()| consumer.recv_timeout(TIMEOUT).unwrap().unwrap());
    let parts = engine.topic("parts").open_partitioned(3).unwrap();
    parts
        .create_subscription("s", InitialPosition::Earliest)
        .unwrap();
    let _producers = Vec::from_iter(
        parts
            .partitions()
            .iter()
            .map(|it| it.producer().open().unwrap()),
    );
    let server = Server::builder()
        .admin("127.0.0.1:0")
        .start(&engine)
        .unwrap();
    let (socket, admin) = (Cli::dir(&data), Cli::url(server.admin_addr().unwrap()));

    for (line, part) in [
        ("topics list", "/parts\n"),
        ("topics list acme/prod", "/mail\n"),
        ("topics stats orders", "2 messages"),
        ("topics stats parts", "partitions  3\nproducers   1\n"),
        ("subscriptions list orders", "Exclusive"),
        ("peek orders", "delivered"),
        ("peek parts s", "parts-partition-2"),
        ("peek jobs-s-DLQ --json", "deadLetter"),
    ] {
        let text = socket.ok(line);
        assert_has(&text, &[part]);
        assert_eq!(text, admin.ok(line), "{line}");
    }
    for line in [
        "top",
        "explain",
        "explain orders s",
        "explain parts",
        "topics stats orders",
        "topics stats parts",
    ] {
        assert_eq!(
            fields(&socket.json(line), ""),
            fields(&admin.json(line), ""),
            "{line}"
        );
    }
    for cli in [&socket, &admin] {
        for line in [
            "explain typo",
            "explain orders typo",
            "topics stats typo",
            "peek typo",
            "peek orders typo",
        ] {
            cli.fails(line, "typo");
        }
        cli.fails("trace -", "Builder::flight_recorder");
    }
    assert!(!socket.ok("topics list").contains("typo"));

    let copy = home.path().join("copy");
    socket.ok(&format!("backup {}", copy.display()));
    assert!(copy.join("server.redb").exists());
    socket.fails(&format!("backup {}", copy.display()), "exists");
}

#[test]
fn a_memory_engine_has_a_socket_at_a_path() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("pelton.sock");
    let engine = Engine::in_memory().control(&path).open().unwrap();
    let cli = Cli::dir(&path);
    // Only the library takes such a name.
    with_backlog(&engine, "orders/eu", &["a"]);
    for line in [
        "top",
        "topics list",
        "topics stats orders/eu",
        "explain orders/eu",
        "peek orders/eu",
    ] {
        assert_has(&cli.ok(line), &["orders/eu"]);
    }
    cli.fails(
        &format!("backup {}/copy", home.path().display()),
        "directory",
    );

    let jobs = with_letters(&engine);
    let id = cli.json("peek jobs-s-DLQ")[0]["messages"][1]["id"].take();
    let line = format!(
        "topics return-dead-letters jobs-s-DLQ {}",
        id.as_str().unwrap()
    );
    assert_eq!(cli.ok(&line), "returned 1 dead letter\n");
    cli.fails(&line, "not in the backlog");
    assert_eq!(cli.json("peek jobs")[0]["messages"][0]["payload"], "b");

    for line in [
        "topics delete jobs",
        "subscriptions delete jobs s",
        "subscriptions skip jobs s all",
        "subscriptions seek jobs s latest",
    ] {
        cli.fails(line, "unexpected argument '--dir'");
    }
    assert_eq!(backlog(&jobs), 1);
}

#[test]
fn top_resets_no_statistics_and_explains_the_fast_path_only_when_it_falls_behind() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("pelton.sock");
    let engine = Engine::in_memory().control(&path).open().unwrap();
    let topic = engine.topic("ticks").open().unwrap();
    let mut consumer = topic.subscribe("s").window(2).open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    let waits =
        || Cli::dir(&path).json("top")["topics"][0]["subscriptions"][0]["waitsTotal"].take();
    let mut sent = 0;
    wait_until(|| {
        sent += 1;
        producer.send("tick").unwrap();
        consumer.recv_timeout(TIMEOUT).unwrap().unwrap().ack();
        waits() == 0
    });
    let counters = engine.stats().unwrap().merged().counters;
    assert_eq!(counters.get(pelton::stats::Counter::MessagesIn), sent);
    (0..100).for_each(|_| drop(producer.send("tick").unwrap()));
    wait_until(|| waits() != 0);
}

#[test]
fn top_prints_wide_characters_without_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).control(true).open().unwrap();
    with_backlog(&engine, "日本-w", &["a"]);
    assert_has(&Cli::dir(dir.path()).ok("top"), &["日本-w"]);
}
