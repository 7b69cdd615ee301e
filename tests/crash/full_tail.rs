//! Opening after a kill, when another file has filled the disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pelton::consumers::OnDrop;
use pelton::error::{ReceiptError, SendError};
use pelton::{
    Builder, Consumer, Driver, Durability, Engine, InitialPosition, Position, Producer,
    SubscriptionKind,
};

use crate::faults::{DEADLINE, fill};
use crate::first_message::FirstMessage;
use crate::power::Tmpfs;
use crate::snapshot::Stats;

const TAIL: &str = "shard-0/tail";

fn builder(data: &Path) -> Builder {
    let builder = Engine::builder(data).shards(1).segment_bytes(1 << 20);
    builder.mapped_tail(true)
}

fn payload(number: usize) -> Vec<u8> {
    number.to_le_bytes().repeat(125)
}

fn disk() -> Option<Tmpfs> {
    let disk = Tmpfs::new(32 << 20);
    disk.map_err(|why| crate::skip::skip("mount", why)).ok()
}

/// Copies a data directory, except for its spare segments.
pub(crate) fn copy_without_spares(from: &Path, to: &Path) {
    fs::create_dir_all(to.join("shard-0")).expect("a directory");
    let mut files = Vec::new();
    for folder in ["", "shard-0"] {
        let entries = fs::read_dir(from.join(folder)).expect("a directory");
        files.extend((entries.flatten()).map(|it| Path::new(folder).join(it.file_name())));
    }
    files.sort();
    let mut follows_sealed = false;
    for name in files {
        // Folders cannot be read.
        let Ok(bytes) = fs::read(from.join(&name)) else {
            continue;
        };
        if name.extension().is_some_and(|it| it == "log") {
            let is_used = |page: Option<&[u8]>| page.is_some_and(|it| it.iter().any(|&it| it != 0));
            // A sealed segment ends with its footer, which names the next one even before that has a block.
            let is_sealed = bytes.len() > 4_096 && is_used(bytes.chunks(4_096).next_back());
            let is_named = std::mem::replace(&mut follows_sealed, is_sealed);
            if !is_named && !is_used(bytes.chunks(4_096).nth(1)) {
                continue;
            }
        }
        fs::write(to.join(name), bytes).expect("a copy");
    }
}

/// An engine whose shard runs only while the test drives it, so that entries stay in its tail file.
struct Victim {
    producer: Producer,
    /// Its receipts show that the log has caught up, and is not in the middle of a roll.
    synced: Producer,
    driver: Driver,
    _engine: Engine,
    disk: Tmpfs,
    sent: Vec<Position>,
}

impl Victim {
    fn open() -> Option<Victim> {
        let disk = disk()?;
        let (engine, mut driver) = builder(disk.path()).open_driven().expect("a new directory");
        let topic = engine.topic("t").durability(Durability::Written).begin();
        let topic = driver.run_until(topic).expect("a topic");
        let created = topic.begin_create_subscription("s", InitialPosition::Earliest);
        driver.run_until(created).expect("a subscription");
        let other = driver
            .run_until(engine.topic("other").begin())
            .expect("a topic");
        Some(Victim {
            synced: driver
                .run_until(other.producer().begin())
                .expect("a producer"),
            producer: (driver.run_until(topic.producer().begin())).expect("a producer"),
            driver,
            _engine: engine,
            disk,
            sent: Vec::new(),
        })
    }

    /// Sends until the last `count` messages are in the tail file only.
    fn append(&mut self, count: usize) {
        let synced = self.synced.send("sync").expect("a send");
        self.driver.run_until(synced).expect("a receipt");
        let mut send = || {
            let receipt = self.producer.send(payload(self.sent.len()));
            let receipt = receipt.expect("a send");
            let direct = receipt.try_get();
            let is_direct = direct.is_some();
            let position = direct.unwrap_or_else(|| self.driver.run_until(receipt));
            self.sent.push(position.expect("a receipt"));
            is_direct
        };
        assert!((0..1_000).any(|_| (0..count).all(|_| send())));
    }

    /// Returns a full disk with what a kill would leave, if the log had used up its spare segments while
    /// it was slow to create new ones.
    fn kill(&self) -> (Tmpfs, PathBuf) {
        let disk = disk().expect("the first was mounted");
        let data = disk.path().join("data");
        copy_without_spares(self.disk.path(), &data);
        fill(disk.path());
        (disk, data)
    }

    /// Checks that the backlog has exactly the messages with these `numbers`, and acks those that `acks` selects.
    fn consume(&self, engine: &Engine, numbers: &[usize], acks: fn(usize) -> bool) -> Consumer {
        let stats = engine.stats().expect("it is open");
        let backlog = stats.subscription("t", "s").map(|it| it.backlog_entries);
        assert_eq!(backlog, Some(numbers.len() as u64));
        let consumer = engine.topic("t").open().expect("a topic").subscribe("s");
        let consumer = consumer
            .kind(SubscriptionKind::Shared)
            .on_drop(OnDrop::Keep);
        let mut consumer = consumer.open().expect("a consumer");
        for &number in numbers {
            let delivery = consumer.recv_timeout(DEADLINE).expect("it is open");
            let delivery = delivery.expect("a message");
            assert_eq!(delivery.position(), self.sent[number]);
            assert!(delivery.payload() == payload(number));
            if acks(number) {
                delivery.ack();
            }
        }
        consumer.flush_acks().expect("space is reserved for acks");
        consumer
    }
}

fn open(data: &Path) -> Engine {
    let engine = builder(data).open();
    engine.unwrap_or_else(|error| panic!("open failed: {error}"))
}

/// Retries until a message is stored.
fn await_room(engine: &Engine) -> Position {
    let topic = engine.topic("t").open().expect("a topic");
    let mut producer = topic.producer().open().expect("a producer");
    for _ in 0..DEADLINE.as_millis() / 10 {
        match producer.send("new").map(|receipt| receipt.wait()) {
            Ok(Ok(position)) => return position,
            Err(SendError::DiskFull { .. }) | Ok(Err(ReceiptError::DiskFull)) => {}
            other => panic!("{other:?}"),
        }
        std::thread::park_timeout(Duration::from_millis(10));
    }
    panic!("the acks have freed no space");
}

/// Returns a full disk with a sealed segment, and a tail file whose entries do not fit the open one.
fn kill_before_a_roll(victim: &mut Victim) -> (Tmpfs, PathBuf) {
    while victim.sent.len() < 1_400 {
        victim.append(40);
    }
    let mut had_room = false;
    for _ in 0..100 {
        victim.append(40);
        let (_disk, data) = victim.kill();
        // Without the option, the file is there only if its replay has to wait.
        let engine = builder(&data).mapped_tail(false).open();
        let engine = engine.unwrap_or_else(|error| panic!("open failed: {error}"));
        let waits = data.join(TAIL).exists();
        engine.abort();
        // At a later point, the end of the segment would lack the room that a log without spares keeps.
        if waits && had_room {
            return victim.kill();
        }
        had_room = !waits;
    }
    panic!("every replay had room");
}

#[test]
fn a_tail_without_room_in_the_log_is_delivered_and_consumers_free_the_disk() {
    let Some(mut victim) = Victim::open() else {
        return;
    };
    let (_disk, data) = kill_before_a_roll(&mut victim);
    let all = Vec::from_iter(0..victim.sent.len());
    let engine = open(&data);
    drop(victim.consume(&engine, &all, |_| false));
    engine.abort();

    // These acks overtake the entries that wait.
    let engine = open(&data);
    drop(victim.consume(&engine, &all, |it| it % 2 == 1));
    engine.abort();

    let engine = open(&data);
    let even = Vec::from_iter(all.iter().copied().step_by(2));
    let _consumer = victim.consume(&engine, &even, |_| true);
    assert!(Some(&await_room(&engine)) > victim.sent.last());
    assert!(engine.shutdown(DEADLINE).stored);
    assert!(!data.join(TAIL).exists());
    let stats = open(&data).stats().expect("it is open");
    let backlog = stats.subscription("t", "s").map(|it| it.backlog_entries);
    assert_eq!(backlog, Some(1));
}

#[test]
fn a_tail_that_waits_is_stored_once_the_other_file_is_gone() {
    let Some(mut victim) = Victim::open() else {
        return;
    };
    let (disk, data) = kill_before_a_roll(&mut victim);
    let all = Vec::from_iter(0..victim.sent.len());
    assert!(!open(&data).shutdown(Duration::from_millis(100)).stored);

    let engine = open(&data);
    fs::remove_file(disk.path().join("balloon")).expect("it exists");
    let new = await_room(&engine);
    assert!(engine.shutdown(DEADLINE).stored);
    assert!(!data.join(TAIL).exists());
    let engine = open(&data);
    (engine.topic("t").open().expect("a topic").cancel("s", new)).expect("it is queued");
    victim.consume(&engine, &all, |_| false);
}

/// A program that keeps filling the disk takes whatever the ballasts release.
#[test]
fn a_full_disk_opens_without_its_ballasts() {
    let Some(mut victim) = Victim::open() else {
        return;
    };
    victim.append(40);
    let (disk, data) = victim.kill();
    let all = Vec::from_iter(0..victim.sent.len());
    for _ in 0..5 {
        for ballast in [".reserve", "shard-0/.reserve"] {
            let _ = fs::remove_file(data.join(ballast));
        }
        fill(disk.path());
        let engine = open(&data);
        drop(victim.consume(&engine, &all, |_| false));
        engine.abort();
    }
}
