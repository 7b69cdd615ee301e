//! Scenario names, defaults and option validation.

use std::path::{Path, PathBuf};

use pelton::Durability;
use pelton::threading::Idle;
use pelton_client::{Address, Security};

use crate::error::LoadError;
use crate::workload::events::InputFormat;
use crate::workload::payload::HEADER_BYTES;
use crate::workload::spec::{Arrivals, Workload};

/// A benchmark scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Short runs of `rtt`, `throughput`, `batch` and `synced`, about 10 s in total.
    Mix,
    /// One message in flight, to a consumer on the sender's thread and to a handler on the shard.
    Rtt,
    /// Single-message entries, at maximum rate.
    Throughput,
    /// Entries of 100 messages, at maximum rate.
    Batch,
    /// Durable receipts: one in flight, then saturated with 256 B, then with 4 KiB. Against a
    /// server: one blocking client at a fixed rate.
    Synced,
    /// Writes several times the tail cache, drops it from the page cache, drains it from disk.
    Backlog,
    /// One Shared subscription with 100 consumers.
    Shared,
    /// Ten subscriptions on one topic.
    Fanout,
    /// Control requests while the data lane is full.
    Control,
    /// A topic moved repeatedly between two busy shards.
    Move,
    /// Rebalancing of 20 unevenly loaded topics that start on one shard.
    Balance,
    /// Events replayed from a file.
    Replay,
    /// 100,000 idle topics with one subscription each.
    IdleTopics,
    /// 16 KeyShared consumers joining and leaving under a load of 10,000 keys.
    KeyChurn,
    /// A million ack holes in one subscription.
    AckHoles,
    /// 10 to 10,000 consumers on one subscription, Shared and KeyShared.
    Consumers,
    /// The user's own [`Options::workload`].
    Run,
}

impl Scenario {
    /// The fixed scenarios, which are all but [`Scenario::Run`].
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

    /// Returns the name used on the command line and in reports.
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
            Scenario::Run => "run",
        }
    }

    /// Returns a one-line description.
    #[must_use]
    pub fn help(self) -> &'static str {
        match self {
            Scenario::Mix => "10 s overview: short runs of rtt, throughput, batch and synced",
            Scenario::Rtt => "latency to a consumer and to a handler, one message in flight",
            Scenario::Throughput => "single-message entries, at maximum rate",
            Scenario::Batch => "entries of 100 messages, at maximum rate",
            Scenario::Synced => {
                "durable publish latency, and throughput at 256 B and 4 KiB; with --target, a blocking client at 1,000 msg/s"
            }
            Scenario::Backlog => "drain a large uncached backlog from disk",
            Scenario::Shared => "one Shared subscription with 100 consumers",
            Scenario::Fanout => "ten subscriptions on one topic",
            Scenario::Control => "control request latency while data queues are full",
            Scenario::Balance => "rebalance 20 unevenly loaded topics that start on one shard",
            Scenario::Move => "a topic moved 1,000 times between two shards at 70 % load",
            Scenario::Replay => "replay a JSON Lines or CSV file (--input), paced by its times",
            Scenario::Run => "a workload of your own",
            Scenario::IdleTopics => "100,000 idle topics: memory and open time of each",
            Scenario::KeyChurn => "ordering of 10,000 keys while 16 consumers join and leave",
            Scenario::AckHoles => "ack cost and recovery time with 1,000,000 ack holes",
            Scenario::Consumers => {
                "cost per message with 10 to 10,000 Shared or KeyShared consumers"
            }
        }
    }

    /// Returns whether the scenario reports message or request latency.
    #[must_use]
    pub fn has_latency(self) -> bool {
        use Scenario::{AckHoles, Backlog, Consumers, IdleTopics};
        !matches!(self, Backlog | IdleTopics | AckHoles | Consumers)
    }

    fn supports_server(self) -> bool {
        self.takes_rate() || matches!(self, Scenario::Mix | Scenario::Rtt | Scenario::Synced)
    }

    fn takes_rate(self) -> bool {
        use Scenario::{Batch, Fanout, Replay, Run, Shared, Throughput};
        matches!(self, Throughput | Batch | Shared | Fanout | Replay | Run)
    }

    fn durability(self) -> Durability {
        match self {
            Scenario::Synced | Scenario::Backlog | Scenario::Replay | Scenario::Run => {
                Durability::Synced
            }
            Scenario::KeyChurn | Scenario::AckHoles => Durability::Written,
            _ => Durability::Memory,
        }
    }

    fn needs_disk(self) -> bool {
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
            Scenario::Synced | Scenario::Run => 256,
            _ => 64,
        }
    }
}

/// The engine's disk driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskDriver {
    /// Use io_uring if available, otherwise the pread pool.
    Auto,
    /// Require io_uring.
    Uring,
    /// Use the pread pool.
    Pread,
}

/// A server to benchmark.
#[derive(Clone, Debug)]
pub struct Server {
    /// Its Pulsar address.
    pub url: Address,
    /// Its admin API, if that is not at the usual port.
    pub admin: Option<Address>,
    /// Credentials and trusted certificates for both.
    pub security: Security,
    /// The namespace for the run's topics, as `tenant/name`.
    pub namespace: String,
}

/// Benchmark options. `None` selects the scenario's default.
#[derive(Clone, Debug)]
pub struct Options {
    /// The scenario to run.
    pub scenario: Scenario,
    /// The target server. Defaults to an in-process engine.
    pub server: Option<Server>,
    /// The workload of [`Scenario::Run`].
    pub workload: Workload,
    /// File to replay.
    pub input: Option<PathBuf>,
    /// How to read it.
    pub format: InputFormat,
    /// Replay speed relative to the recording; must be positive.
    pub speed: Option<f64>,
    /// Measured time in seconds; above 0.
    pub seconds: Option<f64>,
    /// Messages per second; 1 or more.
    pub rate: Option<u64>,
    /// Shards, 1 to 64.
    pub shards: usize,
    /// Whether to pin each shard to a CPU of its own. `cpus` overrides it.
    pub pin: bool,
    /// The CPUs to pin the shards to.
    pub cpus: Option<Vec<usize>>,
    /// How idle shards wait.
    pub idle: Option<Idle>,
    /// Durability of the topics.
    pub durability: Option<Durability>,
    /// Message size, at least the 24 bytes of the benchmark header.
    pub message_bytes: Option<usize>,
    /// Messages in an entry.
    pub batch: Option<usize>,
    /// The parent of the working directory. Defaults to the current directory.
    pub dir: Option<PathBuf>,
    /// The disk driver. Defaults to the value of `PELTON_DISK`.
    pub disk: Option<DiskDriver>,
    /// Whether to run a busy thread on each CPU.
    pub busy: bool,
    /// Whether the report has a trace of the last engine.
    pub trace: bool,
}

impl Options {
    /// Returns the default options for `scenario`.
    #[must_use]
    pub fn new(scenario: Scenario) -> Options {
        Options {
            scenario,
            server: None,
            input: None,
            format: InputFormat::default(),
            workload: Workload::default(),
            speed: None,
            seconds: None,
            rate: None,
            shards: 1,
            pin: false,
            cpus: None,
            idle: None,
            durability: None,
            message_bytes: None,
            batch: None,
            dir: None,
            disk: None,
            busy: false,
            trace: false,
        }
    }

    /// Returns the measurement duration in seconds.
    #[must_use]
    pub fn seconds(&self) -> f64 {
        let default = match self.scenario {
            // The balancer works on a scale of seconds.
            Scenario::Balance => 60.0,
            _ => 10.0,
        };
        self.seconds.unwrap_or(default)
    }

    /// Returns the shard count, at least 2 for scenarios that move topics.
    pub(crate) fn shards(&self) -> usize {
        match self.scenario {
            Scenario::Move | Scenario::Balance => self.shards.max(2),
            Scenario::Run if self.server.is_none() && self.workload.moves_topics() => {
                self.shards.max(2)
            }
            _ => self.shards,
        }
    }

    /// Returns `embedded` or the server's URL.
    pub(crate) fn target(&self) -> String {
        if let Some(server) = &self.server {
            return server.url.to_string();
        }
        "embedded".into()
    }

    pub(crate) fn durability(&self) -> Durability {
        let implied = self.workload.mapped_tail.then_some(Durability::Written);
        self.durability
            .or(implied)
            .unwrap_or(self.scenario.durability())
    }

    pub(crate) fn message_bytes(&self) -> usize {
        self.message_bytes.unwrap_or(self.scenario.message_bytes())
    }

    pub(crate) fn batch(&self) -> usize {
        self.batch.unwrap_or(self.scenario.batch())
    }

    /// Validates the options.
    ///
    /// # Errors
    /// [`LoadError::Options`] if a value is out of range or options conflict.
    pub fn check(&self) -> Result<(), LoadError> {
        let scenario = self.scenario;
        let replay = scenario == Scenario::Replay;
        let blocking = scenario == Scenario::Synced && self.server.is_some();
        let invalid = |why: String, remedy| Err(LoadError::Options { why, remedy });
        let not_applicable =
            |option: &str| format!("{option} does not apply to scenario {}", scenario.name());
        match () {
            () if self.server.is_some() && !scenario.supports_server() => invalid(
                format!("{} requires an in-process engine", scenario.name()),
                "benchmark a server with run, replay, mix, rtt, throughput, batch, shared, fanout or synced",
            ),
            () if self.server.is_some() && (self.shards > 1 || self.disk.is_some()) => invalid(
                "a server has its own shards and disk driver".into(),
                "pass --shards and --disk to the server instead",
            ),
            () if self.server.is_some()
                && (self.pin || self.cpus.is_some() || self.idle.is_some()) =>
            {
                invalid(
                    "a server has its own CPUs and idle strategy".into(),
                    "pass --pin, --cpus and --idle to the server instead",
                )
            }
            () if self.server.is_some() && self.trace => invalid(
                "a server has its own flight recorder".into(),
                "use `pelton trace` instead of --trace",
            ),
            () if self.server.is_none() && self.workload.connections > 1 => invalid(
                "an in-process engine has no connections".into(),
                "use --connections with --target, or omit it",
            ),
            () if self.rate.is_none() && self.workload.arrivals != Arrivals::Uniform => invalid(
                "--arrivals needs a rate".into(),
                "specify one with --rate R",
            ),
            () if replay && self.input.is_none() => invalid(
                "replay needs a file".into(),
                "specify one with --input FILE",
            ),
            () if !replay && self.input.is_some() => {
                invalid(not_applicable("--input"), "use it with replay, or omit it")
            }
            () if !replay && (self.format != InputFormat::default() || self.speed.is_some()) => {
                invalid(
                    not_applicable(
                        "--key, --speed, --time-field, --time-unit, --delimiter or --header",
                    ),
                    "use it with replay, or omit it",
                )
            }
            () if self.rate.is_some() && !scenario.takes_rate() && !blocking => invalid(
                not_applicable("--rate"),
                "use it with run, throughput, batch, shared, fanout, replay or synced --target",
            ),
            () if self.batch.is_some() && (replay || !scenario.takes_rate()) => invalid(
                not_applicable("--batch"),
                "use it with run, throughput, batch, shared or fanout",
            ),
            () if self.rate == Some(0) => {
                invalid("the rate must be positive".into(), "use --rate 1 or more")
            }
            () if self.dir.as_deref().is_some_and(|dir| !dir.is_dir()) => invalid(
                format!(
                    "{} is not a directory",
                    self.dir.as_deref().unwrap_or(Path::new("")).display()
                ),
                "specify an existing one with --dir DIR",
            ),
            () if scenario == Scenario::Rtt && self.shards > 1 => invalid(
                not_applicable("--shards"),
                "omit it: rtt uses a single shard",
            ),
            () if !(1..=64).contains(&self.shards) => invalid(
                format!("shard count {} is out of range", self.shards),
                "use --shards 1 to 64",
            ),
            () => self
                .check_sizes()
                .and(self.check_library_features())
                .and(self.workload.check(self.seconds())),
        }
    }

    fn check_library_features(&self) -> Result<(), LoadError> {
        let Workload {
            workers,
            ids,
            mapped_tail,
            ..
        } = self.workload;
        let (why, remedy) = match () {
            () if self.server.is_some() && (workers.is_some() || ids || mapped_tail) => (
                "--workers, --ids and --mapped-tail need an in-process engine",
                "omit them, or --target",
            ),
            () if mapped_tail && self.durability() != Durability::Written => (
                "only written topics use a mapped tail",
                "use --durability written, or omit it",
            ),
            () if mapped_tail && ids => (
                "messages with ids do not use a mapped tail",
                "omit --ids or --mapped-tail",
            ),
            () if ids && self.batch() > 1 => (
                "the messages of a batch have no ids of their own",
                "omit --ids or --batch",
            ),
            () => return Ok(()),
        };
        Err(LoadError::Options {
            why: why.into(),
            remedy,
        })
    }

    fn check_sizes(&self) -> Result<(), LoadError> {
        let invalid = |why: String, remedy| Err(LoadError::Options { why, remedy });
        let scenario = self.scenario;
        let memory = self.durability() == Durability::Memory;
        let mixes = scenario == Scenario::Mix && self.server.is_none();
        let entry_bytes = self.message_bytes().saturating_mul(self.batch());
        match () {
            () if self.message_bytes() < HEADER_BYTES => invalid(
                format!(
                    "a message of {} bytes is too small for the benchmark header",
                    self.message_bytes()
                ),
                "use --size 24 or more",
            ),
            () if self.batch() == 0 || self.batch() > 100_000 => invalid(
                format!("batch size {} is out of range", self.batch()),
                "use --batch 1 to 100000",
            ),
            () if entry_bytes > 4 << 20 => invalid(
                format!("an entry of {entry_bytes} bytes is larger than 4 MiB"),
                "use a smaller --size or --batch",
            ),
            () if memory && scenario.needs_disk() => invalid(
                format!("{} requires topics on disk", scenario.name()),
                "use --durability written or synced, or omit it",
            ),
            () if !memory
                && matches!(
                    scenario,
                    Scenario::IdleTopics | Scenario::Consumers | Scenario::Balance
                ) =>
            {
                invalid(
                    format!("{} requires in-memory topics", scenario.name()),
                    "omit --durability",
                )
            }
            () if self.durability.is_some() && mixes => invalid(
                "mix sets the durability of each part itself".into(),
                "choose another scenario, or omit --durability",
            ),
            () => Ok(()),
        }
    }
}

/// Returns the name used on the command line and in reports.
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

    fn error_for(change: impl Fn(&mut Options)) -> String {
        let mut options = Options::new(Scenario::Throughput);
        change(&mut options);
        let error = options.check().expect_err("invalid options");
        assert!(error.is_usage());
        error.to_string()
    }

    #[test]
    fn defaults_are_valid_except_for_replay() {
        for scenario in Scenario::ALL {
            let valid = Options::new(scenario).check().is_ok();
            assert_eq!(valid, scenario != Scenario::Replay, "{}", scenario.name());
        }
    }

    #[test]
    fn invalid_options_are_rejected_with_a_remedy() {
        assert!(error_for(|o| o.scenario = Scenario::Replay).contains("--input FILE"));
        assert!(error_for(|o| o.input = Some("x".into())).contains("throughput"));
        assert!(error_for(|o| o.format.key = Some("x".into())).contains("--key"));
        assert!(error_for(|o| o.rate = Some(0)).contains("--rate 1"));
        assert!(
            error_for(|o| (o.scenario, o.rate) = (Scenario::Rtt, Some(5)))
                .contains("--rate does not apply")
        );
        assert!(error_for(|o| o.message_bytes = Some(23)).contains("--size 24"));
        assert!(error_for(|o| o.batch = Some(0)).contains("--batch 1"));
        assert!(
            error_for(|o| (o.batch, o.message_bytes) = (Some(1_000), Some(5_000)))
                .contains("4 MiB")
        );
        assert!(
            error_for(|o| (o.scenario, o.shards) = (Scenario::Rtt, 2))
                .contains("--shards does not apply")
        );
        assert!(error_for(|o| o.shards = 0).contains("--shards 1"));
        assert!(error_for(|o| o.dir = Some("/nowhere/at/all".into())).contains("--dir DIR"));
        let memory = Some(Durability::Memory);
        assert!(
            error_for(|o| (o.scenario, o.durability) = (Scenario::Synced, memory)).contains("disk")
        );
    }
}
