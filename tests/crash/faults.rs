//! The public API on full, read-only and failing disks. Errors must be typed and fit one line,
//! receipted messages must survive, rejected ones must not be stored, and no call may hang.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use pelton::diagnostics::FailureKind;
use pelton::error::{ErrorKind, ReceiptError, SendError};
use pelton::{Consumer, Durability, Engine, InitialPosition, Producer, Receipt};

use crate::child::{SUBSCRIPTION, TOPIC, number, open, payload, subscribe};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::power::{LoopDisk, Tmpfs};
use crate::snapshot::Stats;

/// Reached only by a call that hangs.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);
/// More than any test disk can hold.
pub(crate) const MESSAGES_MAX: u64 = 1_000_000;
/// Maximum number of messages in flight.
const WINDOW: u64 = 16;

/// Runs `work`, panicking if it exceeds the deadline.
pub(crate) fn with_deadline<T: Send + 'static>(
    what: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (done, ended) = mpsc::channel();
    let worker = std::thread::Builder::new().spawn(move || done.send(work()));
    let worker = worker.expect("a thread");
    match ended.recv_timeout(DEADLINE) {
        Ok(value) => value,
        Err(mpsc::RecvTimeoutError::Timeout) => panic!("{what} did not end in {DEADLINE:?}"),
        Err(mpsc::RecvTimeoutError::Disconnected) => {
            let panicked = worker.join().expect_err("the worker returned no result");
            std::panic::resume_unwind(panicked)
        }
    }
}

/// Asserts that the error is one descriptive line that contains `words`.
fn check_text(error: &dyn Error, words: &[&str]) {
    let text = error.to_string();
    println!("{text}");
    assert!(!text.contains('\n') && text.len() > 30, "{text:?}");
    for word in words {
        assert!(text.contains(word), "{word:?} is not in {text:?}");
    }
}

/// Outcomes of the sent messages.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    pub(crate) receipted: BTreeSet<u64>,
    /// Messages reported as not stored.
    pub(crate) refused: BTreeSet<u64>,
    /// The first failed receipt.
    pub(crate) receipt_error: Option<ReceiptError>,
    pub(crate) send_error: Option<SendError>,
}

/// Sends messages numbered from `first` until sending fails or `receipts` are confirmed.
pub(crate) fn send(producer: &mut Producer, first: u64, receipts: u64) -> Sent {
    let mut sent = Sent::default();
    let mut owed: Vec<(u64, Receipt)> = Vec::new();
    for next in first..first + MESSAGES_MAX {
        let full = owed.len() as u64 == WINDOW;
        if full || sent.receipted.len() as u64 >= receipts {
            for (number, receipt) in owed.drain(..) {
                sent.note(number, receipt.wait());
            }
        }
        if sent.receipted.len() as u64 >= receipts {
            return sent;
        }
        match producer.send(payload(next)) {
            Ok(receipt) => owed.push((next, receipt)),
            Err(error) => {
                sent.refused.insert(next);
                sent.send_error = Some(error);
                for (number, receipt) in owed.drain(..) {
                    sent.note(number, receipt.wait());
                }
                return sent;
            }
        }
    }
    panic!("the disk never failed: {} receipts", sent.receipted.len());
}

impl Sent {
    fn note(&mut self, number: u64, outcome: Result<pelton::Position, ReceiptError>) {
        match outcome {
            Ok(_) => _ = self.receipted.insert(number),
            Err(error) => {
                if !matches!(error, ReceiptError::Unknown { .. }) {
                    self.refused.insert(number);
                }
                self.receipt_error.get_or_insert(error);
            }
        }
    }

    /// Reopens `dir` and checks that it has all receipted messages in order, and no rejected ones.
    pub(crate) fn check(&self, dir: &Path) -> (Engine, Consumer) {
        let engine = open(dir);
        let mut consumer = subscribe(&engine);
        let mut seen: Vec<u64> = Vec::new();
        while seen.len() < self.receipted.len() || seen.last() < self.receipted.last() {
            let delivery = consumer.recv_timeout(DEADLINE);
            let delivery = delivery.expect("the consumer is open");
            let delivery = delivery.unwrap_or_else(|| panic!("after {seen:?}: {self:?}"));
            seen.push(number(delivery.payload()).expect("an intact payload"));
            delivery.keep();
        }
        while let Some(delivery) = consumer.try_recv().expect("the consumer is open") {
            seen.push(number(delivery.payload()).expect("an intact payload"));
            delivery.keep();
        }
        assert!(seen.is_sorted_by(|a, b| a < b), "each once, in order");
        let seen = BTreeSet::from_iter(seen);
        let lost: Vec<_> = self.receipted.difference(&seen).collect();
        assert!(lost.is_empty(), "receipted and lost: {lost:?}");
        let stored: Vec<_> = self.refused.intersection(&seen).collect();
        assert!(stored.is_empty(), "refused and stored: {stored:?}");
        (engine, consumer)
    }
}

pub(crate) fn producer(engine: &Engine) -> Producer {
    let topic = engine.topic(TOPIC).open().expect("the topic opens");
    topic.producer().open().expect("the producer attaches")
}

/// Fills the file system and returns the path to remove to free it.
pub(crate) fn fill(dir: &Path) -> PathBuf {
    let path = dir.join("balloon");
    let mut options = std::fs::OpenOptions::new();
    let balloon = options.create(true).append(true).open(&path);
    let mut balloon = balloon.expect("an empty file");
    for bytes in [1 << 20, 4 << 10] {
        let zeros = vec![0; bytes];
        let full = loop {
            if let Err(error) = balloon.write_all(&zeros) {
                break error;
            }
        };
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull, "{full}");
        // Delayed allocation overestimates what the data needs.
        balloon.sync_all().expect("what was written has room");
    }
    path
}

/// Returns the path and contents of every file under `dir`.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("a file").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let bytes = std::fs::read(&path).expect("readable");
            found.push((path, bytes));
        }
    }
    found.sort();
    found
}

#[test]
fn full_disk_rejects_publishes_until_acks_free_space() {
    let disk = match LoopDisk::new() {
        Ok(disk) => disk,
        Err(why) => return crate::skip::skip("mount", why),
    };
    let (root, dir) = (disk.path().to_owned(), disk.path().join("data"));
    with_deadline("a full disk", move || {
        let engine = open(&dir);
        let mut consumer = subscribe(&engine);
        let mut producer = producer(&engine);
        let mut sent = send(&mut producer, 0, 500);
        let balloon = fill(&root);
        let rest = send(&mut producer, 10_000, MESSAGES_MAX);
        let error = rest.send_error.clone().expect("the disk is full");
        assert!(matches!(error, SendError::DiskFull { .. }), "{error}");
        check_text(&error, &["full", &dir.display().to_string(), "make space"]);
        if let Some(error) = &rest.receipt_error {
            assert_eq!(*error, ReceiptError::DiskFull, "nothing is unknown");
            check_text(error, &["full", "make space"]);
        }
        sent.receipted.extend(&rest.receipted);
        sent.refused.extend(&rest.refused);
        // Other operations either work or return a clear error.
        engine.stats().expect("statistics need no disk");
        let delivery = consumer.try_recv().expect("the consumer is open");
        delivery.expect("what is stored is delivered").keep();
        if let Err(error) = engine.topic("another").open() {
            assert!(
                error.failed_with(ErrorKind::Io, "the metadata could not be written"),
                "{error}"
            );
            check_text(&error, &["make space"]);
        }
        drop((producer, consumer));
        let report = engine.shutdown(DEADLINE);
        println!("{report}");
        assert!(report.stored, "{report}");
        drop(engine);

        std::fs::remove_file(balloon).expect("room again");
        let (engine, mut consumer) = sent.check(&dir);
        let mut producer = self::producer(&engine);
        let balloon = fill(&root);
        let rest = send(&mut producer, 20_000, MESSAGES_MAX);
        println!("{} more receipts until it is full", rest.receipted.len());
        assert!(matches!(rest.send_error, Some(SendError::DiskFull { .. })));
        drop(consumer);
        consumer = subscribe(&engine);
        for _ in 0..sent.receipted.len() {
            let delivery = consumer.recv_timeout(DEADLINE).expect("it lives");
            delivery.expect("it is stored").ack();
        }
        consumer.flush_acks().expect("space is reserved for acks");
        // The shard frees space asynchronously. Each retry is a round trip to it.
        let receipt = loop {
            engine.stats().expect("the engine is running");
            match producer.send(payload(30_000)) {
                Ok(receipt) => break receipt,
                Err(error) => assert!(matches!(error, SendError::DiskFull { .. }), "{error}"),
            }
        };
        receipt.wait().expect("it is stored");
        assert!(balloon.exists(), "acks made the room");
        assert!(engine.shutdown(DEADLINE).stored);
    });
}

#[test]
fn a_read_only_disk_is_refused_and_unchanged() {
    let disk = match LoopDisk::new() {
        Ok(disk) => disk,
        Err(why) => return crate::skip::skip("mount", why),
    };
    let dir = disk.path().join("data");
    let engine = open(&dir);
    drop(subscribe(&engine));
    let sent = send(&mut producer(&engine), 0, 100);
    assert!(engine.shutdown(DEADLINE).stored);
    drop(engine);
    disk.remount("ro");
    let before = files(disk.path());
    for dir in [dir.clone(), disk.path().join("new")] {
        let path = dir.clone();
        let refused = with_deadline("opening", move || Engine::builder(dir).open().map(drop));
        let error = refused.expect_err("nothing can be written");
        check_text(&error, &[&path.display().to_string(), "check"]);
    }
    assert!(files(disk.path()) == before, "nothing was changed");
    disk.remount("rw");
    drop(sent.check(&dir));
}

/// Repeats `attempt` until the write that fails has an entry whose receipt is outstanding.
///
/// The shard also writes records for which no receipt waits, such as checkpoints, and one of those can fail first.
fn until_an_entry_is_in_flight(mut attempt: impl FnMut(u32) -> Sent) {
    let is_unknown = |it| {
        matches!(
            attempt(it).receipt_error,
            Some(ReceiptError::Unknown { .. })
        )
    };
    assert!((0..5).any(is_unknown), "no receipt was `Unknown`");
}

/// Checks the behavior of an engine whose log is poisoned.
fn check_poisoned(engine: Engine, mut consumer: Consumer, sent: &Sent) {
    let error = sent.send_error.clone().expect("the log rejects writes");
    assert!(matches!(error, SendError::Poisoned { .. }), "{error}");
    check_text(&error, &["/shard-0/seg-", "open the engine again"]);
    if let Some(error) = &sent.receipt_error {
        assert!(
            matches!(
                error,
                ReceiptError::Unknown { .. } | ReceiptError::Poisoned { .. }
            ),
            "{error}"
        );
        check_text(error, &["/shard-0/seg-", "open the engine again"]);
    }
    engine.stats().expect("statistics need no disk");
    if let Some(delivery) = consumer.try_recv().expect("the consumer is open") {
        delivery.ack();
    }
    let error = consumer.flush_acks().expect_err("acks need the log");
    assert!(
        error.failed_with(ErrorKind::Unknown, "lost acks are redelivered"),
        "{error}"
    );
    check_text(&error, &["/shard-0/seg-", "open the engine again"]);
    // Creating a topic writes only metadata at first, which may still fit on a full disk.
    match engine.topic("another").open() {
        Ok(another) => check_refused(&another),
        Err(error) if error.kind() == ErrorKind::Io => {
            check_text(&error, &["meta.redb", "try again"])
        }
        Err(error) if error.kind() == ErrorKind::Poisoned => {
            check_text(&error, &["/shard-0/seg-", "again"]);
        }
        Err(error) => panic!("{error}"),
    }
    check_refused(&engine.topic(TOPIC).open().expect("its metadata is known"));
    drop(consumer);
    let report = engine.shutdown(DEADLINE);
    println!("{report}");
    assert!(!report.stored && report.running.is_empty(), "{report}");
}

/// Checks that a topic on a poisoned log rejects publishes.
fn check_refused(topic: &pelton::Topic) {
    let mut producer = topic.producer().open().expect("attaching needs no disk");
    let receipt = producer.send(payload(0)).map(|receipt| receipt.wait());
    let refused = matches!(
        receipt,
        Err(SendError::Poisoned { .. }) | Ok(Err(ReceiptError::Poisoned { .. }))
    );
    assert!(refused, "{receipt:?}");
}

/// Environment variable with the directory for the child of [`limited_dir`].
const LIMITED: &str = "PELTON_LIMITED_DIR";

#[test]
fn a_write_that_fails_poisons_the_log() {
    let Some(dir) = limited_dir("faults::a_write_that_fails_poisons_the_log") else {
        return;
    };
    for durability in [Durability::Synced, Durability::Written] {
        until_an_entry_is_in_flight(|attempt| {
            let dir = dir.join(format!("{durability:?}-{attempt}"));
            with_deadline("a failing write", move || write_fails(&dir, durability))
        });
    }
    if let Some(root) = crate::mappable::mappable_dir() {
        with_deadline("a failing write", move || mapped_write_fails(root.path()));
    }
}

/// Runs `test` in a child that survives a write beyond its file size limit. Only in that child, it returns a directory.
pub(crate) fn limited_dir(test: &str) -> Option<PathBuf> {
    if let Some(dir) = std::env::var_os(LIMITED) {
        return Some(dir.into());
    }
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    // Ignore SIGXFSZ in a shell, so that the child inherits the disposition.
    let mut child = Command::new("sh");
    child.args(["-c", "trap '' XFSZ; exec \"$0\" \"$@\""]);
    child.arg(std::env::current_exe().expect("a test binary"));
    child.args(["--exact", test]);
    child.args(["--nocapture", "--test-threads=1"]);
    child.env(LIMITED, dir.path());
    // Capture the output in a pipe, to which the file size limit does not apply.
    let output = child.output().expect("a shell");
    println!("{}", String::from_utf8_lossy(&output.stdout));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    None
}

/// Lowers the file size limit so that writes past the first pages fail with EFBIG.
fn write_fails(dir: &Path, durability: Durability) -> Sent {
    let engine = open(dir);
    let other = engine.topic("other").durability(durability);
    let _other = other.open().expect("the topic opens");
    let consumer = subscribe(&engine);
    let mut producer = producer(&engine);
    let mut sent = send(&mut producer, 0, 200);
    let (soft, hard) = getrlimit(Resource::RLIMIT_FSIZE).expect("getrlimit succeeds");
    setrlimit(Resource::RLIMIT_FSIZE, 4_096, hard).expect("the limit can be lowered");
    let rest = send(&mut producer, 10_000, MESSAGES_MAX);
    drop(producer);
    check_poisoned(engine, consumer, &rest);
    assert!(rest.receipted.is_empty(), "nothing can have been written");
    setrlimit(Resource::RLIMIT_FSIZE, soft, hard).expect("the limit can be restored");
    sent.refused.extend(&rest.refused);
    drop(sent.check(dir));
    rest
}

/// The limit does not apply to a mapping, so entries get receipts although the log cannot store them.
fn mapped_write_fails(root: &Path) {
    let dir = root.join("data");
    let opened = Engine::builder(&dir).mapped_tail(true).open_driven();
    let (engine, mut driver) = opened.expect("the engine opens");
    let topic = engine.topic(TOPIC).durability(Durability::Written).begin();
    let topic = driver.run_until(topic).expect("the topic opens");
    let created = topic.begin_create_subscription(SUBSCRIPTION, InitialPosition::Earliest);
    driver.run_until(created).expect("it is created");
    let mut producer = (driver.run_until(topic.producer().begin())).expect("it attaches");
    let mut sent = Sent::default();
    for next in 0.. {
        assert!(next < MESSAGES_MAX, "the tail does not open");
        let receipt = producer.send(payload(next)).expect("the log works");
        if let Some(outcome) = receipt.try_get() {
            sent.note(next, outcome);
            break;
        }
        sent.note(next, driver.run_until(receipt));
    }
    let (soft, hard) = getrlimit(Resource::RLIMIT_FSIZE).expect("getrlimit succeeds");
    setrlimit(Resource::RLIMIT_FSIZE, 4_096, hard).expect("the limit can be lowered");
    while engine.health()[0].failures(FailureKind::LogPoisoned) == 0 {
        driver.run_until(engine.begin_stats()).expect("statistics");
    }
    setrlimit(Resource::RLIMIT_FSIZE, soft, hard).expect("the limit can be restored");
    let refused = producer.send(payload(MESSAGES_MAX));
    assert!(
        matches!(refused, Err(SendError::Poisoned { .. })),
        "{refused:?}"
    );
    // A backup omits the tail file, so it would lack the last entry.
    let backup = driver.run_until(engine.begin_backup(root.join("backup")));
    check_text(&backup.expect_err("the log is incomplete"), &[]);
    assert!(!driver.shutdown(DEADLINE).expect("a report").stored);
    engine.shutdown(DEADLINE);
    drop(sent.check(&dir));
}

#[test]
fn a_sync_that_fails_poisons_the_log() {
    let new_disk = || LoopDisk::thin(40 << 20);
    let fail = |disk: LoopDisk, durability| {
        let dir = disk.path().join("data");
        let sent = with_deadline("a failing sync", move || sync_fails(&dir, durability));
        disk.heal();
        let dir = disk.path().join("data");
        with_deadline("the reopen", move || {
            drop(sent.check(&dir));
            sent
        })
    };
    // No receipt waits for the sync of `Written` entries.
    match new_disk() {
        Ok(disk) => drop(fail(disk, Durability::Written)),
        Err(why) => return crate::skip::skip("mount", why),
    }
    until_an_entry_is_in_flight(|_| fail(new_disk().expect("a disk"), Durability::Synced));
}

/// Fills a thin-provisioned disk. With a `Written` topic, writes reach the page cache and only the
/// sync fails.
fn sync_fails(dir: &Path, durability: Durability) -> Sent {
    let engine = Engine::builder(dir).open().expect("it opens");
    let other = engine.topic("other").durability(durability);
    let _other = other.open().expect("the topic opens");
    let consumer = subscribe(&engine);
    let mut producer = producer(&engine);
    let sent = send(&mut producer, 0, MESSAGES_MAX);
    println!("{} receipts before it fails", sent.receipted.len());
    drop(producer);
    check_poisoned(engine, consumer, &sent);
    sent
}

/// Another program fills and frees the disk while a second subscription retains the acked entries.
#[test]
fn ack_flush_completes_after_disk_space_returns() {
    let disk = match Tmpfs::new(12 << 20) {
        Ok(disk) => disk,
        Err(why) => return crate::skip::skip("mount", why),
    };
    let root = disk.path().to_owned();
    with_deadline("a flush", move || {
        let engine = Engine::builder(root.join("data"))
            .segment_bytes(256 << 10)
            .open();
        let engine = engine.expect("it opens");
        let topic = engine.topic(TOPIC).open().expect("the topic opens");
        let mut slow = topic.subscribe("slow").open().expect("it attaches");
        let mut quick = topic.subscribe("quick").open().expect("it attaches");
        let mut producer = topic.producer().open().expect("it attaches");
        let (mut balloon, mut kept) = (None, VecDeque::new());
        let (mut kept_bytes, mut refusals) = (0, 0);
        for next in 0..30_000 {
            match next {
                1_000 => balloon = Some(fill(&root)),
                6_000.. if refusals > 0 => drop(balloon.take().map(std::fs::remove_file)),
                _ => {}
            }
            match producer.send(payload(next)) {
                Ok(_receipt) => {}
                Err(SendError::DiskFull { .. }) => refusals += 1,
                Err(error) => panic!("{error}"),
            }
            while let Some(delivery) = quick.try_recv().expect("the consumer is open") {
                delivery.ack();
            }
            while let Some(delivery) = slow.try_recv().expect("the consumer is open") {
                kept_bytes += delivery.payload().len();
                kept.push_back(delivery);
            }
            while kept_bytes > 1 << 20 && balloon.is_none() {
                let delivery = kept.pop_front().expect("there are some");
                kept_bytes -= delivery.payload().len();
                delivery.ack();
            }
        }
        println!("{refusals} of 30,000 were refused");
        assert!(refusals > 0, "the disk was full");
        if let Err(error) = producer.flush() {
            assert_eq!(error, ReceiptError::DiskFull);
        }
        // The shard notices the free space asynchronously, so retry rejected sends.
        loop {
            match producer.send("again").map(|receipt| receipt.wait()) {
                Ok(Ok(_)) => break,
                Err(SendError::DiskFull { .. }) | Ok(Err(ReceiptError::DiskFull)) => {}
                other => panic!("{other:?}"),
            }
            engine.stats().expect("the engine is running");
        }
    });
}
