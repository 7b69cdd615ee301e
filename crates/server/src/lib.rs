//! The program `pelton`, and the server in it for programs that start one themselves: tests and fuzzers.
//!
//! | module | has |
//! |---|---|
//! | `args`, `config` | the command line and the file that may stand for it |
//! | `admin` | the interface for operators, over HTTP |
//! | `commands` | one thin module per subcommand |
//! | `logging` | log output of the server |
//! | `security` | TLS, credentials and rights, for both |
//! | `serve` | the server: connections of Pulsar clients on the shards' own threads |
//! | `files`, `outcome` | what a command writes, and how it ends |
#![forbid(unsafe_code)]

mod admin;
mod args;
mod commands;
mod config;
mod entry_format;
mod files;
mod logging;
mod outcome;
mod security;
mod serve;

use std::process::ExitCode;

use clap::Parser;

use crate::{
    args::{Args, Command, LogCommand},
    outcome::Failure,
};

pub use crate::security::SecurityOptions;
pub use crate::serve::{Limits, PARTITIONS_MAX, Server, Serving};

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
