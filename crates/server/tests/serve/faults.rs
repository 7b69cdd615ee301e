//! What the machine may refuse, and the end of the server.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use pelton_wire::NO_ID;
use pelton_wire::commands::{Ack, AckType, Command, SubType};
use pelton_wire::{MessageId, Values};

use crate::client::Client;
use crate::server::{PATIENCE, Server};

#[test]
fn accepting_goes_on_after_descriptors_have_run_out() {
    let limited = [
        "bash",
        "-c",
        "ulimit -n 64; exec \"$0\" \"$@\"",
        crate::binary(),
    ];
    let server = Server::start_as(&limited, &[]);
    let mut witness = Client::connected(&server);
    let crowd: Vec<TcpStream> = (0..100)
        .map(|_| TcpStream::connect(&server.address).expect("the backlog takes it"))
        .collect();
    server.says(&["accepting a connection failed"]);
    witness.ping();
    drop(crowd);
    let mut late = Client::connected(&server);
    late.ping();
    witness.ping();
}

#[test]
fn a_server_that_ends_gives_what_it_owes_tells_its_clients_and_hears_their_acks() {
    assert!((0..20).any(|_| ends_in_order()), "no ack is ever heard");
}

/// False if the server waited as long as it promises and the ack had not come: this thread may be held up.
fn ends_in_order() -> bool {
    const FAREWELL: Duration = Duration::from_millis(150);
    let mut server = Server::start(&["--durability", "synced"]);
    let mut client = Client::connected(&server);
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
    let since = Instant::now();
    server.terminate();
    let (mut receipts, mut closed_consumer, mut closed_producer) = (0, false, false);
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
    // One of them was seen while the message was waited for, at most.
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
        assert!(since.elapsed() >= FAREWELL, "it did not wait for acks");
        return false;
    };
    assert_eq!(refused, None, "an ack behind the close counts");
    client.is_closed();
    let clean = server
        .out
        .recv_timeout(PATIENCE)
        .expect("it says how it ended");
    assert!(clean.starts_with("clean shutdown"), "{clean}");
    assert!(server.child.wait().expect("it ends").success());
    true
}
