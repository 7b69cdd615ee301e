//! From options to running shards: lock, probe, recover each shard on its own thread, start.

use std::convert::Infallible;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, bounded};
use pelton_broker::flow::DispatchRate;
use pelton_broker::storage::Options as LogOptions;
use pelton_broker::{EntryFormat, Retention};
use pelton_rings::{CONTROL_LANE_SLOTS, DATA_LANE_SLOTS};
use pelton_sys::{Clock, DiskChoice, spawn_named};

use crate::driver::{Driven, Driver};
use crate::error::OpenError;
use crate::health::FailureKind;
use crate::idle::Idle;
use crate::plan::{Plan, Resources};
use crate::port::ON_SHARD_THREAD;
use crate::runtime::{Ends, Runtime};
use crate::simulated::World;
use crate::start::{Seed, build, build_simulated};
use crate::stop::ShardReport;
use crate::turn::Shard;

/// Most shards: mesh rings grow with the square.
pub const SHARDS_MAX: usize = 64;

/// What an engine is opened with. Every field is given; the default is one shard in memory.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// Where durable topics are kept; `None` for an engine in memory.
    pub dir: Option<PathBuf>,
    /// Shards, 1 to [`SHARDS_MAX`].
    pub shards: usize,
    /// How the disk is driven.
    pub disk: DiskChoice,
    /// How shards wait.
    pub idle: Idle,
    /// Pin each shard to a CPU of its own, if there are enough. A pin that fails is a note.
    pub pin: bool,
    /// Where every time of the engine comes from.
    pub clock: Clock,
    /// Sizes of each shard's log. Its `log_id` is chosen by [`open`] if it is 0.
    pub log: LogOptions,
    /// Rate limit of all subscriptions of all shards together; `None`: the last one that was set, if
    /// the directory has one.
    pub dispatch_rate: Option<DispatchRate>,
    /// What is kept of topics that nobody has subscribed to for good; by default nothing.
    pub unclaimed: Retention,
    /// Acked entries that a durable topic without retention keeps for seeks; by default none.
    pub acked_tail_entries: u64,
    /// How entry bodies are encoded.
    pub format: EntryFormat,
    /// Messages that all Shared and KeyShared subscriptions may hold unacked; 0: any number.
    pub max_unacked_messages: u64,
    /// Places in a shard's control lane, a power of two.
    pub control_slots: usize,
    /// Places in a shard's data lane, a power of two.
    pub data_slots: usize,
}

impl Default for EngineOptions {
    fn default() -> EngineOptions {
        EngineOptions {
            dir: None,
            shards: 1,
            disk: DiskChoice::Auto,
            idle: Idle::default(),
            pin: false,
            clock: Clock::new(),
            log: LogOptions::default(),
            dispatch_rate: None,
            unclaimed: Retention::default(),
            acked_tail_entries: 0,
            format: EntryFormat::default(),
            max_unacked_messages: 0,
            control_slots: CONTROL_LANE_SLOTS,
            data_slots: DATA_LANE_SLOTS,
        }
    }
}

/// Makes a shard on the thread that will run it.
pub(crate) type Build = fn(Seed, &Resources) -> Result<Shard, OpenError>;

/// Opens an engine: takes the directory, recovers every shard, and starts one thread
/// `pelton-shard-N` for each.
///
/// # Errors
/// [`OpenError`]; nothing runs. What was repaired until then stays repaired, and a second open goes on
/// from there.
pub fn open(options: EngineOptions) -> Result<Runtime, OpenError> {
    open_with(options, build)
}

/// As [`open`], with the way a shard is built: tests have one that panics.
pub(crate) fn open_with(options: EngineOptions, build: Build) -> Result<Runtime, OpenError> {
    let mut plan = Plan::make(options, None)?;
    let (built, builds) = bounded::<(u32, Result<(), OpenError>)>(plan.options.shards);
    let (go, start) = bounded::<()>(plan.options.shards);
    let mut ends = Vec::new();
    let mut threads = Vec::new();
    for seed in plan.seeds() {
        let (ended, end) = bounded::<Infallible>(0);
        let report = Arc::new(OnceLock::new());
        ends.push(Ends {
            ended: end,
            report: Arc::clone(&report),
        });
        let (resources, built, start) = (Arc::clone(&plan.resources), built.clone(), start.clone());
        let shard = seed.shared.index;
        let body = move || run_shard(seed, resources, build, built, &start, &report, ended);
        match spawn_named(&format!("pelton-shard-{shard}"), body) {
            Ok(thread) => threads.push(thread),
            Err(source) => {
                return Err(give_up(OpenError::Start { shard, source }, go, threads));
            }
        }
    }
    drop(built);
    let mut missing: Vec<u32> = (0..threads.len() as u32).collect();
    while let Some(&shard) = missing.first() {
        match builds.recv() {
            Ok((shard, Ok(()))) => missing.retain(|&other| other != shard),
            Ok((_, Err(error))) => return Err(give_up(error, go, threads)),
            // Every other shard has answered and let go of the channel.
            Err(_) => {
                let source = io::Error::other("its thread panicked while it opened");
                return Err(give_up(OpenError::Start { shard, source }, go, threads));
            }
        }
    }
    for _ in &threads {
        let _ = go.send(());
    }
    Ok(plan.into_runtime(ends, threads, None))
}

/// Opens an engine of one shard that the caller drives on the calling thread: no thread is started
/// but those of the I/O pool, and nothing happens unless [`Driver::run_once`] is called.
///
/// # Errors
/// [`OpenError`], also if more than one shard is asked for.
pub fn open_driven(options: EngineOptions) -> Result<(Runtime, Driver), OpenError> {
    drive(options, None)
}

/// The same without any thread, on the clock and the disks of `world`, and with any number of shards.
///
/// # Errors
/// As [`open_driven`], and if a directory is asked for.
pub fn open_simulated(
    options: EngineOptions,
    world: &World,
) -> Result<(Runtime, Driver), OpenError> {
    if options.dir.is_some() {
        let text = "a simulated engine has no directory".to_owned();
        return Err(OpenError::Options(text));
    }
    drive(options, Some(world))
}

fn drive(options: EngineOptions, world: Option<&World>) -> Result<(Runtime, Driver), OpenError> {
    if options.shards != 1 && world.is_none() {
        let text = format!("a driven engine has 1 shard, not {}", options.shards);
        return Err(OpenError::Options(text));
    }
    let mut plan = Plan::make(options, world)?;
    let (mut shards, mut ends) = (Vec::new(), Vec::new());
    for (index, seed) in plan.seeds().into_iter().enumerate() {
        let shard = match world {
            Some(world) => build_simulated(seed, world.enter(index))?,
            None => build(seed, &plan.resources)?,
        };
        let (ended, end) = bounded::<Infallible>(0);
        let report = Arc::new(OnceLock::new());
        let resources = Arc::clone(&plan.resources);
        shards.push(Driven::new(shard, resources, Arc::clone(&report), ended));
        ends.push(Ends { ended: end, report });
    }
    let driver = Driver::new(shards, world.cloned());
    Ok((
        plan.into_runtime(ends, Vec::new(), Some(std::thread::current().id())),
        driver,
    ))
}

/// The life of a shard's thread.
fn run_shard(
    seed: Seed,
    resources: Arc<Resources>,
    build: Build,
    built: Sender<(u32, Result<(), OpenError>)>,
    start: &Receiver<()>,
    report: &OnceLock<ShardReport>,
    ended: Sender<Infallible>,
) {
    ON_SHARD_THREAD.set(true);
    let index = seed.shared.index;
    let mut shard = match build(seed, &resources) {
        Ok(shard) => shard,
        Err(error) => {
            drop(resources);
            let _ = built.send((index, Err(error)));
            return;
        }
    };
    let _ = built.send((index, Ok(())));
    // Whoever waits for a shard that panicked must see that nobody else can answer.
    drop(built);
    // An error: another shard could not be built, and the engine is not opened.
    if start.recv().is_ok() {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| shard.run())) {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref().copied()).unwrap_or("unknown");
            shard.shared.monitor.report(
                FailureKind::ShardDied,
                format_args!("the shard panicked and has stopped: {text}"),
            );
            resume_unwind(panic);
        }
        end_shard(shard, report);
    }
    // Whoever waits for the end finds the directory free.
    drop(resources);
    drop(ended);
}

/// The last step of a shard, and the closing of everything that was attached to it.
pub(crate) fn end_shard(mut shard: Shard, report: &OnceLock<ShardReport>) {
    let mut last = shard.finish();
    let (clock, started) = (shard.clock.clone(), shard.clock.now_ns());
    drop(shard);
    last.took_ns += clock.now_ns().saturating_sub(started);
    let _ = report.set(last);
}

fn give_up(error: OpenError, go: Sender<()>, threads: Vec<JoinHandle<()>>) -> OpenError {
    // The others wait for this and end.
    drop(go);
    for thread in threads {
        let _ = thread.join();
    }
    error
}
