//! Setup and measurements shared by all scenarios.

pub(crate) mod rounds;

use std::{
    collections::BTreeMap,
    fmt, fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crossbeam_channel::Sender;
use pelton::diagnostics::Trace;
use pelton::stats::{EngineMetrics, ShardMetrics};
use pelton::storage::Disk;
use pelton::threading::Clock;
use pelton::{Builder, Durability, Engine, Topic};
use pelton_metrics::Counter;

use crate::error::LoadError;
use crate::report::{Cpu, DiskTraffic, Part, Report};
use crate::scenario::{DiskDriver, Options};
use crate::timeline::{Interval, Timeline};
use crate::workload::spec::Workload;
use crate::workload::wait::CLEAN_UP;
use pelton_measure::BusyThreads;
use pelton_measure::WorkDir;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// How the name of a shard's thread starts.
const SHARD_THREAD: &str = "pelton-shard";

/// The state of one benchmark run.
pub(crate) struct Bench<'a> {
    pub(crate) options: &'a Options,
    pub(crate) clock: Clock,
    /// The trace of the engine that was closed last.
    pub(crate) trace: Option<Trace>,
    watch: &'a Watch<'a>,
    work: Option<WorkDir>,
    stalled: Arc<AtomicBool>,
}

/// Progress reporting and cancellation for a run.
pub struct Watch<'a> {
    /// Called with a short description of the current step.
    pub progress: &'a dyn Fn(&str),
    /// Set to stop early. Messages in flight are still verified, and partial results are reported.
    pub stop: Arc<AtomicBool>,
    /// Receives each second's measurements.
    pub intervals: Option<Sender<Interval>>,
}

impl fmt::Debug for Watch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("stop", &self.stop)
            .finish_non_exhaustive()
    }
}

impl<'a> Watch<'a> {
    /// Creates a watch whose stop flag is unset.
    pub fn new(progress: &'a dyn Fn(&str)) -> Watch<'a> {
        Watch {
            progress,
            stop: Arc::default(),
            intervals: None,
        }
    }
}

impl<'a> Bench<'a> {
    pub(crate) fn new(options: &'a Options, watch: &'a Watch<'a>) -> Bench<'a> {
        Bench {
            options,
            clock: Clock::new(),
            trace: None,
            watch,
            work: None,
            stalled: Arc::default(),
        }
    }

    /// Calls `measure`, which returns the parts of a run and the index of its headline part, and
    /// assembles their report.
    pub(crate) fn report(
        options: &'a Options,
        watch: &'a Watch<'a>,
        measure: impl FnOnce(&mut Bench<'a>) -> Result<(Vec<Part>, usize), LoadError>,
    ) -> Result<Report, LoadError> {
        let mut bench = Bench::new(options, watch);
        let busy = options.busy.then(BusyThreads::start).transpose()?;
        let (mut parts, headline) = measure(&mut bench)?;
        let busy_threads = busy.map_or(0, |busy| busy.count());
        let interrupted = bench.is_interrupted();
        if interrupted {
            // Keep a part without measurements only if it found a violation.
            parts.retain(|part| {
                let broken = !part.broken.is_empty() || !part.verdict.violations().is_empty();
                part.achieved_per_s > 0.0 || broken
            });
        }
        let last = parts.len().checked_sub(1).ok_or(LoadError::Interrupted)?;
        Ok(Report {
            scenario: options.name,
            target: options.target(),
            shards: options.shards(),
            input: options
                .input
                .as_ref()
                .map(|path| path.display().to_string()),
            busy_threads,
            interrupted,
            parts,
            headline: headline.min(last),
            host: bench.host(),
            trace: bench.trace,
        })
    }

    /// Reports the current step.
    pub(crate) fn progress(&self, what: &str) {
        (self.watch.progress)(what);
    }

    /// Returns the stop flag.
    pub(crate) fn stop(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.watch.stop)
    }

    pub(crate) fn timeline(&self, workload: &Workload) -> Timeline {
        let is_group = !self.options.has_steps && self.options.workloads.len() > 1;
        Timeline::new(
            self.watch.intervals.clone(),
            is_group.then(|| workload.name.clone()),
        )
    }

    /// Returns the flag that a driver sets when it gives up on the target.
    pub(crate) fn stalled(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.stalled)
    }

    /// Returns whether the remaining rounds and parts must be left out.
    pub(crate) fn stopped(&self) -> bool {
        self.is_interrupted() || self.stalled.load(Ordering::Relaxed)
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.watch.stop.load(Ordering::Relaxed)
    }

    /// Returns the working directory, creating it on first use.
    pub(crate) fn work(&mut self) -> Result<&WorkDir, LoadError> {
        if self.work.is_none() {
            self.work = Some(WorkDir::new(self.options.dir.as_deref())?);
        }
        Ok(self.work.as_ref().expect("initialized above"))
    }

    /// Opens an engine for `groups`, in memory or in the subdirectory `name`, whose data it keeps.
    pub(crate) fn engine(&mut self, groups: &[Workload], name: &str) -> Result<Engine, LoadError> {
        let builder = match groups.iter().all(|it| it.durability == Durability::Memory) {
            true => Engine::in_memory(),
            false => {
                (self.builder_on_disk(name)?).mapped_tail(groups.iter().any(|it| it.mapped_tail))
            }
        };
        let idle = self.options.idle.unwrap_or_default();
        let builder = builder.flight_recorder(self.options.trace);
        let builder = builder.pin(self.options.pin);
        let mut builder = builder.shards(self.options.shards()).idle(idle);
        if let Some(cpus) = &self.options.cpus {
            builder = builder.cpus(cpus.iter().copied());
        }
        builder.open().map_err(LoadError::engine)
    }

    fn builder_on_disk(&mut self, name: &str) -> Result<Builder, LoadError> {
        let builder = Engine::builder(self.work()?.sub(name)?);
        Ok(match self.options.disk {
            None => builder,
            Some(DiskDriver::Auto) => builder.disk(Disk::Auto),
            Some(DiskDriver::Uring) => builder.disk(Disk::Uring),
            Some(DiskDriver::Pread) => builder.disk(Disk::Pread),
        })
    }

    /// Returns the host report's values by name.
    pub(crate) fn host(&self) -> BTreeMap<String, String> {
        let dir = self.work.as_ref().map(WorkDir::path);
        let report = pelton::diagnostics::host_report(dir, self.options.shards(), None);
        let facts = report.facts.iter();
        facts
            .map(|fact| (fact.name.to_owned(), fact.value.clone()))
            .collect()
    }
}

/// Creates one topic on each shard, with `name` as the prefix.
pub(crate) fn topics_on_all_shards(
    engine: &Engine,
    name: &str,
    durability: Durability,
) -> Result<Vec<Topic>, LoadError> {
    let mut found: Vec<Option<Topic>> = (0..engine.shards()).map(|_| None).collect();
    // Placement is by hash, so covering n shards takes about n ln n names.
    for i in 0.. {
        if found.iter().all(Option::is_some) {
            break;
        }
        let candidate = format!("{name}-{i}");
        let topic = engine.topic(&candidate).durability(durability).open();
        let topic = topic.map_err(LoadError::engine)?;
        match &mut found[topic.shard()] {
            slot @ None => *slot = Some(topic),
            Some(_) => engine.delete_topic(&candidate).map_err(LoadError::engine)?,
        }
    }
    Ok(found.into_iter().flatten().collect())
}

/// Collects engine statistics and CPU usage over an interval.
pub(crate) struct Meter<'e> {
    engine: &'e Engine,
    earlier: ShardMetrics,
    switches: u64,
}

impl<'e> Meter<'e> {
    /// Starts the interval.
    pub(crate) fn start(engine: &'e Engine) -> Result<Meter<'e>, LoadError> {
        Ok(Meter {
            engine,
            earlier: engine.metrics().map_err(LoadError::engine)?.merged(),
            switches: shard_switches(),
        })
    }

    /// Adds stage latencies, CPU usage and disk traffic to `part`, and returns the engine's
    /// statistics. `payload` has the bytes that were sent to and received from topics on disk.
    /// `stored` counts the messages that were received but published before the interval.
    pub(crate) fn read(
        self,
        part: &mut Part,
        payload: [u64; 2],
        stored: u64,
    ) -> Result<EngineMetrics, LoadError> {
        // The sum can decrease if another engine's shard threads have exited.
        let switches = shard_switches().saturating_sub(self.switches);
        let stats = self.engine.metrics().map_err(LoadError::engine)?;
        let measured = stats.merged().since(&self.earlier);
        let counters = &measured.counters;
        let messages = counters.get(Counter::MessagesIn) + stored;
        part.stages.merge(&measured.stages);
        part.cpu = Cpu {
            shard_busy_ns_per_message: (messages > 0)
                .then(|| counters.get(Counter::BusyNs) as f64 / messages as f64),
            voluntary_switches: Some(switches),
            wakeups: Some(counters.get(Counter::Wakes)),
            server_ns_per_message: None,
        };
        let per_byte =
            |counter, bytes: u64| (bytes > 0).then(|| counters.get(counter) as f64 / bytes as f64);
        part.disk = DiskTraffic {
            written_per_byte: per_byte(Counter::BytesWritten, payload[0]),
            read_per_byte: per_byte(Counter::BytesRead, payload[1]),
        };
        Ok(stats)
    }
}

/// Returns the voluntary context switches of all shard threads.
fn shard_switches() -> u64 {
    let of_shard = |task: fs::DirEntry| {
        let status = fs::read_to_string(task.path().join("status")).ok()?;
        let field = |name| {
            status
                .lines()
                .find_map(|it| it.strip_prefix(name))
                .map(str::trim)
        };
        field("Name:").filter(|name| name.starts_with(SHARD_THREAD))?;
        field("voluntary_ctxt_switches:")?.parse::<u64>().ok()
    };
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten();
    tasks.flatten().filter_map(of_shard).sum()
}

/// Shuts an engine down gracefully.
pub(crate) fn close(bench: &mut Bench<'_>, engine: &Engine) -> Result<(), LoadError> {
    if bench.stalled.load(Ordering::Relaxed) {
        // The report describes the stall, and an error here would take its place.
        bench.trace = engine
            .begin_trace()
            .wait_timeout(CLEAN_UP / 2)
            .and_then(Result::ok)
            .flatten();
        let _ = engine.shutdown(CLEAN_UP / 2);
        return Ok(());
    }
    bench.trace = engine.trace().map_err(LoadError::engine)?;
    bench.progress("stopping the engine");
    let report = engine.shutdown(SHUTDOWN_TIMEOUT);
    if report.stored {
        return Ok(());
    }
    Err(LoadError::engine(format!(
        "the engine did not shut down cleanly: {report:?}; please report this bug"
    )))
}
