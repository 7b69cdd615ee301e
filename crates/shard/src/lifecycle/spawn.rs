//! Opens an engine, with a thread per shard or under a [`Driver`].

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, bounded};
use pelton_sys::{Priority, make_absolute, set_priority, spawn_named};

use crate::SHARDS_MAX;
use crate::backend::simulated::World;
use crate::error::OpenError;
use crate::health::FailureKind;
use crate::lifecycle::driver::{DrivenShard, Driver};
use crate::lifecycle::options::EngineOptions;
use crate::lifecycle::plan::Plan;
use crate::lifecycle::runtime::{Executor, ExitGuard, Runtime};
use crate::lifecycle::shrink::shrink;
use crate::lifecycle::start::{Resources, ShardConfig};
use crate::port::{ON_SHARD_THREAD, ReplyTo, reply};
use crate::turn::Shard;

/// Builds a shard on the thread that will run it.
pub(crate) type Build = fn(ShardConfig, &Resources) -> Result<Shard, OpenError>;

/// Locks the directory, recovers every shard, and starts a thread `pelton-shard-N` for each. If
/// the directory has more shards than asked for, their topics are moved to the others first.
///
/// # Errors
/// On [`OpenError`] no thread is left running. Repairs already made persist, and opening can be
/// retried.
pub fn open(options: EngineOptions) -> Result<Runtime, OpenError> {
    with_any_shards(options, None, open_as_it_is)
}

fn open_as_it_is(options: EngineOptions) -> Result<Runtime, OpenError> {
    open_with(options, ShardConfig::build)
}

/// Like [`open`], but lets tests inject a failing `build`.
pub(crate) fn open_with(options: EngineOptions, build: Build) -> Result<Runtime, OpenError> {
    let (shards, is_durable) = (options.shards, options.is_durable());
    let mut plan = Plan::new(options, None)?;
    let mut builds = Vec::new();
    let (start_tx, start_rx) = bounded::<()>(shards);
    let mut exits = Vec::new();
    let mut threads = Vec::new();
    for config in plan.shard_configs() {
        let (guard, watch) = ExitGuard::new(plan.resources());
        exits.push(watch);
        let (built_tx, built_rx) = reply();
        builds.push(built_rx);
        let start_rx = start_rx.clone();
        let shard = config.links.shared.index;
        let body = move || run_shard(guard, config, build, built_tx, &start_rx);
        let start = || spawn_named(&format!("pelton-shard-{shard}"), body);
        match plan.shard_policy().scope(start) {
            Ok(thread) => threads.push(thread),
            Err(source) => {
                return Err(abort_open(
                    OpenError::Start { shard, source },
                    start_tx,
                    threads,
                ));
            }
        }
    }
    for (shard, built) in (0..).zip(builds) {
        let built = built.wait().unwrap_or_else(|_| {
            let source = io::Error::other("the shard thread panicked during startup");
            Err(OpenError::Start { shard, source })
        });
        if let Err(error) = built {
            return Err(abort_open(error, start_tx, threads));
        }
    }
    if is_durable {
        // Recovery has freed its buffers and the directories of the packs.
        pelton_sys::release_free_memory();
    }
    for _ in &threads {
        let _ = start_tx.send(());
    }
    Ok(plan.into_runtime(exits, Executor::threads(threads)))
}

/// Opens a single-shard engine that runs only when the caller calls [`Driver::run_once`]. The only
/// threads started are those of the I/O pool and the commit thread.
///
/// # Errors
/// As [`open`], and if more than one shard is requested.
pub fn open_driven(options: EngineOptions) -> Result<(Runtime, Driver), OpenError> {
    with_any_shards(options, None, |options| drive(options, None))
}

/// Opens a driven engine with any number of shards and no threads, on the clock and disks of
/// `world`.
///
/// # Errors
/// As [`open`], and if a directory is set.
pub fn open_simulated(
    options: EngineOptions,
    world: &World,
) -> Result<(Runtime, Driver), OpenError> {
    if options.dir.is_some() {
        let text = "a simulated engine has no directory".to_owned();
        return Err(OpenError::Options(text));
    }
    with_any_shards(options, Some(world), |options| drive(options, Some(world)))
}

/// Calls `open`, and again after removing the shards that the directory has too many of.
fn with_any_shards<T>(
    mut options: EngineOptions,
    world: Option<&World>,
    open: impl Fn(EngineOptions) -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    options.dir.iter_mut().for_each(make_absolute);
    let mut opened = open(options.clone());
    // The metadata can name more shards than there are folders.
    while let Err(OpenError::TooFewShards { found, .. }) = opened
        && found <= SHARDS_MAX
        // Moves wait for timers, and nothing would advance such a clock.
        && (world.is_some() || !options.clock.is_manual())
    {
        let shrunk = shrink(&options, found, world, |options| match world {
            Some(_) => drive(options, world).map(|(runtime, driver)| (runtime, Some(driver))),
            None => Ok((open_as_it_is(options)?, None)),
        });
        opened = shrunk.and_then(|()| open(options.clone()));
    }
    opened
}

fn drive(
    mut options: EngineOptions,
    world: Option<&World>,
) -> Result<(Runtime, Driver), OpenError> {
    if options.shards != 1 && world.is_none() {
        let text = format!("a driven engine has 1 shard, not {}", options.shards);
        return Err(OpenError::Options(text));
    }
    if world.is_none() {
        // The thread that sends usually drives the shard too, so it could not wait for a block.
        options.tail_entries = None;
    }
    let has_disk = options.is_durable() || world.is_some();
    let mut plan = Plan::new(options, world)?;
    let (mut shards, mut exits) = (Vec::new(), Vec::new());
    for (index, config) in plan.shard_configs().into_iter().enumerate() {
        let shard = match world {
            Some(world) => config.build_simulated(world.for_shard(index))?,
            None => config.build(&plan.resources())?,
        };
        let (guard, watch) = ExitGuard::new(plan.resources());
        shards.push(DrivenShard::new(shard, guard));
        exits.push(watch);
    }
    let driver = Driver::new(shards, world.cloned(), has_disk)
        .map_err(|source| OpenError::Start { shard: 0, source })?;
    Ok((plan.into_runtime(exits, Executor::current_thread()), driver))
}

/// The body of a shard's thread.
fn run_shard(
    mut guard: ExitGuard,
    config: ShardConfig,
    build: Build,
    built_tx: ReplyTo<Result<(), OpenError>>,
    start_rx: &Receiver<()>,
) {
    ON_SHARD_THREAD.set(true);
    let is_durable = config.options.is_durable();
    let mut shard = match build(config, guard.resources()) {
        Ok(shard) => shard,
        Err(error) => return built_tx.send(Err(error)),
    };
    // Only now, or the commit thread would inherit it. That has made commits slower on a busy host.
    set_priority(Priority::Prompt);
    built_tx.send(Ok(()));
    // Fails if another shard could not be built.
    if start_rx.recv().is_ok() {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| shard.run())) {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref().copied()).unwrap_or("unknown");
            shard.shared().monitor.report(
                FailureKind::ShardDied,
                format_args!("the shard panicked and has stopped: {text}"),
            );
            resume_unwind(panic);
        }
        let report = shard.finish();
        if is_durable {
            // The shards that open the directory next are other threads, with other arenas.
            pelton_sys::release_arena_end();
        }
        guard.exit(report);
    }
}

fn abort_open(error: OpenError, start_tx: Sender<()>, threads: Vec<JoinHandle<()>>) -> OpenError {
    // Shards that are waiting to start exit when this channel disconnects.
    drop(start_tx);
    for thread in threads {
        let _ = thread.join();
    }
    error
}
