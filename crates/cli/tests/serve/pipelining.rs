//! Ordering of pipelined commands, and backpressure.

use std::time::Instant;

use pelton_testkit::{Client, Server, TIMEOUT, send_frame};
use pelton_wire::commands::{
    Ack, CloseConsumer, CloseProducer, Command, ConsumerStats, Producer,
    RedeliverUnacknowledgedMessages, SubType,
};
use pelton_wire::{MessageId, Values, encode};

const TOPIC: &str = "/admin/v2/persistent/public/default/t";

fn with_both(flags: &[&str]) -> (Server, Client, Client) {
    let server = Server::start(flags);
    let [mut producer, mut consumer] = [(); 2].map(|()| Client::connected(&server));
    assert_eq!(producer.produce("t", 1, "p"), Ok(()));
    assert_eq!(consumer.subscribe("t", "s", SubType::Exclusive, 2), Ok(()));
    (server, producer, consumer)
}

#[test]
fn the_error_of_a_send_does_not_overtake_receipts() {
    let (_server, mut producer, _) = with_both(&[]);
    let mut frames = [0, 1, 2].map(|sequence| send_frame(1, sequence, b"body"));
    *frames[1].last_mut().expect("a body") ^= 1;
    producer.write(&frames.concat());
    for expected in [Ok(0), Err(1), Ok(2)] {
        let heard = producer.expect("an answer", |command| match command {
            Command::SendReceipt(receipt) => Some(Ok(receipt.sequence_id)),
            Command::SendError(error) => Some(Err(error.sequence_id)),
            _ => None,
        });
        assert_eq!(heard, expected);
    }
}

#[test]
fn a_producer_can_reopen_immediately_after_its_close() {
    let (_server, mut producer, _) = with_both(&[]);
    let mut frames = Vec::new();
    for request_id in [5, 6] {
        let close = CloseProducer {
            producer_id: 1,
            request_id,
            ..CloseProducer::default()
        };
        encode(close, &mut frames);
    }
    let again = Producer {
        topic: "t",
        producer_id: 1,
        request_id: 7,
        producer_name: Some("p"),
        ..Producer::default()
    };
    encode(again, &mut frames);
    producer.write(&frames);
    for request_id in [5, 6, 7] {
        assert_eq!(producer.response(request_id), Ok(()));
    }
    producer.publish(1, 0, b"body");
    producer.receipt(0);
}

/// Returns a consumer whose socket is full, with more messages waiting in its ring.
fn congested() -> (Server, Client) {
    let (server, mut producer, mut consumer) = with_both(&[]);
    consumer.flow(2, 1_000_000);
    consumer.ping();
    for sequence in 0..2_000 {
        producer.publish(1, sequence, &[0; 10_000]);
    }
    producer.receipt(1_999);
    (server, consumer)
}

#[test]
fn commands_are_read_while_the_socket_is_full_of_messages() {
    let (server, mut client) = congested();
    let mut other = Client::connected(&server);
    client.send(CloseConsumer {
        consumer_id: 2,
        ..CloseConsumer::default()
    });
    let began = Instant::now();
    while other.subscribe("t", "s", SubType::Shared, 1).is_err() {
        assert!(began.elapsed() < TIMEOUT / 2, "its close is not read");
    }
}

#[test]
fn a_new_epoch_starts_at_the_first_unacked_message() {
    let (_server, mut consumer) = congested();
    let first = consumer.receive_id();
    for epoch in 1..5 {
        consumer.send(RedeliverUnacknowledgedMessages {
            consumer_id: 2,
            consumer_epoch: Some(epoch),
            ..Default::default()
        });
        let again = consumer.expect("the new epoch", |command| match command {
            Command::Message(it) if it.consumer_epoch == Some(epoch) => {
                Some((it.message_id.ledger_id, it.message_id.entry_id))
            }
            _ => None,
        });
        assert_eq!(again, first);
    }
}

#[test]
fn acks_are_read_no_faster_than_the_shard_applies_them() {
    let (server, _, mut consumer) = with_both(&[]);
    let ids = [MessageId::new(7, 7); 1_000];
    let mut frame = Vec::new();
    let ack = Ack {
        consumer_id: 2,
        message_id: Values::new(&ids),
        ..Ack::default()
    };
    encode(ack, &mut frame);
    // The first overview measures for half a second, in which a queue would drain.
    server.get("/pelton/overview");
    consumer.write(&frame.repeat(300));
    consumer.ping();
    let shard = &server.get("/pelton/overview")["shards"][0];
    let waiting = shard["dataDepth"].as_u64().expect("a number");
    assert!(waiting < 100_000, "{waiting} acks wait");
}

#[test]
fn a_paused_producer_is_pinged() {
    let (_server, mut producer, _) =
        with_both(&["--keep-alive-s=3", "--memory-backlog-bytes=1000000"]);
    (0..20).for_each(|sequence| producer.publish(1, sequence, &[0; 100_000]));
    (20..400).for_each(|sequence| producer.publish(1, sequence, b"body"));
    for _ in 0..2 {
        producer.expect("PING", |it| matches!(it, Command::Ping(_)).then_some(()));
    }
}

#[test]
fn same_name_consumers_have_separate_stats_and_topics_count_bytes() {
    let (server, mut producer, mut client) = with_both(&[]);
    for id in [3, 4] {
        assert_eq!(client.subscribe("t", "both", SubType::Shared, id), Ok(()));
    }
    client.flow(4, 10);
    producer.publish(1, 0, &[0; 1_000]);
    client.receive();
    for (consumer_id, unacked) in [(3, 0), (4, 1)] {
        client.send(ConsumerStats {
            request_id: 9,
            consumer_id,
        });
        client.expect("counts", |command| {
            let Command::ConsumerStatsResponse(of) = command else {
                return None;
            };
            assert_eq!(of.unacked_messages, Some(unacked));
            assert_eq!(of.msg_rate_out > Some(0.0), unacked > 0);
            assert!(of.msg_throughput_out >= of.msg_rate_out.map(|rate| rate * 1_000.0));
            Some(())
        });
    }
    let stats = server.get(&format!("{TOPIC}/stats"));
    for name in ["bytesInCounter", "bytesOutCounter"] {
        let bytes = stats[name].as_u64().expect("a number");
        assert!((1_000..1_100).contains(&bytes), "{name}: {bytes}");
    }
    assert_eq!(stats["publishers"][0]["producerName"], "p");
}
