//! The options of a run, and their validation.

use std::path::PathBuf;
use std::time::Duration;

use pelton::Durability;
use pelton::threading::Idle;
use pelton_client::{Address, Security};
use pelton_sys::nanos;

use crate::error::LoadError;
use crate::workload::events::InputFormat;
use crate::workload::faults::FaultKind;
use crate::workload::spec::Workload;

const WARM_UP_NS: u64 = 1_000_000_000;

/// The code that drives a run. All but [`Scenario::Run`] take only the size, the durability and the
/// rate from the first of the [`Options::workloads`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// The workloads as they are described.
    Run,
    /// Control requests while the data lane is full.
    Control,
    /// A topic moved repeatedly between two busy shards.
    Move,
    /// Rebalancing of 20 unevenly loaded topics that start on one shard.
    Balance,
    /// Events replayed from a file.
    Replay,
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

/// Benchmark options.
#[derive(Clone, Debug)]
pub struct Options {
    /// The name on the command line and in reports.
    pub name: &'static str,
    /// The scenario to run.
    pub scenario: Scenario,
    /// The target server. Defaults to an in-process engine.
    pub server: Option<Server>,
    /// The groups that run at once, or the steps. There is at least one.
    pub workloads: Vec<Workload>,
    /// Whether the workloads are steps, which run one after the other and share the time.
    pub has_steps: bool,
    /// File to replay.
    pub input: Option<PathBuf>,
    /// How to read it.
    pub format: InputFormat,
    /// Replay speed relative to the recording; must be positive.
    pub speed: Option<f64>,
    /// Measured time in seconds; above 0. Defaults to 10.
    pub seconds: Option<f64>,
    /// Unmeasured time before it. Defaults to a fifth of the measured time, and at most 1 s.
    pub warm_up: Option<Duration>,
    /// Shards, 1 to 64.
    pub shards: usize,
    /// Whether to pin each shard to a CPU of its own. `cpus` overrides it.
    pub pin: bool,
    /// The CPUs to pin the shards to.
    pub cpus: Option<Vec<usize>>,
    /// How idle shards wait.
    pub idle: Option<Idle>,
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
    /// Returns the default options for `workloads`.
    #[must_use]
    pub fn new(name: &'static str, scenario: Scenario, workloads: Vec<Workload>) -> Options {
        Options {
            name,
            scenario,
            server: None,
            workloads,
            has_steps: false,
            input: None,
            format: InputFormat::default(),
            speed: None,
            seconds: None,
            warm_up: None,
            shards: 1,
            pin: false,
            cpus: None,
            idle: None,
            dir: None,
            disk: None,
            busy: false,
            trace: false,
        }
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.seconds.unwrap_or(10.0)
    }

    /// Returns the groups of each step.
    pub(crate) fn steps(&self) -> std::slice::Chunks<'_, Workload> {
        (self.workloads).chunks(if self.has_steps { 1 } else { usize::MAX })
    }

    pub(crate) fn step_seconds(&self) -> f64 {
        self.seconds() / self.steps().len() as f64
    }

    pub(crate) fn warm_up_ns(&self, measured_s: f64) -> u64 {
        (self.warm_up).map_or(warm_up_ns(WARM_UP_NS, measured_s), nanos)
    }

    /// Returns the name of a workload in reports.
    pub(crate) fn name_of<'a>(&self, workload: &'a Workload) -> &'a str {
        match &*workload.name {
            "" => self.name,
            name => name,
        }
    }

    /// Returns the shard count, at least 2 for a run that moves topics.
    pub(crate) fn shards(&self) -> usize {
        let moves_topics = matches!(self.scenario, Scenario::Move | Scenario::Balance)
            || (self.workloads.iter()).any(|it| it.has_fault(FaultKind::Move));
        match moves_topics && self.server.is_none() {
            true => self.shards.max(2),
            false => self.shards,
        }
    }

    /// Returns `embedded` or the server's URL.
    pub(crate) fn target(&self) -> String {
        (self.server.as_ref()).map_or("embedded".into(), |it| it.url.to_string())
    }

    /// Validates the options.
    ///
    /// # Errors
    /// [`LoadError::Options`] if a value is out of range or options conflict.
    pub fn check(&self) -> Result<(), LoadError> {
        let (name, scenario, first) = (self.name, self.scenario, &self.workloads[0]);
        let (replay, has_server) = (scenario == Scenario::Replay, self.server.is_some());
        let not_applicable = |option: &str| format!("{option} does not apply to scenario {name}");
        let (why, remedy) = match () {
            () if has_server && !replay && scenario != Scenario::Run => (
                format!("{name} requires an in-process engine"),
                "omit --target",
            ),
            () if has_server && (self.shards > 1 || self.disk.is_some()) => (
                "a server has its own shards and disk driver".into(),
                "pass --shards and --disk to the server instead",
            ),
            () if has_server && (self.pin || self.cpus.is_some() || self.idle.is_some()) => (
                "a server has its own CPUs and idle strategy".into(),
                "pass --pin, --cpus and --idle to the server instead",
            ),
            () if has_server && self.trace => (
                "a server has its own flight recorder".into(),
                "use `pelton trace` instead of --trace",
            ),
            () if replay && self.input.is_none() => (
                "replay needs a file".into(),
                "specify one with --input FILE",
            ),
            () if !replay && self.input.is_some() => {
                (not_applicable("--input"), "use it with replay, or omit it")
            }
            () if !replay && (self.format != InputFormat::default() || self.speed.is_some()) => (
                not_applicable(
                    "--key, --speed, --time-field, --time-format, --time-unit, --delimiter or --header",
                ),
                "use it with replay, or omit it",
            ),
            () if scenario != Scenario::Run && first.sizes.is_mixed() => {
                (not_applicable("a mix of sizes"), "give --size one value")
            }
            () if scenario == Scenario::Balance && first.durability != Durability::Memory => (
                "balance requires in-memory topics".into(),
                "omit --durability",
            ),
            () if self.steps().any(|it| it.iter().all(Workload::is_idle)) => (
                "with --rate 0, nothing would be sent".into(),
                "use --rate 1 or more, or add --backlog or another group",
            ),
            () if let Some(dir) = self.dir.as_deref().filter(|dir| !dir.is_dir()) => (
                format!("{} is not a directory", dir.display()),
                "specify an existing one with --dir DIR",
            ),
            () if !(1..=64).contains(&self.shards) => (
                format!("shard count {} is out of range", self.shards),
                "use --shards 1 to 64",
            ),
            () => {
                let mut workloads = self.workloads.iter();
                return workloads.try_for_each(|it| it.check(self.step_seconds(), has_server));
            }
        };
        Err(LoadError::Options { why, remedy })
    }
}

/// Returns the warm-up time: a fifth of the measured time, capped at `longest_ns`.
pub(crate) fn warm_up_ns(longest_ns: u64, measured_s: f64) -> u64 {
    longest_ns.min((measured_s * 1e9) as u64 / 5)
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
        let mut options = Options::new("throughput", Scenario::Run, vec![Workload::default()]);
        options.check().unwrap();
        change(&mut options);
        let error = options.check().expect_err("invalid options");
        assert!(error.is_usage());
        error.to_string()
    }

    #[test]
    fn invalid_options_are_rejected_with_a_remedy() {
        assert!(error_for(|o| o.scenario = Scenario::Replay).contains("--input FILE"));
        assert!(error_for(|o| o.input = Some("x".into())).contains("throughput"));
        assert!(error_for(|o| o.format.key = Some("x".into())).contains("--key"));
        assert!(error_for(|o| o.workloads[0].rate = Some(0)).contains("--rate 1"));
        assert!(error_for(|o| o.shards = 0).contains("--shards 1"));
        assert!(error_for(|o| o.dir = Some("/nowhere/at/all".into())).contains("--dir DIR"));
        assert!(error_for(|o| o.scenario = Scenario::Balance).contains("in-memory"));
    }
}
