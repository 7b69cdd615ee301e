//! Known failure modes of connections, named after the case ids in `tests/CASES.md`.

use std::time::Instant;

use pelton_testkit::{Client, Server};
use pelton_wire::commands::{
    AccessMode, CloseConsumer, CloseProducer, Command, Ping, Pong, Producer, ProducerSuccess,
    SubType, Subscribe,
};
use pelton_wire::encode;

fn frames<'a>(commands: impl IntoIterator<Item = Command<'a>>) -> Vec<u8> {
    let mut frames = Vec::new();
    for command in commands {
        encode(command, &mut frames);
    }
    frames
}

fn subscribe(topic: &str, kind: SubType, request_id: u64) -> Command<'_> {
    let asked = Subscribe {
        topic,
        subscription: "s",
        sub_type: kind,
        consumer_id: 7,
        request_id,
        ..Subscribe::default()
    };
    asked.into()
}

fn close(request_id: u64) -> Command<'static> {
    let asked = CloseConsumer {
        consumer_id: 7,
        request_id,
        ..CloseConsumer::default()
    };
    asked.into()
}

/// Returns the ids of successful requests, up to `last` and the following PONG.
fn succeeded(client: &mut Client, last: u64) -> Vec<u64> {
    let mut answered = Vec::new();
    let mut pinged = false;
    loop {
        let is_end = client.expect("answers", |command| match command {
            Command::Success(success) => {
                answered.push(success.request_id);
                (!pinged && success.request_id == last).then_some(false)
            }
            Command::Pong(_) => Some(true),
            other => panic!("{other:?}"),
        });
        if is_end {
            return answered;
        }
        client.send(Ping {});
        pinged = true;
    }
}

#[test]
fn subscribe_duplicate_pending_leaves_one_consumer_and_answers_each_request_once() {
    let server = Server::start(&[]);
    for kind in [SubType::Shared, SubType::Exclusive] {
        let topic = format!("pending-{kind:?}");
        let mut client = Client::connected(&server);
        // One write, so all requests arrive before the first response.
        let asked = (1..=5).map(|id| subscribe(&topic, kind, id));
        let asked = asked.chain([close(6), subscribe(&topic, kind, 8)]);
        client.write(&frames(asked));
        assert_eq!(succeeded(&mut client, 8), [1, 2, 3, 4, 5, 6, 8]);

        assert_eq!(client.produce(&topic, 1, "p"), Ok(()));
        client.flow(7, 100);
        for sequence in 0..100_u64 {
            client.publish(1, sequence, &sequence.to_be_bytes());
        }
        for sequence in 0..100_u64 {
            assert_eq!(client.receive(), sequence.to_be_bytes());
        }
        // There was only one consumer, so closing it leaves none.
        client.write(&frames([close(9)]));
        assert_eq!(client.response(9), Ok(()));
        let other = match kind {
            SubType::Shared => SubType::Exclusive,
            _ => SubType::Shared,
        };
        assert_eq!(client.subscribe(&topic, "s", other, 10), Ok(()));
        client.send(CloseConsumer {
            consumer_id: 10,
            request_id: 11,
            ..CloseConsumer::default()
        });
        assert_eq!(client.response(11), Ok(()));

        // A disconnect during a pending subscribe leaves no consumer.
        client.write(&frames([subscribe(&topic, kind, 12)]));
        drop(client);
        let mut newcomer = Client::connected(&server);
        let mut tries = 0;
        while newcomer
            .subscribe(&topic, "s", SubType::Exclusive, 1)
            .is_err()
        {
            tries += 1;
            assert!(tries < 10_000, "a consumer leaked");
        }
    }
}

fn produce(topic: &str, name: Option<&'static str>, mode: AccessMode, request_id: u64) -> Vec<u8> {
    let asked = Producer {
        topic,
        producer_id: 7,
        request_id,
        producer_name: name,
        producer_access_mode: Some(mode),
        ..Producer::default()
    };
    frames([asked.into()])
}

fn close_producer(request_id: u64) -> Vec<u8> {
    let asked = CloseProducer {
        producer_id: 7,
        request_id,
        ..CloseProducer::default()
    };
    frames([asked.into()])
}

/// Returns the producer's name, and whether it is ready.
fn opened(client: &mut Client, id: u64) -> (String, bool) {
    client.expect("PRODUCER_SUCCESS", |command| match command {
        Command::ProducerSuccess(success) if success.request_id == id => {
            let ProducerSuccess {
                producer_name,
                producer_ready,
                ..
            } = success;
            Some((producer_name.to_owned(), producer_ready != Some(false)))
        }
        Command::Error(error) => panic!("{error:?}"),
        _ => None,
    })
}

#[test]
fn a_repeated_producer_request_is_idempotent_and_a_waiting_producer_can_leave() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    let mut asked = produce("twice", None, AccessMode::Shared, 1);
    asked.extend(produce("twice", None, AccessMode::Shared, 2));
    client.write(&asked);
    let first = opened(&mut client, 1);
    assert_eq!(first, opened(&mut client, 2));
    client.write(&close_producer(3));
    assert_eq!(client.response(3), Ok(()));

    client.write(&produce("twice", Some("a"), AccessMode::Exclusive, 4));
    assert!(opened(&mut client, 4).1);
    let wait = |client: &mut Client, id| {
        client.write(&produce(
            "twice",
            Some("b"),
            AccessMode::WaitForExclusive,
            id,
        ));
        assert!(!opened(client, id).1, "the producer must wait");
    };
    // A waiting producer that disconnects releases its name.
    let mut waiting = Client::connected(&server);
    wait(&mut waiting, 1);
    drop(waiting);
    let mut waiting = Client::connected(&server);
    wait(&mut waiting, 2);
    // A waiting producer that is closed blocks no other.
    waiting.write(&close_producer(3));
    assert_eq!(waiting.response(3), Ok(()));
    client.write(&close_producer(5));
    assert_eq!(client.response(5), Ok(()));
    client.write(&produce("twice", Some("b"), AccessMode::Shared, 6));
    assert!(opened(&mut client, 6).1);
}

#[test]
fn conn_half_open_closes_after_two_intervals_despite_outgoing_traffic() {
    const UNACKED: u64 = 50;
    let server = Server::start(&["--keep-alive-s", "1"]);
    let mut gone = Client::connected(&server);
    assert_eq!(gone.subscribe("half", "s", SubType::Exclusive, 1), Ok(()));
    gone.flow(1, 1_000_000);
    let mut producer = Client::connected(&server);
    assert_eq!(producer.produce("half", 1, "p"), Ok(()));
    let mut published = 0;
    let mut publish = |producer: &mut Client| {
        producer.publish(1, published, &published.to_be_bytes());
        producer.receipt(published);
        published += 1;
    };
    for sequence in 0..UNACKED {
        publish(&mut producer);
        assert_eq!(gone.receive(), sequence.to_be_bytes());
        gone.send(Pong {}); // Keeps it alive on a slow machine.
    }
    // This PONG is its last frame. Of the two other clients, one only sends PING and one only PONG.
    let since = Instant::now();
    gone.send(Pong {});
    let mut asking = Client::connected(&server);
    let mut answering = Client::connected(&server);
    let mut newcomer = Client::connected(&server);
    newcomer.write(&frames([subscribe("half", SubType::Exclusive, 2)]));
    let mut rounds = 0;
    while !server.poll_log(&[&gone.peer(), "keep-alive timed out"]) {
        publish(&mut producer); // Outgoing traffic must not keep it alive.
        answering.send(Pong {});
        asking.ping();
        newcomer.send(Pong {});
        rounds += 1;
        assert!(rounds < 1_000, "the connection never closed");
    }
    let took = since.elapsed();
    println!("half open: ended after {took:?}");
    assert!(took.as_secs() >= 1, "closed before two intervals");
    assert_eq!(newcomer.response(2), Ok(()));
    newcomer.flow(7, 1_000_000);
    for sequence in 0..UNACKED {
        assert_eq!(newcomer.receive(), sequence.to_be_bytes());
    }
    // An active client is not pinged, and stays connected.
    answering.ping();
    asking.ping();
}

/// Resets a connection by closing it with unread data.
fn reset(mut client: Client) {
    client.send(Ping {});
    client.stream.peek(&mut [0]).expect("something was sent");
}

#[test]
fn conn_limit_handshake_counts_silent_connections_and_frees_closed_ones() {
    let limits = [
        ["--max-connections", "100"],
        ["--max-connections-per-address", "10"],
        ["--handshake-timeout-s", "2"],
    ];
    let server = Server::start(limits.as_flattened());
    let mut silent: Vec<Client> = (0..10).map(|_| Client::raw(&server)).collect();
    silent[9].ping(); // all were accepted
    Client::raw(&server).wait_closed();
    for client in &mut silent {
        client.wait_closed();
    }
    let peers = silent.iter().map(Client::peer).collect();
    server.expect_log_for_each(peers, "handshake timed out");
    let ten = || -> Vec<Client> { (0..10).map(|_| Client::connected(&server)).collect() };
    let mut known = ten();
    Client::raw(&server).wait_closed();
    known.iter_mut().for_each(Client::ping);
    // One slot is reused a thousand times by clients that disconnect abruptly.
    reset(known.remove(9));
    let mut ended = 0;
    let mut tries = 0;
    while ended < 1_000 {
        let mut client = Client::raw(&server);
        if !client.try_ping() {
            tries += 1; // The server has not seen the previous disconnect yet.
            assert!(tries < 100_000, "the slot leaked");
            continue;
        }
        reset(client);
        ended += 1;
    }
    drop(known);
    let mut known = loop {
        tries += 1;
        assert!(tries < 100_000, "a slot leaked");
        let mut all: Vec<Client> = (0..10).map(|_| Client::raw(&server)).collect();
        if all.iter_mut().all(Client::try_ping) {
            break all;
        }
    };
    Client::raw(&server).wait_closed();
    known.iter_mut().for_each(Client::connect);
    drop(known);
    while !Client::raw(&server).try_ping() {}

    // A new server, because the resets may have used up the log's rate limit.
    let server = Server::start(limits.as_flattened());
    let mut early = Client::raw(&server);
    early.ping();
    early.write(&frames([subscribe("early", SubType::Shared, 1)]));
    early.wait_closed();
    server.expect_log(&[&early.peer(), "before CONNECT"]);
}
