//! Kills a bank under load, and audits its directory and its backups. `CRASH_RUNS` is the number of kills.
//!
//! It needs a process of its own, because a starting child briefly shares the directory locks of
//! other tests.

use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use std::{env, fs, thread};

use pelton::{Durability, Engine};

use crate::bank::{Bank, Books, Result, random_below};
use crate::in_own_process;

const TEST: &str = "atomic_writes_survive_kills_and_backups";
/// The variable that makes the test the child, and names its directory.
const CHILD: &str = "PELTON_BANK_DIR";
const SIGKILL: i32 = 9;

#[test]
fn atomic_writes_survive_kills_and_backups() {
    in_own_process(|| kill_and_audit().unwrap());
}

fn kill_and_audit() -> Result<()> {
    if let Some(dir) = env::var_os(CHILD) {
        return serve(Path::new(&dir));
    }
    let runs = env::var("CRASH_RUNS").map_or(Ok(6), |it| it.parse())?;
    let (dir, mut books) = (tempfile::tempdir()?, Books::default());
    let (data, backups) = (dir.path().join("data"), dir.path().join("backups"));
    for run in 0..runs {
        if run == runs / 2 {
            // From here on blocks go through the page cache, where a kill can split a commit.
            open(&data)?
                .topic("side")
                .durability(Durability::Written)
                .open()?;
        }
        fs::create_dir(&backups)?;
        let (posted, before_backup) = run_and_kill(dir.path(), run % 2 == 0)?;
        if let Some(count) = before_backup {
            audit(&backups.join("copy"), &books, &posted[..count])?;
        }
        books = audit(&data, &books, &posted)?;
        fs::remove_dir_all(&backups)?;
    }
    println!("{runs} kills, {} transfers", books.ordered);
    Ok(())
}

fn open(dir: &Path) -> Result<Engine> {
    Ok(Engine::builder(dir)
        .segment_bytes(256 << 10)
        .log_bytes(1 << 20)
        .open()?)
}

fn audit(dir: &Path, cleared: &Books, posted: &[u64]) -> Result<Books> {
    let books = Bank::open(&open(dir)?)?.audit(cleared, true)?;
    let lost = posted
        .iter()
        .find(|&it| *it >= books.ordered || books.unposted.contains(it));
    assert_eq!(lost, None, "a write with a receipt is missing in {dir:?}");
    Ok(books)
}

/// Returns the transfers that the child has reported as posted, and how many of them precede its backup.
fn run_and_kill(dir: &Path, takes_backup: bool) -> Result<(Vec<u64>, Option<usize>)> {
    let mut child = Command::new(env::current_exe()?)
        .args([TEST, "--nocapture", "--quiet"])
        .env(CHILD, dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map(|it| it.unwrap());
    let number = |line: String| Some(line.strip_prefix("posted ")?.parse::<u64>().unwrap());
    let mut posted = Vec::from_iter(
        lines
            .by_ref()
            .filter_map(number)
            .take(1 + random_below(60) as usize),
    );
    let before_backup = takes_backup.then_some(posted.len());
    if takes_backup {
        std::io::Write::write_all(child.stdin.as_mut().unwrap(), b"\n")?;
        posted.extend(
            lines
                .by_ref()
                .take_while(|it| it != "backed up")
                .filter_map(number),
        );
    }
    // A line follows a sync. The pause lets the kill meet the other phases of a commit too.
    thread::park_timeout(Duration::from_micros(random_below(3_000)));
    child.kill()?;
    assert_eq!(
        child.wait()?.signal(),
        Some(SIGKILL),
        "the child has ended by itself"
    );
    posted.extend(lines.filter_map(number));
    Ok((posted, before_backup))
}

/// Runs the bank, and takes a backup for each line of input. It ends on any failure, so that neither
/// process is left waiting for the other.
fn serve(dir: &Path) -> Result<()> {
    std::panic::set_hook(Box::new(|info| {
        eprintln!("{info}");
        std::process::exit(1);
    }));
    let engine = open(&dir.join("data"))?;
    let bank = Bank::open(&engine)?;
    thread::scope(|scope| {
        scope.spawn(|| bank.run(&AtomicBool::new(false)).unwrap());
        scope.spawn(|| {
            let _ = crossbeam_channel::never::<()>().recv_timeout(Duration::from_secs(300));
            panic!("the bank hangs");
        });
        for _ in std::io::stdin().lines() {
            engine.backup(dir.join("backups/copy")).unwrap();
            println!("backed up");
        }
        panic!("the parent has ended");
    })
}
