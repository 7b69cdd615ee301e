//! The library on a full file system, which `tests/full_disk.sh` provides.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use pelton::error::{OpenError, ReceiptError, SendError};
use pelton::{Consumer, Durability, Engine, Producer};

use crate::child::{SEGMENT_BYTES, SUBSCRIPTION, TOPIC, number, payload, subscribe};
use crate::faults::{DEADLINE, MESSAGES_MAX, fill, producer, send};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

/// Returns an empty folder on the file system, which is removed with the result.
pub(crate) fn folder() -> tempfile::TempDir {
    let root = std::env::var_os("PELTON_SMALL_DISK").expect("run tests/full_disk.sh");
    tempfile::tempdir_in(root).expect("a directory")
}

fn open(root: &Path, log_bytes: u64) -> Engine {
    let builder = Engine::builder(root.join("data")).segment_bytes(SEGMENT_BYTES);
    let engine = builder.log_bytes(log_bytes).open();
    engine.unwrap_or_else(|error| panic!("open failed: {error}"))
}

fn packs(root: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(root.join("data/shard-0")).expect("a directory");
    let paths = files.map(|file| file.expect("a file").path());
    Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == "pack")))
}

/// Makes the space of deleted files count as free, which btrfs does only after a sync.
pub(crate) fn sync(root: &Path) {
    let synced = Command::new("sync").arg("-f").arg(root).status();
    assert!(synced.expect("it runs").success());
}

/// Returns the size of the file system and its free bytes.
fn space(root: &Path) -> (u64, u64) {
    let output = Command::new("stat")
        .args(["-fc", "%S %b %a"])
        .arg(root)
        .output();
    let text = String::from_utf8(output.expect("it runs").stdout).expect("digits");
    let numbers = Vec::from_iter(text.split_whitespace().flat_map(str::parse::<u64>));
    (numbers[0] * numbers[1], numbers[0] * numbers[2])
}

/// Leaves `room_bytes` outside the margin, and at most 64 KiB more.
///
/// btrfs takes space for metadata when it fills up, so the disk is filled once first. That balloon cannot be cut
/// to size, because btrfs frees no part of an extent. A new one grows in steps that halve.
pub(crate) fn fill_except(root: &Path, room_bytes: u64) {
    let balloon = fill(root);
    std::fs::write(&balloon, []).expect("it is emptied");
    let mut bytes = 0;
    loop {
        sync(root);
        let (total, free) = space(root);
        let excess = free.saturating_sub(room_bytes + total / 20);
        if excess <= 64 << 10 {
            return;
        }
        // After a write, XFS would hold further space for a while.
        let step = (excess / 2).next_multiple_of(4_096);
        let mut grow = Command::new("fallocate");
        grow.args([format!("--offset={bytes}"), format!("--length={step}")]);
        assert!(grow.arg(&balloon).status().expect("it runs").success());
        bytes += step;
    }
}

/// The messages that the checked subscription must have.
#[derive(Default)]
struct Backlog {
    numbers: BTreeSet<u64>,
    next: u64,
}

impl Backlog {
    /// Sends until `receipts` have arrived or a message is refused. Returns whether one was.
    fn send(&mut self, engine: &Engine, receipts: u64) -> bool {
        let sent = send(&mut producer(engine), self.next, receipts);
        self.next += MESSAGES_MAX;
        self.numbers.extend(&sent.receipted);
        assert!(
            matches!(sent.send_error, None | Some(SendError::DiskFull { .. })),
            "{:?}",
            sent.send_error
        );
        assert!(
            matches!(sent.receipt_error, None | Some(ReceiptError::DiskFull)),
            "{:?}",
            sent.receipt_error
        );
        !sent.refused.is_empty()
    }

    fn send_until_refused(&mut self, engine: &Engine) {
        assert!(self.send(engine, MESSAGES_MAX));
    }

    /// Retries until a message is stored.
    fn await_room(&mut self, producer: &mut Producer) {
        loop {
            match producer
                .send(payload(self.next))
                .map(|receipt| receipt.wait())
            {
                Ok(Ok(_)) => break,
                Err(SendError::DiskFull { .. }) | Ok(Err(ReceiptError::DiskFull)) => {}
                other => panic!("{other:?}"),
            }
            std::thread::park_timeout(Duration::from_millis(10));
        }
        self.numbers.insert(self.next);
        self.next += 1;
    }

    /// Checks the whole backlog, and acks the messages for which `acks` returns true. With
    /// `flush_every`, it waits for ack receipts.
    fn consume(
        &mut self,
        engine: &Engine,
        flush_every: Option<u64>,
        acks: impl Fn(u64) -> bool,
    ) -> Consumer {
        let stats = engine.stats().expect("the engine answers");
        let stats = stats.subscription(TOPIC, SUBSCRIPTION).expect("it exists");
        assert_eq!(stats.backlog_entries, self.numbers.len() as u64);
        let mut consumer = subscribe(engine);
        for (count, expected) in (1_u64..).zip(self.numbers.clone()) {
            let delivery = consumer.recv().expect("the consumer is open");
            assert_eq!(number(delivery.payload()), Some(expected));
            match acks(expected) && self.numbers.remove(&expected) {
                true => delivery.ack(),
                false => delivery.keep(),
            }
            if flush_every.is_some_and(|every| count.is_multiple_of(every)) {
                consumer.flush_acks().expect("space is reserved for acks");
            }
        }
        consumer
    }
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn everything_but_publishing_works_on_a_disk_that_another_program_fills() {
    // Nothing is collected before the disk is full.
    const LOG_BYTES: u64 = 1 << 30;
    let folder = folder();
    let root = folder.path();
    let (engine, mut backlog) = (open(root, LOG_BYTES), Backlog::default());
    drop(subscribe(&engine));
    // This subscription keeps the acks of the other from freeing anything.
    let topic = engine.topic(TOPIC).open().expect("the topic opens");
    drop(topic.subscribe("holder").open().expect("it attaches"));
    engine.topic("doomed").open().expect("the topic opens");
    assert!(!backlog.send(&engine, 8_000));
    fill(root);
    backlog.send_until_refused(&engine);

    // The commits of these acks take several segments.
    let mut consumer = backlog.consume(&engine, Some(8), |number| number % 4 == 1);
    consumer.flush_acks().expect("space is reserved for acks");
    engine.abort();
    drop((consumer, topic, engine));

    fill(root);
    let engine = open(root, LOG_BYTES);
    backlog.send_until_refused(&engine);
    let consumer = backlog.consume(&engine, None, |number| number % 100 != 0);
    let report = engine.shutdown(DEADLINE);
    assert!(report.stored, "{report}");
    drop((consumer, engine));

    let balloon = fill(root);
    let engine = open(root, LOG_BYTES);
    backlog
        .consume(&engine, None, |_| false)
        .close()
        .expect("it closes");
    backlog.send_until_refused(&engine);
    fill(root);
    engine
        .delete_topic("doomed")
        .expect("space is reserved for deletes");
    fill(root);
    let topic = engine.topic(TOPIC).open().expect("the topic opens");
    topic
        .unsubscribe("holder")
        .expect("space is reserved for deletes");

    // Every segment has live entries, so only collection can make lasting room. Some sends may fit
    // before it has written a pack.
    let mut sender = producer(&engine);
    while packs(root).is_empty() {
        backlog.await_room(&mut sender);
    }
    backlog.await_room(&mut sender);
    drop(sender);
    assert!(!packs(root).is_empty() && balloon.exists());
    assert!(engine.shutdown(DEADLINE).stored);
    drop((topic, engine));

    let engine = open(root, LOG_BYTES);
    backlog.consume(&engine, None, |_| false);
    let stats = engine.stats().expect("the engine answers");
    assert!(stats.topic("doomed").is_none() && stats.subscription(TOPIC, "holder").is_none());
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn a_backlog_leaves_the_margin_free_however_often_its_program_restarts() {
    let (folder, mut backlog) = (folder(), Backlog::default());
    fill_except(folder.path(), 40 << 20);
    for _ in 0..6 {
        let engine = Engine::builder(folder.path().join("data")).open();
        let engine = engine.expect("it opens");
        drop(subscribe(&engine));
        backlog.send_until_refused(&engine);
        assert!(engine.shutdown(DEADLINE).clean);
        let (total, free) = space(folder.path());
        assert!(free >= total / 20, "{free} of {total} bytes are free");
    }
    assert!(backlog.numbers.len() > 5_000, "{}", backlog.numbers.len());
    backlog.consume(&open(folder.path(), 1 << 30), None, |_| false);
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn a_backlog_that_fills_the_disk_can_be_drained_repeatedly() {
    let folder = folder();
    let root = folder.path();
    fill_except(root, 20 << 20);
    let mut backlog = Backlog::default();
    for round in 0..3 {
        let engine = open(root, 2 * SEGMENT_BYTES);
        if round > 0 {
            // The shard now writes through the page cache.
            let written = engine.topic("written").durability(Durability::Written);
            written.open().expect("the topic opens");
        }
        drop(subscribe(&engine));
        backlog.send_until_refused(&engine);
        assert!(!packs(root).is_empty());
        // Every pack keeps some live entries, so it takes merges to make room.
        let consumer = backlog.consume(&engine, Some(500), |number| number % 50 != 0);
        consumer.close().expect("space is reserved for acks");
        // Most of the space comes back.
        let wanted = backlog.numbers.len() + 3_000;
        while backlog.numbers.len() < wanted {
            backlog.await_room(&mut producer(&engine));
            backlog.send(&engine, 500);
        }
        engine.abort();
    }
    backlog.consume(&open(root, 2 * SEGMENT_BYTES), None, |_| false);
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn a_disk_that_fills_while_segments_grow_can_be_drained_repeatedly() {
    for free_mib in [10, 16, 23, 36] {
        let (folder, mut backlog) = (folder(), Backlog::default());
        fill_except(folder.path(), free_mib << 20);
        for _ in 0..3 {
            let engine = Engine::builder(folder.path().join("data")).open();
            let engine = engine.expect("it opens");
            drop(subscribe(&engine));
            backlog.send_until_refused(&engine);
            let consumer = backlog.consume(&engine, Some(20), |number| number % 100 != 0);
            consumer.close().expect("space is reserved for acks");
            backlog.await_room(&mut producer(&engine));
            engine.abort();
        }
    }
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn a_mapped_tail_loses_no_receipt_when_the_disk_fills() {
    let (folder, mut backlog) = (folder(), Backlog::default());
    fill_except(folder.path(), 40 << 20);
    // The later opens replay on a full disk, and may find no room for a new tail file.
    for round in 0..3 {
        let builder = Engine::builder(folder.path().join("data")).segment_bytes(SEGMENT_BYTES);
        let engine = match builder.mapped_tail(true).open() {
            Err(OpenError::MapTail { source, .. }) if source.kind() == ErrorKind::Unsupported => {
                let kind = Command::new("stat")
                    .args(["-fc", "%T"])
                    .arg(folder.path())
                    .output();
                return assert_eq!(kind.expect("it runs").stdout, b"btrfs\n");
            }
            opened => opened.expect("it opens"),
        };
        let topic = engine.topic(TOPIC).durability(Durability::Written);
        topic.open().expect("the topic opens");
        drop(subscribe(&engine));
        let consumer = backlog.consume(&engine, Some(500), |_| round == 2);
        consumer.close().expect("space is reserved for acks");
        if round == 2 {
            backlog.await_room(&mut producer(&engine));
        }
        backlog.send_until_refused(&engine);
        engine.abort();
    }
    backlog.consume(&open(folder.path(), 1 << 30), None, |_| false);
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn a_mapped_tail_survives_a_copy_of_the_directory_and_a_full_disk() {
    let folder = folder();
    let root = folder.path();
    let copy = |arguments: &[&str]| {
        let output = Command::new("cp")
            .args(arguments)
            .current_dir(root)
            .output();
        output.expect("it runs").status.success()
    };
    std::fs::write(root.join("file"), [1; 8192]).expect("there is room");
    let has_reflinks = copy(&["--reflink=always", "file", "clone"]);
    let builder = Engine::builder(root.join("data")).segment_bytes(SEGMENT_BYTES);
    let engine = match builder.mapped_tail(true).open() {
        Err(OpenError::MapTail { .. }) => return assert!(has_reflinks),
        opened => opened.expect("it opens"),
    };
    let topic = engine.topic(TOPIC).durability(Durability::Written);
    topic.open().expect("the topic opens");
    let (_consumer, mut sender) = (subscribe(&engine), producer(&engine));
    assert!(send(&mut sender, 0, 100).refused.is_empty());
    // It fails if a file vanishes meanwhile, but still copies the others.
    copy(&["-a", "--reflink=auto", "data", "copy"]);
    fill(root);
    assert!(
        !send(&mut sender, MESSAGES_MAX, MESSAGES_MAX)
            .refused
            .is_empty()
    );
    assert_eq!(root.join("copy/shard-0/tail").exists(), !has_reflinks);
}

/// On XFS, and on btrfs below a directory without copy-on-write, the copy shares the blocks of the original.
/// Elsewhere it has holes.
#[test]
#[ignore = "run by tests/full_disk.sh"]
fn a_copy_of_a_stopped_directory_leaves_both_room_for_acks() {
    // The ballasts of the copy can be holes too, so it must have been opened before the disk fills.
    for (used, fills_before_open) in [("data", false), ("data", true), ("copy", false)] {
        println!("{used}, which is full before the open: {fills_before_open}");
        let (folder, mut backlog) = (folder(), Backlog::default());
        let root = folder.path();
        let engine = open(root, 1 << 30);
        drop(subscribe(&engine));
        assert!(!backlog.send(&engine, 1_500));
        assert!(engine.shutdown(DEADLINE).stored);
        drop(engine);
        let mut copy = Command::new("cp");
        copy.args(["-a", "--sparse=auto", "data", "copy"])
            .current_dir(root);
        assert!(copy.status().expect("it runs").success());
        if used == "copy" {
            std::fs::rename(root.join("data"), root.join("original")).expect("it exists");
            std::fs::rename(root.join("copy"), root.join("data")).expect("it exists");
        }
        if fills_before_open {
            fill(root);
        }
        let engine = open(root, 1 << 30);
        let balloon = fill(root);
        backlog.send_until_refused(&engine);
        let consumer = backlog.consume(&engine, Some(100), |number| number % 100 != 0);
        consumer.close().expect("space is reserved for acks");
        let topic = engine.topic("new").open();
        topic.expect("space is reserved for the metadata");
        std::fs::remove_file(balloon).expect("it exists");
        backlog.await_room(&mut producer(&engine));
        engine.abort();
        drop(engine);
        backlog.consume(&open(root, 1 << 30), None, |_| false);
    }
}
