//! Deduplication: a resent message gets a receipt and is stored once.

use std::time::Instant;

use pelton_testkit::{Client, Server, TIMEOUT, send_frame, send_frame_with};
use pelton_wire::commands::{AccessMode, CloseProducer, Command, Producer, SubType};
use pelton_wire::{
    MessageId, MessageMetadata, NO_ID, ServerError, SingleMessageMetadata, push_single,
};

/// Opens producer `id` with the name `p`, and returns its last stored sequence id.
fn produce(client: &mut Client, id: u64) -> i64 {
    client.send(Producer {
        topic: "t",
        producer_id: id,
        request_id: id,
        producer_name: Some("p"),
        ..Producer::default()
    });
    client.expect("PRODUCER_SUCCESS", |command| match command {
        Command::ProducerSuccess(opened) => Some(opened.last_sequence_id()),
        _ => None,
    })
}

/// Returns `true` if the receipt shows that the entry was stored.
fn is_stored(client: &mut Client, id: u64, sequence: u64) -> bool {
    client.publish(id, sequence, format!("{sequence}").as_bytes());
    client.expect("a receipt", |command| match command {
        Command::SendReceipt(receipt) => {
            assert_eq!(receipt.sequence_id, sequence);
            let id = receipt.message_id.expect("a message id");
            let nowhere = MessageId::new(NO_ID, NO_ID);
            Some((id.ledger_id, id.entry_id) != (nowhere.ledger_id, nowhere.entry_id))
        }
        _ => None,
    })
}

#[test]
fn a_resent_message_is_receipted_and_stored_once() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    assert_eq!(client.subscribe("t", "s", SubType::Exclusive, 9), Ok(()));
    assert_eq!(produce(&mut client, 1), -1);
    assert!(is_stored(&mut client, 1, 3) && is_stored(&mut client, 1, 3));

    let policy = "/admin/v2/persistent/public/default/t/deduplicationEnabled";
    server.post(policy, "true");
    // Messages from before deduplication was enabled are not tracked.
    assert!(is_stored(&mut client, 1, 3));
    assert!(!is_stored(&mut client, 1, 3) && !is_stored(&mut client, 1, 2));
    assert!(is_stored(&mut client, 1, 7));
    client.flow(9, 100);
    for expected in ["3", "3", "3", "7"] {
        assert_eq!(client.receive(), expected.as_bytes());
    }

    let mut again = Client::connected(&server);
    drop(client);
    assert_eq!(produce(&mut again, 2), 7);
    assert!(!is_stored(&mut again, 2, 7) && is_stored(&mut again, 2, 8));
}

#[test]
fn a_name_that_the_limits_have_displaced_starts_anew_also_after_a_kill() {
    let start = |dir| Server::start_in(dir, &["--durability=synced"]);
    let server = start(tempfile::tempdir().unwrap());
    server.post("/admin/v2/namespaces/public/default/deduplication", "true");
    let limits = "/admin/v2/namespaces/public/default/deduplicationLimits";
    let (_, reason) = server.http("POST", limits, r#"{"names":1}"#);
    assert!(reason.contains("unknown field `names`"), "{reason}");
    server.post(limits, r#"{"maxIdleNames":1}"#);
    assert_eq!(server.get(limits)["maxIdleSeconds"], 21_600);

    let mut client = Client::connected(&server);
    for (producer_id, name) in [(1, "p"), (2, "q")] {
        assert_eq!(client.produce("t", producer_id, name), Ok(()));
        assert!(is_stored(&mut client, producer_id, 100));
        client.send(CloseProducer {
            producer_id,
            request_id: 9,
            ..CloseProducer::default()
        });
        assert_eq!(client.response(9), Ok(()));
    }
    assert_eq!(produce(&mut client, 3), -1);
    assert!(is_stored(&mut client, 3, 0));
    let server = start(server.kill());
    assert_eq!(produce(&mut Client::connected(&server), 1), 0);
}

#[derive(Debug, PartialEq, Eq)]
enum Response {
    Receipt(u64),
    Error(u64, ServerError),
    Closed,
}

fn response(client: &mut Client) -> Response {
    client.expect("a response to SEND", |command| match command {
        Command::SendReceipt(it) => Some(Response::Receipt(it.sequence_id)),
        Command::SendError(it) => Some(Response::Error(it.sequence_id, it.error)),
        Command::CloseProducer(_) => Some(Response::Closed),
        _ => None,
    })
}

fn deduplicating(flags: &[&str]) -> Server {
    let server = Server::start(flags);
    let namespace = "/admin/v2/namespaces/public/default";
    server.post(&format!("{namespace}/deduplication"), "true");
    let delays = r#"{"active": true, "maxDeliveryDelayInMillis": 1000}"#;
    server.post(&format!("{namespace}/delayedDelivery"), delays);
    server
}

fn delayed_too_long(sequence_id: u64) -> Vec<u8> {
    let metadata = MessageMetadata {
        sequence_id,
        deliver_at_time: Some(i64::MAX),
        ..MessageMetadata::default()
    };
    send_frame_with(1, metadata, b"late")
}

#[test]
fn nothing_overtakes_a_refused_message_on_either_shard() {
    let mut corrupt = send_frame(1, 1, b"1");
    *corrupt.last_mut().expect("a payload") ^= 1;
    let batch = MessageMetadata {
        sequence_id: 1,
        num_messages_in_batch: Some(100_001),
        ..MessageMetadata::default()
    };
    let cases = [
        (corrupt, ServerError::Checksum),
        (send_frame_with(1, batch, b"1"), ServerError::NotAllowed),
        (delayed_too_long(1), ServerError::NotAllowed),
    ];
    for (frame, code) in cases {
        for is_local in [true, false] {
            let server = deduplicating(&["--shards", "2", "--balance=false"]);
            let owner = server.owner_of("t");
            let mut addresses = (0..).map(|id| server.owner_of(&format!("t{id}")));
            let address = addresses.find(|it| (*it == owner) == is_local);
            let mut client = Client::at(&address.expect("two shards"), None);
            client.connect();
            assert_eq!(client.subscribe("t", "s", SubType::Exclusive, 9), Ok(()));
            produce(&mut client, 1);
            client.write(
                &[
                    send_frame(1, 0, b"0"),
                    frame.clone(),
                    send_frame(1, 2, b"2"),
                ]
                .concat(),
            );
            let expected = [
                Response::Receipt(0),
                Response::Error(1, code),
                Response::Closed,
            ];
            assert_eq!([(); 3].map(|()| response(&mut client)), expected);
            assert_eq!(produce(&mut client, 1), 0);
            assert!(is_stored(&mut client, 1, 1) && is_stored(&mut client, 1, 2));
            client.flow(9, 10);
            assert_eq!([(); 3].map(|()| client.receive()), [b"0", b"1", b"2"]);
        }
    }
}

#[test]
fn a_stopped_producer_stays_stopped_when_its_topic_moves() {
    let server = deduplicating(&["--shards", "2", "--balance=false"]);
    let mut client = Client::connected(&server);
    // A move does not close an exclusive producer.
    client.send(Producer {
        topic: "t",
        producer_id: 1,
        producer_access_mode: Some(AccessMode::Exclusive),
        ..Producer::default()
    });
    assert_eq!(client.response(0), Ok(()));
    client.write(&delayed_too_long(0));
    assert_eq!(
        response(&mut client),
        Response::Error(0, ServerError::NotAllowed)
    );
    server.update("PUT", "/admin/v2/persistent/public/default/t/unload", "");
    client.publish(1, 1, b"1");
    assert_eq!(response(&mut client), Response::Closed);
}

#[test]
fn each_client_gets_a_refusal_that_it_recovers_from() {
    let server = deduplicating(&[]);
    for (version, code, next) in [
        (
            "Pulsar-Java-v4.0.0",
            ServerError::NotAllowed,
            Response::Closed,
        ),
        ("Pulsar-CPP-v4.2.0", ServerError::Checksum, Response::Closed),
        (
            "Pulsar-Go-v0.16.0",
            ServerError::Persistence,
            Response::Closed,
        ),
        (
            "pulsar-rs-v6.3.0",
            ServerError::NotAllowed,
            Response::Receipt(1),
        ),
    ] {
        let mut client = Client::raw(&server);
        client.connect_as(version);
        assert_eq!(client.produce("t", 1, version), Ok(()));
        client.write(&[delayed_too_long(0), send_frame(1, 1, b"1")].concat());
        assert_eq!(
            [(); 2].map(|()| response(&mut client)),
            [Response::Error(0, code), next]
        );
    }
}

#[test]
fn a_small_message_does_not_overtake_a_large_one_that_the_log_has_no_room_for() {
    let data = tempfile::tempdir().expect("a directory");
    let server = deduplicating(&[
        "--durability",
        "written",
        "--data",
        data.path().to_str().expect("UTF-8"),
    ]);
    let mut client = server.backlog(SubType::Exclusive, 1);
    // As on a full disk, the log can fill its segments but cannot create another.
    let blocked = crate::block_segments::BlockedSegments::new(data.path());
    let large = vec![0; 3 << 20];
    let mut sequence = 1;
    let send_pair = |client: &mut Client, sequence| {
        client.write(
            &[
                send_frame(1, sequence, &large),
                send_frame(1, sequence + 1, b"small"),
            ]
            .concat(),
        );
        let responses = [(); 2].map(|()| response(client));
        let is_stored = responses == [sequence, sequence + 1].map(Response::Receipt);
        if !is_stored {
            assert_eq!(
                responses,
                [
                    Response::Error(sequence, ServerError::Persistence),
                    Response::Closed
                ]
            );
            assert_eq!(produce(client, 1).cast_unsigned(), sequence - 1);
        }
        is_stored
    };
    while send_pair(&mut client, sequence) {
        sequence += 2;
        assert!(sequence < 200, "the log never fills up");
    }
    drop(blocked);
    let since = Instant::now();
    while !send_pair(&mut client, sequence) {
        assert!(since.elapsed() < TIMEOUT, "the log never recovers");
    }
    assert_eq!(server.stat("msgBacklog"), sequence + 2);
}

fn batch(first: u64, last: u64) -> Vec<u8> {
    let mut payload = Vec::new();
    for _ in first..=last {
        push_single(&SingleMessageMetadata::default(), b"x", &mut payload);
    }
    let metadata = MessageMetadata {
        sequence_id: first,
        highest_sequence_id: Some(last),
        num_messages_in_batch: Some((last - first + 1) as i32),
        ..MessageMetadata::default()
    };
    send_frame_with(1, metadata, &payload)
}

/// Encodes a batch as the Go and C++ clients do, from the id and the key of each message.
fn go_batch(messages: &[(u64, &str)]) -> Vec<u8> {
    let mut payload = Vec::new();
    for &(id, key) in messages {
        let single = SingleMessageMetadata {
            sequence_id: Some(id),
            partition_key: Some(key.as_bytes()),
            ..SingleMessageMetadata::default()
        };
        push_single(&single, b"x", &mut payload);
    }
    let metadata = MessageMetadata {
        sequence_id: messages[0].0,
        num_messages_in_batch: Some(messages.len() as i32),
        ..MessageMetadata::default()
    };
    send_frame_with(1, metadata, &payload)
}

fn responses(client: &mut Client, frames: &[Vec<u8>]) -> Vec<Response> {
    client.write(&frames.concat());
    Vec::from_iter(frames.iter().map(|_| response(client)))
}

#[test]
fn a_batch_of_duplicates_and_new_messages_fails_and_the_producer_goes_on() {
    use Response::{Error, Receipt};
    let server = deduplicating(&[]);
    let mut client = server.backlog(SubType::Exclusive, 0);
    let old = [batch(0, 3), batch(0, 3), batch(2, 3)];
    assert_eq!(responses(&mut client, &old), [0, 0, 2].map(Receipt));
    assert_eq!(server.stat("msgBacklog"), 4);
    // The second time is the resend of a client that has missed both responses.
    for _ in 0..2 {
        let got = responses(&mut client, &[batch(2, 5), batch(6, 7)]);
        assert_eq!(got, [Error(5, ServerError::NotAllowed), Receipt(6)]);
        assert_eq!(server.stat("msgBacklog"), 6);
    }
    let new = [batch(4, 5), batch(2, 5)];
    assert_eq!(responses(&mut client, &new), [4, 2].map(Receipt));
    assert_eq!(server.stat("msgBacklog"), 8);
}

#[test]
fn a_batch_of_duplicates_and_new_messages_of_the_go_client_is_stored_whole_and_once() {
    let server = deduplicating(&[]);
    drop(server.backlog(SubType::Exclusive, 0));
    let mut client = Client::raw(&server);
    client.connect_as("Pulsar-Go-v0.20.0");
    assert_eq!(client.produce("t", 1, "go"), Ok(()));
    let messages = [0, 1, 2, 3, 4].map(|id| (id, "a"));
    let frames = [0..1, 0..3, 3..5].map(|range| go_batch(&messages[range]));
    for _resent in 0..2 {
        assert_eq!(
            responses(&mut client, &frames),
            [0, 0, 3].map(Response::Receipt)
        );
        assert_eq!(server.stat("msgBacklog"), 6);
    }
}

#[test]
fn the_ids_of_a_batch_that_states_only_the_first_are_read_from_its_messages() {
    use Response::{Error, Receipt};
    let server = deduplicating(&[]);
    drop(server.backlog(SubType::Exclusive, 0));
    // Consecutive ids, and ids with gaps that batching by key cannot have made.
    let cases = [
        [(0, "a"), (1, "a"), (2, "a")],
        [(0, "a"), (5, "b"), (9, "a")],
    ];
    for (messages, name) in cases.into_iter().zip(["consecutive", "gaps"]) {
        let mut client = Client::raw(&server);
        client.connect_as("Pulsar-CPP-v4.2.0");
        assert_eq!(client.produce("t", 1, name), Ok(()));
        let frames = [2, 2, 3].map(|count| go_batch(&messages[..count]));
        let expected = [Receipt(0), Receipt(0), Error(0, ServerError::Checksum)];
        assert_eq!(responses(&mut client, &frames), expected);
    }
    assert_eq!(server.stat("msgBacklog"), 4);

    let mut client = Client::raw(&server);
    client.connect_as("Pulsar-Go-v0.20.0");
    assert_eq!(client.produce("t", 1, "by key"), Ok(()));
    let by_key = [[(0, "a"), (3, "a")], [(1, "b"), (2, "b")]].map(|it| go_batch(&it));
    for _resent in 0..2 {
        assert_eq!(responses(&mut client, &by_key), [0, 1].map(Receipt));
        assert_eq!(server.stat("msgBacklog"), 8);
    }
}
