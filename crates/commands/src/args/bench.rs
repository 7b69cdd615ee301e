//! The command line of `pelton bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use clap::builder::{PossibleValue, TypedValueParser};
use pelton_client::Address;
use pelton_load::{Objective, Options, Scenario, Server, Workload, parse};

use super::connection::SecurityArgs;
use super::presets::{PRESETS, Preset};
use super::replay::Replay;
use super::values::{duration, namespace, one_of, positive_duration};
use super::workload::WorkloadArgs;
use super::{Cpus, Disk, Flow, Idle, Shards};
use crate::outcome::{CliError, warn_of_ignored};

const NAMESPACE: &str = "public/default";

/// Without a scenario, measures the latency and the rates of memory, written and synced topics
/// for 10 s.
///
/// A scenario is a workload file for `bench run`, and flags override its values.
///
/// The engine runs in this process on a temporary directory. The exit code is 1 if any message is
/// lost, duplicated, reordered, left unacked or delivered without a permit.
#[derive(Debug, clap::Args)]
#[command(after_help = BENCH_HELP, args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct Bench {
    #[command(subcommand)]
    pub(crate) command: Option<BenchCommand>,

    /// Scenario to run
    #[arg(value_name = "SCENARIO", default_value = "mix", value_parser = scenario_parser(), ignore_case = true)]
    pub(crate) scenario: &'static Preset,

    /// Prints the scenario's workload file, without the flags' values, and exits
    #[arg(long)]
    pub(crate) print_config: bool,

    #[command(flatten)]
    pub(crate) setup: Setup,

    #[command(flatten)]
    pub(crate) workload: WorkloadArgs,

    #[command(flatten)]
    pub(crate) replay: Replay,

    #[command(flatten)]
    pub(crate) outputs: Outputs,
}

const BENCH_HELP: &str = "\
Examples:
  pelton bench rtt
  pelton bench shared --consumers 10
  pelton bench backlog --print-config > mine.toml
  pelton bench throughput --rate 200k --html page.html
  pelton bench --target pulsar://127.0.0.1:6650
  pelton bench synced --target pulsar://127.0.0.1:6650 --busy
  pelton bench synced --dir /var/lib/somewhere
  pelton bench replay --input flights.csv.gz --key origin --time-field departure
  pelton bench run --topics 10 --consumers 4 --rate 100k --size 1KiB --duration 30s
  pelton bench sweep --slo 'p99<1ms' --svg sweep.svg
  pelton bench compare before.json after.json";

/// Subcommands of `pelton bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Runs your own workload, described by flags or a TOML file
    Run(Run),
    /// Finds the highest rate at which a workload holds a latency objective
    ///
    /// Measures a closed loop, then 9 to 20 rates below it, in three rounds each. --duration is the time
    /// at each rate (default: 3s), and --rate the highest rate to try.
    ///
    /// The exit code is 1 if no rate holds, or if any message is lost, duplicated or reordered.
    Sweep(Sweep),
    /// Compares two JSON reports; exits with 1 on a regression
    Compare(Compare),
    /// Compares exact flow control with entry-based accounting
    Flow(Flow),
}

/// Every flag is also a key of the file, with _ in place of -. Flags override the file.
///
/// Tables [group.NAME] of the file run at once, and tables [step.NAME] one after the other. Each can
/// have its own values for the flags under Workload.
///
/// The exit code is 1 if any message is lost, duplicated or reordered.
#[derive(Debug, clap::Args)]
#[command(args_override_self = true)]
pub(crate) struct Run {
    /// TOML file with values for these flags, e.g. rate = "100k"
    #[arg(value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) setup: Setup,

    #[command(flatten)]
    pub(crate) workload: WorkloadArgs,

    #[command(flatten)]
    pub(crate) outputs: Outputs,
}

#[derive(Debug, clap::Args)]
#[command(args_override_self = true)]
pub(crate) struct Sweep {
    /// TOML file with values for these flags
    #[arg(value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// The objective, e.g. 'p99<1ms', 'max<50ms' or 'receipt.p99.9<5ms'. Can be repeated
    #[arg(long, value_name = "OBJECTIVE", value_delimiter = ',')]
    pub(crate) slo: Vec<Objective>,

    /// Writes the results as JSON; with - or no file, prints them in place of the table
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-")]
    pub(crate) json: Option<PathBuf>,

    /// Writes a plot of latency against load
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,

    /// Writes an HTML report with that plot
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) setup: Setup,

    #[command(flatten)]
    pub(crate) workload: WorkloadArgs,
}

/// A figure has regressed if it is worse by more than its noise and by more than the threshold.
/// Noise excuses at most a factor of 3. That within one run understates that between runs, so prefer
/// directories of three or more.
#[derive(Debug, clap::Args)]
pub(crate) struct Compare {
    /// A report from --json, or a directory with those of repeated runs
    pub(crate) before: PathBuf,

    /// The same after the change
    pub(crate) after: PathBuf,

    /// The smallest change that can be a regression
    #[arg(long, value_name = "SHARE", default_value = "10%", value_parser = parse::share)]
    pub(crate) threshold: f64,

    /// Prints the results as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The time of a run, and the system under test.
#[derive(Debug, clap::Args)]
pub(crate) struct Setup {
    /// Measured time, e.g. 30s; steps share it (default: 10s, or 3s in a sweep)
    #[arg(long, value_name = "TIME", value_parser = positive_duration, allow_negative_numbers = true)]
    duration: Option<Duration>,

    /// Unmeasured time before the run (default: a fifth of --duration, at most 1s)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    warm_up: Option<Duration>,

    /// Number of shards, one thread each; auto is one per usable CPU
    #[arg(long, value_name = "N", default_value = "1", value_parser = Shards::parse, allow_negative_numbers = true)]
    pub(crate) shards: Shards,

    /// Pins each shard to a CPU of its own, if there are enough
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", action = clap::ArgAction::Set)]
    pin: bool,

    /// Pins the shards to these CPUs in order, e.g. 0,2-3; overrides --pin
    #[arg(long, value_name = "LIST", value_parser = Cpus::parse, allow_negative_numbers = true)]
    cpus: Option<Cpus>,

    /// How a shard waits for work (default: adaptive)
    #[arg(long, value_enum, ignore_case = true)]
    idle: Option<Idle>,

    /// Existing directory for the run's temporary data (default: the current one)
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Disk driver (default: $PELTON_DISK, or auto)
    #[arg(long, value_enum, ignore_case = true)]
    disk: Option<Disk>,

    /// Runs a busy thread on each CPU
    #[arg(long)]
    busy: bool,

    /// An engine in this process, or a Pulsar-protocol server.
    #[arg(long, value_name = "embedded|pulsar[+ssl]://HOST:PORT", default_value = "embedded", value_parser = target)]
    target: Target,

    /// The server's admin API, which creates, moves and removes the topics (default: the usual port,
    /// if --target has the usual one)
    #[arg(long, value_name = "URL", value_parser = Address::http)]
    admin: Option<Address>,

    /// The server's namespace for the topics
    #[arg(long, value_name = "TENANT/NAME", default_value = NAMESPACE, value_parser = namespace)]
    namespace: String,

    #[command(flatten)]
    security: SecurityArgs,
}

impl Setup {
    pub(crate) fn has_server(&self) -> bool {
        self.target != Target::Embedded
    }

    pub(crate) fn shard_count(&self) -> usize {
        self.shards.count(self.cpus.as_ref(), None)
    }

    /// Returns `options` with these flags.
    pub(crate) fn apply(&self, options: Options) -> Result<Options, CliError> {
        let is_embedded = !self.has_server();
        let is_in_memory = |it: &Workload| it.durability == pelton::Durability::Memory;
        warn_of_ignored(&[
            (
                is_embedded && self.namespace != NAMESPACE,
                "--namespace",
                "without --target",
            ),
            (
                is_embedded && self.security.has_flags(),
                "a token or a TLS file",
                "without --target",
            ),
            (
                self.warm_up.is_some() && options.scenario != Scenario::Run,
                "--warm-up",
                "in this scenario",
            ),
            (
                self.disk.is_some() && options.workloads.iter().all(is_in_memory),
                "--disk",
                "with --durability memory",
            ),
        ]);
        let server = match (&self.target, &self.admin) {
            (Target::Embedded, None) => None,
            (Target::Embedded, Some(_)) => {
                return Err(CliError::Usage(
                    "--admin belongs to a server; add --target".into(),
                ));
            }
            (Target::Server(url), admin) => Some(Server {
                url: url.clone(),
                admin: admin.clone(),
                security: self.security.read()?,
                namespace: self.namespace.clone(),
            }),
        };
        Ok(Options {
            server,
            seconds: self.duration.map(|it| it.as_secs_f64()),
            warm_up: self.warm_up,
            shards: self.shard_count(),
            pin: self.pin,
            cpus: self.cpus.clone().map(|cpus| cpus.0),
            idle: self.idle.map(Into::into),
            dir: self.dir.clone(),
            disk: self.disk.map(Into::into),
            busy: self.busy,
            ..options
        })
    }
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Output")]
pub(crate) struct Outputs {
    /// Writes the results as JSON; with - or no file, prints them in place of the table
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-")]
    pub(crate) json: Option<PathBuf>,

    /// Writes the main latency as an HdrHistogram percentile distribution, in microseconds
    #[arg(long, value_name = "FILE")]
    pub(crate) hgrm: Option<PathBuf>,

    /// Writes each second's latencies as an HdrHistogram interval log, in nanoseconds
    #[arg(long, value_name = "FILE")]
    pub(crate) hlog: Option<PathBuf>,

    /// Writes an HTML report with plots of latency over time and by percentile
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,

    /// Writes the embedded engine's flight recorder as a trace for Perfetto
    #[arg(long, value_name = "FILE")]
    pub(crate) trace: Option<PathBuf>,

    /// Prints no progress
    #[arg(long, short)]
    pub(crate) quiet: bool,
}

/// The system under test.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Target {
    /// An engine inside this process.
    Embedded,
    Server(Address),
}

fn target(text: &str) -> Result<Target, String> {
    match text {
        _ if text.eq_ignore_ascii_case("embedded") => Ok(Target::Embedded),
        url => Address::pulsar(url)
            .map(Target::Server)
            .map_err(|why| format!("{why}, or embedded")),
    }
}

fn scenario_parser() -> impl TypedValueParser<Value = &'static Preset> {
    one_of(
        PRESETS
            .iter()
            .map(|it| (PossibleValue::new(it.name).help(it.help), it)),
    )
}
