//! A data directory with packs, holes and acks, for the tests of commands that change one.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pelton::consumers::OnDrop;
use pelton::{Builder, Consumer, Engine, InitialPosition, Position, SubscriptionKind, Topic};
use tempfile::TempDir;

use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

pub(crate) const LONG: Duration = Duration::from_secs(60);

/// The unacked messages of each topic.
pub(crate) type Backlogs = BTreeMap<String, Vec<(Position, String)>>;

pub(crate) fn builder(dir: &Path, shards: usize) -> Builder {
    let builder = Engine::builder(dir).shards(shards);
    builder.segment_bytes(128 << 10).log_bytes(256 << 10)
}

pub(crate) fn payload(topic: &str, number: usize) -> String {
    format!("<{topic} {number}>{:900}", "")
}

fn subscribe(topic: &Topic, name: &str) -> Consumer {
    let subscribe = topic
        .subscribe(name)
        .kind(SubscriptionKind::Shared)
        .on_drop(OnDrop::Keep);
    subscribe.initial(InitialPosition::Earliest).open().unwrap()
}

/// Returns a closed directory in which `topic-N` is on shard `N % shards`, and subscription `s` has
/// acked all but every third of its `messages`.
pub(crate) fn stock(shards: usize, topics: usize, messages: usize) -> (TempDir, Backlogs) {
    let dir = tempfile::tempdir().unwrap();
    let mut backlogs = Backlogs::new();
    let engine = builder(dir.path(), shards).open().unwrap();
    for index in 0..topics {
        let name = format!("topic-{index}");
        let shard = index % shards;
        let topic = engine.topic(&name).open().unwrap();
        if topic.shard() != shard {
            engine.move_topic(&name, shard as u32, "test").unwrap();
        }
        let mut consumer = subscribe(&topic, "s");
        let mut producer = topic.producer().open().unwrap();
        let backlog = backlogs.entry(name.clone()).or_default();
        for first in (0..messages).step_by(50) {
            let numbers = first..messages.min(first + 50);
            for number in numbers.clone() {
                producer.send(payload(&name, number)).unwrap();
            }
            for number in numbers {
                let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
                match number % 3 {
                    0 => backlog.push((delivery.position(), payload(&name, number))),
                    _ => delivery.ack(),
                }
            }
        }
        consumer.flush_acks().unwrap();
    }
    assert!(engine.shutdown(LONG).clean);
    (dir, backlogs)
}

/// Returns what a subscription delivers, without acking it.
pub(crate) fn backlog(engine: &Engine, topic: &str, subscription: &str) -> Vec<(Position, String)> {
    let stats = engine.stats().unwrap();
    let entries = stats
        .subscription(topic, subscription)
        .unwrap()
        .backlog_entries;
    let mut consumer = subscribe(&engine.topic(topic).open().unwrap(), subscription);
    let next = |_| {
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        (
            delivery.position(),
            String::from_utf8(delivery.payload().to_vec()).unwrap(),
        )
    };
    (0..entries).map(next).collect()
}

/// Opens the directory and checks that it delivers exactly these messages.
pub(crate) fn assert_backlogs(dir: &Path, shards: usize, expected: &Backlogs) {
    let engine = builder(dir, shards).open().unwrap();
    for (topic, expected) in expected {
        let found = backlog(&engine, topic, "s");
        assert!(
            found == *expected,
            "{topic}: {} for {} messages",
            found.len(),
            expected.len()
        );
    }
    assert!(engine.shutdown(LONG).clean);
}

/// Returns every file under `dir` with its bytes, by relative path.
pub(crate) fn snapshot(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    let mut folders = vec![dir.to_owned()];
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
            } else {
                files.insert(
                    path.strip_prefix(dir).unwrap().to_owned(),
                    fs::read(&path).unwrap(),
                );
            }
        }
    }
    files
}

pub(crate) fn copy_of(dir: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for (path, bytes) in snapshot(dir) {
        let path = copy.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    copy
}
