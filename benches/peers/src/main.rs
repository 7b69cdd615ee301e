//! Runs the same workloads against Pelton and its peers. See the README for the method.
#![forbid(unsafe_code)]

mod busy;
mod durable;
mod in_process;
mod jvm;
mod options;
mod report;
mod tasks;
mod workload;

use std::path::{Path, PathBuf};
use std::{fs, io, process, thread};

use anyhow::{Context as _, Result};
use clap::{Parser as _, ValueEnum as _};
use nix::sys::signal::{SigSet, Signal};
use pelton_load::channel::tail;
use pelton_load::{Watch, channel};
use tempfile::TempDir;

use crate::busy::BusyThreads;
use crate::options::{Name, Options};
use crate::report::Row;
use crate::workload::Peer;

/// The peers take turns, so that a change in the host's speed affects all of them.
const ROUNDS: u32 = 5;

const TAIL_ROUNDS: u32 = 3;

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(names) = &options.tail {
        return run_tail(&tail::select(names)?, &options);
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
    if options.uses {
        return run_scenes(&["stalled_feed", "atomic"].map(String::from), &options);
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

/// Runs scenes of the load generator, which this workspace builds with Cargo's default profile.
fn run_scenes(names: &[String], options: &Options) -> Result<()> {
    let mut rows = channel::rows();
    rows.extend(tasks::rows());
    let rows = channel::select(rows, names)?;
    let data = data_directory(options, None)?;
    let plan = channel::Plan {
        rounds: options.rounds.unwrap_or(ROUNDS).into(),
        pelton_only: options.pelton_only,
        dir: Some(data.path().to_owned()),
        ..channel::Plan::default()
    };
    Ok(channel::run(
        &rows,
        &plan,
        &Watch::new(&|_| ()),
        &mut io::stdout(),
    )?)
}

fn run_tail(rows: &[tail::Row], options: &Options) -> Result<()> {
    let needs_java = rows.iter().any(tail::Row::needs_java);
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
    let plan = tail::Plan {
        rounds: options.rounds.unwrap_or(TAIL_ROUNDS).into(),
        paced: options.seconds,
        stream: options.stream_seconds,
        traces: options.trace,
        dir: data.path(),
        jvm: &|peer, dir, plan| {
            let shm = shm.expect("a row needs Java");
            Ok(jvm::round(&build, shm, peer, dir, plan)?)
        },
    };
    Ok(tail::run(
        rows,
        &plan,
        &|line| eprintln!("{line}"),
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

fn measure(names: &[Name], options: &Options, data: &Path) -> Result<Vec<Row>> {
    let (mut peers, mut rows) = (Vec::new(), Vec::new());
    for &name in names {
        eprintln!("starting {name:?}");
        let peer = open(name, options, data).with_context(|| format!("starting {name:?}"))?;
        rows.push(Row::new(name, peer.label()));
        peers.push(peer);
    }
    let third = options.duration / ROUNDS / 3;
    // Latency comes first, because servers are still cleaning up after a throughput round.
    for timed in [true, false] {
        for round in 1..=ROUNDS {
            let what = if timed { "latency" } else { "throughput" };
            eprintln!("{what}: round {round} of {ROUNDS}");
            for busy in [false, true] {
                let _threads = busy.then(BusyThreads::start).transpose()?;
                for (peer, row) in peers.iter_mut().zip(&mut rows) {
                    let context = format!("measuring the {what} of {}", row.label);
                    let results = if busy { &mut row.busy } else { &mut row.idle };
                    if timed {
                        results.latency += peer.latency(third * 2).context(context)?;
                    } else {
                        results.rates.push(peer.throughput(third).context(context)?);
                    }
                }
            }
        }
    }
    Ok(rows)
}

fn open(name: Name, options: &Options, data: &Path) -> Result<Box<dyn Peer>> {
    Ok(match name {
        Name::Crossbeam => Box::new(in_process::CROSSBEAM),
        Name::Tokio => Box::new(in_process::TOKIO),
        Name::Disruptor => Box::new(in_process::DISRUPTOR),
        Name::PeltonHandler => Box::new(in_process::PELTON_HANDLER),
        Name::PeltonConsumer => Box::new(in_process::PELTON_CONSUMER),
        Name::Raw => Box::new(durable::Raw::create(data)?),
        Name::Redis => Box::new(durable::redis(options, data)?),
        Name::Nats => Box::new(durable::nats(options, data)?),
        Name::Pulsar => Box::new(durable::pulsar(options, data)?),
        Name::Pelton => Box::new(durable::pelton(options, data)?),
    })
}
