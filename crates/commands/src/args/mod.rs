//! The command line.

pub(crate) mod bench;
#[cfg(feature = "server")]
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod cpus;
pub(crate) mod flow;
pub(crate) mod manage;
pub(crate) mod messages;
pub(crate) mod presets;
pub(crate) mod replay;
#[cfg(feature = "server")]
pub(crate) mod serve;
pub(crate) mod simulate;
pub(crate) mod steering;
#[cfg(feature = "server")]
pub(crate) mod token;
pub(crate) mod values;
pub(crate) mod workload;

use std::path::PathBuf;

use clap::{Parser, Subcommand, ValueEnum};
use pelton_load::{DiskDriver, parse};

use crate::outcome::CliError;
pub(crate) use bench::{Bench, BenchCommand};
#[cfg(feature = "server")]
pub(crate) use connection::AdminArgs;
pub(crate) use connection::SourceArgs;
pub(crate) use cpus::{Cpus, Idle, Shards};
pub(crate) use flow::Flow;
#[cfg(feature = "server")]
pub(crate) use serve::Serve;
pub(crate) use simulate::Simulate;
#[cfg(feature = "server")]
pub(crate) use token::{Token, TokenCommand};

/// A message dispatch engine with durable topics and exact flow control.
#[derive(Debug, Parser)]
#[command(name = "pelton", version, after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Returns an error if the command line names a command that this build leaves out.
pub(crate) fn check_features() -> Result<(), CliError> {
    let name = std::env::args_os().nth(1).unwrap_or_default();
    let feature = match name.to_str() {
        Some("cluster" | "serve" | "token") if !cfg!(feature = "server") => "server",
        Some("top") if !cfg!(feature = "top") => "top",
        _ => return Ok(()),
    };
    Err(CliError::Usage(format!(
        "`pelton {}` needs the feature `{feature}`; build without --no-default-features",
        name.display()
    )))
}

const AFTER_HELP: &str = "\
Start here:
  pelton bench                 measure this machine in 10 s
  pelton check                 check the host and suggest fixes
  pelton bench flow            compare exact and entry-based flow control
  pelton bench synced          measure durable sends
  pelton serve                 serve Apache Pulsar clients
  pelton produce orders hello  send a message to that server
  pelton consume orders        print its messages
  pelton top                   watch its shards, topics and subscriptions
  pelton explain               show why subscriptions are waiting
  pelton top --dir DATA        watch a program that embeds Pelton
  pelton simulate --compare    compare load-balancing strategies
  pelton bench run --topics 10 --rate 100k --size 1KiB
  pelton bench replay --input events.ndjson --speed 1000

Exit codes: 0 success, 1 failure or failed check, 2 usage error.";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Writes a consistent copy of the data directory of a running server or program
    Backup(Backup),
    /// Benchmarks an engine or a server, and verifies every message
    Bench(Box<Bench>),
    /// Checks the host; exits with 1 if a requirement is not met
    Check(Check),
    /// Shows, changes, backs up or restores a cluster, or imports a data directory into a new one
    #[cfg(feature = "server")]
    Cluster(Box<cluster::Cluster>),
    /// Prints a completion script, e.g. for `source <(pelton completions bash)`
    Completions {
        /// The shell
        #[arg(ignore_case = true)]
        shell: clap_complete::Shell,
    },
    /// Prints the messages of a server's topic
    Consume(messages::Consume),
    /// Shows why subscriptions and consumers are not receiving messages
    Explain(Explain),
    /// Verifies, dumps or repairs a data directory; only repair changes it
    Log(Log),
    /// Shows waiting messages and dead letters with their attempts and errors, and consumes nothing
    Peek(manage::Peek),
    /// Sends messages to a server's topic
    Produce(messages::Produce),
    /// Serves Apache Pulsar clients until SIGTERM or Ctrl-C
    #[cfg(feature = "server")]
    Serve(Box<Serve>),
    /// Simulates a load-balancing strategy and shows its moves
    ///
    /// Load is measured in points; one point is one percent of a shard. A unit is the smallest thing
    /// that can move: a topic. No engine runs, and the same arguments give the same output.
    Simulate(Simulate),
    /// Lists, creates, moves and deletes subscriptions
    Subscriptions(manage::Subscriptions),
    /// Creates signing secrets and authentication tokens
    #[cfg(feature = "server")]
    Token(Token),
    /// Shows the shards, topics and subscriptions of a server or program live
    #[cfg(feature = "top")]
    Top(manage::Top),
    /// Lists, inspects, creates and deletes topics
    Topics(manage::Topics),
    /// Saves the flight recorder as a trace for Perfetto, and lists its longest delays
    Trace(manage::Trace),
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

impl From<Disk> for pelton::storage::Disk {
    fn from(disk: Disk) -> pelton::storage::Disk {
        match disk {
            Disk::Auto => pelton::storage::Disk::Auto,
            Disk::Uring => pelton::storage::Disk::Uring,
            Disk::Pread => pelton::storage::Disk::Pread,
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

/// The server or program writes the copy on its own host, while it keeps running. The copy opens like
/// any data directory. A server that requires authentication needs the token of a superuser.
#[derive(Debug, clap::Args)]
pub(crate) struct Backup {
    /// Directory to create, outside the data directory
    #[arg(value_name = "DIR")]
    pub(crate) destination: PathBuf,

    #[command(flatten)]
    pub(crate) source: SourceArgs,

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

    #[command(flatten)]
    pub(crate) source: SourceArgs,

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
        #[arg(long, value_name = "N", value_parser = parse::count::<u64>)]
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn argument_definitions_are_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn every_choice_is_accepted_in_any_case() {
        let mut commands = vec![Args::command()];
        while let Some(command) = commands.pop() {
            for argument in command.get_arguments() {
                let choices = argument.get_possible_values();
                let has_names = choices.first().is_some_and(|it| it.get_name() != "true");
                assert!(
                    !has_names || argument.is_ignore_case_set(),
                    "{}",
                    argument.get_id()
                );
            }
            commands.extend(command.get_subcommands().cloned());
        }
        for line in [
            "pelton bench REPLAY --time-unit MS --delimiter TAB --target Embedded",
            "pelton bench run --fault STALL@1s --shards AUTO",
            "pelton simulate s0 --strategy PAIR-FILL",
        ] {
            Args::try_parse_from(line.split(' ')).unwrap();
        }
    }

    #[test]
    fn the_default_scenario_is_the_mix() {
        let args = Args::try_parse_from(["pelton", "bench"]).unwrap();
        let Command::Bench(bench) = args.command else {
            panic!("expected the bench command");
        };
        assert_eq!(
            (bench.scenario.name, bench.setup.shards),
            ("mix", Shards::Exactly(1))
        );
    }

    #[test]
    fn only_known_scenarios_are_accepted() {
        for scenario in &presets::PRESETS {
            let args = ["pelton", "bench", scenario.name];
            assert!(Args::try_parse_from(args).is_ok(), "{}", scenario.name);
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
                // A rate of 0 only drains a backlog.
                let bad = if (option, bad) == ("--rate", "0") {
                    "0.5"
                } else {
                    bad
                };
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
