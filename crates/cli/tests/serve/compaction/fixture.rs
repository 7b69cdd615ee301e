//! A durable server with a short log, and clients that write and read messages as `key=value`.

use pelton_testkit::{Client, Server, TIMEOUT, send_frame_with, wait_within};
use pelton_wire::commands::{Command, GetLastMessageId, InitialPosition, Subscribe};
use pelton_wire::{Batch, Entry, MessageMetadata, NO_ID, SingleMessageMetadata, push_single};
use serde_json::Value;
use tempfile::TempDir;

const TOPICS: &str = "/admin/v2/persistent/public/default";

/// A ledger, an entry and a batch index.
pub(super) type Id = (u64, u64, usize);

pub(crate) struct Fixture {
    pub(crate) server: Server,
}

impl Fixture {
    pub(crate) fn start() -> Fixture {
        Fixture::open(tempfile::tempdir().unwrap())
    }

    pub(crate) fn open(dir: TempDir) -> Fixture {
        let server = Server::start_in(
            dir,
            &[
                "--shards=2",
                "--balance=false",
                "--durability=synced",
                "--max-message-bytes=100000",
                "--segment-bytes=2MiB",
                "--log-bytes=2MiB",
            ],
        );
        Fixture { server }
    }

    /// Kills the server and returns its data.
    pub(crate) fn kill(self) -> TempDir {
        self.server.kill()
    }

    pub(super) fn kill_and_restart(self) -> Fixture {
        Fixture::open(self.kill())
    }

    /// Sends a request below the default namespace's topics.
    pub(super) fn http(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        self.server.http(method, &format!("{TOPICS}/{path}"), body)
    }

    pub(crate) fn update(&self, method: &str, path: &str, body: &str) {
        self.server
            .update(method, &format!("{TOPICS}/{path}"), body);
    }

    pub(crate) fn get(&self, path: &str) -> Value {
        self.server.get(&format!("{TOPICS}/{path}"))
    }

    pub(super) fn status(&self, topic: &str) -> Value {
        self.get(&format!("{topic}/compaction"))["status"].take()
    }

    pub(crate) fn compact(&self, topic: &str) {
        self.update("PUT", &format!("{topic}/compaction"), "");
        self.await_success(topic);
    }

    pub(super) fn await_success(&self, topic: &str) {
        // The largest job takes seconds of CPU time, and may get a small share of one CPU.
        wait_within(5 * TIMEOUT, || match self.status(topic) == "RUNNING" {
            true => Err("the job is still running"),
            false => Ok(()),
        });
        let status = self.get(&format!("{topic}/compaction"));
        assert_eq!(status["status"], "SUCCESS", "{status}");
    }

    fn client(&self, topic: &str) -> Client {
        Client::for_topic(&self.server, topic)
    }

    pub(crate) fn writer(&self, topic: &str) -> Writer {
        let mut client = self.client(topic);
        assert_eq!(client.produce(topic, 1, ""), Ok(()));
        Writer { client, sent: 0 }
    }

    /// Attaches consumer 2 at the earliest position.
    pub(super) fn subscribe(&self, command: Subscribe<'_>) -> Result<Reader, String> {
        let mut client = self.client(command.topic);
        client.send(Subscribe {
            consumer_id: 2,
            initial_position: Some(InitialPosition::Earliest),
            ..command
        });
        client.response(0).map(|()| Reader { client })
    }

    pub(super) fn reader(&self, topic: &str) -> Reader {
        let command = Subscribe {
            durable: Some(false),
            ..compacted(topic, "reader")
        };
        self.subscribe(command).unwrap()
    }

    /// Returns what a new reader of the compacted view gets.
    pub(crate) fn view(&self, topic: &str) -> Vec<String> {
        self.reader(topic).read_and_close()
    }
}

pub(super) fn compacted<'a>(topic: &'a str, subscription: &'a str) -> Subscribe<'a> {
    Subscribe {
        topic,
        subscription,
        read_compacted: Some(true),
        ..Subscribe::default()
    }
}

pub(crate) struct Writer {
    client: Client,
    sent: u64,
}

impl Writer {
    /// Sends entries, separated by spaces. Commas separate the messages of a batch, and a message
    /// without `=` has no key.
    pub(crate) fn send(&mut self, entries: &str) {
        for entry in entries.split(' ') {
            if entry.contains(',') {
                let (metadata, payload) = batch(entry);
                self.push(metadata, &payload);
            } else {
                let (partition_key, payload) = split(entry);
                let metadata = MessageMetadata {
                    partition_key,
                    ..MessageMetadata::default()
                };
                self.push(metadata, payload);
            }
        }
        self.client.receipt(self.sent);
    }

    pub(super) fn send_entry(&mut self, metadata: MessageMetadata<'_>, payload: &[u8]) {
        self.push(metadata, payload);
        self.client.receipt(self.sent);
    }

    fn push(&mut self, mut metadata: MessageMetadata<'_>, payload: &[u8]) {
        self.sent += 1;
        metadata.sequence_id = self.sent;
        self.client.write(&send_frame_with(1, metadata, payload));
    }
}

pub(super) fn batch(messages: &str) -> (MessageMetadata<'static>, Vec<u8>) {
    let mut payload = Vec::new();
    for (partition_key, value) in messages.split(',').map(split) {
        let single = SingleMessageMetadata {
            partition_key,
            ..SingleMessageMetadata::default()
        };
        push_single(&single, value, &mut payload);
    }
    let metadata = MessageMetadata {
        num_messages_in_batch: Some(messages.split(',').count() as i32),
        ..MessageMetadata::default()
    };
    (metadata, payload)
}

fn split(message: &str) -> (Option<&[u8]>, &[u8]) {
    match message.split_once('=') {
        Some((key, value)) => (Some(key.as_bytes()), value.as_bytes()),
        None => (None, message.as_bytes()),
    }
}

pub(super) struct Reader {
    pub(super) client: Client,
}

impl Reader {
    pub(super) fn last_id(&mut self) -> Option<Id> {
        self.client.send(GetLastMessageId {
            consumer_id: 2,
            request_id: 0,
        });
        self.client.expect("the last id", |command| {
            let Command::GetLastMessageIdResponse(response) = command else {
                return None;
            };
            let id = response.last_message_id;
            let index = id.batch_index.unwrap_or(0) as usize;
            Some((id.entry_id != NO_ID).then_some((id.ledger_id, id.entry_id, index)))
        })
    }

    /// Reads as a table view does: until the message that the server names as the last.
    pub(super) fn read_and_close(mut self) -> Vec<String> {
        let last = self.last_id();
        let messages = self.read_through(last);
        self.client.close_consumer(2);
        messages
    }

    pub(super) fn read_through(&mut self, last: Option<Id>) -> Vec<String> {
        let mut messages = Vec::new();
        let mut reached = None;
        self.client.flow(2, 1 << 30);
        while reached < last {
            for (id, message) in self.next_entry() {
                messages.push(message);
                reached = Some(id);
            }
        }
        assert_eq!(reached, last, "the last id names no message that arrives");
        messages
    }

    /// Like clients, drops the messages that the ack set excludes.
    pub(super) fn next_entry(&mut self) -> Vec<(Id, String)> {
        self.client.expect_entry("a message", |command, content| {
            let Command::Message(message) = command else {
                return None;
            };
            let Entry {
                metadata, payload, ..
            } = Entry::decode(content).unwrap();
            let count = metadata.message_count();
            let texts = match metadata.is_batch() {
                false => vec![text(metadata.partition_key, payload)],
                true if metadata.compression() != 0 => vec!["?".to_owned(); count as usize],
                true => (Batch::new(payload, count).map(Result::unwrap))
                    .map(|it| text(it.metadata.partition_key, it.payload))
                    .collect(),
            };
            let id = message.message_id;
            let set = Vec::from_iter(message.ack_set);
            let all = texts.into_iter().enumerate();
            let kept = all.filter(|(at, _)| set.is_empty() || set[at / 64] >> (at % 64) & 1 == 1);
            Some(Vec::from_iter(
                kept.map(|(at, it)| ((id.ledger_id, id.entry_id, at), it)),
            ))
        })
    }
}

fn text(key: Option<&[u8]>, value: &[u8]) -> String {
    let key = key.map_or_else(Vec::new, |key| [key, b"="].concat());
    String::from_utf8_lossy(&[&key, value].concat()).into_owned()
}
