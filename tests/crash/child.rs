//! The child process, which runs a durable workload and prints its confirmations until killed.

use std::collections::VecDeque;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use pelton::error::ErrorKind;
use pelton::{Consumer, Durability, Engine, InitialPosition, Receipt, SubscriptionKind};

use crate::failed::Failed;
use crate::first_message::FirstMessage;

/// Environment variable with the child's data directory.
pub(crate) const DIR_VARIABLE: &str = "PELTON_CRASH_CHILD_DIR";
/// The first number to publish.
pub(crate) const FIRST_VARIABLE: &str = "PELTON_CRASH_CHILD_FIRST";

/// The name of the [`Workload`].
pub(crate) const WORKLOAD_VARIABLE: &str = "PELTON_CRASH_CHILD_WORKLOAD";

/// The workload of the child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    /// One topic on one shard.
    Plain,
    /// The topic migrates continuously between two shards.
    Moving,
    /// See [`crate::collecting`].
    Collecting,
    /// The same, with topics that migrate between two shards.
    MovingPacks,
    /// The same, starting each time from a directory in format 3.
    Upgrading,
    /// The same, on one shard after the topics were left on a second.
    Shrinking,
    /// The same, after repairing a log and the metadata.
    Repairing,
    /// Like `Plain`, on a `Written` topic with a mapped tail.
    Mapped,
    /// The same, during continuous migrations and backups.
    MappedMoving,
    /// See [`crate::storing`].
    Storing,
    /// The same, on a `Written` topic.
    StoringWritten,
}

impl Workload {
    pub(crate) const STORING: [Workload; 2] = [Self::Storing, Self::StoringWritten];

    const ALL: [Workload; 11] = [
        Self::Plain,
        Self::Moving,
        Self::Collecting,
        Self::MovingPacks,
        Self::Upgrading,
        Self::Shrinking,
        Self::Repairing,
        Self::Mapped,
        Self::MappedMoving,
        Self::Storing,
        Self::StoringWritten,
    ];

    fn collects(self) -> bool {
        !matches!(self, Self::Plain | Self::Moving) && !self.replays()
    }

    /// Returns whether a crash usually leaves entries outside the log.
    pub(crate) fn replays(self) -> bool {
        self.is_mapped() || Self::STORING.contains(&self)
    }

    pub(crate) fn is_written(self) -> bool {
        self.is_mapped() || self == Self::StoringWritten
    }

    /// Returns the number of threads that send. Only the numbers with the same remainder by that have an order.
    pub(crate) fn threads(self) -> u64 {
        match Self::STORING.contains(&self) {
            true => crate::storing::THREADS,
            false => 1,
        }
    }

    fn is_mapped(self) -> bool {
        matches!(self, Self::Mapped | Self::MappedMoving)
    }

    /// Returns whether the work under test is done while the directory is opened.
    pub(crate) fn works_at_open(self) -> bool {
        matches!(self, Self::Upgrading | Self::Shrinking | Self::Repairing)
    }

    /// Gives the next open its work. The engine has shut down cleanly, if it has run before.
    pub(crate) fn prepare(self, dir: &Path, has_run_before: bool) {
        match self {
            Self::Upgrading => crate::upgrade::unpack(dir),
            Self::Shrinking if has_run_before => {
                let engine = Self::MovingPacks.open(dir);
                for topic in self.topics() {
                    // A slow disk may abort a move.
                    while let Err(error) = engine.move_topic(topic, 1, "crash") {
                        assert!(
                            error.failed_with(ErrorKind::Refused, "it stays where it was"),
                            "{error}"
                        );
                    }
                }
                assert!(engine.shutdown(crate::faults::DEADLINE).clean);
            }
            // Damage that costs no entry, but makes repair copy the log and rebuild the metadata.
            Self::Repairing if has_run_before => {
                let script = "rm -rf damaged-* meta.redb \
                    && head -c 65536 /dev/zero | tr '\\0' x >shard-0/seg-00000000ffffffff.log \
                    && sync . shard-0 shard-0/*";
                let status = Command::new("sh")
                    .args(["-c", script])
                    .current_dir(dir)
                    .status();
                assert!(status.expect("a shell").success());
            }
            _ => {}
        }
    }

    pub(crate) fn topics(self) -> &'static [&'static str] {
        match self.collects() {
            true => &crate::collecting::TOPICS,
            false => &[TOPIC],
        }
    }

    /// Returns the kinds of lines that show that the workload does what it is meant to.
    pub(crate) fn events(self) -> &'static [&'static str] {
        match self {
            Self::Plain | Self::Upgrading | Self::Shrinking | Self::Repairing => &[],
            Self::Moving => &["m"],
            Self::Collecting => &["f"],
            Self::MovingPacks => &["m", "l"],
            Self::Mapped => &["d"],
            Self::MappedMoving => &["d", "m", "b"],
            Self::Storing | Self::StoringWritten => &["s"],
        }
    }

    pub(crate) fn open(self, dir: &Path) -> Engine {
        if self == Self::Repairing && dir.join("FORMAT").exists() {
            let report = pelton::repair::repair(dir).expect("the directory is repaired");
            assert_eq!(report.lost_entries(), 0, "{report}");
        }
        let builder = match self.collects() {
            true => Engine::builder(dir)
                .segment_bytes(64 << 10)
                .log_bytes(256 << 10),
            false => Engine::builder(dir).segment_bytes(SEGMENT_BYTES),
        };
        let shards = match self {
            Self::Plain | Self::Collecting | Self::Shrinking | Self::Repairing | Self::Mapped => 1,
            Self::Storing | Self::StoringWritten => 1,
            Self::Moving | Self::MovingPacks | Self::Upgrading | Self::MappedMoving => 2,
        };
        let engine = builder.shards(shards).mapped_tail(self.is_mapped()).open();
        let engine = engine.unwrap_or_else(|error| panic!("open failed: {error}"));
        if self.is_written() {
            let topic = engine.topic(TOPIC).durability(Durability::Written);
            topic.open().expect("the topic opens");
        }
        engine
    }
}

pub(crate) const TOPIC: &str = "crash";
pub(crate) const SUBSCRIPTION: &str = "checked";
pub(crate) const SEGMENT_BYTES: u64 = 1 << 20;

/// Returns a verifiable payload. Sizes range from 8 to 3,007 bytes to vary the block boundaries.
pub(crate) fn payload(number: u64) -> Vec<u8> {
    // The whole backlog is checked after each kill. In a debug build, computing each byte would take
    // most of the time of a long campaign, so the bytes are copied.
    static RAMP: LazyLock<Vec<u8>> =
        LazyLock::new(|| (0..=255).cycle().take(256 + 3_000).collect());
    let bytes = usize::try_from(number.wrapping_mul(2_654_435_761) % 3_000).expect("small");
    let mut payload = number.to_le_bytes().to_vec();
    payload.extend_from_slice(&RAMP[(number % 256) as usize..][..bytes]);
    payload
}

/// Returns the message number if the payload is intact.
pub(crate) fn number(bytes: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?);
    (payload(number) == bytes).then_some(number)
}

pub(crate) fn open(dir: &Path) -> Engine {
    Workload::Plain.open(dir)
}

pub(crate) fn subscribe(engine: &Engine) -> Consumer {
    subscribe_to(engine, TOPIC, SubscriptionKind::Exclusive)
}

pub(crate) fn subscribe_to(engine: &Engine, topic: &str, kind: SubscriptionKind) -> Consumer {
    let topic = engine.topic(topic).open().expect("the topic opens");
    topic
        .subscribe(SUBSCRIPTION)
        .kind(kind)
        .initial(InitialPosition::Earliest)
        .open()
        .expect("the subscription attaches")
}

/// Opens a consumer that gets a backlog in order, including its delayed messages. `read_compacted` ignores
/// delays, and skips nothing on a topic without a compacted view.
pub(crate) fn whole_backlog(engine: &Engine, topic: &str, subscription: &str) -> Consumer {
    let topic = engine.topic(topic).open().expect("the topic opens");
    let opened = topic.subscribe(subscription).read_compacted().open();
    opened.expect("the subscription attaches")
}

/// Returns the folder for the backups of the data directory `dir`.
pub(crate) fn backups_of(dir: &Path) -> PathBuf {
    dir.with_extension("backups")
}

/// Runs the workload forever if this process is the child.
pub(crate) fn run_if_child() -> bool {
    let Ok(dir) = std::env::var(DIR_VARIABLE) else {
        return false;
    };
    let first: u64 = std::env::var(FIRST_VARIABLE)
        .expect("set")
        .parse()
        .expect("a number");
    let name = std::env::var(WORKLOAD_VARIABLE).expect("set");
    let workload = Workload::ALL
        .into_iter()
        .find(|it| format!("{it:?}") == name);
    let workload = workload.expect("a workload");
    // End the test harness's line first, so that the parent can parse this one.
    println!("\no {first}");
    let engine = workload.open(Path::new(&dir));
    if workload.collects() {
        crate::collecting::run(&engine, first);
    }
    if Workload::STORING.contains(&workload) {
        crate::storing::run(&engine, first);
    }
    let mut consumer = subscribe(&engine);
    let topic = engine.topic(TOPIC).open().expect("the topic opens");
    let mut producer = topic.producer().open().expect("the producer attaches");
    let mut out = std::io::stdout();
    let (mut moving, mut backup) = (None, None);
    // A flush of acks also writes the entries, and a kill should find some that are not written.
    let flush_every = if workload.is_mapped() { 512 } else { 32 };
    let mut owed: VecDeque<(u64, Receipt)> = VecDeque::new();
    let mut acked: Vec<u64> = Vec::new();
    for next in first.. {
        let receipt = producer.send(payload(next)).expect("send succeeds");
        if workload.is_mapped() && receipt.try_get().is_some() {
            writeln!(out, "d {next}").expect("the parent reads");
        }
        owed.push_back((next, receipt));
        // Vary the messages in flight up to 16, so that commits differ in size.
        while owed.len() > (next % 16) as usize {
            let (number, receipt) = owed.pop_front().expect("not empty");
            receipt.wait().expect("it becomes durable");
            writeln!(out, "r {number}").expect("the parent reads");
        }
        // The pauses between backups and between migrations let a mapped tail open.
        if workload == Workload::MappedMoving && (backup.is_some() || next.is_multiple_of(700)) {
            let backups = backups_of(Path::new(&dir));
            let begin = || engine.begin_backup(backups.join(next.to_string()));
            std::fs::create_dir_all(&backups).expect("a folder");
            if let Some(report) = backup.get_or_insert_with(begin).try_take() {
                backup = None;
                std::fs::remove_dir_all(report.expect("a backup").path).expect("it is removed");
                writeln!(out, "b {next}").expect("the parent reads");
            }
        }
        if workload == Workload::Moving
            || workload == Workload::MappedMoving && (moving.is_some() || next.is_multiple_of(300))
        {
            let there = 1 - topic.shard() as u32;
            let begin = || engine.begin_move_topic(TOPIC, there, "crash");
            if let Some(moved) = moving.get_or_insert_with(begin).try_take() {
                moving = None;
                match moved {
                    Ok(_) => writeln!(out, "m {next}").expect("the parent reads"),
                    // A slow disk may abort a migration. The parent checks that some succeed.
                    Err(error) => assert!(
                        error.failed_with(ErrorKind::Refused, "it stays where it was"),
                        "{error}"
                    ),
                }
            }
        }
        while let Some(delivery) = consumer.try_recv().expect("the consumer is open") {
            // Leave every fifth message unacked to create holes in the cursor.
            let number = number(delivery.payload()).expect("an intact payload");
            if number.is_multiple_of(5) {
                delivery.keep();
            } else {
                writeln!(out, "i {number}").expect("the parent reads");
                delivery.ack();
                acked.push(number);
            }
        }
        if next.is_multiple_of(flush_every) && !acked.is_empty() {
            consumer.flush_acks().expect("the acks become durable");
            for number in acked.drain(..) {
                writeln!(out, "a {number}").expect("the parent reads");
            }
        }
        out.flush().expect("the parent reads");
    }
    true
}
