//! Shows the mechanisms of dispatch and compares topics with the floor, or runs named scenes.
//!
//! It needs little besides the library, so it builds much sooner than the `pelton` binary. Like most
//! programs, it uses the system's allocator, where the binary has mimalloc.
#![forbid(unsafe_code)]

mod args;

use std::error::Error;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pelton_overview::{RunError, Watch, scenes, select, summary};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::args::{Command, USAGE};

fn main() -> ExitCode {
    let (error, is_usage) = match args::parse(std::env::args_os().skip(1)).map(run) {
        Ok(Ok(())) => return ExitCode::SUCCESS,
        Ok(Err(error)) => (
            error.to_string(),
            matches!(error.downcast_ref(), Some(RunError::Options { .. })),
        ),
        Err(error) => (error, true),
    };
    eprintln!("error: {error}");
    if is_usage {
        eprintln!("\n{USAGE}");
        return ExitCode::from(2);
    }
    ExitCode::FAILURE
}

fn run(command: Command) -> Result<(), Box<dyn Error>> {
    let watch = Watch::new(&|_| ());
    // The first signal ends the run early, so that it can remove its files. The second exits at once.
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::clone(&watch.stop))?;
        signal_hook::flag::register(signal, Arc::clone(&watch.stop))?;
    }
    let mut out = anstream::stdout();
    match command {
        Command::Overview => {
            eprintln!("measuring for about 30 s; --help lists more");
            write!(out, "{}", summary(&watch)?)?;
        }
        Command::Help => writeln!(out, "{USAGE}")?,
        _ if scenes().is_empty() => {
            return Err("this build has no scenes; add --features all-scenes".into());
        }
        Command::List => {
            for scene in scenes() {
                writeln!(out, "{}", scene.name())?;
            }
        }
        Command::Scenes(names, plan) => {
            let scenes = select(scenes(), &names)?;
            pelton_overview::run(&scenes, &plan, &watch, &mut out)?;
        }
    }
    if watch.stop.load(Ordering::Relaxed) {
        return Err("stopped early; results are partial".into());
    }
    Ok(())
}
