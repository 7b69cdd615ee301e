//! `pelton bench`: runs a scenario or a workload, prints the table and writes the files.

mod file;
pub(super) mod progress;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use pelton_load::{Changes, Options, Scenario};

use crate::args::bench::{Compare, Outputs, Run, Setup, Sweep};
use crate::args::workload::WorkloadArgs;
use crate::args::{Bench, BenchCommand};
use crate::commands::flow;
use crate::config::load_with;
use crate::files::{check_output, is_stdout, write};
use crate::outcome::{CliError, json_line, print, warn, warn_of_ignored};
use file::WorkloadFile;
use progress::{Progress, watch};

/// The default time at each rate of a sweep.
const SWEEP_STEP_S: f64 = 3.0;

pub(crate) fn run(bench: &Bench) -> Result<(), CliError> {
    match &bench.command {
        Some(BenchCommand::Flow(scenes)) => flow::run(scenes),
        Some(BenchCommand::Compare(args)) => compare(args),
        Some(BenchCommand::Run(flags)) => workload(flags.config.as_deref()),
        Some(BenchCommand::Sweep(flags)) => sweep(flags.config.as_deref()),
        None => scenario(bench),
    }
}

fn scenario(flags: &Bench) -> Result<(), CliError> {
    let preset = flags.scenario;
    let (name, text) = (preset.name, preset.file(flags.setup.has_server()));
    if flags.print_config {
        return match preset.scenario {
            Scenario::Run => print(&format!("# {name}: {}\n{text}", preset.help)),
            _ => Err(CliError::Usage(format!(
                "{name} has code of its own, and no workload file; omit --print-config"
            ))),
        };
    }
    let read = |_: &str, flags| WorkloadFile::<Bench>::read("bench", text, flags, |it| &it.setup);
    let file = load_with("bench", None, read)?;
    let takes = |flag: &str| match preset.scenario {
        Scenario::Run => true,
        Scenario::Replay => ["--size", "--durability", "--rate"].contains(&flag),
        _ => ["--size", "--durability"].contains(&flag),
    };
    if let Some(flag) = file.flags.iter().find(|it| !takes(it)) {
        return Err(CliError::Usage(format!(
            "{flag} does not apply to scenario {name}; omit it"
        )));
    }
    let bench = &file.args;
    let options = Options {
        input: bench.replay.input.clone(),
        format: bench.replay.format(),
        speed: bench.replay.speed,
        ..bench.setup.apply(file.options(name, preset.scenario))?
    };
    if preset.scenario == Scenario::Replay {
        let has_pace = options.speed.is_some() || options.seconds.is_some();
        if options.workloads[0].rate.is_some() && has_pace {
            warn(
                "with --rate, the whole recording is replayed and --speed and --duration have no effect",
            );
        } else if options.speed.is_some() && options.seconds.is_some() {
            warn("with --speed, the whole recording is replayed and --duration has no effect");
        }
        let has_size = !bench.workload.size.is_empty();
        warn_of_ignored(&[(has_size, "--size", "in the scenario replay")]);
    }
    let input = options.input.clone();
    measure(options, &bench.outputs, input.as_deref())
}

fn workload(path: Option<&Path>) -> Result<(), CliError> {
    let read = |text: &str, flags| WorkloadFile::<Run>::read("run", text, flags, |it| &it.setup);
    let file = load_with("run", path, read)?;
    let run = &file.args;
    warn_of_durability(&run.setup, &run.workload);
    let options = run.setup.apply(file.options("run", Scenario::Run))?;
    measure(options, &run.outputs, path)
}

fn warn_of_durability(setup: &Setup, workload: &WorkloadArgs) {
    if setup.has_server() && workload.durability.is_some() {
        warn("--durability does not change a server, which keeps its own");
    }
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
    options.trace = trace.is_some();
    let progress = match options.name {
        _ if *quiet => Progress::Quiet,
        "run" | "replay" => Progress::Seconds,
        _ => Progress::Status,
    };
    let report = watch(progress, hlog.as_deref(), |watch| {
        pelton_load::run(&options, watch)
    })?;
    let table = match options.name {
        "mix" | "consumers" => report.overview(),
        _ => report.table(),
    };
    print_results(json.as_deref(), &table, &report.json())?;
    if let Some(path) = html {
        write(path, &report.html())?;
    }
    if let (Some(path), Some(trace)) = (trace, &report.trace) {
        write(path, &trace.to_json())?;
    }
    if let Some(path) = hgrm {
        match report.main_latency() {
            Some((_, histogram)) => write(path, &pelton_load::hgrm(histogram))?,
            None => return Err(no_latency(path)),
        }
    }
    pass_if(report.passed())
}

fn sweep(path: Option<&Path>) -> Result<(), CliError> {
    let read =
        |text: &str, flags| WorkloadFile::<Sweep>::read("sweep", text, flags, |it| &it.setup);
    let file = load_with("sweep", path, read)?;
    let args = &file.args;
    if args.slo.is_empty() {
        return Err(CliError::Usage(
            "a sweep needs an objective; give one such as --slo 'p99<1ms'".into(),
        ));
    }
    check_outputs(&args.json, &[&args.svg, &args.html], path)?;
    warn_of_durability(&args.setup, &args.workload);
    let mut options = args.setup.apply(file.options("run", Scenario::Run))?;
    if !std::mem::take(&mut options.workloads[0].faults).is_empty() {
        warn("a sweep injects no faults");
    }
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

fn no_latency(path: &Path) -> CliError {
    CliError::Usage(format!(
        "cannot write {}: the run has measured no latency; leave --hgrm out",
        path.display()
    ))
}
