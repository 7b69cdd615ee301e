//! Draining and graceful shutdown.

use std::time::{Duration, Instant};

use pelton_shard::{Clock, EngineOptions, Idle};
use pelton_testkit::{Client, Server, TIMEOUT};
use pelton_wire::NO_ID;
use pelton_wire::commands::{Ack, AckType, Command, SubType};
use pelton_wire::{MessageId, Values};

use crate::driven_shard::serving;

/// How long a draining server waits for acks.
const GRACE_PERIOD: Duration = Duration::from_millis(150);

#[test]
fn a_draining_server_accepts_acks_until_its_grace_period_ends() {
    let (clock, hands) = Clock::manual();
    let options = EngineOptions {
        clock,
        idle: Idle::Park,
        ..EngineOptions::default()
    };
    let runtime = pelton_shard::open(options).expect("an engine");
    let server = pelton_server::Server::start(&runtime, &serving()).expect("a server");
    let mut client = Client::at(server.urls()[0].trim_start_matches("pulsar://"), None);
    client.connect();
    assert!(ack_after_close(&mut client, || server.drain()));
    hands.set_ns(GRACE_PERIOD.as_nanos() as u64);
    client.wait_closed();
}

#[test]
fn sigterm_notifies_clients_waits_for_acks_and_exits_cleanly() {
    let mut server = Server::start(&["--durability", "synced"]);
    let mut client = Client::connected(&server);
    let mut since = Instant::now();
    let acked = ack_after_close(&mut client, || {
        since = Instant::now();
        server.terminate();
    });
    // This thread may be descheduled for the whole grace period.
    assert!(
        acked || since.elapsed() >= GRACE_PERIOD,
        "it did not wait for acks"
    );
    client.wait_closed();
    let clean = server
        .stdout
        .recv_timeout(TIMEOUT)
        .expect("an exit message");
    assert!(clean.starts_with("clean shutdown"), "{clean}");
    assert!(server.child.wait().expect("an exit status").success());
}

/// Receives a message, calls `stop`, and acks once the server has closed the consumer.
/// Returns false if the connection closed before the ack was answered.
fn ack_after_close(client: &mut Client, stop: impl FnOnce()) -> bool {
    assert_eq!(client.subscribe("end", "s", SubType::Exclusive, 1), Ok(()));
    client.flow(1, 1_000);
    assert_eq!(client.produce("end", 2, "p"), Ok(()));
    for sequence in 0..100 {
        client.publish(2, sequence, b"kept");
    }
    let mut ids = Vec::new();
    client.expect("a message", |command| match command {
        Command::Message(message) => {
            ids.push((message.message_id.ledger_id, message.message_id.entry_id));
            Some(())
        }
        _ => None,
    });
    stop();
    let mut receipts = 0;
    let mut closed_consumer = false;
    let mut closed_producer = false;
    client.expect("both closes", |command| {
        match command {
            Command::SendReceipt(_) => receipts += 1,
            Command::CloseConsumer(close) => {
                closed_consumer = (close.consumer_id, close.request_id) == (1, NO_ID);
            }
            Command::CloseProducer(close) => {
                closed_producer = (close.producer_id, close.request_id) == (2, NO_ID);
            }
            _ => {}
        }
        (closed_consumer && closed_producer).then_some(())
    });
    // At most one of them was skipped while waiting for the message.
    assert!(receipts <= 100);
    let id = MessageId::new(ids[0].0, ids[0].1);
    client.send(Ack {
        consumer_id: 1,
        ack_type: AckType::Individual,
        message_id: Values::new(std::slice::from_ref(&id)),
        request_id: Some(9),
        ..Ack::default()
    });
    let refused = client.find(|command, _| match command {
        Command::AckResponse(answer) => Some(answer.error),
        _ => None,
    });
    let Some(refused) = refused else {
        return false;
    };
    assert_eq!(refused, None, "an ack after the close must apply");
    true
}
