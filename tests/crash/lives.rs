//! The parent process, which kills the child and checks the recovered data against its output.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use pelton::Engine;

use crate::child::{
    DIR_VARIABLE, FIRST_VARIABLE, SUBSCRIPTION, WORKLOAD_VARIABLE, Workload, backups_of, number,
    whole_backlog,
};
use crate::first_message::FirstMessage;
use crate::power::LoopDisk;
use crate::snapshot::Stats;

pub(crate) struct CrashLoop {
    home: Storage,
    rng: fastrand::Rng,
    runs: u32,
    /// First message number for the next child, above any published so far.
    next: u64,
    receipted: BTreeSet<u64>,
    acked: BTreeSet<u64>,
    /// Messages with an unconfirmed ack, which may or may not be redelivered.
    undecided: BTreeSet<u64>,
    /// The time from the start of a child to its first confirmation.
    child_open_us: u64,
    reopen_us_max: u64,
    workload: Workload,
    /// How often the child has reported each kind of event.
    events: BTreeMap<String, u64>,
    receipts: u64,
    redelivered: u64,
}

/// The data location, which determines the kind of crash.
pub(crate) enum Storage {
    /// SIGKILL: the page cache survives.
    Directory(tempfile::TempDir),
    /// Power cut: unsynced data may be lost.
    Disk(LoopDisk),
}

impl Storage {
    fn path(&self) -> &Path {
        match self {
            Storage::Directory(dir) => dir.path(),
            Storage::Disk(disk) => disk.path(),
        }
    }
}

impl CrashLoop {
    pub(crate) fn new(home: Storage, workload: Workload, seed: u64) -> Self {
        Self {
            home,
            rng: fastrand::Rng::with_seed(seed),
            runs: 0,
            next: 0,
            receipted: BTreeSet::new(),
            acked: BTreeSet::new(),
            undecided: BTreeSet::new(),
            child_open_us: 0,
            reopen_us_max: 0,
            workload,
            events: BTreeMap::new(),
            receipts: 0,
            redelivered: 0,
        }
    }

    pub(crate) fn end_one_and_check(&mut self) {
        self.runs += 1;
        let upgrades = self.workload == Workload::Upgrading;
        self.workload.prepare(self.home.path(), self.runs > 1);
        if upgrades {
            self.receipted.clear();
        }
        let first = self.next;
        self.end_one(self.workload.works_at_open() && self.runs % 3 != 2 && self.runs > 1);
        if self.workload.replays() && !self.may_lose_newest() && self.runs.is_multiple_of(2) {
            // The next child has the tail file or the spools to replay.
            self.end_one(true);
        }
        self.check(first);
    }

    /// A power cut may take the newest entries and acks of a `Written` topic, but no entry before one that is left.
    fn may_lose_newest(&self) -> bool {
        self.workload.is_written() && matches!(self.home, Storage::Disk(_))
    }

    fn end_one(&mut self, is_during_open: bool) {
        let mut child = self.start();
        let mut highest = self.listen(&mut child, 1);
        let works_at_open = self.workload.works_at_open();
        if is_during_open {
            // The child is about to open the directory, which takes about as long as the last time.
            let wait_us = self.rng.u64(..=self.child_open_us);
            std::thread::park_timeout(Duration::from_micros(wait_us));
        } else {
            let clock = pelton::threading::Clock::new();
            let started_ns = clock.now_ns();
            let times_open = works_at_open || self.workload.replays();
            highest = highest.max(self.listen(&mut child, times_open.into()));
            self.child_open_us = (clock.now_ns() - started_ns) / 1_000;
            let confirmations = self.rng.u64(..if works_at_open { 1_000 } else { 3_000 });
            highest = highest.max(self.listen(&mut child, confirmations));
        }
        // Wait for the first event of each kind.
        for _ in 0..100_000 {
            if self.has_all_events() {
                break;
            }
            highest = highest.max(self.listen(&mut child, 1));
        }
        let ended = child.try_wait().expect("the child exists");
        assert!(ended.is_none(), "the child has failed ({self:?})");
        if let Storage::Disk(disk) = &self.home {
            disk.cut(&child);
        }
        child.kill().expect("the child is killed");
        // Read the confirmations printed just before the kill.
        let highest = highest.max(self.listen(&mut child, u64::MAX));
        child.wait().expect("the child is gone");
        if let Storage::Disk(disk) = &self.home {
            disk.swap();
        }
        self.next = self.next.max(highest + 10_000);
        let _ = std::fs::remove_dir_all(backups_of(self.home.path()));
    }

    fn has_all_events(&self) -> bool {
        self.workload
            .events()
            .iter()
            .all(|kind| self.events.contains_key(*kind))
    }

    fn start(&mut self) -> Child {
        let mut child = Command::new(std::env::current_exe().expect("a test binary"));
        child
            .args([
                "--exact",
                "tests::nothing_promised_is_lost_when_the_process_is_killed",
            ])
            .args(["--nocapture", "--test-threads=1"])
            .env(DIR_VARIABLE, self.home.path())
            .env(FIRST_VARIABLE, self.next.to_string())
            .env(WORKLOAD_VARIABLE, format!("{:?}", self.workload))
            .stdout(Stdio::piped())
            .spawn()
            .expect("the child starts")
    }

    /// Reads up to `confirmations` lines; returns the highest number seen.
    fn listen(&mut self, child: &mut Child, confirmations: u64) -> u64 {
        let mut highest = self.next;
        let stdout = child.stdout.as_mut().expect("piped");
        let mut lines = BufReader::with_capacity(1, stdout);
        let (mut line, mut heard) = (String::new(), 0);
        while heard < confirmations && lines.read_line(&mut line).is_ok_and(|bytes| bytes > 0) {
            if let Some(told) = line.trim_end_matches('\n').split_once(' ')
                && line.ends_with('\n')
                && let Ok(number) = told.1.parse::<u64>()
            {
                heard += 1;
                highest = highest.max(number);
                match told.0 {
                    "r" => self.receipts += u64::from(self.receipted.insert(number)),
                    "a" => assert!(self.acked.insert(number), "{number} was acked twice"),
                    "i" => _ = self.undecided.insert(number),
                    "o" | "m" | "f" | "l" | "d" | "b" | "s" => {
                        *self.events.entry(told.0.into()).or_default() += 1
                    }
                    _ => heard -= 1,
                }
            }
            line.clear();
        }
        highest
    }

    /// Checks that every receipted, unacked message is recovered once and in order. `first` is the
    /// first number that was sent since the previous check.
    fn check(&mut self, first: u64) {
        let clock = pelton::threading::Clock::new();
        let started_ns = clock.now_ns();
        let engine = self.workload.open(self.home.path());
        let reopen_us = (clock.now_ns() - started_ns) / 1_000;
        self.reopen_us_max = self.reopen_us_max.max(reopen_us);
        if self.workload == Workload::Upgrading {
            crate::upgrade::check(&engine);
        }
        let stats = engine.stats().expect("the engine answers");
        let mut notes = stats.shards.iter().flat_map(|it| &it.notes);
        if notes.any(|it| it.contains("replayed") && !it.contains("replayed 0 ")) {
            *self.events.entry("replays".into()).or_default() += 1;
        }
        let may_lose_newest = self.may_lose_newest();
        if may_lose_newest {
            self.undecided.append(&mut self.acked);
        }
        let mut seen = BTreeSet::new();
        for topic in self.workload.topics() {
            self.read_backlog(&engine, topic, &mut seen);
        }
        let threads = self.workload.threads();
        let newest = |like: u64| {
            let of_thread = seen.iter().rfind(|&it| it % threads == like % threads);
            of_thread.copied().max(first.checked_sub(1))
        };
        for lost in self.receipted.difference(&seen) {
            let gone = self.acked.contains(lost)
                || self.undecided.contains(lost)
                || may_lose_newest && Some(*lost) > newest(*lost);
            assert!(gone, "{lost} was receipted and is lost ({self:?})");
        }
        // Recovery has resolved the unconfirmed acks.
        self.receipted.retain(|number| seen.contains(number));
        self.undecided.clear();
        // A recovered message must survive from now on, even if it was never receipted.
        for &number in &seen {
            self.redelivered += 1;
            self.receipted.insert(number);
        }
        engine.shutdown(Duration::from_secs(60));
    }

    fn read_backlog(&self, engine: &Engine, topic: &str, seen: &mut BTreeSet<u64>) {
        let mut consumer = whole_backlog(engine, topic, SUBSCRIPTION);
        let stats = engine.stats().expect("the engine answers");
        let backlog = stats
            .subscription(topic, SUBSCRIPTION)
            .expect("it exists")
            .backlog_entries;
        let mut lasts = BTreeMap::new();
        for _ in 0..backlog {
            let delivery = consumer
                .recv_timeout(Duration::from_secs(60))
                .expect("the consumer is open")
                .expect("the backlog arrives");
            let found = number(delivery.payload());
            let number = found.unwrap_or_else(|| panic!("unknown payload ({self:?})"));
            let last = lasts.insert(number % self.workload.threads(), number);
            assert!(
                last < Some(number),
                "{number} came after {last:?} ({self:?})"
            );
            assert!(
                !self.acked.contains(&number),
                "{number} was redelivered after its ack ({self:?})"
            );
            seen.insert(number);
            delivery.keep();
        }
    }

    pub(crate) fn report(&self) {
        println!(
            "{:?}, {} ends: {} receipts, {} acks made durable, {} deliveries checked, 0 lost, 0 wrong, \
             slowest reopen {} ms, events {:?}",
            self.workload,
            self.runs,
            self.receipts,
            self.acked.len(),
            self.redelivered,
            self.reopen_us_max / 1_000,
            self.events
        );
        assert!(self.has_all_events());
    }
}

impl std::fmt::Debug for CrashLoop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:?}, run {}, seed now {}, directory {:?}",
            self.workload,
            self.runs,
            self.rng.get_seed(),
            self.home.path()
        )
    }
}
