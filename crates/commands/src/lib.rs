//! The `pelton` command line.
#![forbid(unsafe_code)]

mod args;
mod commands;
mod config;
mod files;
#[cfg(feature = "server")]
mod logging;
mod outcome;
mod signals;

use std::process::ExitCode;

use clap::Parser;

use crate::{
    args::{Args, Command, LogCommand},
    outcome::CliError,
};

/// Runs the command that the process's arguments name. Returns 0 on success, 1 on a failure or
/// failed check, and 2 on a usage error.
pub fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(CliError::Reported) => ExitCode::from(1),
        Err(CliError::Failed(line)) => outcome::fail(&line, 1),
        Err(CliError::Usage(line)) => outcome::fail(&line, 2),
    }
}

fn run() -> Result<(), CliError> {
    args::check_features()?;
    let args = Args::try_parse().unwrap_or_else(|error| outcome::exit_with(&error));
    pelton_shard::raise_open_files();
    match &args.command {
        Command::Backup(backup) => commands::backup::run(backup),
        Command::Bench(bench) => commands::bench::run(bench),
        Command::Check(check) => commands::check::run(check),
        #[cfg(feature = "server")]
        Command::Cluster(cluster) => commands::cluster::run(&cluster.command),
        Command::Completions { shell } => commands::completions::run(*shell),
        Command::Consume(consume) => commands::messages::consume::run(consume),
        Command::Peek(peek) => commands::peek::run(peek),
        Command::Produce(produce) => commands::messages::produce::run(produce),
        Command::Subscriptions(it) => commands::subscriptions::run(&it.command),
        #[cfg(feature = "top")]
        Command::Top(top) => commands::top::run(top),
        Command::Topics(topics) => commands::topics::run(&topics.command),
        Command::Trace(trace) => commands::trace::run(trace),
        #[cfg(feature = "server")]
        Command::Serve(serve) => commands::serve::run(serve),
        Command::Explain(explain) => commands::explain::run(explain),
        Command::Simulate(simulate) => commands::simulate::run(simulate),
        #[cfg(feature = "server")]
        Command::Token(token) => commands::token::run(&token.command),
        Command::Log(log) => match &log.command {
            LogCommand::Verify { dir } => commands::log::verify(dir),
            LogCommand::Dump { dir, limit } => commands::log::dump(dir, *limit),
            LogCommand::Repair { dir, dry_run, json } => {
                commands::repair::run(dir, *dry_run, *json)
            }
        },
    }
}
