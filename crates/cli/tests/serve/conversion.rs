//! Messages between the library and clients. Most tests open one directory with each in turn.

mod dead_letters;

use std::io::Write as _;
use std::sync::mpsc;

use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::error::DecodeError;
use pelton::{
    Consumer, DeadLetter, Delivery, Engine, InitialPosition, Message, Policy, Position, RecvError,
    SubscribeBuilder, SubscriptionKind, Topic, Verdict,
};
use pelton_shard::broker::update;
use pelton_testkit::{Client, Server, TIMEOUT, send_frame_with, wait_for};
use pelton_wire::commands::{Ack, Command, SubType};
use pelton_wire::{
    Batch, Compression, EncryptionKey, Entry, KeyValue, MessageId, MessageMetadata,
    SingleMessageMetadata, Values, push_single,
};

use crate::embedded::{Ports, both_ports};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

const TOPIC: &str = "persistent://public/default/t";
const CONSUMER: u64 = 2;

/// The metadata and payload of a SEND.
type Sent = (MessageMetadata<'static>, Vec<u8>);

fn plain(payload: &str) -> Sent {
    (MessageMetadata::default(), payload.into())
}

fn encrypted() -> Sent {
    const KEYS: [EncryptionKey<'_>; 1] = [EncryptionKey {
        key: "name",
        value: b"secret",
        metadata: Values::NONE,
    }];
    let metadata = MessageMetadata {
        encryption_keys: Values::new(&KEYS),
        ..MessageMetadata::default()
    };
    (metadata, b"cipher".into())
}

/// A chunk of the message `text`, with one letter in each.
fn chunk(text: &'static str, id: usize) -> Sent {
    let metadata = MessageMetadata {
        uuid: Some(text),
        partition_key: Some(text.as_bytes()),
        chunk_id: Some(id as i32),
        num_chunks_from_msg: Some(text.len() as i32),
        ..MessageMetadata::default()
    };
    (metadata, text[id..=id].into())
}

/// A zlib batch with a message for each letter, which is also its key and a property.
fn batch(letters: &str) -> Sent {
    let mut batch = Vec::new();
    for (index, value) in (1..).zip(letters.as_bytes().chunks(1)) {
        let properties = [KeyValue { key: b"p", value }];
        let single = SingleMessageMetadata {
            partition_key: Some(value),
            properties: Values::new(&properties),
            event_time: Some(index),
            ..SingleMessageMetadata::default()
        };
        push_single(&single, value, &mut batch);
    }
    let metadata = MessageMetadata {
        num_messages_in_batch: Some(letters.len() as i32),
        compression: Some(Compression::Zlib as i32),
        uncompressed_size: Some(batch.len() as u32),
        ..MessageMetadata::default()
    };
    let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
    encoder.write_all(&batch).unwrap();
    (metadata, encoder.finish().unwrap())
}

/// A directory whose topic has the subscription "s".
struct Directory(tempfile::TempDir);

impl Directory {
    /// Publishes `entries` through the server, and returns their positions.
    fn with(entries: &[Sent]) -> (Directory, Vec<Position>) {
        let dir = Directory(tempfile::tempdir().unwrap());
        let server = dir.serve();
        let mut client = server.backlog(SubType::Exclusive, 0);
        let send = |(sequence_id, (metadata, payload)): (u64, &Sent)| {
            let metadata = MessageMetadata {
                sequence_id,
                ..*metadata
            };
            client.write(&send_frame_with(1, metadata, payload));
            client.expect("a receipt", |command| match command {
                Command::SendReceipt(it) => it.message_id.map(|id| position(&id)),
                _ => None,
            })
        };
        let positions = (0..).zip(entries).map(send).collect();
        (dir, positions)
    }

    fn serve(&self) -> Server {
        let data = self.0.path().to_str().unwrap();
        Server::start(&["--durability", "synced", "--data", data])
    }

    fn open(&self) -> Library {
        let engine = Engine::builder(self.0.path()).shards(1).open().unwrap();
        let topic = engine.topic(TOPIC).open().unwrap();
        Library { topic, engine }
    }
}

struct Library {
    topic: Topic,
    engine: Engine,
}

impl Library {
    fn subscribe(&self, kind: SubscriptionKind) -> SubscribeBuilder {
        self.topic.subscribe("s").kind(kind)
    }

    fn join(&self, kind: SubscriptionKind) -> Consumer {
        self.subscribe(kind).open().unwrap()
    }

    fn backlog(&self) -> u64 {
        let stats = self.engine.stats().unwrap();
        stats.subscription(TOPIC, "s").unwrap().backlog_messages
    }

    fn wait_for_backlog(&self, messages: u64) {
        wait_for(|| match self.backlog() {
            backlog if backlog == messages => Ok(()),
            backlog => Err(backlog),
        });
    }

    /// Sets a dead-letter policy, and returns a consumer of the dead letters.
    fn dead_letters(&self) -> Consumer {
        let policy = update!(Policy {
            dead_letter: Some(DeadLetter::default()),
            ..Policy::default()
        });
        self.topic
            .update_policy(|it| it.clone_from(&policy))
            .unwrap();
        let dead = self.engine.topic(format!("{TOPIC}-s-DLQ")).open().unwrap();
        dead.subscribe("dlq").open().unwrap()
    }
}

fn position(id: &MessageId<'_>) -> Position {
    Position {
        ledger: id.ledger_id,
        entry: id.entry_id,
    }
}

fn recv(consumer: &mut Consumer) -> Delivery {
    consumer.recv_timeout(TIMEOUT).unwrap().expect("an entry")
}

fn text(entry: pelton::consumers::Entry<'_>) -> String {
    let bytes = entry.messages().flat_map(|it| it.payload.to_vec());
    String::from_utf8(bytes.collect()).unwrap()
}

fn recv_and_ack(consumer: &mut Consumer) -> String {
    let delivery = recv(consumer);
    (text(delivery.entry()), delivery.ack()).0
}

fn encrypted_at(error: RecvError) -> Position {
    match error {
        RecvError::Undecodable {
            position,
            cause: DecodeError::Encrypted,
            ..
        } => position,
        other => panic!("{other}"),
    }
}

/// Returns the position, ack set and content of the next MESSAGE.
fn next_message(client: &mut Client) -> (Position, Vec<i64>, Vec<u8>) {
    client.expect_entry("a message", |command, content| match command {
        Command::Message(it) => {
            let ack_set = it.ack_set.into_iter().collect();
            Some((position(&it.message_id), ack_set, content.to_vec()))
        }
        _ => None,
    })
}

fn ack_part(client: &mut Client, position: Position, unacked: i64) {
    let unacked = [unacked];
    let id = [MessageId {
        ack_set: Values::new(&unacked),
        ..MessageId::new(position.ledger, position.entry)
    }];
    client.send(Ack {
        consumer_id: CONSUMER,
        message_id: Values::new(&id),
        request_id: Some(0),
        ..Ack::default()
    });
    client.expect("ACK_RESPONSE", |command| {
        matches!(command, Command::AckResponse(_)).then_some(())
    });
}

/// Its length makes a library entry start like a Pulsar entry.
const LOOKALIKE: [u8; 0x010e] = [b'x'; 0x010e];

#[test]
fn entries_of_both_sides_arrive_in_order_in_every_way_of_receiving() {
    let (dir, _) = Directory::with(&[plain("server"), batch("abc")]);
    {
        let library = dir.open();
        let mut producer = library.topic.producer().open().unwrap();
        for payload in [&LOOKALIKE[..], b"library"] {
            producer.send(payload).unwrap().wait().unwrap();
        }
    }
    dir.serve().backlog(SubType::Exclusive, 1);
    let expected = ["server", "abc", &"x".repeat(0x010e), "library", "\0"];
    {
        let library = dir.open();
        let from_start = |name| {
            let subscribe = library.topic.subscribe(name).non_durable();
            subscribe.initial(InitialPosition::Earliest)
        };
        let mut consumer = from_start("recv").open().unwrap();
        assert_eq!([(); 5].map(|()| recv_and_ack(&mut consumer)), expected);

        let mut consumer = from_start("each").open().unwrap();
        let mut seen = Vec::new();
        while seen.len() < 5 {
            let handle =
                |entry: pelton::consumers::Entry<'_>| (seen.push(text(entry)), Verdict::Ack).1;
            assert!(consumer.for_each(3, handle).unwrap() <= 3);
        }
        assert_eq!(seen, expected);

        let (sender, seen) = mpsc::channel();
        let _guard = from_start("handler")
            .handler(move |entry| (sender.send(text(**entry)).unwrap(), Verdict::Ack).1);
        let next = |()| seen.recv_timeout(TIMEOUT).unwrap();
        assert_eq!([(); 5].map(next), expected);
    }
    let server = dir.serve();
    let mut client = server.backlog(SubType::Exclusive, 0);
    client.flow(CONSUMER, 10);
    let payloads = [(); 5].map(|()| client.receive());
    assert_eq!(payloads[2..], [&LOOKALIKE[..], b"library", &[0]]);
}

#[test]
fn a_batch_from_a_client_keeps_its_fields_and_the_acks_of_both_sides() {
    let (dir, positions) = Directory::with(&[batch("abcd")]);
    {
        let server = dir.serve();
        ack_part(
            &mut server.backlog(SubType::Shared, 0),
            positions[0],
            0b1110,
        );
    }
    {
        let library = dir.open();
        let mut consumer = library.subscribe(Shared).manual_permits().open().unwrap();
        consumer.grant(1).unwrap();
        let b = consumer.recv_message_timeout(TIMEOUT).unwrap().unwrap();
        let expected = Message::from("b").key(b"b").event_time_ms(2);
        assert_eq!(b.message(), expected.properties(&[("p", "b")]));
        assert_eq!((b.position(), b.index()), (positions[0], 1));
        assert_eq!(consumer.permits(), -2);
        b.ack();
        consumer.close().unwrap();
    }
    let server = dir.serve();
    let mut client = server.backlog(SubType::Shared, 0);
    client.flow(CONSUMER, 1);
    assert_eq!(next_message(&mut client).1, [0b1100]);
}

#[test]
fn a_batch_from_the_library_keeps_its_fields_and_the_acks_of_both_sides() {
    let (dir, _) = Directory::with(&[]);
    let stored = {
        let library = dir.open();
        let mut consumer = library.join(Shared);
        let producer = library.topic.producer().allow_mixed_keys();
        let b = Message::from("b").key(b"k").event_time_ms(7);
        let messages = ["a".into(), b.properties(&[("p", "v")]), "c".into()];
        let receipt = producer.open().unwrap().send_batch(messages).unwrap();
        consumer.recv_message().unwrap().ack();
        consumer.close().unwrap();
        receipt.wait().unwrap()
    };
    {
        let server = dir.serve();
        let mut client = server.backlog(SubType::Shared, 0);
        client.flow(CONSUMER, 5);
        let (position, ack_set, content) = next_message(&mut client);
        assert_eq!((position, &*ack_set), (stored, &[0b110][..]));
        let entry = Entry::decode(&content).unwrap();
        let singles = Batch::new(entry.payload, entry.metadata.message_count());
        let [_, b, _] = Vec::from_iter(singles.flatten()).try_into().unwrap();
        let key = &b"p"[..];
        let value = &b"v"[..];
        assert_eq!((b.payload, b.metadata.event_time), (&b"b"[..], Some(7)));
        assert_eq!(b.metadata.partition_key, Some(&b"k"[..]));
        assert_eq!(
            b.metadata.properties,
            Values::new(&[KeyValue { key, value }])
        );
        assert_eq!(server.stat("consumers")[0]["availablePermits"], 3);
        ack_part(&mut client, stored, 0b100);
    }
    let library = dir.open();
    assert_eq!(recv_and_ack(&mut library.join(Shared)), "c");
}

#[test]
fn a_chunked_message_takes_one_permit_and_is_settled_as_a_whole() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let (dir, positions) = Directory::with(&[0, 1, 2].map(|id| chunk("xyz", id)));
        let library = dir.open();
        let mut consumer = library.subscribe(kind).manual_permits().open().unwrap();
        let settlers = [Delivery::nack, Delivery::release, drop, Delivery::keep];
        for settle in settlers {
            consumer.grant(1).unwrap();
            let delivery = recv(&mut consumer);
            assert_eq!(text(delivery.entry()), "xyz", "{kind:?}");
            assert_eq!((delivery.position(), consumer.permits()), (positions[2], 0));
            settle(delivery);
        }
        consumer.ack_position(positions[2]).unwrap();
        consumer.flush_acks().unwrap();
        assert_eq!(library.backlog(), 0, "{kind:?}");
    }
}

#[test]
fn a_rejected_chunked_message_is_one_dead_letter() {
    let (dir, _) = Directory::with(&[0, 1, 2].map(|id| chunk("xyz", id)));
    let library = dir.open();
    let mut dead = library.dead_letters();
    let mut consumer = library.join(Shared);
    recv(&mut consumer).reject();
    let letter = dead.recv_message_timeout(TIMEOUT).unwrap().unwrap();
    assert_eq!(letter.payload(), b"xyz");
    assert_eq!(letter.property("PELTON_REASON"), Some("rejected"));
    library.wait_for_backlog(0);
}

#[test]
fn a_cumulative_ack_within_a_chunked_message_leaves_its_chunks() {
    let (dir, _) = Directory::with(&[
        plain("1"),
        chunk("abandoned", 0),
        plain("2"),
        chunk("xy", 0),
        plain("3"),
        batch("45"),
        chunk("xy", 1),
    ]);
    {
        let library = dir.open();
        let mut consumer = library.join(Exclusive);
        let all = [(); 5].map(|()| recv(&mut consumer));
        consumer.ack_cumulative_to(&all[3], 0).unwrap();
        consumer.close().unwrap();
        assert_eq!(library.backlog(), 4);
    }
    let library = dir.open();
    let mut consumer = library.join(Exclusive);
    let all = [(); 2].map(|()| recv(&mut consumer));
    assert_eq!(all.each_ref().map(|it| text(it.entry())), ["5", "xy"]);
    consumer.ack_cumulative(&all[1]).unwrap();
    consumer.flush_acks().unwrap();
    assert_eq!(library.backlog(), 1);
}

#[test]
fn a_handler_settles_and_forwards_a_chunked_message_as_a_whole() {
    let (dir, positions) = Directory::with(&[chunk("xy", 0), encrypted(), chunk("xy", 1)]);
    let library = dir.open();
    let copy = library.engine.topic("copy").open().unwrap();
    let mut copies = copy.subscribe("s").open().unwrap();
    let mut to = copy.forwarder().unwrap();
    let subscribe = library.subscribe(Shared).window(1);
    let guard = subscribe.handler(move |entry| {
        entry.forward_entry(&mut to).unwrap();
        match entry.redelivery_count() {
            0 => Verdict::Nack,
            _ => Verdict::Ack,
        }
    });
    assert_eq!(recv_and_ack(&mut copies), "xy");
    library.wait_for_backlog(1);
    assert_eq!(encrypted_at(guard.unwrap().error().unwrap()), positions[1]);
    assert!(copies.try_recv().unwrap().is_none());
}

#[test]
fn an_undecodable_entry_is_reported_once_and_kept_until_it_is_settled() {
    let (dir, positions) = Directory::with(&[encrypted(), plain("between"), encrypted()]);
    {
        let library = dir.open();
        let mut consumer = library.subscribe(Exclusive).window(1).open().unwrap();
        let error = consumer.recv_message().unwrap_err();
        assert!(error.to_string().contains("it is encrypted"), "{error}");
        assert_eq!(encrypted_at(error), positions[0]);
        assert_eq!(recv_and_ack(&mut consumer), "between");
        let error = consumer.for_each(9, |_| Verdict::Ack).unwrap_err();
        assert_eq!(encrypted_at(error), positions[2]);
        assert!(consumer.try_recv().unwrap().is_none());
        consumer.close().unwrap();
        assert_eq!(library.backlog(), 2);

        let reader = library.topic.reader(InitialPosition::At(positions[2]));
        let mut reader = reader.open().unwrap();
        assert_eq!(encrypted_at(reader.read().unwrap_err()), positions[2]);
        assert!(!reader.has_message_available().unwrap());
    }
    {
        let server = dir.serve();
        let mut client = server.backlog(SubType::Exclusive, 0);
        client.flow(CONSUMER, 2);
        assert_eq!([client.receive(), client.receive()], [b"cipher"; 2]);
    }
    let library = dir.open();
    let mut dead = library.dead_letters();
    let mut consumer = library.join(Shared);
    let [first, second] = [(); 2].map(|()| encrypted_at(consumer.recv().unwrap_err()));
    consumer.ack_position(first).unwrap();
    consumer.reject_position(second).unwrap();
    library.wait_for_backlog(0);
    encrypted_at(dead.recv().unwrap_err());
}

#[test]
fn polling_reports_an_undecodable_entry_and_a_seek_forgets_chunks() {
    let (dir, positions) = Directory::with(&[chunk("xy", 0), encrypted(), chunk("xy", 1)]);
    let builder = Engine::builder(dir.0.path()).shards(1);
    let (engine, mut driver) = builder.open_driven().unwrap();
    let topic = driver.run_until(engine.topic(TOPIC).begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let error = driver.run_until(consumer.recv_async()).unwrap_err();
    assert_eq!(encrypted_at(error), positions[1]);

    let seek = consumer.begin_seek(InitialPosition::At(positions[2]));
    driver.run_until(seek).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    producer.send("next").unwrap();
    let next = driver.run_until(consumer.recv_message_async()).unwrap();
    assert_eq!(next.payload(), b"next");
}

#[test]
fn a_handler_forgets_the_chunks_from_before_a_seek() {
    let entries = [chunk("xy", 0), plain("1"), chunk("xy", 1), plain("2")];
    let (dir, positions) = Directory::with(&entries);
    let library = dir.open();
    let (sender, handled) = mpsc::channel();
    let _guard = library.subscribe(Exclusive).handler(move |entry| {
        sender.send(text(**entry)).unwrap();
        entry.postpone(TIMEOUT)
    });
    assert_eq!(handled.recv_timeout(TIMEOUT).unwrap(), "1");
    let last_chunk = InitialPosition::At(positions[2]);
    library.topic.seek("s", last_chunk).unwrap();
    let mut later = std::iter::repeat_with(|| handled.recv_timeout(TIMEOUT).unwrap());
    assert_eq!(later.find(|it| it != "1").unwrap(), "2");
}

#[test]
fn a_seek_to_the_start_of_a_chunked_message_receives_it_again() {
    let (dir, positions) = Directory::with(&[chunk("xy", 0), chunk("xy", 1)]);
    let library = dir.open();
    let mut consumer = library.join(Exclusive);
    let message = consumer.recv_message_timeout(TIMEOUT).unwrap().unwrap();
    assert_eq!([message.start_position(), message.position()], *positions);
    consumer
        .seek(InitialPosition::At(message.start_position()))
        .unwrap();
    assert_eq!(recv_and_ack(&mut consumer), "xy");
}

#[test]
fn an_abandoned_chunk_is_no_message_and_is_reported_once_the_library_sends_on() {
    let (dir, positions) = Directory::with(&[plain("first"), chunk("xy", 0)]);
    let (clock, time) = pelton::threading::Clock::manual();
    let engine = Engine::builder(dir.0.path())
        .shards(1)
        .clock(clock)
        .open()
        .unwrap();
    let topic = engine.topic(TOPIC).open().unwrap();
    let mut reader = topic.reader(InitialPosition::Earliest).open().unwrap();
    let first = reader.read_timeout(TIMEOUT).unwrap().unwrap();
    assert!(!reader.has_message_available().unwrap());

    time.set_wall_ms(first.entry().publish_time_ms() + 3_600_000);
    time.set_ns(3_600_000_000_000);
    topic
        .producer()
        .open()
        .unwrap()
        .send("next")
        .unwrap()
        .wait()
        .unwrap();
    let error = reader.read_timeout(TIMEOUT).unwrap_err();
    let RecvError::Undecodable {
        position, cause, ..
    } = error
    else {
        panic!("{error}");
    };
    assert_eq!(position, positions[1]);
    assert!(matches!(cause, DecodeError::Incomplete { .. }), "{cause}");
    assert_eq!(reader.read().unwrap().payload(), b"next");
}

/// Each message of a client closes the shared tail that the library's messages open.
#[test]
fn lone_messages_of_both_sides_reach_every_consumer_of_one_engine() {
    let engine = Engine::in_memory().open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let mut client = Ports::of(&server).client();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("consumer").open().unwrap();
    let (sender, handled) = mpsc::channel();
    let subscribe = topic.subscribe("handler");
    let _guard = subscribe.handler(move |it| (sender.send(text(**it)).unwrap(), Verdict::Ack).1);
    let mut producer = topic.producer().open().unwrap();
    client.produce("t", 1, "p").unwrap();
    let subscribed = client.subscribe("t", "client", SubType::Exclusive, CONSUMER);
    subscribed.unwrap();
    client.flow(CONSUMER, 100);
    for number in 0..20 {
        let sent = number.to_string();
        match number % 2 {
            0 => client.publish(1, number, sent.as_bytes()),
            _ => drop(producer.send(&sent).unwrap()),
        }
        assert_eq!(recv_and_ack(&mut consumer), sent);
        assert_eq!(handled.recv_timeout(TIMEOUT).unwrap(), sent);
        assert_eq!(client.receive(), sent.as_bytes());
    }
}

#[test]
fn a_stream_and_a_partitioned_consumer_do_not_swallow_an_undecodable_entry() {
    let engine = Engine::in_memory().open().unwrap();
    let server = both_ports().start(&engine).unwrap();
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    let mut partitioned = topic.subscribe("all").open().unwrap();
    let mut acking = topic.subscribe("discard").open().unwrap();
    let mut stream = topic.subscribe("one").open().unwrap().into_message_stream();
    let mut client = Ports::of(&server).client();
    client.produce("t-partition-1", 1, "p").unwrap();
    for (metadata, payload) in [encrypted(), plain("next")] {
        client.write(&send_frame_with(1, metadata, &payload));
    }
    let position = encrypted_at(partitioned.recv_timeout(TIMEOUT).unwrap_err());
    let message = partitioned.recv_message().unwrap();
    assert_eq!(message.payload(), b"next");
    message.ack();

    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let mut next = || runtime.block_on(stream.next()).unwrap();
    encrypted_at(next().unwrap_err());
    assert_eq!(next().unwrap().payload(), b"next");

    encrypted_at(acking.recv_timeout(TIMEOUT).unwrap_err());
    acking.ack_position(position).unwrap();
    acking.recv_message().unwrap().ack();
    acking.close().unwrap();
    let rows = topic.partitions()[1].subscriptions().unwrap();
    assert_eq!((&*rows[1].name, rows[1].backlog_messages), ("discard", 0));

    // The other partition has a sound entry, which a reject by position must not touch.
    let sender = topic.partitions()[0].sender().open().unwrap();
    sender.store("sound").unwrap();
    let sound = partitioned.recv_message().unwrap();
    partitioned.reject_position(position).unwrap();
    partitioned.reject_position(position).unwrap_err();
    partitioned.flush_acks().unwrap();
    let dead = engine.topic("t-all-DLQ").open().unwrap();
    let mut letters = dead.subscribe("dlq").open().unwrap();
    encrypted_at(letters.recv_timeout(TIMEOUT).unwrap_err());
    assert_eq!(topic.subscriptions().unwrap()[0].backlog_messages, 1);
    sound.ack();
}

#[test]
fn a_pool_gives_each_batch_and_chunked_message_to_one_worker() {
    for kind in [Shared, KeyShared] {
        let (dir, positions) = Directory::with(&[
            chunk("ab", 0),
            chunk("cd", 0),
            chunk("ab", 1),
            chunk("cd", 1),
            batch("efg"),
            encrypted(),
            plain("last"),
        ]);
        let library = dir.open();
        let mut dead = library.dead_letters();
        // These entries have no key, so a keyed pool with a limit of 1 would run one at a time.
        let pool = match kind {
            Shared => library.subscribe(kind),
            _ => library.subscribe(kind).key_concurrency(2),
        };
        let pool = pool.open_shared().unwrap();
        let next = || {
            pool.clone()
                .recv_timeout(TIMEOUT)
                .map(|it| it.expect("an entry"))
        };
        let [ab, cd, efg] = [(); 3].map(|()| next().unwrap());
        assert_eq!(
            [&ab, &cd, &efg].map(|it| text(it.entry())),
            ["ab", "cd", "efg"]
        );
        assert_eq!(encrypted_at(next().unwrap_err()), positions[5]);
        let last = next().unwrap();
        assert_eq!(text(last.entry()), "last");

        ab.nack();
        let ab = next().unwrap();
        assert_eq!((&*text(ab.entry()), ab.redelivery_count()), ("ab", 1));
        [ab, cd, efg, last].into_iter().for_each(Delivery::ack);
        library.wait_for_backlog(0);
        encrypted_at(dead.recv_timeout(TIMEOUT).unwrap_err());
    }
}
