//! The named loads, what each takes and what it starts from.

use std::path::{Path, PathBuf};

use pelton::Durability;

use crate::error::LoadError;
use crate::workload::payload::HEADER_BYTES;

/// A load by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// A tour of about 10 s: short parts of `rtt`, `throughput`, `batch` and `synced`.
    Mix,
    /// One message in flight, to a consumer on another thread and to a handler on the shard.
    Rtt,
    /// Single-message entries, as many as go through.
    Throughput,
    /// Entries of 100 messages, as many as go through.
    Batch,
    /// Durable receipts: one in flight, then saturated with 256 B, then with 4 KiB.
    Synced,
    /// Writes several times the tail memory, drops it from the page cache, drains it from disk.
    Backlog,
    /// One Shared subscription with 100 consumers.
    Shared,
    /// Ten subscriptions on one topic.
    Fanout,
    /// Control requests while the data lane is full.
    Control,
    /// A topic that goes to and fro between two busy shards.
    Move,
    /// 20 topics of uneven load on one shard, and the balancer that moves them.
    Balance,
    /// The lines of a file.
    Replay,
    /// 100,000 topics with one subscription each, and nothing to do.
    IdleTopics,
    /// 16 consumers that come and go on a KeyShared subscription, under load with 10,000 keys.
    KeyChurn,
    /// A million holes in what one subscription has acked.
    AckHoles,
    /// 10 to 10,000 consumers on one subscription, Shared and KeyShared.
    Consumers,
}

impl Scenario {
    /// All of them, the tour first.
    pub const ALL: [Scenario; 16] = [
        Scenario::Mix,
        Scenario::Rtt,
        Scenario::Throughput,
        Scenario::Batch,
        Scenario::Synced,
        Scenario::Backlog,
        Scenario::Shared,
        Scenario::Fanout,
        Scenario::Control,
        Scenario::Move,
        Scenario::Balance,
        Scenario::Replay,
        Scenario::IdleTopics,
        Scenario::KeyChurn,
        Scenario::AckHoles,
        Scenario::Consumers,
    ];

    /// Name on the command line and in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Scenario::Mix => "mix",
            Scenario::Rtt => "rtt",
            Scenario::Throughput => "throughput",
            Scenario::Batch => "batch",
            Scenario::Synced => "synced",
            Scenario::Backlog => "backlog",
            Scenario::Shared => "shared",
            Scenario::Fanout => "fanout",
            Scenario::Control => "control",
            Scenario::Move => "move",
            Scenario::Balance => "balance",
            Scenario::Replay => "replay",
            Scenario::IdleTopics => "idle-topics",
            Scenario::KeyChurn => "key-churn",
            Scenario::AckHoles => "ack-holes",
            Scenario::Consumers => "consumers",
        }
    }

    /// One line of help.
    #[must_use]
    pub fn help(self) -> &'static str {
        match self {
            Scenario::Mix => "a tour of 10 s: short parts of rtt, throughput, batch and synced",
            Scenario::Rtt => "one message in flight: publish to delivery, by ring and by handler",
            Scenario::Throughput => "single-message entries, as many as go through",
            Scenario::Batch => "entries of 100 messages, as many as go through",
            Scenario::Synced => "durable receipts: one in flight, saturated 256 B, saturated 4 KiB",
            Scenario::Backlog => {
                "write several times the tail memory, then drain it cold from disk"
            }
            Scenario::Shared => "one Shared subscription with 100 consumers",
            Scenario::Fanout => "ten subscriptions on one topic",
            Scenario::Control => "control requests while the data lane is full",
            Scenario::Balance => "20 topics of uneven load on one shard, moved by the balancer",
            Scenario::Move => "a topic moved 1,000 times between two shards at 70 % load",
            Scenario::Replay => "the lines of a file (--input), at the pace of their time_ms",
            Scenario::IdleTopics => "100,000 idle topics: memory and open time of each",
            Scenario::KeyChurn => "order of 10,000 keys while their 16 consumers come and go",
            Scenario::AckHoles => "1,000,000 acked entries with gaps between: ack cost, recovery",
            Scenario::Consumers => "cost of a message with 10 to 10,000 consumers, two types",
        }
    }

    /// True if its report has a latency.
    #[must_use]
    pub fn has_latency(self) -> bool {
        use Scenario::{AckHoles, Backlog, Consumers, IdleTopics};
        !matches!(self, Backlog | IdleTopics | AckHoles | Consumers)
    }

    /// True if it can be put on a server.
    fn is_for_servers(self) -> bool {
        use Scenario::{Batch, Mix, Rtt, Throughput};
        matches!(self, Mix | Rtt | Throughput | Batch)
    }

    /// True if it can be given a rate.
    fn takes_rate(self) -> bool {
        use Scenario::{Batch, Fanout, Replay, Shared, Throughput};
        matches!(self, Throughput | Batch | Shared | Fanout | Replay)
    }

    fn durability(self) -> Durability {
        match self {
            Scenario::Synced | Scenario::Backlog | Scenario::Replay => Durability::Synced,
            Scenario::KeyChurn | Scenario::AckHoles => Durability::Written,
            _ => Durability::Memory,
        }
    }

    /// True if there is nothing to it in memory.
    fn is_on_disk(self) -> bool {
        use Scenario::{AckHoles, Backlog, KeyChurn, Synced};
        matches!(self, Synced | Backlog | KeyChurn | AckHoles)
    }

    fn batch(self) -> usize {
        match self {
            Scenario::Batch => 100,
            _ => 1,
        }
    }

    fn message_bytes(self) -> usize {
        match self {
            Scenario::Backlog => 4_096,
            _ => 64,
        }
    }
}

/// Which disk driver the engine is to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskDriver {
    /// io_uring where it can be had, else the pread pool.
    Auto,
    /// io_uring or an error.
    Uring,
    /// The pread pool.
    Pread,
}

/// What was asked for. `None` leaves a value to the scenario.
#[derive(Clone, Debug)]
pub struct Options {
    /// The load.
    pub scenario: Scenario,
    /// `pulsar://HOST:PORT` of a server to drive; an engine inside this process otherwise.
    pub server: Option<String>,
    /// File to replay.
    pub input: Option<PathBuf>,
    /// Field of its lines that holds the key.
    pub key: Option<String>,
    /// How many times as fast as recorded; above 0.
    pub speed: Option<f64>,
    /// Measured time in seconds; above 0.
    pub seconds: Option<f64>,
    /// Messages per second; 1 or more.
    pub rate: Option<u64>,
    /// Shards, 1 to 64.
    pub shards: usize,
    /// Durability of the topics.
    pub durability: Option<Durability>,
    /// Bytes of a message, [`HEADER_BYTES`] or more.
    pub message_bytes: Option<usize>,
    /// Messages in an entry.
    pub batch: Option<usize>,
    /// Where the run makes its own directory; the current directory otherwise.
    pub dir: Option<PathBuf>,
    /// Disk driver; the engine's own choice otherwise, which the environment's `PELTON_DISK` decides.
    pub disk: Option<DiskDriver>,
}

impl Options {
    /// A scenario with nothing else said.
    #[must_use]
    pub fn new(scenario: Scenario) -> Options {
        Options {
            scenario,
            server: None,
            input: None,
            key: None,
            speed: None,
            seconds: None,
            rate: None,
            shards: 1,
            durability: None,
            message_bytes: None,
            batch: None,
            dir: None,
            disk: None,
        }
    }

    /// Measured time in seconds.
    #[must_use]
    pub fn seconds(&self) -> f64 {
        let default = match self.scenario {
            // Balancing is done by the second.
            Scenario::Balance => 60.0,
            _ => 10.0,
        };
        self.seconds.unwrap_or(default)
    }

    /// Shards of the engine: a topic that is to move needs two.
    pub(crate) fn shards(&self) -> usize {
        match self.scenario {
            Scenario::Move | Scenario::Balance => self.shards.max(2),
            _ => self.shards,
        }
    }

    pub(crate) fn durability(&self) -> Durability {
        self.durability.unwrap_or(self.scenario.durability())
    }

    pub(crate) fn message_bytes(&self) -> usize {
        self.message_bytes.unwrap_or(self.scenario.message_bytes())
    }

    pub(crate) fn batch(&self) -> usize {
        self.batch.unwrap_or(self.scenario.batch())
    }

    /// Says what does not go together.
    ///
    /// # Errors
    /// [`LoadError::Options`], a usage error.
    pub fn check(&self) -> Result<(), LoadError> {
        let scenario = self.scenario;
        let replay = scenario == Scenario::Replay;
        let refuse = |why: String, remedy| Err(LoadError::Options { why, remedy });
        let not_here =
            |option: &str| format!("{option} has no meaning for scenario {}", scenario.name());
        match () {
            () if self.server.is_some() && !scenario.is_for_servers() => refuse(
                format!("{} is about an engine in this process", scenario.name()),
                "drive a server with mix, rtt, throughput or batch",
            ),
            () if self.server.is_some() && (self.shards > 1 || self.disk.is_some()) => refuse(
                "a server has its own shards and disk driver".into(),
                "leave --shards and --disk out, and give them to the server",
            ),
            () if replay && self.input.is_none() => {
                refuse("replay needs a file".into(), "name one with --input FILE")
            }
            () if !replay && self.input.is_some() => {
                refuse(not_here("--input"), "use it with replay, or leave it out")
            }
            () if !replay && (self.key.is_some() || self.speed.is_some()) => refuse(
                not_here("--key or --speed"),
                "use it with replay, or leave it out",
            ),
            () if self.rate.is_some() && !scenario.takes_rate() => refuse(
                not_here("--rate"),
                "use it with throughput, batch, shared, fanout or replay",
            ),
            () if self.batch.is_some() && (replay || !scenario.takes_rate()) => refuse(
                not_here("--batch"),
                "use it with throughput, batch, shared or fanout",
            ),
            () if self.rate == Some(0) => {
                refuse("a rate of 0 never sends".into(), "give --rate 1 or more")
            }
            () if self.dir.as_deref().is_some_and(|dir| !dir.is_dir()) => refuse(
                format!(
                    "{} is no directory",
                    self.dir.as_deref().unwrap_or(Path::new("")).display()
                ),
                "name one that exists with --dir DIR",
            ),
            () if scenario == Scenario::Rtt && self.shards > 1 => refuse(
                not_here("--shards"),
                "leave it out: one message in flight is on one shard",
            ),
            () if !(1..=64).contains(&self.shards) => refuse(
                format!("{} shards cannot be had", self.shards),
                "give --shards 1 to 64",
            ),
            () => self.check_sizes(),
        }
    }

    fn check_sizes(&self) -> Result<(), LoadError> {
        let refuse = |why: String, remedy| Err(LoadError::Options { why, remedy });
        let scenario = self.scenario;
        let memory = self.durability() == Durability::Memory;
        let mixes = scenario == Scenario::Mix && self.server.is_none();
        let entry_bytes = self.message_bytes().saturating_mul(self.batch());
        match () {
            () if self.message_bytes() < HEADER_BYTES => refuse(
                format!(
                    "a message of {} bytes has no room for its producer and sequence",
                    self.message_bytes()
                ),
                "give --size 24 or more",
            ),
            () if self.batch() == 0 || self.batch() > 100_000 => refuse(
                format!("an entry of {} messages cannot be had", self.batch()),
                "give --batch 1 to 100000",
            ),
            () if entry_bytes > 4 << 20 => refuse(
                format!("an entry of {entry_bytes} bytes is larger than 4 MiB"),
                "give a smaller --size or --batch",
            ),
            () if memory && scenario.is_on_disk() => refuse(
                format!("{} is about the disk", scenario.name()),
                "give --durability written or synced, or leave it out",
            ),
            () if !memory
                && matches!(
                    scenario,
                    Scenario::IdleTopics | Scenario::Consumers | Scenario::Balance
                ) =>
            {
                refuse(
                    format!("{} is about topics in memory", scenario.name()),
                    "leave --durability out",
                )
            }
            () if self.durability.is_some() && mixes => refuse(
                "the tour has parts of every durability".into(),
                "name a scenario, or leave --durability out",
            ),
            () => Ok(()),
        }
    }
}

/// Name of a durability in reports and on the command line.
#[must_use]
pub(crate) fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::NonPersistent => "non-persistent",
        Durability::Memory => "memory",
        Durability::Written => "written",
        Durability::Synced => "synced",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(change: impl Fn(&mut Options)) -> String {
        let mut options = Options::new(Scenario::Throughput);
        change(&mut options);
        let error = options.check().expect_err("it does not go together");
        assert!(error.is_usage());
        error.to_string()
    }

    #[test]
    fn every_scenario_can_be_run_with_nothing_else_said_but_replay() {
        for scenario in Scenario::ALL {
            let fine = Options::new(scenario).check().is_ok();
            assert_eq!(fine, scenario != Scenario::Replay, "{}", scenario.name());
        }
    }

    #[test]
    fn what_does_not_go_together_is_refused_with_what_to_do() {
        assert!(refused(|o| o.scenario = Scenario::Replay).contains("--input FILE"));
        assert!(refused(|o| o.input = Some("x".into())).contains("throughput"));
        assert!(refused(|o| o.key = Some("x".into())).contains("--key"));
        assert!(refused(|o| o.rate = Some(0)).contains("--rate 1"));
        assert!(
            refused(|o| (o.scenario, o.rate) = (Scenario::Rtt, Some(5)))
                .contains("--rate has no meaning")
        );
        assert!(refused(|o| o.message_bytes = Some(23)).contains("--size 24"));
        assert!(refused(|o| o.batch = Some(0)).contains("--batch 1"));
        assert!(
            refused(|o| (o.batch, o.message_bytes) = (Some(1_000), Some(5_000))).contains("4 MiB")
        );
        assert!(refused(|o| (o.scenario, o.shards) = (Scenario::Rtt, 2)).contains("--shards has"));
        assert!(refused(|o| o.shards = 0).contains("--shards 1"));
        assert!(refused(|o| o.dir = Some("/nowhere/at/all".into())).contains("--dir DIR"));
        let memory = Some(Durability::Memory);
        assert!(
            refused(|o| (o.scenario, o.durability) = (Scenario::Synced, memory)).contains("disk")
        );
    }
}
