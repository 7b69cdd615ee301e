//! The command line.

pub(crate) mod cpus;
pub(crate) mod flow;
pub(crate) mod serve;
pub(crate) mod simulate;
pub(crate) mod token;

use std::path::PathBuf;

use clap::{
    Parser, Subcommand, ValueEnum,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser as _},
};
use pelton_load::{DiskDriver, Scenario};

pub(crate) use cpus::{Cpus, Idle, Shards};
pub(crate) use flow::Flow;
pub(crate) use serve::Serve;
pub(crate) use simulate::Simulate;
pub(crate) use token::{Token, TokenCommand};

/// A message dispatch engine with durable topics and exact flow control.
#[derive(Debug, Parser)]
#[command(name = "pelton", version, after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

const AFTER_HELP: &str = "\
Start here:
  pelton bench                 measure this machine in 10 s
  pelton check                 check the host and suggest fixes
  pelton bench flow            compare exact and entry-based flow control
  pelton bench synced          compare durable sends with raw disk speed
  pelton serve                 serve Apache Pulsar clients
  pelton explain               show why subscriptions are waiting
  pelton simulate --compare    compare load-balancing strategies
  pelton bench replay --input events.ndjson --speed 1000

Exit codes: 0 success, 1 failure or failed check, 2 usage error.";

/// One week. A longer duration is probably a typo.
const SECONDS_MAX: f64 = 604_800.0;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Writes a consistent copy of a running server's data directory
    Backup(Backup),
    /// Benchmarks an engine against the hardware baseline and verifies every message
    Bench(Bench),
    /// Checks the host; exits with 1 if a requirement is not met
    Check(Check),
    /// Shows why a server's subscriptions and consumers are not receiving messages
    Explain(Explain),
    /// Verifies, dumps or repairs a data directory; only repair changes it
    Log(Log),
    /// Serves Apache Pulsar clients until SIGTERM or Ctrl-C
    Serve(Box<Serve>),
    /// Simulates a load-balancing strategy and shows its moves
    ///
    /// Load is measured in points; one point is one percent of a shard. A unit is the smallest thing
    /// that can move: a topic. No engine runs, and the same arguments give the same output.
    Simulate(Simulate),
    /// Creates signing secrets and authentication tokens
    Token(Token),
}

/// Without a scenario, runs a 10 s mix of several and explains each result.
///
/// The engine runs in this process on a temporary directory. The exit code is 1 if any message is
/// lost, duplicated, reordered, left unacked or delivered without a permit.
#[derive(Debug, clap::Args)]
#[command(after_help = BENCH_HELP, args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct Bench {
    #[command(subcommand)]
    pub(crate) command: Option<BenchCommand>,

    /// Scenario to run
    #[arg(value_name = "SCENARIO", default_value = "mix", value_parser = scenario_parser())]
    pub(crate) scenario: Scenario,

    /// replay: file with one JSON object per line; time_ms gives the arrival times
    #[arg(long, value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,

    /// replay: field that holds a line's key; order is kept and checked per key
    #[arg(long, value_name = "FIELD")]
    pub(crate) key: Option<String>,

    /// replay: speed relative to the recording (default: fit into --duration)
    #[arg(long, value_name = "X", value_parser = positive, allow_negative_numbers = true)]
    pub(crate) speed: Option<f64>,

    /// Measured time in seconds; for the mix, the total time (default: 10)
    #[arg(long, value_name = "S", value_parser = seconds, allow_negative_numbers = true)]
    pub(crate) duration: Option<f64>,

    /// Messages per second; latency is then measured from the scheduled send time (default:
    /// unlimited)
    #[arg(long, value_name = "R", value_parser = at_least_1, allow_negative_numbers = true)]
    pub(crate) rate: Option<u64>,

    /// Number of shards, one thread each; auto is one per usable CPU
    #[arg(long, value_name = "N", default_value = "1", value_parser = Shards::parse, allow_negative_numbers = true)]
    pub(crate) shards: Shards,

    /// Pins the shards to these CPUs in order, e.g. 0,2-3
    #[arg(long, value_name = "LIST", value_parser = Cpus::parse, allow_negative_numbers = true)]
    pub(crate) cpus: Option<Cpus>,

    /// How a shard waits for work; a busy one keeps its CPU during the baselines too (default:
    /// adaptive)
    #[arg(long, value_enum)]
    pub(crate) idle: Option<Idle>,

    /// When a message counts as stored (default: by scenario)
    #[arg(long, value_enum)]
    pub(crate) durability: Option<Durability>,

    /// Message size in bytes, at least 24 (default: by scenario)
    #[arg(long, value_name = "BYTES", value_parser = at_least_1, allow_negative_numbers = true)]
    pub(crate) size: Option<u64>,

    /// Messages per entry (default: 1, for batch 100)
    #[arg(long, value_name = "N", value_parser = at_least_1, allow_negative_numbers = true)]
    pub(crate) batch: Option<u64>,

    /// An engine in this process, or a Pulsar-protocol server. For a server, set --durability to the
    /// server's own, which selects the baseline
    #[arg(long, value_name = "embedded|pulsar://HOST:PORT", default_value = "embedded", value_parser = target)]
    pub(crate) target: Target,

    /// Existing directory for the run's temporary data (default: the current one)
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,

    /// Disk driver (default: $PELTON_DISK, or auto)
    #[arg(long, value_enum)]
    pub(crate) disk: Option<Disk>,

    /// Runs a busy thread on each CPU, during the baselines too
    #[arg(long)]
    pub(crate) busy: bool,

    /// Writes the results as JSON; with - or no file, prints them in place of the table
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-")]
    pub(crate) json: Option<PathBuf>,

    /// Writes the main latency as an HdrHistogram percentile distribution, in microseconds
    #[arg(long, value_name = "FILE")]
    pub(crate) hgrm: Option<PathBuf>,

    /// Writes an HTML report with a percentile plot
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}

/// Subcommands of `pelton bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Compares exact flow control with entry-based accounting
    Flow(Flow),
}

const BENCH_HELP: &str = "\
Examples:
  pelton bench rtt
  pelton bench throughput --rate 200000 --html page.html
  pelton bench --target pulsar://127.0.0.1:6650
  pelton bench synced --target pulsar://127.0.0.1:6650 --busy
  pelton bench synced --dir /var/lib/somewhere
  pelton bench replay --input flights.ndjson --key origin --shards 2";

/// The system under test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// An engine inside this process.
    Embedded,
    /// A server at this URL.
    Server(String),
}

impl Target {
    /// The URL of a server.
    pub(crate) fn server(&self) -> Option<String> {
        match self {
            Target::Embedded => None,
            Target::Server(url) => Some(url.clone()),
        }
    }
}

fn target(text: &str) -> Result<Target, String> {
    match text.strip_prefix("pulsar://") {
        None if text == "embedded" => Ok(Target::Embedded),
        Some(address) if address.contains(':') => Ok(Target::Server(text.to_owned())),
        _ => Err("expected embedded, or pulsar://HOST:PORT".into()),
    }
}

/// When a message counts as stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Durability {
    /// Immediately; it is never written to disk
    Memory,
    /// When it is written to the kernel
    Written,
    /// When it is written and synced
    Synced,
}

/// The disk driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Disk {
    /// io_uring if available, otherwise a thread pool
    Auto,
    /// io_uring, or an error
    Uring,
    /// A thread pool
    Pread,
}

impl From<Disk> for DiskDriver {
    fn from(disk: Disk) -> DiskDriver {
        match disk {
            Disk::Auto => DiskDriver::Auto,
            Disk::Uring => DiskDriver::Uring,
            Disk::Pread => DiskDriver::Pread,
        }
    }
}

impl From<Disk> for pelton::Disk {
    fn from(disk: Disk) -> pelton::Disk {
        match disk {
            Disk::Auto => pelton::Disk::Auto,
            Disk::Uring => pelton::Disk::Uring,
            Disk::Pread => pelton::Disk::Pread,
        }
    }
}

impl From<Durability> for pelton::Durability {
    fn from(durability: Durability) -> pelton::Durability {
        match durability {
            Durability::Memory => pelton::Durability::Memory,
            Durability::Written => pelton::Durability::Written,
            Durability::Synced => pelton::Durability::Synced,
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Check {
    /// Data directory to check
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,

    /// Planned number of shards, or auto
    #[arg(long, value_name = "N", default_value = "1", value_parser = Shards::parse, allow_negative_numbers = true)]
    pub(crate) shards: Shards,

    /// Skips the disk measurement, which takes 2 s
    #[arg(long)]
    pub(crate) no_probe: bool,

    /// Prints the results as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The server writes the copy on its own host, while it keeps serving. To restore it, serve the copy
/// with --data.
#[derive(Debug, clap::Args)]
pub(crate) struct Backup {
    /// Directory to create, outside the data directory
    #[arg(value_name = "DIR")]
    pub(crate) destination: PathBuf,

    /// Address of the admin interface
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8080")]
    pub(crate) url: String,

    /// Token file of a superuser, for a server that requires authentication
    #[arg(long, value_name = "FILE")]
    pub(crate) token: Option<PathBuf>,

    /// Prints the response as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Lists each waiting subscription or consumer, with every reason and how long it has applied.
#[derive(Debug, clap::Args)]
pub(crate) struct Explain {
    /// Topic to explain (default: all)
    pub(crate) topic: Option<String>,

    /// Subscription to explain (default: all)
    pub(crate) subscription: Option<String>,

    /// Address of the admin interface
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8080")]
    pub(crate) url: String,

    /// Token file, for a server that requires authentication
    #[arg(long, value_name = "FILE")]
    pub(crate) token: Option<PathBuf>,

    /// Prints the response as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Log {
    #[command(subcommand)]
    pub(crate) command: LogCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Reads every block and reports missing or damaged data; exits with 1 if there is any
    Verify {
        /// Data directory of an engine
        dir: PathBuf,
    },
    /// Prints the stored entries in log order
    Dump {
        /// Data directory of an engine
        dir: PathBuf,
        /// Stops after N entries
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
    },
    /// Replaces damaged files with ones that hold every intact message, and lists what was lost
    Repair {
        /// Data directory of a stopped engine
        dir: PathBuf,
        /// Reports what a repair would do, and changes nothing
        #[arg(long)]
        dry_run: bool,
        /// Prints the report as JSON
        #[arg(long)]
        json: bool,
    },
}

fn scenario_parser() -> impl clap::builder::TypedValueParser<Value = Scenario> {
    let values = Scenario::ALL.map(|s| PossibleValue::new(s.name()).help(s.help()));
    PossibleValuesParser::new(values).map(|name| {
        let found = Scenario::ALL
            .into_iter()
            .find(|scenario| scenario.name() == name);
        found.expect("the parser accepts only known scenarios")
    })
}

fn positive(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(value) if value.is_finite() && value > 0.0 => Ok(value),
        _ => Err("expected a number above 0".into()),
    }
}

fn seconds(text: &str) -> Result<f64, String> {
    match positive(text)? {
        value if value <= SECONDS_MAX => Ok(value),
        _ => Err("expected a number above 0, at most 604800 (a week)".into()),
    }
}

fn at_least_1(text: &str) -> Result<u64, String> {
    match text.parse::<u64>() {
        Ok(value) if value > 0 => Ok(value),
        _ => Err("expected an integer of at least 1".into()),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn argument_definitions_are_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn the_default_scenario_is_the_mix() {
        let args = Args::try_parse_from(["pelton", "bench"]).unwrap();
        let Command::Bench(bench) = args.command else {
            panic!("expected the bench command");
        };
        assert_eq!(
            (bench.scenario, bench.shards),
            (Scenario::Mix, Shards::Exactly(1))
        );
    }

    #[test]
    fn only_known_scenarios_are_accepted() {
        for scenario in Scenario::ALL {
            let args = ["pelton", "bench", scenario.name()];
            assert!(Args::try_parse_from(args).is_ok(), "{}", scenario.name());
        }
        assert!(Args::try_parse_from(["pelton", "bench", "speed"]).is_err());
    }

    #[test]
    fn invalid_numbers_are_usage_errors() {
        for bad in ["0", "-1", "nan", "inf", "fast"] {
            for option in [
                "--duration",
                "--speed",
                "--rate",
                "--shards",
                "--size",
                "--batch",
            ] {
                let error = Args::try_parse_from(["pelton", "bench", option, bad]).unwrap_err();
                assert_eq!(error.exit_code(), 2, "{option} {bad}");
                let text = error.to_string();
                assert!(
                    text.contains(option) && text.contains(": expected a"),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_misspelled_scenario_gets_a_suggestion() {
        let error = Args::try_parse_from(["pelton", "bench", "spynced"]).unwrap_err();
        assert!(error.to_string().contains("'synced'"), "{error}");
    }
}
