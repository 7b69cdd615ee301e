//! Publish rates and producer limits.

use std::io::Write as _;
use std::net::Shutdown;
use std::time::{Duration, Instant};

use pelton_testkit::{Client, send_frame, send_frame_with, wait_until};
use pelton_wire::MessageMetadata;
use pelton_wire::commands::{CloseProducer, Command, SubType};
use serde_json::json;

use super::fixture::{Fixture, NAMESPACE};

fn rate(messages: i64, bytes: i64) -> serde_json::Value {
    json!({ "publishThrottlingRateInMsg": messages, "publishThrottlingRateInByte": bytes })
}

fn producer(it: &Fixture, topic: &str, name: &str) -> Client {
    let mut client = it.client_for(topic);
    client.produce(topic, 1, name).unwrap();
    client
}

fn send(client: &mut Client, count: u8) {
    client.write(&Vec::from_iter(
        (0..count).flat_map(|n| send_frame(1, n.into(), &[n])),
    ));
}

fn refusal(it: &Fixture, topic: &str) -> String {
    it.client().produce(topic, 1, "extra").unwrap_err()
}

#[test]
fn producers_share_a_rate_and_lose_nothing_after_a_restart_and_a_move() {
    let it = Fixture::start();
    it.subscribe("t");
    it.run(&format!("POST {NAMESPACE}/publishRate {}", rate(20, -1)));
    let it = it.restart(&[]);
    it.run("PUT t/unload");
    assert_eq!(it.get("t/publishRate?applied=true"), rate(20, -1));
    let mut clients = ["a", "b"].map(|name| producer(&it, "t", name));
    let start = Instant::now();
    clients.iter_mut().for_each(|client| send(client, 20));
    for client in &mut clients {
        (0..20).for_each(|n| client.receipt(n));
    }
    // Half of the messages are the burst.
    assert!(start.elapsed() >= Duration::from_millis(950));
    assert_eq!(it.backlog("t"), 40);
}

#[test]
fn a_new_rate_holds_and_releases_an_attached_producer() {
    let it = Fixture::start();
    it.subscribe("t");
    let mut client = producer(&it, "t", "p");
    it.run(&format!("POST t/publishRate {}", rate(-1, 1)));
    client.publish(1, 0, &[0; 10_000]);
    client.publish(1, 1, b"held");
    client.receipt(0);
    it.publish("other", 5);
    assert_eq!(it.backlog("t"), 1);
    it.run("DELETE t/publishRate");
    client.receipt(1);
    assert_eq!(it.backlog("t"), 2);
}

#[test]
fn a_batch_counts_its_messages_and_reopening_forgives_no_debt() {
    let it = Fixture::start();
    it.subscribe("t");
    it.run(&format!("POST t/publishRate {}", rate(1, 0)));
    let mut first = producer(&it, "t", "a");
    let batch = MessageMetadata {
        num_messages_in_batch: Some(1_000),
        ..MessageMetadata::default()
    };
    first.write(&send_frame_with(1, batch, &[0; 8_000]));
    first.receipt(0);
    drop(first);
    let mut second = producer(&it, "t", "b");
    send(&mut second, 1);
    assert_eq!(it.backlog("t"), 1_000);
    // A waiting SEND does not keep the server from closing its producer.
    it.run("DELETE t?force=true");
    second.expect("CLOSE_PRODUCER", |command| match command {
        Command::SendReceipt(_) => panic!("the SEND was not held"),
        command => matches!(command, Command::CloseProducer(_)).then_some(()),
    });
}

#[test]
fn the_producer_limit_counts_earlier_producers_and_frees_closed_ones() {
    let it = Fixture::start();
    let mut first = producer(&it, "t", "a");
    it.run(&format!("POST {NAMESPACE}/maxProducersPerTopic 1"));
    assert!(refusal(&it, "t").starts_with("ProducerBusy: Topic reached max producers limit"));
    first.send(CloseProducer {
        producer_id: 1,
        ..CloseProducer::default()
    });
    first.response(0).unwrap();
    let second = producer(&it, "t", "b");
    drop(second);
    wait_until(|| it.client().produce("t", 1, "c").is_ok());

    it.run("PUT p/partitions 2");
    it.run("POST p/maxProducers 2");
    let it = it.restart(&[]);
    it.run("PUT p/unload");
    assert_eq!(it.get("p/maxProducers"), 2);
    for topic in ["p-partition-0", "p-partition-1"] {
        let _attached = ["a", "b"].map(|name| producer(&it, topic, name));
        assert!(refusal(&it, topic).contains("allows 2"));
        it.run(&format!("POST {topic}/maxProducers 0"));
        producer(&it, topic, "c");
    }
}

#[test]
fn simultaneous_producers_fill_the_limit_exactly() {
    let it = Fixture::start();
    it.run(&format!("POST {NAMESPACE}/maxProducersPerTopic 3"));
    let mut clients = Vec::from_iter((0..8).map(|_| it.client()));
    for client in &mut clients {
        client.send(pelton_wire::commands::Producer {
            topic: "t",
            ..Default::default()
        });
    }
    let admitted = clients.iter_mut().flat_map(|client| client.response(0));
    assert_eq!(admitted.count(), 3);
}

/// Returns a producer that has used up its topic's rate for hours, and is the only one allowed.
fn in_debt(it: &Fixture, topic: &str) -> Client {
    it.subscribe(topic);
    it.run(&format!("POST {topic}/publishRate {}", rate(-1, 1)));
    it.run(&format!("POST {topic}/maxProducers 1"));
    let mut client = producer(it, topic, "p");
    client.publish(1, 0, &[0; 10_000]);
    client.receipt(0);
    client
}

#[test]
fn a_throttled_connection_that_closes_frees_its_place_and_its_subscription() {
    let it = Fixture::start();
    for (topic, fills_socket) in [("t", false), ("u", true)] {
        let mut client = in_debt(&it, topic);
        client
            .subscribe(topic, "own", SubType::Exclusive, 2)
            .unwrap();
        client.publish(1, 1, b"held");
        // The end of the stream then stays in the client's kernel, behind the data.
        client.stream.set_nonblocking(true).unwrap();
        while fills_socket
            && client
                .stream
                .write_all(&send_frame(1, 2, &[0; 1_000]))
                .is_ok()
        {}
        assert!(refusal(&it, topic).contains("max producers"));
        // Closing with unread input would reset the connection.
        while matches!(
            std::io::Read::read(&mut client.stream, &mut [0; 1_000]),
            Ok(1..)
        ) {}
        drop(client);
        wait_until(|| it.client().produce(topic, 1, "next").is_ok());
        wait_until(|| {
            it.get(&format!("{topic}/stats"))["subscriptions"]["own"]["consumers"] == json!([])
        });
        assert_eq!(it.backlog(topic), 1);
    }
}

#[test]
fn a_throttled_connection_that_only_stops_sending_gets_its_receipts() {
    let it = Fixture::start();
    let mut client = in_debt(&it, "t");
    client.publish(1, 1, b"held");
    client.stream.shutdown(Shutdown::Write).unwrap();
    for _ in 0..2 {
        client.expect("PING", |it| matches!(it, Command::Ping(_)).then_some(()));
    }
    it.run("DELETE t/publishRate");
    client.receipt(1);
}
