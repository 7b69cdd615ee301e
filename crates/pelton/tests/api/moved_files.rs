//! A data directory, or files in it, that are renamed, deleted or replaced under a running engine.

use std::fs;
use std::path::{Path, PathBuf};

use pelton::diagnostics::{FailureKind, Unhealthy};
use pelton::error::{ErrorKind, OpenError, SendError};
use pelton::storage::Disk;
use pelton::threading::Clock;
use pelton::{Builder, Consumer, Engine, Producer, inspect};

use crate::common::{LONG, copy_dir, receive, small, subscribed, until};
use crate::failed::Failed;

/// An engine whose topic `t` keeps every entry for a subscription.
struct Sender {
    producer: Producer,
    _consumer: Consumer,
    engine: Engine,
    receipted: Vec<Vec<u8>>,
}

impl Sender {
    fn open(builder: Builder) -> Sender {
        let engine = builder.open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        Sender {
            _consumer: topic.subscribe("s").manual_permits().open().unwrap(),
            producer: topic.producer().open().unwrap(),
            engine,
            receipted: Vec::new(),
        }
    }

    /// Sends 8 KB of `fill`, and returns whether it got a receipt.
    fn send(&mut self, fill: u8) -> bool {
        let mut payload = self.receipted.len().to_le_bytes().to_vec();
        payload.resize(8_000, fill);
        let is_stored = (self.producer.send(&payload[..])).is_ok_and(|it| it.wait().is_ok());
        self.receipted.extend(is_stored.then_some(payload));
        is_stored
    }

    fn failures(&self, kind: FailureKind) -> u64 {
        self.engine
            .health()
            .iter()
            .map(|it| it.failures(kind))
            .sum()
    }

    fn problem(&self) -> Option<Unhealthy> {
        self.engine.health().iter().find_map(|it| it.problem())
    }

    /// Each health check starts a check of the files, whose result a later one reports.
    fn wait_until_files_are_lost(&self) {
        let clock = Clock::new();
        let end_ns = clock.now_ns() + LONG.as_nanos() as u64;
        while self.problem() != Some(Unhealthy::FilesLost) {
            assert!(clock.now_ns() < end_ns, "{:?}", self.problem());
            std::thread::yield_now();
        }
    }
}

fn assert_holds(dir: &Path, payloads: &[Vec<u8>]) {
    assert!(inspect::verify(dir).unwrap().is_sound());
    let engine = small(dir).open().unwrap();
    let (_, mut consumer) = subscribed(&engine, "t", "s");
    assert!(receive(&mut consumer, payloads.len()) == payloads);
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("shard-0")).unwrap();
    let mut files = Vec::from_iter(files.map(|it| it.unwrap().path()));
    files.retain(|it| it.extension().is_some_and(|it| it == "log"));
    files.sort();
    files
}

/// Puts a copy of a file in its place.
fn replace(file: &Path) {
    let copy = file.with_file_name(".copy");
    fs::copy(file, &copy).unwrap();
    fs::rename(copy, file).unwrap();
}

#[test]
fn an_engine_follows_its_renamed_directory_and_leaves_the_old_path_alone() {
    for (disk, segment_bytes) in [(Disk::Auto, 1 << 20), (Disk::Pread, 64 << 10)] {
        let root = tempfile::tempdir().unwrap();
        let [path, moved, backup] = ["data", "moved", "backup"].map(|it| root.path().join(it));
        let builder = || {
            Engine::builder(&path)
                .shards(2)
                .disk(disk)
                .segment_bytes(segment_bytes)
        };
        let mut old = Sender::open(builder());
        assert!(old.send(1));
        fs::rename(&path, &moved).unwrap();
        let mut new = Sender::open(builder());
        for round in 0..400 {
            assert!(new.send(2) && old.send(1));
            if round == 200 {
                let from = old.engine.topic("t").open().unwrap().shard() as u32;
                old.engine.move_topic("t", 1 - from, "test").unwrap();
            }
        }
        old.engine.backup(&backup).unwrap();
        let inside = old.engine.backup(moved.join("backup"));
        assert!(inside.failed_with(ErrorKind::Invalid, "inside the data directory"));
        for (sender, moves) in [(&old, 2), (&new, 0)] {
            assert_eq!(sender.problem(), None);
            assert_eq!(sender.failures(FailureKind::DirectoryMoved), moves);
            assert_eq!(sender.failures(FailureKind::DiskError), 0);
            assert!(sender.engine.shutdown(LONG).clean);
        }
        assert_holds(&path, &new.receipted);
        assert_holds(&moved, &old.receipted);
        assert_holds(&backup, &old.receipted);
    }
}

/// Changes the data directory at a path.
type Lose = fn(&Path);

/// Ways to lose data, each with a part of the message that it causes.
const LOSSES: [(Lose, &str); 7] = [
    (|dir| remove_all(dir), "was deleted"),
    (|dir| remove_all(&dir.join("shard-0")), "was deleted"),
    (
        |dir| {
            fs::rename(dir.join("shard-0"), dir.join(".away")).unwrap();
            fs::create_dir(dir.join("shard-0")).unwrap();
        },
        // A check that runs between those two steps finds it deleted, and otherwise replaced.
        "data/shard-0 was ",
    ),
    (
        |dir| fs::remove_file(dir.join("meta.redb")).unwrap(),
        "data/meta.redb was deleted",
    ),
    (
        |dir| replace(&dir.join("meta.redb")),
        "data/meta.redb was replaced",
    ),
    (
        |dir| fs::remove_file(&segments(dir)[0]).unwrap(),
        ".log was deleted",
    ),
    (|dir| replace(&segments(dir)[0]), ".log was replaced"),
];

/// Tries again if the engine has created a spare segment meanwhile.
fn remove_all(dir: &Path) {
    assert!((0..100).any(|_| fs::remove_dir_all(dir).is_ok()));
}

/// Returns an engine that has filled some segments and then suffered `lose`.
fn after_loss(root: &Path, lose: Lose) -> Sender {
    let mut sender = Sender::open(small(&root.join("data")));
    assert!((0..20).all(|_| sender.send(1)));
    // No health check here: the check of the files that it starts could be the one to find the loss.
    lose(&root.join("data"));
    sender
}

#[test]
fn a_loss_ends_the_receipts() {
    for (lose, cause) in LOSSES {
        let root = tempfile::tempdir().unwrap();
        let mut sender = after_loss(root.path(), lose);
        // Nothing asks for the health here, so the shard has to notice by itself.
        let send = |sender: &mut Sender| sender.producer.send("x").map(|it| it.wait().is_ok());
        until(cause, || send(&mut sender) != Ok(true));
        let error = (0..1_000).find_map(|_| {
            let sent = send(&mut sender);
            assert_ne!(sent, Ok(true), "a receipt after a failure");
            sent.err()
        });
        match error.expect(cause) {
            // The log may have needed a new segment in the deleted folder before its next write.
            SendError::NoSegment { .. } => assert_eq!(cause, "was deleted"),
            SendError::Poisoned { error, .. } => assert!(error.contains(cause), "{error}"),
            other => panic!("{cause}: {other}"),
        }
        sender.wait_until_files_are_lost();
        assert_eq!(sender.failures(FailureKind::FilesLost), 1);
        assert!(!sender.engine.shutdown(LONG).stored);
    }
}

#[test]
fn an_idle_engine_reports_a_loss_in_its_health_backups_and_shutdown() {
    let checks: [fn(&mut Sender, &Path); 3] = [
        |sender, _| {
            sender.wait_until_files_are_lost();
            assert!(!sender.send(1));
        },
        |sender, root| {
            sender.engine.backup(root.join("backup")).unwrap_err();
            assert!(!root.join("backup").exists());
        },
        |sender, _| assert!(!sender.engine.shutdown(LONG).stored),
    ];
    for (lose, cause) in LOSSES {
        for check in checks {
            let root = tempfile::tempdir().unwrap();
            let mut sender = after_loss(root.path(), lose);
            check(&mut sender, root.path());
            sender.engine.abort();
            // The thread that finds a loss counts it just after it has made it known.
            until("the loss is counted", || {
                sender.failures(FailureKind::FilesLost) > 0
            });
            assert_eq!(sender.failures(FailureKind::FilesLost), 1, "{cause}");
        }
    }
}

#[test]
fn no_topic_is_created_in_deleted_metadata() {
    let root = tempfile::tempdir().unwrap();
    let sender = after_loss(root.path(), |dir| {
        fs::remove_file(dir.join("meta.redb")).unwrap()
    });
    let error = sender.engine.topic("new").open().unwrap_err().to_string();
    assert!(
        error.contains("meta.redb") && error.contains("deleted"),
        "{error}"
    );
}

#[test]
fn an_engine_whose_directory_was_deleted_leaves_a_new_one_alone() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data");
    let mut old = after_loss(root.path(), remove_all);
    let mut new = Sender::open(small(&dir));
    for _ in 0..100 {
        assert!(new.send(2));
        old.send(1);
    }
    assert!(!old.engine.shutdown(LONG).stored && new.engine.shutdown(LONG).stored);
    assert_holds(&dir, &new.receipted);
}

#[test]
fn a_log_that_is_restored_under_a_running_engine_is_not_changed() {
    let root = tempfile::tempdir().unwrap();
    let [other, dir] = ["other", "data"].map(|it| root.path().join(it));
    let mut first = Sender::open(small(&other));
    assert!((0..100).all(|_| first.send(2)) && first.engine.shutdown(LONG).clean);
    let mut running = after_loss(root.path(), |dir| remove_all(&dir.join("shard-0")));
    copy_dir(&other.join("shard-0"), &dir.join("shard-0"));
    fs::rename(other.join("meta.redb"), dir.join("meta.redb")).unwrap();
    fs::remove_file(dir.join("LOCK")).unwrap();
    assert!(matches!(small(&dir).open(), Err(OpenError::Lock(_))));
    until("the receipts end", || !running.send(1));
    assert!(!running.engine.shutdown(LONG).stored);
    assert_holds(&dir, &first.receipted);
}
