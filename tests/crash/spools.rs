//! Spools under kills and power cuts at each step of their lives, failing writes and full disks.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::libc;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use pelton::diagnostics::FailureKind;
use pelton::storage::Disk;
use pelton::{Builder, Durability, Engine, Sender};

use crate::child::{SEGMENT_BYTES, SUBSCRIPTION, TOPIC, Workload, number, payload, subscribe};
use crate::faults::{DEADLINE, fill, limited_dir};
use crate::first_message::FirstMessage;
use crate::full::{fill_except, folder, sync};
use crate::full_tail::copy_without_spares;
use crate::lives::Storage;
use crate::power::{LoopDisk, Tmpfs};
use crate::ptrace::{BEFORE, is_child, trace};
use crate::snapshot::Stats;
use crate::spooling::{HELD_STORES, only_in_spools, spool_files, spooled, until_spooled};
use crate::steps::{Snapshot, changed_by};
use crate::volume::volume;

const DURABLE: [Durability; 2] = [Durability::Written, Durability::Synced];

/// The child's durability and its folder, which has the data directory and a file with a byte for each receipt.
const SCENE: &str = "PELTON_SPOOLS_SCENE";
const RECEIPTS: &str = "receipts";
/// The writes that fill a new spool.
const PAGES: u32 = 512;

fn builder(root: &Path) -> Builder {
    // The tracer does not see the operations of io_uring.
    let builder = Engine::builder(root.join("data")).disk(Disk::Pread);
    builder.segment_bytes(256 << 10)
}

/// An engine whose topic gets the numbers from 0 on.
struct Program {
    sender: Sender,
    engine: Engine,
}

impl Program {
    fn open(builder: Builder, durability: Durability) -> Program {
        let engine = (builder.open()).unwrap_or_else(|error| panic!("open failed: {error}"));
        let topic = engine.topic(TOPIC).durability(durability).open();
        let sender = topic.expect("a topic").sender().open().expect("a sender");
        drop(subscribe(&engine));
        Program { sender, engine }
    }

    fn store(&self, next: &mut u64) {
        self.sender.store(payload(*next)).expect("a receipt");
        *next += 1;
    }

    fn backlog(&self) -> u64 {
        let stats = self.engine.stats().expect("it is open");
        let stats = stats.subscription(TOPIC, SUBSCRIPTION).expect("it exists");
        stats.backlog_entries
    }

    /// Checks that the backlog has exactly these messages, and acks those that `acks` selects.
    fn consume(&self, numbers: impl Iterator<Item = u64> + Clone, acks: fn(u64) -> bool) {
        assert_eq!(self.backlog(), numbers.clone().count() as u64);
        let mut consumer = subscribe(&self.engine);
        for expected in numbers {
            let delivery = consumer.recv_timeout(DEADLINE).expect("it is open");
            let delivery = delivery.expect("a message");
            assert_eq!(number(delivery.payload()), Some(expected));
            match acks(expected) {
                true => delivery.ack(),
                false => delivery.keep(),
            }
        }
        consumer.close().expect("space is reserved for acks");
    }
}

fn receipts(root: &Path) -> u64 {
    fs::metadata(root.join(RECEIPTS)).map_or(0, |it| it.len())
}

/// The first life ends like a kill, with entries that are only in a spool. The second replays them, creates another
/// spool, and shuts down.
fn live(root: &Path, durability: Durability) {
    let (program, mut next) = (Program::open(builder(root), durability), receipts(root));
    let is_first = next == 0;
    let store = || {
        program.store(&mut next);
        // One call sets the length, so that no step finds a lower one.
        let mut options = fs::OpenOptions::new();
        let file = options.create(true).append(true).open(root.join(RECEIPTS));
        file.and_then(|it| it.set_len(next)).expect("a file");
    };
    if is_first {
        let _held = only_in_spools(&program.engine, store);
        std::process::exit(0);
    }
    until_spooled(&program.engine, store);
    assert!(program.engine.shutdown(10 * DEADLINE).clean);
}

/// Runs both lives as children of `test`, and calls `on_step` before each of their calls that concerns a spool or a replay.
fn trace_lives(test: &str, root: &Path, durability: Durability, mut on_step: impl FnMut(String)) {
    let scene = format!("{durability:?} {}", root.display());
    let folder = root.join("data/shard-0");
    for life in 0..2 {
        let (mut is_replaying, mut writes, mut removals) = (life == 1, 0, 0);
        let is_traced = trace(test, (SCENE, &scene), |stop| {
            let is_sync = matches!(stop.number, libc::SYS_fsync | libc::SYS_fdatasync);
            let synced =
                || fs::read_link(format!("/proc/{}/fd/{}", stop.thread, stop.arguments[0]));
            let path = match stop.result {
                BEFORE if is_sync => synced().ok(),
                BEFORE => changed_by(stop, root),
                _ => None,
            };
            let Some(path) = path.filter(|it| it.starts_with(&folder)) else {
                return false;
            };
            let is_spool = path.to_string_lossy().contains("/spool-");
            writes += u32::from(is_spool && !is_sync);
            let is_step = match is_spool {
                true => is_sync || writes % (PAGES / 2) == 1 || writes > PAGES,
                false => is_replaying || path == folder && life == 1,
            };
            if is_step {
                on_step(format!(
                    "life {life}, before call {} on {}",
                    stop.number,
                    path.display()
                ));
            }
            // Only the spools are removed.
            removals += u32::from(stop.number == libc::SYS_unlinkat);
            is_replaying &= stop.number != libc::SYS_unlinkat;
            is_step
        });
        let frames = [HELD_STORES as u32, 1][life];
        assert!(!is_traced || writes >= PAGES + frames && removals >= 2 * life as u32);
    }
}

/// Runs the life if this process is a child of `test`.
fn lives_as_child(test: &str) -> bool {
    let is_child = is_child(test);
    if is_child {
        let scene = std::env::var(SCENE).expect("it is set");
        let (name, root) = scene.split_once(' ').expect("two parts");
        let durability = DURABLE.into_iter().find(|it| format!("{it:?}") == name);
        live(Path::new(root), durability.expect("a durability"));
    }
    is_child
}

/// Opens what a crash has left in `root`.
fn check(root: &Path, durability: Durability, receipts: u64, step: &str) {
    println!("{durability:?}, {receipts} receipts, {step}");
    let program = Program::open(builder(root), durability);
    assert_eq!(spool_files(&root.join("data")), [] as [PathBuf; 0]);
    let mut backlog = program.backlog();
    assert!(backlog >= receipts, "{backlog} messages are left");
    program.store(&mut backlog);
    program.consume(0..backlog, |_| false);
    for kind in [FailureKind::DataLost, FailureKind::FileTruncated] {
        assert_eq!(program.engine.health()[0].failures(kind), 0, "{kind:?}");
    }
}

#[test]
fn a_kill_at_any_step_of_a_spool_or_its_replay_loses_nothing() {
    let test = "spools::a_kill_at_any_step_of_a_spool_or_its_replay_loses_nothing";
    if lives_as_child(test) {
        return;
    }
    for durability in DURABLE {
        let dir = tempfile::tempdir().expect("a directory");
        let (root, mut steps) = (dir.path().canonicalize().expect("it exists"), Vec::new());
        trace_lives(test, &root, durability, |step| {
            let (receipts, mut snapshot) = (receipts(&root), Snapshot::default());
            let earlier = steps.last().map(|(it, _, _)| it);
            snapshot.read(&root, Path::new(""), earlier);
            steps.push((snapshot, receipts, step));
        });
        for (snapshot, receipts, step) in steps.into_iter().step_by(volume(3, 1)) {
            let killed = tempfile::tempdir().expect("a directory");
            snapshot.write(killed.path());
            check(killed.path(), durability, receipts, &step);
        }
    }
}

/// Calls `test` with a disk of each file system that can be mounted.
fn on_ext4_and_xfs(mut test: impl FnMut(LoopDisk)) {
    for file_system in ["ext4", "xfs"] {
        println!("{file_system}");
        match LoopDisk::with(file_system) {
            Ok(disk) => test(disk),
            Err(why) => crate::skip::skip("mount", why),
        }
    }
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn ext4_and_xfs_lose_no_synced_entry_by_a_power_cut_at_any_step() {
    // The child cannot be this test, because it is ignored.
    let test = "spools::a_kill_at_any_step_of_a_spool_or_its_replay_loses_nothing";
    on_ext4_and_xfs(|disk| {
        let (root, mut steps) = (disk.path().canonicalize().expect("it exists"), Vec::new());
        trace_lives(test, &root, Durability::Synced, |step| {
            steps.push((receipts(&root), step));
            disk.save(steps.len());
        });
        for (number, (receipts, step)) in (1..).zip(steps) {
            disk.restore(number);
            check(&root, Durability::Synced, receipts, &step);
        }
    });
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn ext4_and_xfs_lose_nothing_promised_to_threads_that_store() {
    for workload in Workload::STORING {
        on_ext4_and_xfs(|disk| {
            let dir = tempfile::tempdir_in(disk.path()).expect("a directory");
            crate::tests::lives(Storage::Directory(dir), workload, 6);
            crate::tests::lives(Storage::Disk(disk), workload, 4);
        });
    }
}

#[test]
fn a_write_that_fails_retires_its_spool_and_the_shard_commits_the_entry() {
    let test = "spools::a_write_that_fails_retires_its_spool_and_the_shard_commits_the_entry";
    let Some(dir) = limited_dir(test) else { return };
    for durability in DURABLE {
        let root = dir.join(format!("{durability:?}"));
        let open = || Program::open(builder(&root).segment_bytes(SEGMENT_BYTES), durability);
        let (program, mut next) = (open(), 0);
        until_spooled(&program.engine, || program.store(&mut next));
        // Only a spool is longer than this.
        let (soft, hard) = getrlimit(Resource::RLIMIT_FSIZE).expect("getrlimit succeeds");
        setrlimit(Resource::RLIMIT_FSIZE, 5 << 18, hard).expect("the limit can be lowered");
        let failures = |kind| program.engine.health()[0].failures(kind);
        while failures(FailureKind::DiskError) == 0 {
            assert!(next < 100_000, "no write has failed");
            program.store(&mut next);
        }
        let before = spooled(&program.engine);
        (0..100).for_each(|_| program.store(&mut next));
        assert_eq!(spooled(&program.engine), before);
        assert_eq!(
            [FailureKind::DiskError, FailureKind::LogPoisoned].map(failures),
            [1, 0]
        );
        setrlimit(Resource::RLIMIT_FSIZE, soft, hard).expect("the limit can be restored");
        program.engine.abort();
        open().consume(0..next, |_| false);
    }
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn full_disk_has_no_spool_near_its_margin() {
    for durability in DURABLE {
        let folder = folder();
        let root = folder.path();
        fill_except(root, 14 << 20);
        let (program, mut next) = (Program::open(builder(root), durability), 0);
        (0..500).for_each(|_| program.store(&mut next));
        assert_eq!(spooled(&program.engine), 0);
        assert_eq!(spool_files(&root.join("data")), [] as [PathBuf; 0]);
        fs::remove_file(root.join("balloon")).expect("it exists");
        sync(root);
        until_spooled(&program.engine, || {
            program.store(&mut next);
            // The next attempt comes after a second, and the disk must last until then.
            std::thread::park_timeout(Duration::from_millis(5));
        });
    }
}

/// Kills a program at later and later points, until a copy on the full disk at `disk` has no room for its replay.
fn keep_spools_without_room(disk: &Path, durability: Durability) {
    let home = tempfile::tempdir().expect("a directory");
    let (victim, mut sent) = (Program::open(builder(home.path()), durability), 0);
    let (mut had_room, mut tries) = (false, 0..200);
    let (root, program) = loop {
        assert!(tries.next().is_some(), "every replay had room");
        (0..8).for_each(|_| victim.store(&mut sent));
        let held = only_in_spools(&victim.engine, || victim.store(&mut sent));
        let root = tempfile::tempdir_in(disk).expect("a directory");
        copy_without_spares(&home.path().join("data"), &root.path().join("data"));
        drop(held);
        fill(root.path());
        let program = Program::open(builder(root.path()), durability);
        let waits = !spool_files(&root.path().join("data")).is_empty();
        // At a later point, the end of the segment would lack the room that a log without spares keeps.
        if waits && had_room {
            break (root, program);
        }
        had_room = !waits;
        program.engine.abort();
    };
    let (open, data) = (
        || Program::open(builder(root.path()), durability),
        root.path().join("data"),
    );
    // These acks overtake the entries that wait.
    program.consume(0..sent, |it| it % 2 == 1);
    program.engine.abort();
    assert!(!spool_files(&data).is_empty());

    let program = open();
    program.consume((0..sent).step_by(2), |_| false);
    fs::remove_file(root.path().join("balloon")).expect("it exists");
    let new = sent.next_multiple_of(2);
    while program.sender.store(payload(new)).is_err() {
        std::thread::park_timeout(Duration::from_millis(10));
    }
    assert!(program.engine.shutdown(DEADLINE).stored);
    assert_eq!(spool_files(&data), [] as [PathBuf; 0]);
    open().consume((0..=new).step_by(2), |_| false);
}

#[test]
fn spools_without_room_in_the_log_are_kept_and_delivered() {
    match Tmpfs::new(16 << 20) {
        Ok(disk) => DURABLE
            .into_iter()
            .for_each(|it| keep_spools_without_room(disk.path(), it)),
        Err(why) => crate::skip::skip("mount", why),
    }
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn full_disk_keeps_the_spools_of_a_crash() {
    let folder = folder();
    fill_except(folder.path(), 8 << 20);
    for durability in DURABLE {
        keep_spools_without_room(folder.path(), durability);
    }
}
