//! The `pelton` command line.

mod args;
mod commands;
mod config;
mod files;
mod logging;
mod outcome;

use std::process::ExitCode;

use clap::Parser;

use crate::cli::{
    args::{Args, Command, LogCommand},
    outcome::Failure,
};

/// Does what the command line says. Exit codes: 0 fine, 1 the checked thing is not so, 2 usage.
#[must_use]
pub fn run() -> ExitCode {
    let args = Args::parse();
    let done = match &args.command {
        Command::Bench(bench) => commands::bench::run(bench),
        Command::Check(check) => commands::check::run(check),
        Command::Serve(serve) => commands::serve::run(serve),
        Command::Explain(explain) => commands::explain::run(explain),
        Command::Simulate(simulate) => commands::simulate::run(simulate),
        Command::Token(token) => commands::token::run(&token.command),
        Command::Log(log) => match &log.command {
            LogCommand::Verify { dir } => commands::log::verify(dir),
            LogCommand::Dump { dir, limit } => commands::log::dump(dir, *limit),
        },
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Told) => ExitCode::from(1),
        Err(Failure::Error(line)) => outcome::fail(&line, 1),
        Err(Failure::Usage(line)) => outcome::fail(&line, 2),
    }
}
