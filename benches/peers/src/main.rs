//! Runs the same workloads against Pelton and its peers. See the README for the method.
#![forbid(unsafe_code)]

mod durable;
mod embedded;
mod in_process;
mod jvm;
mod options;
mod report;
mod tail_latency;
mod tasks;
mod workload;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, process, thread};

use anyhow::{Context as _, Result};
use clap::{Parser as _, ValueEnum as _};
use nix::sys::signal::{SigSet, Signal};
use pelton_overview::Watch;
use pelton_overview::{BusyThreads, Length, Measure, Reading, Round, Setup};
use tempfile::TempDir;

use crate::options::{Name, Options};
use crate::report::{Results, Row};
use crate::workload::Peer;

/// The peers take turns, so that a change in the host's speed affects all of them.
const ROUNDS: u32 = 5;

const TAIL_ROUNDS: u32 = 3;

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(names) = &options.tail {
        return run_tail(&tail_latency::select(names)?, &options);
    }
    let names = options.selected();
    if options.list {
        for value in names.iter().filter_map(Name::to_possible_value) {
            println!("{}", value.get_name());
        }
        return Ok(());
    }
    if options.install_only {
        return Ok(());
    }
    if let Some(names) = &options.scenes {
        return run_scenes(names, &options);
    }
    let out = options.out.clone().unwrap_or(options.home.join("results"));
    fs::create_dir_all(&out).with_context(|| format!("creating {}", out.display()))?;
    let data = data_directory(&options, None)?;
    let rows = measure(&names, &options, data.path())?;
    let table = report::table(&rows);
    println!("{table}");
    fs::write(out.join("peers.md"), table).context("writing the table")?;
    report::plot(&rows, &out.join("peers.svg")).context("writing the plot")?;
    eprintln!("wrote peers.md and peers.svg to {}", out.display());
    Ok(())
}

/// Runs scenes of `pelton-overview`, which this workspace builds with Cargo's default profile.
fn run_scenes(names: &[String], options: &Options) -> Result<()> {
    let mut scenes = pelton_overview::scenes();
    scenes.extend(tasks::scenes());
    scenes.extend(embedded::scenes());
    let scenes = pelton_overview::select(scenes, names)?;
    let data = data_directory(options, None)?;
    let plan = pelton_overview::Plan {
        rounds: options.rounds.unwrap_or(ROUNDS).into(),
        pelton_only: options.pelton_only,
        dir: Some(data.path().to_owned()),
        ..pelton_overview::Plan::default()
    };
    Ok(pelton_overview::run(
        &scenes,
        &plan,
        &Watch::new(&|_| ()),
        &mut io::stdout(),
    )?)
}

fn run_tail(rows: &[tail_latency::Name], options: &Options) -> Result<()> {
    let needs_java = rows.iter().any(tail_latency::Name::needs_java);
    if options.list && needs_java {
        println!("jvm");
    }
    if options.list || options.install_only {
        return Ok(());
    }
    let shm = needs_java.then(|| TempDir::with_prefix_in("pelton-peers-", "/dev/shm"));
    let shm = shm
        .transpose()
        .context("creating a directory for Aeron's buffers")?;
    let shm = shm.as_ref().map(TempDir::path);
    let data = data_directory(options, shm)?;
    let build = options.home.join("jvm");
    let plan = pelton_overview::Plan {
        rounds: options.rounds.unwrap_or(TAIL_ROUNDS).into(),
        dir: Some(data.path().to_owned()),
        ..pelton_overview::Plan::default()
    };
    let load = tail_latency::Load {
        paced: options.seconds,
        stream: options.stream_seconds,
        traces: options.trace,
        jvm: &|peer, dir, load| {
            let shm = shm.expect("a row needs Java");
            Ok(jvm::round(&build, shm, peer, dir, load)?)
        },
    };
    Ok(tail_latency::run(
        rows,
        &load,
        &plan,
        &Watch::new(&|line| eprintln!("{line}")),
        &mut io::stdout(),
    )?)
}

/// Creates the directory for a run's files. A signal removes it, and also `other`.
fn data_directory(options: &Options, other: Option<&Path>) -> Result<TempDir> {
    let parent = options.dir.as_ref().unwrap_or(&options.home);
    let data = tempfile::Builder::new()
        .prefix("pelton-peers-")
        .tempdir_in(parent)
        .with_context(|| format!("creating a data directory in {}", parent.display()))?;
    remove_on_signal(
        other
            .into_iter()
            .chain([data.path()])
            .map(Path::to_owned)
            .collect(),
    )?;
    Ok(data)
}

/// Ctrl-C runs no destructors, and the servers' data can be gigabytes.
fn remove_on_signal(dirs: Vec<PathBuf>) -> Result<()> {
    let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]);
    signals.thread_block()?;
    thread::spawn(move || {
        let _ = signals.wait();
        for dir in dirs {
            let _ = fs::remove_dir_all(dir);
        }
        process::exit(1);
    });
    Ok(())
}

/// A queue in this process, which is opened for each round, or a server, which keeps running.
enum System {
    Queue(&'static str, in_process::Queue),
    Server(RefCell<Box<dyn Peer>>),
}

impl System {
    fn label(&self) -> String {
        match self {
            System::Queue(label, _) => (*label).to_owned(),
            System::Server(peer) => peer.borrow().label(),
        }
    }

    fn latency(&self, setup: &Setup, duration: Duration) -> pelton_overview::Result<Round> {
        match self {
            System::Queue(_, run) => run(Measure::paced(1_000, duration.as_millis() as u64), setup),
            System::Server(peer) => {
                let waits = peer.borrow_mut().latency(duration).map_err(with_causes)?;
                let samples = waits.iter_recorded();
                Ok(Round::of_samples(
                    samples.map(|it| (it.value_iterated_to(), it.count_at_value())),
                ))
            }
        }
    }

    fn stream(&self, setup: &Setup, duration: Duration) -> pelton_overview::Result<Round> {
        match self {
            System::Queue(_, run) => run(
                Measure::Stream(Length::Ns(duration.as_nanos() as u64)),
                setup,
            ),
            System::Server(peer) => {
                let per_s = peer
                    .borrow_mut()
                    .throughput(duration)
                    .map_err(with_causes)?;
                Ok(Round::new([Reading::rate(per_s)]))
            }
        }
    }
}

fn with_causes(error: anyhow::Error) -> String {
    format!("{error:#}")
}

fn measure(names: &[Name], options: &Options, data: &Path) -> Result<Vec<Row>> {
    let mut systems = Vec::new();
    for &name in names {
        eprintln!("starting {name:?}");
        systems.push(open(name, options, data).with_context(|| format!("starting {name:?}"))?);
    }
    // Returns the rounds of each system, on an idle host and then on a busy one.
    let run = |what, round: &dyn Fn(&System, &Setup) -> pelton_overview::Result<Round>| {
        let mut rows = Vec::new();
        for system in &systems {
            for (host, is_busy) in [("an idle", false), ("a busy", true)] {
                let name = format!("the {what} of {} on {host} host", system.label());
                rows.push(pelton_overview::Row::new(name, move |setup| {
                    let _threads = is_busy.then(BusyThreads::start).transpose()?;
                    round(system, setup)
                }));
            }
        }
        let plan = pelton_overview::Plan {
            rounds: ROUNDS.into(),
            ..pelton_overview::Plan::default()
        };
        let measured =
            pelton_overview::measure(&rows, &plan, &Watch::new(&|line| eprintln!("{line}")));
        pelton_overview::verdict(&measured).map(|()| measured)
    };
    let third = options.duration / ROUNDS / 3;
    // Latency comes first, because servers are still cleaning up after a throughput round.
    let latencies = run("latency", &|it, setup| it.latency(setup, third * 2))?;
    let streams = run("throughput", &|it, setup| it.stream(setup, third))?;
    let mut results = latencies
        .into_iter()
        .zip(streams)
        .map(|(latency, stream)| Results { latency, stream });
    let rows = names.iter().zip(&systems).map_while(|(&name, system)| {
        Some(Row {
            name,
            label: system.label(),
            idle: results.next()?,
            busy: results.next()?,
        })
    });
    Ok(rows.collect())
}

fn open(name: Name, options: &Options, data: &Path) -> Result<System> {
    let server = |peer: Box<dyn Peer>| System::Server(RefCell::new(peer));
    Ok(match name {
        Name::Crossbeam => System::Queue("crossbeam-channel", in_process::CROSSBEAM),
        Name::Tokio => System::Queue("tokio mpsc", in_process::tokio),
        Name::Disruptor => System::Queue("disruptor, spinning", in_process::disruptor),
        Name::PeltonHandler => {
            System::Queue("Pelton handler, spinning", in_process::pelton_handler)
        }
        Name::PeltonConsumer => System::Queue("Pelton consumer", in_process::PELTON_CONSUMER),
        Name::Raw => server(Box::new(durable::Raw::create(data)?)),
        Name::Redis => server(Box::new(durable::redis(options, data)?)),
        Name::Nats => server(Box::new(durable::nats(options, data)?)),
        Name::Pulsar => server(Box::new(durable::pulsar(options, data)?)),
        Name::Pelton => server(Box::new(durable::pelton(options, data)?)),
    })
}
