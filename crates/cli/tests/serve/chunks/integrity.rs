//! A chunked message stays whole under nacks, dead letters and limits.

use std::collections::BTreeMap;

use pelton_testkit::{Client, Server, send_frame_with, wait_until};
use pelton_wire::commands::{AckType, Command, RedeliverUnacknowledgedMessages, SubType};
use pelton_wire::{Entry, MessageId, MessageMetadata, Values};

const NAMESPACE: &str = "/admin/v2/namespaces/public/default";
const TOPICS: &str = "/admin/v2/persistent/public/default";
const KINDS: [SubType; 2] = [SubType::Shared, SubType::KeyShared];

type Id = (u64, u64);

fn set(server: &Server, policy: &str, value: &str) {
    server.post(&format!("{NAMESPACE}/{policy}"), value);
}

/// Publishes `text` to topic `t`, one letter in each chunk.
struct Sender {
    client: Client,
    text: &'static str,
}

impl Sender {
    fn new(server: &Server, text: &'static str) -> Sender {
        let mut client = Client::for_topic(server, "t");
        client.produce("t", 1, text).unwrap();
        Sender { client, text }
    }

    fn chunk(&mut self, id: usize) {
        let metadata = MessageMetadata {
            uuid: Some(self.text),
            partition_key: Some(self.text.as_bytes()),
            chunk_id: Some(id as i32),
            num_chunks_from_msg: Some(self.text.len() as i32),
            ..MessageMetadata::default()
        };
        let payload = &self.text.as_bytes()[id..=id];
        self.client.write(&send_frame_with(1, metadata, payload));
        self.client.receipt(0);
    }
}

/// Publishes the messages from one producer each, taking turns after every chunk.
fn interleave(server: &Server, texts: &[&'static str]) {
    let mut senders = Vec::from_iter(texts.iter().map(|text| Sender::new(server, text)));
    for id in 0..texts.iter().map(|it| it.len()).max().unwrap() {
        let longer = senders.iter_mut().filter(|it| id < it.text.len());
        longer.for_each(|it| it.chunk(id));
    }
}

#[derive(Debug, Default)]
struct Received {
    text: String,
    ids: Vec<Id>,
    redeliveries: u32,
}

/// Reassembles messages as strictly as the Python client: no chunk may repeat or be out of order.
struct Receiver {
    client: Client,
    partial: BTreeMap<String, Received>,
}

impl Receiver {
    fn new(server: &Server, topic: &str, subscription: &str, kind: SubType) -> Receiver {
        let mut client = Client::for_topic(server, topic);
        client.subscribe(topic, subscription, kind, 1).unwrap();
        client.flow(1, 1_000);
        let partial = BTreeMap::new();
        Receiver { client, partial }
    }

    fn live(server: &Server, kind: SubType) -> Receiver {
        Receiver::new(server, "t", "s", kind)
    }

    fn dead(server: &Server) -> Receiver {
        Receiver::new(server, "t-s-DLQ", "dlq", SubType::Shared)
    }

    /// Receives one entry, and returns the message that it completes.
    fn entry(&mut self) -> Option<Received> {
        self.client.expect_entry("a chunk", |command, content| {
            let Command::Message(it) = command else {
                return None;
            };
            let entry = Entry::decode(content).unwrap();
            let chunk = entry.metadata.chunk();
            let (uuid, id, count) = chunk.map_or(("", 0, 1), |it| (it.uuid, it.id, it.count));
            let message = self.partial.entry(uuid.to_owned()).or_default();
            assert_eq!(message.ids.len(), id as usize, "{message:?}");
            message.text += str::from_utf8(entry.payload).unwrap();
            (message.ids).push((it.message_id.ledger_id, it.message_id.entry_id));
            message.redeliveries = it.redelivery_count.unwrap_or(0);
            Some((id + 1 == count).then(|| self.partial.remove(uuid).unwrap()))
        })
    }

    fn message(&mut self) -> Received {
        std::iter::repeat_with(|| self.entry())
            .flatten()
            .next()
            .unwrap()
    }

    /// Receives a message and acks it.
    fn consume(&mut self) -> String {
        let message = self.message();
        self.ack(&message);
        message.text
    }

    /// Asks for no receipt, since waiting for one would skip messages.
    fn ack(&mut self, message: &Received) {
        let ids = Vec::from_iter(message.ids.iter().map(|id| MessageId::new(id.0, id.1)));
        self.client.send(pelton_wire::commands::Ack {
            consumer_id: 1,
            ack_type: AckType::Individual,
            message_id: Values::new(&ids),
            ..Default::default()
        });
    }

    fn nack(&mut self, ids: &[Id]) {
        let ids = Vec::from_iter(ids.iter().map(|id| MessageId::new(id.0, id.1)));
        self.client.send(RedeliverUnacknowledgedMessages {
            consumer_id: 1,
            message_ids: Values::new(&ids),
            consumer_epoch: None,
        });
    }

    /// Receives the first chunk of a message, nacks it and forgets it.
    fn nack_first_chunk(&mut self) {
        assert!(self.entry().is_none());
        let (_, message) = self.partial.pop_first().unwrap();
        self.nack(&message.ids);
    }
}

fn with_dead_letters(flags: &[&str]) -> Server {
    let server = Server::start(flags);
    set(&server, "deadLetter", r#"{"maxRedeliverCount":1}"#);
    server
}

fn wait_for_stat(server: &Server, name: &str, value: u64) {
    wait_until(|| server.stat(name) == value);
}

#[test]
fn a_nack_of_any_chunk_redelivers_and_dead_letters_the_whole_message() {
    for kind in KINDS {
        let server = with_dead_letters(&["--shards", "2"]);
        let mut live = Receiver::live(&server, kind);
        let mut dead = Receiver::dead(&server);
        for (text, nacked) in [("abc", 2..3), ("def", 0..1), ("ghi", 1..2), ("jkl", 0..3)] {
            interleave(&server, &[text]);
            for redeliveries in 0..2 {
                let message = live.message();
                assert_eq!((&*message.text, message.redeliveries), (text, redeliveries));
                live.nack(&message.ids[nacked.clone()]);
            }
            assert_eq!(dead.consume(), text);
        }
        wait_for_stat(&server, "msgBacklog", 0);
    }
}

#[test]
fn only_the_nacked_ones_of_interleaved_messages_become_dead_letters() {
    for kind in KINDS {
        let server = with_dead_letters(&[]);
        let mut live = Receiver::live(&server, kind);
        let mut dead = Receiver::dead(&server);
        interleave(&server, &["bad", "good", "worse"]);
        for _ in 0..5 {
            match live.message() {
                message if message.text == "good" => live.ack(&message),
                message => live.nack(&message.ids[message.ids.len() - 1..]),
            }
        }
        let mut letters = [dead.consume(), dead.consume()];
        letters.sort();
        assert_eq!(letters, ["bad", "worse"]);
        wait_for_stat(&server, "msgBacklog", 0);
        assert_eq!(server.stat("pelton")["deadLettered"], 8);
    }
}

#[test]
fn chunks_that_follow_a_dead_letter_join_it_also_after_a_move() {
    let server = with_dead_letters(&["--shards", "2"]);
    let mut live = Receiver::live(&server, SubType::Shared);
    Sender::new(&server, "abc").chunk(0);
    (0..2).for_each(|_| live.nack_first_chunk());
    wait_for_stat(&server, "unackedMessages", 0);
    drop(live);
    let owner = server.owner_of("t");
    server.update("PUT", &format!("{TOPICS}/t/unload"), "");
    wait_until(|| server.owner_of("t") != owner);
    let _live = Receiver::live(&server, SubType::Shared);
    let mut sender = Sender::new(&server, "abc");
    (1..3).for_each(|id| sender.chunk(id));
    assert_eq!(Receiver::dead(&server).consume(), "abc");
    wait_for_stat(&server, "msgBacklog", 0);
}

#[test]
fn a_restart_before_the_last_chunk_leaves_the_message_whole() {
    let data = tempfile::tempdir().unwrap();
    let flags = [
        "--durability",
        "synced",
        "--data",
        data.path().to_str().unwrap(),
    ];
    {
        let server = with_dead_letters(&flags);
        let mut live = Receiver::live(&server, SubType::Shared);
        Sender::new(&server, "ab").chunk(0);
        (0..2).for_each(|_| live.nack_first_chunk());
        // A later dead letter shows that the chunk has had its turn.
        interleave(&server, &["z"]);
        for _ in 0..2 {
            let message = live.message();
            live.nack(&message.ids);
        }
        assert_eq!(Receiver::dead(&server).message().text, "z");
        wait_until(|| server.stat("msgBacklog").as_u64() < Some(2));
        live.client.close_consumer(1);
    }
    let server = Server::start(&flags);
    Sender::new(&server, "ab").chunk(1);
    // The end of its last attempt was committed with that later letter, so it is not delivered again.
    let _live = Receiver::live(&server, SubType::Shared);
    let mut dead = Receiver::dead(&server);
    while dead.consume() != "ab" {}
}

#[test]
fn two_subscriptions_can_dead_letter_one_message_to_one_topic() {
    let server = Server::start(&[]);
    let policy = r#"{"maxRedeliverCount":1,"topic":"t-s-DLQ"}"#;
    set(&server, "deadLetter", policy);
    let mut dead = Receiver::dead(&server);
    let mut both = ["s", "other"].map(|name| Receiver::new(&server, "t", name, SubType::Shared));
    let mut sender = Sender::new(&server, "abc");
    sender.chunk(0);
    for live in &mut both {
        (0..2).for_each(|_| live.nack_first_chunk());
        live.client.ping();
    }
    (1..3).for_each(|id| sender.chunk(id));
    assert_eq!([dead.consume(), dead.consume()], ["abc"; 2]);
}

#[test]
fn a_limit_of_one_lets_chunked_messages_through_one_at_a_time() {
    for kind in KINDS {
        for limit in [
            "maxUnackedMessagesOnConsumer",
            "maxUnackedMessagesOnSubscription",
        ] {
            let server = Server::start(&[]);
            let mut live = Receiver::live(&server, kind);
            server.post(&format!("{TOPICS}/t/{limit}"), "1");
            interleave(&server, &["ab"]);
            interleave(&server, &["cd", "efg", "hijk"]);
            let first = live.message();
            assert_eq!(first.text, "ab");
            assert_eq!(server.stat("unackedMessages"), 2);
            live.nack(&first.ids[1..]);
            let all = [(); 4].map(|()| live.consume());
            assert_eq!(all, ["ab", "cd", "efg", "hijk"]);
        }
    }
}

#[test]
fn a_limit_of_ten_lets_messages_of_three_nine_and_nine_chunks_through() {
    let server = Server::start(&[]);
    let mut live = Receiver::live(&server, SubType::Shared);
    server.post(&format!("{TOPICS}/t/maxUnackedMessagesOnConsumer"), "10");
    let texts = ["abc", "defghijkl", "mnopqrstu"];
    texts.iter().for_each(|text| interleave(&server, &[text]));
    assert_eq!([(); 3].map(|()| live.consume()), texts);
}

#[test]
fn a_backlog_quota_does_not_stop_a_producer_inside_a_message() {
    let server = Server::start(&[]);
    let mut live = Receiver::live(&server, SubType::Shared);
    let quota = r#"{"limitSize":1,"policy":"producer_request_hold"}"#;
    server.post(&format!("{TOPICS}/t/backlogQuota"), quota);
    interleave(&server, &["abc"]);
    assert_eq!(live.consume(), "abc");
}

#[test]
fn a_key_stays_with_its_consumer_until_the_message_is_whole() {
    let server = Server::start(&[]);
    let mut first = Receiver::live(&server, SubType::KeyShared);
    let texts = ["ab", "cd", "ef", "gh", "ij", "kl", "mn", "op", "qr", "st"];
    let mut senders = texts.map(|text| Sender::new(&server, text));
    for sender in &mut senders {
        sender.chunk(0);
        assert!(first.entry().is_none());
    }
    let _others = [(); 7].map(|()| Receiver::live(&server, SubType::KeyShared));
    senders.iter_mut().for_each(|it| it.chunk(1));
    assert_eq!(texts.map(|_| first.consume()), texts);
}
