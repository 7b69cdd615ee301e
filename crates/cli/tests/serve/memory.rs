//! `--memory-limit`.

use std::thread;

use pelton_testkit::{Client, Server, send_frame, wait_for, wait_until};
use pelton_wire::commands::{AccessMode, Command, Producer, SubType};
use serde_json::Value;

use crate::startup::check_refused;

const MIB: usize = 1 << 20;
const LIMIT: &str = "--memory-limit=64MiB";

fn producer(server: &Server, topic: &str, name: &str) -> Client {
    let mut client = Client::connected(server);
    assert_eq!(client.produce(topic, 1, name), Ok(()));
    client
}

fn consumer(server: &Server, topic: &str) -> Client {
    let mut client = Client::connected(server);
    assert_eq!(client.subscribe(topic, "s", SubType::Shared, 1), Ok(()));
    client.flow(1, 1_000);
    client
}

fn publish_all(client: &mut Client, count: u64, bytes: usize) {
    let payload = vec![7; bytes];
    (0..count).for_each(|sequence| client.publish(1, sequence, &payload));
    (0..count).for_each(|sequence| client.receipt(sequence));
}

fn send_ack(client: &mut Client, id: (u64, u64)) {
    client.send(pelton_wire::commands::Ack {
        consumer_id: 1,
        message_id: pelton_wire::Values::new(&[pelton_wire::MessageId::new(id.0, id.1)]),
        ..Default::default()
    });
}

fn receive_all(client: &mut Client, count: u64) {
    for _ in 0..count {
        let id = client.receive_id();
        send_ack(client, id);
    }
}

/// Returns the reason by which `explain` reports that `part` is full, or else its whole answer.
fn find_full(server: &Server, part: &str) -> Result<Value, Value> {
    let all = server.get("/pelton/explain");
    let waiting = all["waiting"].as_array().into_iter().flatten();
    let mut reasons = waiting.flat_map(|it| it["reasons"].as_array()).flatten();
    let found = reasons.find(|it| it["kind"] == "memory_full" && it["part"] == part);
    found.cloned().ok_or(all)
}

fn wait_until_full(server: &Server, part: &str) -> Value {
    wait_for(|| find_full(server, part))
}

fn metric(server: &Server, name: &str) -> usize {
    let (_, page) = server.http("GET", "/metrics", "");
    let value = page.lines().find_map(|line| line.strip_prefix(name));
    value.expect(name).trim().parse().expect("a number")
}

fn used(server: &Server, by: &str) -> usize {
    metric(
        server,
        &format!("pelton_memory_bytes{{shard=\"0\",use=\"{by}\"}}"),
    )
}

#[test]
fn the_limit_is_a_flag_and_a_key_and_is_checked() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let expected = "--memory-limit is 1048576: it must be at least 65011712 (62 MiB)";
    check_refused(&data, &["--memory-limit", "1MiB"], expected);
    check_refused(&data, &["--memory-limit", "lots"], "e.g. 512MiB");
    check_refused(
        &data,
        &[LIMIT, "--memory-backlog-bytes=99000000"],
        "--memory-backlog-bytes",
    );
    assert!(!data.exists());
    let config = dir.path().join("pelton.toml");
    std::fs::write(&config, "memory_limit = \"256MiB\"\nshards = 2").expect("a file");
    let server = Server::start(&["--config", config.to_str().expect("UTF-8")]);
    assert_eq!(
        metric(&server, "pelton_memory_limit_bytes{shard=\"1\"}"),
        128 * MIB
    );
}

#[test]
fn a_small_limit_turns_off_huge_pages() {
    let server = Server::start(&[LIMIT]);
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.child.id()));
    assert!(
        status
            .expect("a running server")
            .contains("THP_enabled:\t0")
    );
}

#[test]
fn the_producers_of_an_abandoned_topic_wait_and_no_others() {
    let server = Server::start(&[LIMIT]);
    consumer(&server, "full").close_consumer(1);
    thread::scope(|scope| {
        for (name, bytes) in (0..12).zip([MIB, 50_000].into_iter().cycle()) {
            let mut client = producer(&server, "full", &name.to_string());
            scope.spawn(move || publish_all(&mut client, (6 * MIB / bytes) as u64, bytes));
        }
        let reason = wait_until_full(&server, "backlog");
        assert_eq!(reason["heldByTopic"], "persistent://public/default/full");
        assert_eq!(reason["heldBySubscription"], "s");
        wait_until_full(&server, "queues");
        assert!(used(&server, "producer_queues") + used(&server, "socket_input") < 8 * MIB);

        let mut other = consumer(&server, "other");
        for bytes in [10, 50_000, 5_000_000] {
            publish_all(
                &mut producer(&server, "other", &bytes.to_string()),
                1,
                bytes,
            );
            receive_all(&mut other, 1);
        }
        receive_all(
            &mut consumer(&server, "full"),
            6 * (6 + 6 * MIB as u64 / 50_000),
        );
    });
    assert_eq!(
        used(&server, "producer_queues") + used(&server, "socket_input"),
        0
    );
}

#[test]
fn a_connection_that_fills_the_topic_it_consumes_gets_every_message_in_order() {
    // Small sends wait for the ring, and large ones before their frame is read.
    for (count, bytes) in [(1_200, 50_000), (60, MIB)] {
        let server = Server::start(&[LIMIT]);
        let mut client = producer(&server, "t", "p");
        assert_eq!(client.subscribe("t", "s", SubType::Shared, 1), Ok(()));
        let payload = |sequence: u64| vec![sequence as u8; bytes];
        // Its first permit is behind more sends than the server has memory for.
        (0..count).for_each(|it| client.publish(1, it, &payload(it)));
        client.flow(1, 1);
        let (mut receipted, mut received, mut is_closed, mut is_reopened) = (0, 0, false, false);
        while received < count {
            if is_closed && received == receipted {
                if !std::mem::replace(&mut is_reopened, true) {
                    assert_eq!(client.produce("t", 1, "p"), Ok(()));
                }
                client.publish(1, received, &payload(received));
                receipted += 1;
            }
            let message = client.expect_entry("progress", |command, content| match command {
                Command::SendReceipt(it) if !is_reopened => {
                    assert_eq!(it.sequence_id, receipted);
                    receipted += 1;
                    None
                }
                Command::Message(it) => {
                    let entry = pelton_wire::Entry::decode(content).expect("an entry");
                    assert_eq!(entry.metadata.sequence_id, received);
                    Some(Some((it.message_id.ledger_id, it.message_id.entry_id)))
                }
                Command::CloseProducer(_) => {
                    is_closed = true;
                    Some(None)
                }
                Command::SendError(error) => panic!("{error:?}"),
                _ => None,
            });
            if let Some(id) = message {
                send_ack(&mut client, id);
                client.flow(1, 1);
                received += 1;
            }
        }
        assert!(is_reopened, "the sends never had to wait");
    }
}

#[test]
fn a_client_that_never_resends_gets_an_error_for_each_send_in_front_of_its_acks() {
    let server = Server::start(&[LIMIT]);
    let mut client = Client::raw(&server);
    client.connect_as("pulsar-rs-v6.3.0");
    assert_eq!(client.produce("t", 1, "p"), Ok(()));
    assert_eq!(client.subscribe("t", "s", SubType::Shared, 1), Ok(()));
    let count = 1_200;
    (0..count).for_each(|it| client.publish(1, it, &[7; 50_000]));
    client.flow(1, count as u32);
    let (mut receipted, mut failed, mut is_closed) = (Vec::new(), Vec::new(), false);
    while !is_closed || receipted.len() + failed.len() < count as usize {
        let message = client.expect("progress", |command| {
            match command {
                Command::SendReceipt(it) => receipted.push(it.sequence_id),
                Command::SendError(it) => failed.push(it.sequence_id),
                Command::CloseProducer(_) => is_closed = true,
                Command::Message(it) => {
                    return Some(Some((it.message_id.ledger_id, it.message_id.entry_id)));
                }
                _ => return None,
            }
            Some(None)
        });
        if let Some(id) = message {
            send_ack(&mut client, id);
        }
    }
    assert!(!failed.is_empty(), "the sends never had to wait");
    assert_eq!([receipted, failed].concat(), Vec::from_iter(0..count));
    client.publish(1, count, b"after the close");
    client.expect("an error", |command| {
        matches!(command, Command::SendError(it) if it.sequence_id == count).then_some(())
    });
}

#[test]
fn an_exclusive_producer_that_only_awaits_a_receipt_stays_open_when_acks_are_held() {
    let server = Server::start(&[LIMIT]);
    let mut client = producer(&server, "other", "p");
    client.send(Producer {
        topic: "t",
        producer_id: 2,
        producer_access_mode: Some(AccessMode::Exclusive),
        ..Producer::default()
    });
    assert_eq!(client.response(0), Ok(()));
    assert_eq!(client.subscribe("t", "s", SubType::Shared, 1), Ok(()));
    assert_eq!(client.subscribe("other", "s", SubType::Shared, 2), Ok(()));
    let (mut sent, payload) = (0, vec![7; 250_000]);
    while server.stat("msgBacklog") == sent {
        client.publish(2, sent, &payload);
        sent += 1;
        wait_for(|| match server.stat("msgBacklog") == sent {
            true => Ok(Value::Null),
            false => find_full(&server, "backlog"),
        });
    }
    (0..1_200).for_each(|it| client.publish(1, it, &payload[..50_000]));
    receive_all(&mut consumer(&server, "t"), sent);
    client.publish(2, sent, b"last");
    client.expect("a receipt", |command| match command {
        Command::CloseProducer(it) if it.producer_id == 2 => panic!("it was closed"),
        Command::SendReceipt(it) if (it.producer_id, it.sequence_id) == (2, sent) => Some(()),
        _ => None,
    });
}

#[test]
fn a_frame_that_never_ends_is_closed_when_others_wait_for_its_memory() {
    let server = Server::start(&[LIMIT]);
    let mut slow = producer(&server, "t", "slow");
    let frame = send_frame(1, 0, &vec![7; 5_000_000]);
    slow.write(&frame[..110_000]);
    wait_until(|| used(&server, "socket_input") > 0);
    publish_all(&mut producer(&server, "t", "p"), 1, 5_000_000);
    server.expect_log(&[&slow.peer(), "arrives too slowly"]);
}

#[test]
fn stalled_consumers_are_closed_when_others_wait_for_their_memory() {
    let server = Server::start(&[LIMIT, "--durability=written", "--segment-bytes=16777216"]);
    let mut stalled = Vec::new();
    // Seven are usually enough. But on a slow host, the first ones are closed before the last has its
    // message, and then the memory is no longer full.
    while stalled.len() < 7 || find_full(&server, "deliveries").is_err() {
        assert!(stalled.len() < 50, "the deliveries never fill their memory");
        let topic = stalled.len().to_string();
        stalled.push(consumer(&server, &topic));
        publish_all(&mut producer(&server, &topic, "p"), 1, 4_000_000);
    }
    let mut waiting = stalled.pop().expect("a consumer");
    assert!(used(&server, "deliveries") < 24 * MIB);
    assert_eq!(waiting.receive().len(), 4_000_000);
    server.expect_log(&["other consumers wait for the memory"]);
    drop(stalled.remove(0));
    assert_eq!(consumer(&server, "0").receive().len(), 4_000_000);
}
