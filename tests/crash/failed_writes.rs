//! Writes fail, the program is killed, the disk recovers, and the file system is mounted again.
//!
//! After a failed write-back, the page cache has blocks that the disk lacks. If recovery took those
//! for stored, the next run would give receipts on a log that is damaged as soon as the cache is
//! gone.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use pelton::diagnostics::FailureKind;
use pelton::error::OpenError;
use pelton::{Durability, Engine, InitialPosition, inspect, repair};

use crate::child::{SEGMENT_BYTES, payload, subscribe};
use crate::faults::{DEADLINE, MESSAGES_MAX, Sent, producer, send};
use crate::power::LoopDisk;

/// Environment variable with the directory of the child.
const CHILD_DIR: &str = "PELTON_FAILING_DIR";
const CHILD_TEST: &str = "failed_writes::recovery_does_not_trust_pages_that_the_disk_has_refused";

/// When the program is killed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kill {
    /// Its `Written` entries are in the page cache, and their write-back fails after its death.
    BeforeWriteBack,
    /// The write-back has failed, but the program has not synced since.
    BeforeError,
    /// A sync of the page cache has failed.
    AfterSyncError,
    /// A direct commit has failed. The shard has no `Written` topic.
    AfterCommitError,
}

fn try_open(dir: &Path) -> Result<Engine, OpenError> {
    Engine::builder(dir).segment_bytes(SEGMENT_BYTES).open()
}

/// Obeys lines such as `synced FIRST COUNT`, and answers each with the receipts and the count of
/// poisonings.
fn run_child(dir: &Path) {
    let engine = try_open(dir).expect("it opens");
    drop(subscribe(&engine));
    for line in std::io::stdin().lines().map(|it| it.expect("a line")) {
        let words = Vec::from_iter(line.split(' '));
        let [first, count] = [1, 2].map(|at| words[at].parse::<u64>().expect("a number"));
        if words[0] == "synced" {
            let sent = send(&mut producer(&engine), first, count);
            sent.receipted.iter().for_each(|it| println!("\nr {it}"));
        } else {
            let topic = engine.topic("written").durability(Durability::Written);
            let topic = topic.open().expect("the topic opens");
            let _may_exist = topic.create_subscription("s", InitialPosition::Earliest);
            let sender = topic.sender().open().expect("it attaches");
            (first..first + count)
                .for_each(|it| _ = sender.store(payload(it)).expect("it is written"));
        }
        println!(
            "\ndone {}",
            engine.health()[0].failures(FailureKind::LogPoisoned)
        );
    }
}

struct Program {
    child: Child,
    lines: std::io::Lines<BufReader<ChildStdout>>,
}

impl Program {
    fn start(dir: &Path) -> Program {
        let mut command = Command::new(std::env::current_exe().expect("a test binary"));
        command
            .args(["--exact", CHILD_TEST, "--nocapture"])
            .env(CHILD_DIR, dir);
        let mut child =
            (command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()).expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        Program { child, lines }
    }

    /// Has it send messages. Returns how often it has counted a poisoned log.
    fn send(&mut self, (topic, first, count): (&str, u64, u64), sent: &mut Sent) -> u64 {
        let input = self.child.stdin.as_mut().expect("a pipe");
        writeln!(input, "{topic} {first} {count}").expect("it reads");
        loop {
            let line = self.lines.next().expect("it answers").expect("text");
            match line.split_once(' ').map(|it| (it.0, it.1.parse())) {
                Some(("r", Ok(number))) => _ = sent.receipted.insert(number),
                Some(("done", Ok(poisonings))) => return poisonings,
                _ => {}
            }
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir.join("shard-0")).expect("a directory");
    let paths = files.map(|file| file.expect("a file").path());
    Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == "log")))
}

/// Kills a program whose writes fail, and returns its receipts. `round` varies how much it has
/// sent.
fn fail_and_kill(disk: &LoopDisk, dir: &Path, kill: Kill, round: u64) -> Sent {
    let (mut program, mut sent) = (Program::start(dir), Sent::default());
    if kill != Kill::AfterCommitError {
        program.send(("written", 0, 1), &mut sent);
    }
    assert_eq!(
        program.send(("synced", 0, 20 + round * 37 % 200), &mut sent),
        0
    );
    let balloon = disk.fail_new_writes(&segments(dir));
    if matches!(kill, Kill::BeforeWriteBack | Kill::BeforeError) {
        // These are too few for the shard to start a sync.
        assert_eq!(
            program.send(("written", 1, 5 + round * 7 % 20), &mut sent),
            0
        );
    } else {
        let poisonings = program.send(("synced", MESSAGES_MAX, MESSAGES_MAX), &mut sent);
        assert_eq!(poisonings, 1, "the failure is counted");
    }
    if kill == Kill::BeforeError {
        disk.write_back();
    }
    drop(program);
    disk.write_back();
    std::fs::remove_file(balloon).expect("it exists");
    sent
}

fn check(file_system: &str, kill: Kill, round: u64) {
    let disk = match LoopDisk::breakable(file_system) {
        Ok(disk) => disk,
        Err(why) => return crate::skip::skip("mount", why),
    };
    let dir = &disk.path().join("data");
    let mut sent = fail_and_kill(&disk, dir, kill, round);
    let engine = match try_open(dir) {
        Ok(engine) => {
            let is_unseen = matches!(kill, Kill::BeforeWriteBack | Kill::BeforeError);
            let errors = engine.health()[0].failures(FailureKind::DiskError);
            assert!(
                errors > 0 || !is_unseen,
                "{kill:?}: the failure is not counted"
            );
            engine
        }
        // ext4 can refuse to read the blocks of a failed write until it is mounted again.
        Err(error) => {
            let has_remedy = error.to_string().contains("mount it again");
            assert!(file_system == "ext4" && has_remedy, "{kill:?}: {error}");
            println!("{kill:?}: {error}");
            disk.mount_again();
            try_open(dir).expect("the remedy works")
        }
    };
    let more = send(&mut producer(&engine), 3 * MESSAGES_MAX, 100);
    assert!(
        more.refused.is_empty() && more.receipt_error.is_none(),
        "{more:?}"
    );
    sent.receipted.extend(more.receipted);
    match round % 2 {
        0 => assert!(engine.shutdown(DEADLINE).stored),
        _ => drop(engine.abort()),
    }
    drop(engine);
    disk.mount_again();
    drop(sent.check(dir));
    println!(
        "{file_system}, {kill:?}: {} receipts have survived",
        sent.receipted.len()
    );
}

#[test]
fn recovery_does_not_trust_pages_that_the_disk_has_refused() {
    match std::env::var_os(CHILD_DIR) {
        Some(dir) => run_child(Path::new(&dir)),
        None => check("ext4", Kill::BeforeWriteBack, 0),
    }
}

#[test]
#[ignore = "run by tests/full_disk.sh"]
fn every_synced_receipt_survives_failed_writes_on_ext4_and_xfs() {
    use Kill::{AfterCommitError, AfterSyncError, BeforeError, BeforeWriteBack};
    for file_system in ["ext4", "xfs"] {
        for kill in [
            BeforeWriteBack,
            BeforeError,
            AfterSyncError,
            AfterCommitError,
        ] {
            (0..4).for_each(|round| check(file_system, kill, round));
        }
    }
}

#[test]
fn a_segment_that_was_cut_short_after_a_kill_is_counted_once() {
    // The cuts take the whole log, its last commits, the unused rest, and most of a spare.
    let cuts = [(0, 0), (0, 40_000), (0, 900_000), (1, 8_192)];
    for ((file, kept), is_repaired) in cuts.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let mut program = Program::start(dir.path());
        program.send(("synced", 0, 40), &mut Sent::default());
        // The spares are created one after the other, so the second has its header once there is a
        // third.
        while segments(dir.path()).len() < 3 {
            program.send(("synced", 0, 0), &mut Sent::default());
        }
        drop(program);
        let mut files = segments(dir.path());
        files.sort();
        let segment = std::fs::OpenOptions::new().write(true).open(&files[file]);
        segment.and_then(|it| it.set_len(kept)).expect("it shrinks");
        let is_sound = || inspect::verify(dir.path()).expect("a report").is_sound();
        assert!(!is_sound(), "{kept} bytes of file {file}");
        if is_repaired {
            assert!(!repair::repair(dir.path()).expect("a report").was_sound());
            assert!(is_sound(), "{kept} bytes of file {file}");
        }
        for expected in [(!is_repaired).into(), 0] {
            let engine = try_open(dir.path()).expect("it opens");
            assert_eq!(
                engine.health()[0].failures(FailureKind::FileTruncated),
                expected
            );
            assert_eq!(send(&mut producer(&engine), 100, 10).refused.len(), 0);
        }
    }
}
