//! Backups of a running engine.

mod positions;

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use pelton::error::ErrorKind;
use pelton::storage::BackupReport;
use pelton::threading::Clock;
use pelton::{
    DeadLetter, Durability, Engine, Pending, Policy, Producer, SubscriptionKind, Topic, inspect,
};
use pelton_shard::broker::update;
use tempfile::TempDir;

use crate::common::{LONG, memory, receive, shared, small, stats_of};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;
use crate::volume::volume;

/// Every message whose number is a multiple of this is rejected.
const REJECTED_EVERY: u64 = 200;

/// Sends messages of 1 kB that start with their number, and waits for their receipts.
fn send(producer: &mut Producer, numbers: std::ops::Range<u64>) {
    for number in numbers {
        producer.send(number.to_le_bytes().repeat(125)).unwrap();
    }
    producer.flush().unwrap();
}

fn number(payload: &[u8]) -> u64 {
    u64::from_le_bytes(payload[..8].try_into().unwrap())
}

fn wait_until(mut condition: impl FnMut() -> bool) {
    let clock = Clock::new();
    let end_ns = clock.now_ns() + LONG.as_nanos() as u64;
    while !condition() {
        assert!(clock.now_ns() < end_ns, "timed out");
        std::thread::park_timeout(std::time::Duration::from_millis(1));
    }
}

/// Verifies a backup and opens it.
fn restore(path: &Path) -> Engine {
    let report = inspect::verify(path).unwrap();
    assert!(report.is_sound(), "{report:?}");
    // A backup has no torn write, so this also shows that later writes were removed.
    assert!(
        report.shards.iter().all(|it| it.found.torn.is_none()),
        "{report:?}"
    );
    small(path).shards(2).open().unwrap()
}

/// Drains a subscription, and returns the numbers that it delivers. An entry whose rejection was stored
/// becomes a dead letter instead.
fn backlog(engine: &Engine, topic: &Topic, subscription: &str) -> BTreeSet<u64> {
    let subscribe = topic.subscribe(subscription).kind(SubscriptionKind::Shared);
    let mut consumer = subscribe.open().unwrap();
    let mut numbers = BTreeSet::new();
    wait_until(|| {
        while let Some(delivery) = consumer.try_recv().unwrap() {
            numbers.insert(number(delivery.payload()));
            delivery.ack();
        }
        stats_of(engine, topic.name(), subscription).backlog_entries == 0
    });
    numbers
}

/// How far the clients of one topic have come. Each counts a prefix of the messages.
#[derive(Default)]
struct Progress {
    receipted: AtomicU64,
    received: AtomicU64,
    durably_acked: AtomicU64,
}

/// The steps that a thread of the load may still take.
///
/// A backup copies at a low priority, and no segment is removed meanwhile. On a busy host, a load without
/// a limit would thus make each backup larger and slower than the last.
#[derive(Default)]
struct Steps(AtomicU64);

impl Steps {
    fn refill(&self) {
        self.0.store(40, SeqCst);
    }

    /// Waits for a step, or returns `false` after the stop.
    fn take(&self, stop: &AtomicBool) -> bool {
        let take = || self.0.try_update(SeqCst, SeqCst, |it| it.checked_sub(1));
        while !stop.load(SeqCst) && take().is_err() {
            std::thread::park_timeout(std::time::Duration::from_millis(1));
        }
        !stop.load(SeqCst)
    }
}

/// Keeps 100 messages of backlog while it sends, acks and rejects.
fn run_clients(topic: &Topic, progress: &Progress, goes_on: impl Fn() -> bool) {
    let policy = update!(Policy {
        dead_letter: Some(DeadLetter::default()),
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let subscribe = topic.subscribe("s").kind(SubscriptionKind::Shared);
    let mut consumer = subscribe.open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    send(&mut producer, 0..100);
    for first in (0..).step_by(20).take_while(|_| goes_on()) {
        send(&mut producer, first + 100..first + 120);
        progress.receipted.store(first + 120, SeqCst);
        progress.received.store(first + 20, SeqCst);
        for expected in first..first + 20 {
            let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
            assert_eq!(number(delivery.payload()), expected);
            match expected % REJECTED_EVERY {
                0 => delivery.reject(),
                _ => delivery.ack(),
            }
        }
        consumer.flush_acks().unwrap();
        progress.durably_acked.store(first + 20, SeqCst);
    }
}

/// Stops the threads of a scope even if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn a_backup_under_load_keeps_what_was_receipted_and_not_what_was_acked() {
    for durability in [Durability::Synced, Durability::Written] {
        backups_under_load(durability, false, tempfile::tempdir().unwrap());
    }
    if let Some(dir) = crate::mappable::mappable_dir() {
        backups_under_load(Durability::Written, true, dir);
    }
}

fn backups_under_load(durability: Durability, is_mapped: bool, dir: tempfile::TempDir) {
    let builder = small(&dir.path().join("data")).shards(2);
    let engine = builder.mapped_tail(is_mapped).open().unwrap();
    let open =
        |engine: &Engine, name: &str| engine.topic(name).durability(durability).open().unwrap();
    let busy = ["a", "b"].map(|name| (open(&engine, name), Progress::default()));
    let kept = open(&engine, "kept");
    drop(kept.subscribe("s").open().unwrap());
    let mut kept = kept.producer().open().unwrap();
    let (stop, moves) = (AtomicBool::new(false), AtomicU64::new(0));
    let read = |get: fn(&Progress) -> &AtomicU64| busy.each_ref().map(|it| get(&it.1).load(SeqCst));
    let (mut backups, steps) = (Vec::new(), <[Steps; 3]>::default());
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for ((topic, progress), steps) in busy.iter().zip(&steps) {
            scope.spawn(|| run_clients(topic, progress, || steps.take(&stop)));
        }
        scope.spawn(|| {
            for step in (0..).take_while(|_| steps[2].take(&stop)) {
                let name = ["a", "b", "kept"][step as usize % 3];
                let moved = engine.move_topic(name, step % 2, "test");
                moves.fetch_add(moved.is_ok().into(), SeqCst);
            }
        });
        for round in 0..volume(2, 6) {
            let (from, moved) = (read(|it| &it.durably_acked), moves.load(SeqCst));
            wait_until(|| {
                steps.iter().for_each(Steps::refill);
                let now = read(|it| &it.durably_acked);
                moves.load(SeqCst) > moved && (0..2).all(|it| now[it] >= from[it] + 100)
            });
            send(&mut kept, round * 5..round * 5 + 5);
            steps.iter().for_each(Steps::refill);
            let (receipted, acked) = (read(|it| &it.receipted), read(|it| &it.durably_acked));
            let path = engine
                .backup(dir.path().join(round.to_string()))
                .unwrap()
                .path;
            backups.push((path, receipted, acked, read(|it| &it.received)));
        }
    });
    for (round, (path, receipted, acked, received)) in (1..).zip(backups) {
        let copy = restore(&path);
        assert_eq!(
            backlog(&copy, &open(&copy, "kept"), "s"),
            BTreeSet::from_iter(0..round * 5)
        );
        for (index, name) in ["a", "b"].into_iter().enumerate() {
            let left = backlog(&copy, &open(&copy, name), "s");
            let dead = match copy.stats().unwrap().topic(&format!("{name}-s-DLQ")) {
                Some(topic) => backlog(&copy, &open(&copy, &topic.name), "dlq"),
                None => BTreeSet::new(),
            };
            let end = left.last().map_or(0, |last| last + 1);
            assert!(
                end >= receipted[index],
                "{name} in round {round} ends at {end}"
            );
            let mut is_acked = true;
            for number in 0..end {
                let (is_left, at) = (left.contains(&number), format!("{name}, {round}, {number}"));
                if number % REJECTED_EVERY == 0 {
                    assert!(
                        is_left || dead.contains(&number),
                        "a dead letter is lost: {at}"
                    );
                    continue;
                }
                // Acks are in order, so the backlog is a suffix.
                is_acked &= !is_left;
                assert!(
                    is_left || is_acked && number < received[index],
                    "lost: {at}"
                );
                assert!(!is_left || number >= acked[index], "acked and back: {at}");
            }
        }
    }
}

/// An engine with a backup that has passed its instant, and waits before it copies any segment.
struct Paused {
    engine: Engine,
    backup: Pending<Result<BackupReport, pelton::Error>>,
    dir: TempDir,
}

impl Paused {
    /// Topic `t` has messages 0 to 9 at the instant. The backup waits to open a named pipe.
    fn start() -> Paused {
        let dir = tempfile::tempdir().unwrap();
        let engine = small(&dir.path().join("data")).shards(2).open().unwrap();
        let (topic, _consumer) = shared(&engine, "t", "s");
        send(&mut topic.producer().open().unwrap(), 0..10);
        let pipe = dir.path().join("pipe");
        assert!(
            Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .unwrap()
                .success()
        );
        fs::hard_link(pipe, dir.path().join("data/pipe")).unwrap();
        let backup = engine.begin_backup(dir.path().join("copy"));
        wait_until(|| dir.path().join("copy.partial/shard-0").exists());
        Paused {
            engine,
            backup,
            dir,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Sends and acks 30 segments' worth of messages.
    fn churn(&self, first: u64) {
        let (topic, mut consumer) = shared(&self.engine, "t", "s");
        let mut producer = topic.producer().open().unwrap();
        for first in (first..first + 2_000).step_by(50) {
            send(&mut producer, first..first + 50);
            receive(&mut consumer, 50);
        }
        consumer.flush_acks().unwrap();
    }

    fn segments(&self) -> BTreeSet<PathBuf> {
        let files = ["data/shard-0", "data/shard-1"].map(|it| fs::read_dir(self.path(it)).unwrap());
        let paths = files.into_iter().flatten().map(|file| file.unwrap().path());
        paths
            .filter(|path| path.extension().is_some_and(|it| it == "log"))
            .collect()
    }

    /// Lets the backup continue. It fails to read the pipe unless that has been removed.
    fn resume(&mut self) -> Result<BackupReport, pelton::Error> {
        let _writer = OpenOptions::new()
            .read(true)
            .write(true)
            .open(self.path("pipe"))
            .unwrap();
        let result = self.backup.wait_timeout(LONG).expect("the backup ends");
        assert!(!self.path("copy.partial").exists());
        assert_eq!(self.path("copy").exists(), result.is_ok());
        result
    }
}

#[test]
fn the_log_rolls_during_the_copy_and_none_of_that_is_in_the_backup() {
    let mut it = Paused::start();
    let before = it.segments();
    it.churn(10);
    it.engine.topic("later").open().unwrap();
    let during = it.segments();
    assert!(
        during.is_superset(&before) && during.len() > 30,
        "{during:?}"
    );
    assert!(
        it.engine
            .backup(it.path("second"))
            .failed_with(ErrorKind::Busy, "another backup is running")
    );
    fs::remove_file(it.path("data/pipe")).unwrap();
    let report = it.resume().unwrap();
    wait_until(|| !it.segments().is_superset(&during));

    let copy = restore(&report.path);
    let topic = copy.topic("t").open().unwrap();
    assert_eq!(backlog(&copy, &topic, "s"), BTreeSet::from_iter(0..10));
    assert!(copy.stats().unwrap().topic("later").is_none());

    // The segments that were held back have lower ids than those written meanwhile.
    it.churn(2_010);
    it.engine.abort();
    assert!(inspect::verify(&it.path("data")).unwrap().is_sound());
    let reopened = small(&it.path("data")).shards(2).open().unwrap();
    let topic = reopened.topic("t").open().unwrap();
    assert_eq!(
        backlog(&reopened, &topic, "s"),
        BTreeSet::from_iter(4_000..4_010)
    );
}

#[test]
fn a_failed_copy_releases_the_engine() {
    let mut it = Paused::start();
    it.churn(10);
    let during = it.segments();
    let error = it.resume().unwrap_err();
    assert!(
        error.failed_with(ErrorKind::Io, "the backup failed") && error.to_string().contains("pipe"),
        "{error}"
    );
    wait_until(|| !it.segments().is_superset(&during));
    fs::remove_file(it.path("data/pipe")).unwrap();
    restore(&it.engine.backup(it.path("copy")).unwrap().path);
}

#[test]
fn a_shutdown_cancels_a_backup_and_is_clean() {
    let mut it = Paused::start();
    it.churn(10);
    assert!(it.engine.shutdown(LONG).clean);
    fs::remove_file(it.path("data/pipe")).unwrap();
    small(&it.path("data")).shards(2).open().unwrap();
    assert!(it.resume().failed_with(ErrorKind::Closed, "closed"));
    assert!(
        it.engine
            .backup(it.path("copy"))
            .failed_with(ErrorKind::Closed, "closed")
    );
}

#[test]
fn a_backup_finishes_without_its_caller_and_is_private() {
    let dir = tempfile::tempdir().unwrap();
    let (data, copy) = (dir.path().join("data"), dir.path().join("copy"));
    let engine = small(&data).shards(2).open().unwrap();
    let (topic, _consumer) = shared(&engine, "t", "s");
    send(&mut topic.producer().open().unwrap(), 0..10);
    // Its length is not a multiple of a disk block.
    let other = b"12345".repeat(300_001);
    fs::write(data.join("other"), &other).unwrap();
    fs::write(data.join("shard-0/.hidden"), "").unwrap();
    drop(engine.begin_backup(&copy));
    wait_until(|| copy.exists());
    assert!(fs::read(copy.join("other")).unwrap() == other);
    assert!(!copy.join("shard-0/.hidden").exists() && !copy.join("LOCK").exists());
    let mut paths = vec![copy];
    while let Some(path) = paths.pop() {
        let mode = path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{path:?}");
        paths.extend(
            fs::read_dir(path)
                .into_iter()
                .flatten()
                .map(|it| it.unwrap().path()),
        );
    }
}

#[test]
fn an_unusable_destination_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name| dir.path().join(name);
    let engine = small(&path("data")).open().unwrap();
    fs::create_dir(path("empty")).unwrap();
    fs::create_dir(path("old.partial")).unwrap();
    std::os::unix::fs::symlink(path("data"), path("link")).unwrap();
    for (name, reason) in [
        ("empty", "needs a new directory"),
        ("data", "needs a new directory"),
        ("old", "unfinished backup"),
        ("data/copy", "inside the data directory"),
        ("link/shard-0/copy", "inside the data directory"),
        ("empty/../data/copy", "inside the data directory"),
        ("missing/copy", "its parent must be"),
        ("data/LOCK/copy", "inside the data directory"),
    ] {
        let error = engine.backup(path(name)).unwrap_err().to_string();
        assert!(error.contains(reason), "{name}: {error}");
    }
    assert!(
        engine
            .backup("")
            .failed_with(ErrorKind::Io, "cannot create")
    );
    assert!(
        memory()
            .backup(path("copy"))
            .failed_with(ErrorKind::Invalid, "no data directory")
    );
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
}

#[test]
fn a_driven_engine_is_backed_up_while_it_is_driven() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, mut driver) = small(&dir.path().join("data")).open_driven().unwrap();
    driver.run_until(engine.topic("t").begin()).unwrap();
    let path = dir.path().join("copy");
    assert!(
        engine
            .backup(&path)
            .failed_with(ErrorKind::WouldBlock, "runs a shard")
    );
    driver.run_until(engine.begin_backup(&path)).unwrap();
    assert!(restore(&path).stats().unwrap().topic("t").is_some());
}
