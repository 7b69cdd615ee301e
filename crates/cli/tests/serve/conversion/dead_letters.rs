//! A dead letter is stored and read as its original was, whatever its size, encoding or schema.

use pelton::SubscriptionKind::Shared;
use pelton::{DeadLetter, Engine, Message, Policy};
use pelton_shard::broker::update;
use pelton_testkit::{Client, Server, TIMEOUT, send_frame_with};
use pelton_wire::commands::{Command, GetSchema, Producer, SubType};
use pelton_wire::commands::{RedeliverUnacknowledgedMessages, Subscribe};
use pelton_wire::{
    Batch, Entry, MessageId, MessageMetadata, Schema, SchemaType, Values, frame_bytes_max,
};

use super::{CONSUMER, Directory, Sent, ack_part, batch, chunk, encrypted, next_message};
use super::{recv, recv_and_ack};
use crate::embedded::{Ports, both_ports};

const NAMESPACE: &str = "/admin/v2/namespaces/public/default";
const DLQ: &str = "t-s-DLQ";

/// Sets a policy under which the second nack makes a dead letter, and returns a client of "t".
fn with_dead_letters(server: &Server) -> Client {
    let path = format!("{NAMESPACE}/deadLetter");
    server.post(&path, r#"{"maxRedeliverCount":1,"topic":"t-s-DLQ"}"#);
    let mut client = server.backlog(SubType::Shared, 0);
    client.flow(CONSUMER, 1_000);
    client
}

fn send(client: &mut Client, (metadata, payload): &Sent) {
    client.write(&send_frame_with(1, *metadata, payload));
}

fn nack(client: &mut Client, position: pelton::Position) {
    client.send(RedeliverUnacknowledgedMessages {
        consumer_id: CONSUMER,
        message_ids: Values::new(&[MessageId::new(position.ledger, position.entry)]),
        consumer_epoch: None,
    });
}

fn nack_twice(client: &mut Client) {
    for _ in 0..2 {
        let (position, ..) = next_message(client);
        nack(client, position);
    }
}

fn read_letters(mut client: Client) -> Client {
    (client.subscribe(DLQ, "dlq", SubType::Shared, CONSUMER)).unwrap();
    client.flow(CONSUMER, 1_000);
    client
}

fn has_reason(entry: &Entry<'_>) -> bool {
    (entry.metadata.properties.into_iter()).any(|it| it.key == b"PELTON_REASON")
}

fn payloads(content: &[u8]) -> Vec<Vec<u8>> {
    let entry = Entry::decode(content).unwrap();
    let batch = pelton_codec::decompress(&entry.metadata, entry.payload).unwrap();
    let singles = Batch::new(&batch, entry.metadata.message_count());
    singles.map(|it| it.unwrap().payload.to_vec()).collect()
}

#[test]
fn a_message_of_the_maximum_size_has_its_origin_unless_no_frame_would_hold_it() {
    for limit in [100_000, 6 << 20] {
        let server = Server::start(&["--max-message-bytes", &limit.to_string()]);
        let mut live = with_dead_letters(&server);
        let mut dead = read_letters(Client::connected(&server));
        let frame_bytes = frame_bytes_max(limit) as usize;
        for (bytes, has_room) in [(limit as usize, true), (frame_bytes - 100, false)] {
            send(&mut live, &(MessageMetadata::default(), vec![7; bytes]));
            nack_twice(&mut live);
            let (.., content) = next_message(&mut dead);
            let entry = Entry::decode(&content).unwrap();
            assert!(entry.payload == vec![7; bytes] && content.len() + 40 < frame_bytes);
            assert_eq!(has_reason(&entry), has_room);
        }
    }
}

#[test]
fn the_acked_messages_of_a_compressed_batch_are_not_in_its_dead_letter() {
    let server = Server::start(&[]);
    let mut live = with_dead_letters(&server);
    send(&mut live, &batch("abcd"));
    let (position, ..) = next_message(&mut live);
    ack_part(&mut live, position, 0b1010);
    nack(&mut live, position);
    next_message(&mut live);
    nack(&mut live, position);
    let (_, ack_set, content) = next_message(&mut read_letters(Client::connected(&server)));
    assert_eq!(payloads(&content), [b"b", b"d"]);
    assert!(ack_set.is_empty());
}

#[test]
fn an_encrypted_batch_is_copied_as_it_is_and_delivered_with_its_acks() {
    let (mut metadata, payload) = encrypted();
    metadata.num_messages_in_batch = Some(3);
    let (dir, positions) = Directory::with(&[(metadata, payload.clone())]);
    let server = dir.serve();
    let mut live = with_dead_letters(&server);
    next_message(&mut live);
    ack_part(&mut live, positions[0], 0b110);
    nack(&mut live, positions[0]);
    next_message(&mut live);
    nack(&mut live, positions[0]);

    let mut dead = read_letters(Client::connected(&server));
    let (position, ack_set, content) = next_message(&mut dead);
    let entry = Entry::decode(&content).unwrap();
    assert_eq!((entry.payload, &*ack_set), (&*payload, &[0b110][..]));
    assert_eq!(entry.metadata.encryption_keys, metadata.encryption_keys);
    // The client acks only what it was given.
    ack_part(&mut dead, position, 0b001);
    let stats = server.get("/admin/v2/persistent/public/default/t-s-DLQ/stats");
    assert_eq!(stats["subscriptions"]["dlq"]["msgBacklog"], 0);
}

#[test]
fn a_client_receives_only_the_rejected_messages_of_a_batch_of_the_library() {
    let engine = Engine::in_memory().open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let topic = engine.topic("t").open().unwrap();
    let policy = update!(Policy {
        dead_letter: Some(DeadLetter::default()),
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let mut consumer = topic.subscribe("s").kind(Shared).open().unwrap();
    let messages = ["a", "b", "c"].map(Message::from);
    (topic.producer().open().unwrap().send_batch(messages)).unwrap();
    let [a, b, c] = [(); 3].map(|()| consumer.recv_message().unwrap());
    a.reject();
    b.ack();
    c.reject();
    // The first letter creates the topic.
    let mut dead = engine
        .topic(DLQ)
        .open()
        .unwrap()
        .subscribe("dlq")
        .open()
        .unwrap();
    drop(recv(&mut dead));
    dead.close().unwrap();
    let (.., content) = next_message(&mut read_letters(Ports::of(&server).client()));
    assert_eq!(payloads(&content), [b"a", b"c"]);
}

fn schema(definition: &str) -> Schema<'_> {
    Schema {
        name: "s",
        schema_data: definition.as_bytes(),
        schema_type: SchemaType::Json,
        ..Schema::default()
    }
}

/// Registers a schema through a producer, and returns its version.
fn produce_with(client: &mut Client, topic: &str, id: u64, definition: &str) -> Vec<u8> {
    client.send(Producer {
        topic,
        producer_id: id,
        request_id: id,
        schema: Some(schema(definition)),
        ..Producer::default()
    });
    client.expect("a producer", |command| match command {
        Command::ProducerSuccess(it) => it.schema_version.map(<[u8]>::to_vec),
        _ => None,
    })
}

/// Looks up the schema of a dead letter as a consumer does.
fn definition_of(server: &Server, content: &[u8]) -> String {
    let mut client = Client::connected(server);
    client.send(GetSchema {
        request_id: 1,
        topic: DLQ,
        schema_version: Entry::decode(content).unwrap().metadata.schema_version,
    });
    client.expect("a schema", |command| match command {
        Command::GetSchemaResponse(it) => {
            let schema = it.schema.expect("the version of the letter");
            Some(String::from_utf8(schema.schema_data.to_vec()).unwrap())
        }
        _ => None,
    })
}

const DEFINITIONS: [&str; 3] = [
    r#"{"type":"record","name":"A","fields":[]}"#,
    r#"{"type":"record","name":"B","fields":[]}"#,
    r#"{"type":"record","name":"C","fields":[]}"#,
];

fn send_with(client: &mut Client, id: u64, definition: &str) {
    let version = produce_with(client, "t", id, definition);
    let metadata = MessageMetadata {
        schema_version: Some(&version),
        ..MessageMetadata::default()
    };
    client.write(&send_frame_with(id, metadata, b"{}"));
}

#[test]
fn the_version_of_a_dead_letter_names_its_own_schema_on_the_new_topic() {
    let server = Server::start(&["--shards", "2"]);
    let mut live = with_dead_letters(&server);
    produce_with(&mut live, DLQ, 5, DEFINITIONS[2]);
    produce_with(&mut live, "t", 6, DEFINITIONS[0]);
    let mut dead = read_letters(Client::connected(&server));
    for (id, definition) in (7..).zip([DEFINITIONS[1], DEFINITIONS[0], DEFINITIONS[1]]) {
        send_with(&mut live, id, definition);
        nack_twice(&mut live);
        assert_eq!(
            definition_of(&server, &next_message(&mut dead).2),
            definition
        );
    }
    dead.send(Subscribe {
        topic: DLQ,
        subscription: "typed",
        consumer_id: 9,
        request_id: 9,
        schema: Some(schema(DEFINITIONS[1])),
        ..Subscribe::default()
    });
    assert_eq!(dead.response(9), Ok(()));
}

#[test]
fn a_message_that_is_late_when_the_server_starts_keeps_its_schema() {
    let (dir, _) = Directory::with(&[]);
    {
        let server = dir.serve();
        let mut client = server.backlog(SubType::Shared, 0);
        send_with(&mut client, 7, DEFINITIONS[0]);
        client.receipt(0);
    }
    {
        // The policy is stored, and its first sweep is left to the next start.
        let (clock, time) = pelton::threading::Clock::manual();
        time.set_wall_ms(1);
        let engine = Engine::builder(dir.0.path()).shards(1).clock(clock);
        let engine = engine.open().unwrap();
        let policy = update!(Policy {
            dead_letter: Some(DeadLetter::default()),
            deadline_action: pelton::policy::DeadlineAction::DeadLetter,
            max_delivery_lag_millis: 1,
            ..Policy::default()
        });
        let topic = engine.topic(super::TOPIC).open().unwrap();
        topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    }
    let server = dir.serve();
    let (.., content) = next_message(&mut read_letters(Client::connected(&server)));
    assert_eq!(definition_of(&server, &content), DEFINITIONS[0]);
}

#[test]
fn deduplication_drops_no_dead_letter() {
    let server = Server::start(&[]);
    let mut live = with_dead_letters(&server);
    let mut dead = read_letters(Client::connected(&server));
    let path = "/admin/v2/persistent/public/default/t-s-DLQ/deduplicationEnabled";
    server.post(path, "true");
    for (sequence, payload) in [(5, b"a"), (5, b"b"), (1, b"c")] {
        live.publish(1, sequence, payload);
        nack_twice(&mut live);
        assert_eq!(dead.receive(), payload);
    }
}

#[test]
fn a_quota_on_the_dead_letter_topic_does_not_cut_a_chunked_message() {
    let (dir, _) = Directory::with(&[0, 1, 2].map(|id| chunk("xyz", id)));
    let library = dir.open();
    let mut dead = library.dead_letters();
    let policy = r#"{"backlogQuota":{"limitSize":1,"policy":"producer_exception"}}"#;
    let topic = library.engine.topic(format!("{}-s-DLQ", super::TOPIC));
    (topic.open().unwrap())
        .update_policy(|it| *it = serde_json::from_str(policy).unwrap())
        .unwrap();
    let mut consumer = library.join(Shared);
    recv(&mut consumer).reject();
    assert_eq!(recv_and_ack(&mut dead), "xyz");
    library.wait_for_backlog(0);
}

#[test]
fn the_library_receives_interleaved_messages_under_a_limit_of_one() {
    let sent = [("ab", 0), ("cde", 0), ("cde", 1), ("ab", 1), ("cde", 2)];
    let (dir, _) = Directory::with(&sent.map(|(text, id)| chunk(text, id)));
    let library = dir.open();
    let policy = update!(Policy {
        max_unacked_messages_per_consumer: 1,
        ..Policy::default()
    });
    library
        .topic
        .update_policy(|it| it.clone_from(&policy))
        .unwrap();
    let mut consumer = library.join(Shared);
    consumer
        .recv_timeout(TIMEOUT)
        .unwrap()
        .expect("ab")
        .release();
    assert_eq!([(); 2].map(|()| recv_and_ack(&mut consumer)), ["ab", "cde"]);
    library.wait_for_backlog(0);
}
