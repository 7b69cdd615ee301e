//! `pelton bench`: runs a scenario or a workload, prints the table and writes the files.

pub(super) mod progress;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use pelton_load::{Changes, Options, Scenario, Workload};

use crate::args::bench::{Compare, Outputs, Run, Sweep};
use crate::args::{Bench, BenchCommand};
use crate::commands::flow;
use crate::config;
use crate::files::{check_output, is_stdout, write};
use crate::outcome::{CliError, json_line, print, warn};
use progress::{Progress, watch};

/// The default time at each rate of a sweep.
const SWEEP_STEP_S: f64 = 3.0;

pub(crate) fn run(bench: &Bench) -> Result<(), CliError> {
    match &bench.command {
        Some(BenchCommand::Flow(scenes)) => flow::run(scenes),
        Some(BenchCommand::Compare(args)) => compare(args),
        Some(BenchCommand::Run(flags)) => workload(&config::load("run", flags.config.as_deref())?),
        Some(BenchCommand::Sweep(flags)) => sweep(&config::load("sweep", flags.config.as_deref())?),
        None => {
            let options = Options {
                input: bench.replay.input.clone(),
                format: bench.replay.format(),
                speed: bench.replay.speed,
                ..bench.setup.options(bench.scenario)?
            };
            let has_pace = options.speed.is_some() || options.seconds.is_some();
            if bench.scenario == Scenario::Replay && options.rate.is_some() && has_pace {
                warn(
                    "with --rate, the whole recording is replayed and --speed and --duration have no effect",
                );
            } else if options.speed.is_some() && options.seconds.is_some() {
                warn("with --speed, the whole recording is replayed and --duration has no effect");
            }
            let input = options.input.clone();
            measure(options, &bench.outputs, input.as_deref())
        }
    }
}

fn workload(run: &Run) -> Result<(), CliError> {
    let options = Options {
        workload: Workload {
            faults: run.fault.clone(),
            ..run.workload.workload()
        },
        ..run.setup.options(Scenario::Run)?
    };
    measure(options, &run.outputs, run.config.as_deref())
}

fn measure(mut options: Options, outputs: &Outputs, input: Option<&Path>) -> Result<(), CliError> {
    let Outputs {
        json,
        hgrm,
        hlog,
        html,
        trace,
        quiet,
    } = outputs;
    check_outputs(json, &[hgrm, hlog, html, trace], input)?;
    for (flag, path) in [("--hgrm", hgrm), ("--hlog", hlog)] {
        if let (Some(path), false) = (path, options.scenario.has_latency()) {
            return Err(no_latency(path, options.scenario.name(), flag));
        }
    }
    options.trace = trace.is_some();
    let progress = match options.scenario {
        _ if *quiet => Progress::Quiet,
        Scenario::Run | Scenario::Replay => Progress::Seconds,
        _ => Progress::Status,
    };
    let report = watch(progress, hlog.as_deref(), |watch| {
        pelton_load::run(&options, watch)
    })?;
    print_results(json.as_deref(), &report.table(), &report.json())?;
    if let Some(path) = html {
        write(path, &report.html())?;
    }
    if let (Some(path), Some(trace)) = (trace, &report.trace) {
        write(path, &trace.to_json())?;
    }
    if let Some(path) = hgrm {
        match report.main_latency() {
            Some((_, histogram)) => write(path, &pelton_load::hgrm(histogram))?,
            None => return Err(no_latency(path, report.scenario, "--hgrm")),
        }
    }
    pass_if(report.passed())
}

fn sweep(args: &Sweep) -> Result<(), CliError> {
    if args.slo.is_empty() {
        return Err(CliError::Usage(
            "a sweep needs an objective; give one such as --slo 'p99<1ms'".into(),
        ));
    }
    check_outputs(&args.json, &[&args.svg, &args.html], args.config.as_deref())?;
    if !args.fault.is_empty() {
        warn("a sweep injects no faults");
    }
    let mut options = args.setup.options(Scenario::Run)?;
    options.workload = args.workload.workload();
    options.seconds.get_or_insert(SWEEP_STEP_S);
    // The table repeats each step, so lines for them would show twice on its terminal.
    let progress = match io::stdout().is_terminal() && io::stderr().is_terminal() {
        true => Progress::Status,
        false => Progress::Steps,
    };
    let sweep = watch(progress, None, |watch| {
        pelton_load::sweep(&options, &args.slo, watch)
    })?;
    print_results(args.json.as_deref(), &sweep.table(), &sweep.json())?;
    if let Some(path) = &args.svg {
        write(path, &sweep.svg())?;
    }
    if let Some(path) = &args.html {
        write(path, &sweep.html())?;
    }
    pass_if(sweep.passed())
}

fn compare(args: &Compare) -> Result<(), CliError> {
    // Exit code 1 must mean a regression, so bad input is a usage error.
    let changes = Changes::between(&args.before, &args.after, args.threshold);
    let changes = changes.map_err(|error| CliError::Usage(error.to_string()))?;
    print(&if args.json {
        json_line(changes.json())
    } else {
        changes.table()
    })?;
    pass_if(changes.regressions() == 0)
}

/// Reports a path that cannot be written before a long run, and not after it.
fn check_outputs(
    json: &Option<PathBuf>,
    others: &[&Option<PathBuf>],
    input: Option<&Path>,
) -> Result<(), CliError> {
    let json = json.iter().filter(|path| !is_stdout(path));
    let paths = Vec::from_iter(json.chain(others.iter().copied().flatten()));
    paths
        .iter()
        .enumerate()
        .try_for_each(|(index, path)| match () {
            () if is_stdout(path) => Err(CliError::Usage(
                "only --json can go to standard output; name a file".into(),
            )),
            // In `--json FILE.toml`, the file was meant as the workload.
            () if path.extension().is_some_and(|it| it == "toml") && is_workload(path) => {
                Err(CliError::Usage(format!(
                    "a report would replace {}; name the workload file before --json",
                    path.display()
                )))
            }
            // Several outputs may be discarded.
            () if paths[..index].contains(path) && !path.starts_with("/dev") => {
                Err(CliError::Usage(format!(
                    "two outputs would go to {}; name another file",
                    path.display()
                )))
            }
            () => check_output(path, input),
        })
}

fn is_workload(path: &Path) -> bool {
    std::fs::read_to_string(path).is_ok_and(|text| text.parse::<toml::Table>().is_ok())
}

fn print_results(json_path: Option<&Path>, table: &str, json: &str) -> Result<(), CliError> {
    match json_path {
        // Omit the table, so that the output can be parsed.
        Some(path) if is_stdout(path) => print(&json_line(json)),
        Some(path) => print(table).and_then(|()| write(path, json)),
        None => print(table),
    }
}

fn pass_if(has_passed: bool) -> Result<(), CliError> {
    has_passed.then_some(()).ok_or(CliError::Reported)
}

fn no_latency(path: &Path, scenario: &str, flag: &str) -> CliError {
    CliError::Usage(format!(
        "cannot write {}: scenario {scenario} has no latency; leave {flag} out",
        path.display()
    ))
}
