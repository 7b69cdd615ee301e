//! Compares a memory, a written and a synced topic with channels, for 10 s.
//!
//! This is `pelton bench` without arguments, as a program of its own. It needs little besides the
//! library, so it builds much sooner than the `pelton` binary. Like most programs, it uses the
//! system's allocator, where the binary has mimalloc.
#![forbid(unsafe_code)]

use std::error::Error;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;

use pelton_load::Watch;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        eprintln!(
            "error: this takes no arguments; for options, run: cargo run --release -- bench --help"
        );
        return ExitCode::from(2);
    }
    run().unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

fn run() -> Result<ExitCode, Box<dyn Error>> {
    let watch = Watch {
        announce: &|line| eprintln!("{line}"),
        ..Watch::new(&|_| ())
    };
    // The first signal ends the run early, so that it can remove its files. The second exits at once.
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::clone(&watch.stop))?;
        signal_hook::flag::register(signal, Arc::clone(&watch.stop))?;
    }
    let report = pelton_load::overview(&watch)?;
    write!(anstream::stdout(), "{}", report.overview())?;
    Ok(ExitCode::from(u8::from(!report.passed())))
}
