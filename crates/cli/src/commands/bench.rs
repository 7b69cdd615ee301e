//! `pelton bench`: runs a scenario, prints the table, writes the files.

use std::path::Path;

use indicatif::{ProgressBar, ProgressStyle};
use pelton_load::{LoadError, Options, Scenario, Watch};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::{
    args::{Bench, BenchCommand, Shards},
    commands::flow,
    files::{check_output, write},
    outcome::{CliError, print},
    signals::stop_flag,
};

pub(crate) fn run(bench: &Bench) -> Result<(), CliError> {
    if let Some(BenchCommand::Flow(scenes)) = &bench.command {
        return flow::run(scenes);
    }
    let options = Options {
        scenario: bench.scenario,
        server: bench.target.server(),
        input: bench.input.clone(),
        key: bench.key.clone(),
        speed: bench.speed,
        seconds: bench.duration,
        rate: bench.rate,
        shards: match (bench.scenario, bench.shards) {
            (Scenario::Rtt, Shards::Auto) => 1,
            (_, shards) => shards.count(bench.cpus.as_ref(), None),
        },
        cpus: bench.cpus.clone().map(|cpus| cpus.0),
        idle: bench.idle.map(Into::into),
        durability: bench.durability.map(Into::into),
        message_bytes: bench.size.map(saturating_usize),
        batch: bench.batch.map(saturating_usize),
        dir: bench.dir.clone(),
        disk: bench.disk.map(Into::into),
        busy: bench.busy,
    };
    let only_json = "only --json can go to standard output; name a file";
    if [&bench.hgrm, &bench.html]
        .into_iter()
        .flatten()
        .any(|path| is_stdout(path))
    {
        return Err(CliError::Usage(only_json.to_owned()));
    }
    let outputs = [&bench.json, &bench.hgrm, &bench.html];
    outputs
        .into_iter()
        .flatten()
        .filter(|path| !is_stdout(path))
        .try_for_each(|path| check_output(path, bench.input.as_deref()))?;
    if let (Some(path), false) = (&bench.hgrm, options.scenario.has_latency()) {
        return Err(no_latency(path, options.scenario.name()));
    }
    let report = with_progress(|watch| pelton_load::run(&options, watch))?;
    match bench.json.as_deref() {
        // Omit the table, so that the output can be parsed.
        Some(path) if is_stdout(path) => print(&report.json())?,
        Some(path) => {
            print(&report.table())?;
            write(path, &report.json())?;
        }
        None => print(&report.table())?,
    }
    if let Some(path) = &bench.html {
        write(path, &report.html())?;
    }
    if let Some(path) = &bench.hgrm {
        match report.main_latency() {
            Some((_, histogram)) => write(path, &pelton_load::hgrm(histogram))?,
            None => return Err(no_latency(path, report.scenario)),
        }
    }
    // An interrupted run is incomplete, so it does not pass.
    match report.violations().is_empty() && !report.interrupted {
        true => Ok(()),
        false => Err(CliError::Reported),
    }
}

/// Runs a benchmark with a progress line on standard error. Ctrl-C stops it gracefully.
pub(super) fn with_progress<T>(
    run: impl FnOnce(&Watch<'_>) -> Result<T, LoadError>,
) -> Result<T, CliError> {
    // Drawn only on a terminal. There is no ticker thread, which would disturb the measurement.
    let progress = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("[{elapsed}] {msg}") {
        progress.set_style(style);
    }
    let watch = Watch {
        progress: &|message| {
            progress.set_message(message.to_owned());
            progress.tick();
        },
        // If a second signal kills the run, the next run removes its directory.
        stop: stop_flag(&[SIGINT, SIGTERM, SIGHUP])?,
    };
    let result = run(&watch);
    progress.finish_and_clear();
    result.map_err(|error| match error.is_usage() {
        true => CliError::Usage(error.to_string()),
        false => CliError::failed(error),
    })
}

fn is_stdout(path: &Path) -> bool {
    path == Path::new("-")
}

fn no_latency(path: &Path, scenario: &str) -> CliError {
    CliError::Usage(format!(
        "cannot write {}: scenario {scenario} has no latency; leave --hgrm out",
        path.display()
    ))
}

fn saturating_usize(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}
