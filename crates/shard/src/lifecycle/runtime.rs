//! A running engine and its shutdown.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, ThreadId};
use std::time::Duration;

use crossbeam_utils::atomic::AtomicCell;
use pelton_sys::fork::Process;
use pelton_sys::{AnchoredPath, Clock, DiskReport, Flag, Kv, SetOnDrop, ThreadPolicy, nanos};

use crate::backup::Backups;
use crate::event_loop::shutdown::ShardReport;
use crate::lifecycle::start::{Attachment, Resources};
use crate::placement::balancer::Balancer;
use crate::placement::routes::{Owners, Router, Routes};
use crate::port::{ShardHandle, Shared, on_shard_thread};

/// Time beyond the deadline for a shard to shut its disk down and close its handles.
const EXIT_GRACE: Duration = Duration::from_secs(2);
/// How long a shutdown waits for queued log messages.
const LOG_GRACE: Duration = Duration::from_millis(200);
/// The shutdown deadline of a dropped engine.
pub const DROP_DEADLINE: Duration = Duration::from_secs(5);

/// The shards of an open engine. Dropping it calls [`Runtime::shutdown`] with a 5 s deadline.
#[derive(Debug)]
pub struct Runtime {
    handles: Vec<ShardHandle>,
    routes: Arc<Routes>,
    clock: Clock,
    info: EngineInfo,
    exits: Vec<ExitWatch>,
    executor: Executor,
    resources: TakeOnce<Arc<Resources>>,
    first_report: OnceLock<ShutdownReport>,
    /// Started on first use.
    balancer: OnceLock<Balancer>,
    backups: Backups,
    process: Process,
}

/// Facts fixed when the engine is opened.
#[derive(Debug)]
pub(super) struct EngineInfo {
    pub(super) dir: Option<PathBuf>,
    pub(super) durable: bool,
    pub(super) disk: Option<DiskReport>,
    pub(super) cpus: Vec<usize>,
    pub(super) helpers: ThreadPolicy,
    pub(super) notes: Vec<String>,
}

/// The threads that run the shards.
#[derive(Debug)]
pub(crate) struct Executor {
    threads: TakeOnce<Vec<JoinHandle<()>>>,
    /// The thread that owns the driver, if there is one.
    driven_by: Option<ThreadId>,
}

impl Executor {
    pub(super) fn threads(threads: Vec<JoinHandle<()>>) -> Executor {
        Executor {
            threads: TakeOnce::new(threads),
            driven_by: None,
        }
    }

    pub(crate) fn current_thread() -> Executor {
        Executor {
            threads: TakeOnce::new(Vec::new()),
            driven_by: Some(std::thread::current().id()),
        }
    }
}

/// Held while a shard runs. Dropping it without [`ExitGuard::exit`] reports a panic.
#[derive(Debug)]
pub(super) struct ExitGuard {
    /// Dropped in this order, so that the directory is unlocked before the exit is observed.
    running: Option<(Arc<Resources>, SetOnDrop)>,
    report: Arc<OnceLock<ShardReport>>,
}

/// Observes the exit of a shard.
#[derive(Debug)]
pub(crate) struct ExitWatch {
    /// Set when the shard has exited.
    exited: Arc<Flag>,
    /// Set before that, unless the shard panicked.
    report: Arc<OnceLock<ShardReport>>,
}

impl ExitGuard {
    pub(super) fn new(resources: Arc<Resources>) -> (ExitGuard, ExitWatch) {
        let exited = Arc::new(Flag::default());
        let report = Arc::new(OnceLock::new());
        let guard = ExitGuard {
            running: Some((resources, SetOnDrop(Arc::clone(&exited)))),
            report: Arc::clone(&report),
        };
        (guard, ExitWatch { exited, report })
    }

    pub(super) fn resources(&self) -> &Resources {
        &self.running.as_ref().expect("the shard has not exited").0
    }

    pub(super) fn exit(&mut self, report: ShardReport) {
        let _ = self.report.set(report);
        self.running = None;
    }

    pub(super) fn leak(&mut self) {
        std::mem::forget(self.running.take());
    }

    pub(super) fn report(&self) -> Option<&ShardReport> {
        self.report.get()
    }
}

/// The result of shutting down an engine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The reports of the shards that exited normally, in order.
    pub shards: Vec<ShardReport>,
    /// Whether nothing was lost: all is [`stored`](ShutdownReport::stored), no memory topic had
    /// [a backlog](ShardReport::discarded_messages), and no send has [failed unseen](ShardReport::unseen_failures).
    pub clean: bool,
    /// Whether every entry that was queued when the shutdown began is as durable as promised, on all
    /// shards. A send that races with the shutdown may still be refused, as its receipt shows.
    /// False if files of the data directory were deleted or replaced while the engine was running.
    pub stored: bool,
    /// Shards whose thread panicked.
    pub panicked: Vec<u32>,
    /// Shards that did not exit in time, e.g. because a handler is blocking. The directory stays
    /// locked until they do.
    pub running: Vec<u32>,
    /// False if called on a shard's thread, which cannot wait. The shutdown continues regardless.
    pub waited: bool,
    /// Duration of the call, in nanoseconds.
    pub took_ns: u64,
}

/// Formats a one-line summary.
impl fmt::Display for ShutdownReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.took_ns as f64 / 1e6;
        if !self.waited {
            return write!(
                f,
                "shutdown started in {ms:.1} ms without waiting: this thread runs a shard"
            );
        }
        let clean = if self.clean { "clean" } else { "NOT clean" };
        let total = |of: fn(&ShardReport) -> u64| self.shards.iter().map(of).sum::<u64>();
        write!(
            f,
            "{clean} shutdown of {} shard(s) in {ms:.1} ms: {} entries drained",
            self.shards.len() + self.panicked.len() + self.running.len(),
            total(|shard| shard.drained_entries)
        )?;
        let incomplete = [
            (
                total(|shard| shard.discarded_messages),
                "messages of memory topics discarded",
            ),
            (total(|shard| shard.unseen_failures), "sends failed unseen"),
            (total(|shard| shard.refused_entries), "entries refused"),
            (
                total(|shard| shard.unknown_entries),
                "entries of unknown outcome",
            ),
            (
                total(|shard| shard.returned_control),
                "requests not answered",
            ),
            (total(|shard| shard.returned_data), "acks or nacks dropped"),
            (
                total(|shard| shard.leaked_operations as u64),
                "disk operations that did not complete",
            ),
        ];
        for (count, label) in incomplete.into_iter().filter(|&(count, _)| count > 0) {
            write!(f, ", {count} {label}")?;
        }
        for shard in &self.panicked {
            write!(f, ", shard {shard} panicked")?;
        }
        for shard in &self.running {
            write!(f, ", shard {shard} is still running")?;
        }
        Ok(())
    }
}

impl Runtime {
    pub(super) fn new(
        shards: Vec<Arc<Shared>>,
        routes: Arc<Routes>,
        clock: Clock,
        info: EngineInfo,
        resources: Arc<Resources>,
        exits: Vec<ExitWatch>,
        executor: Executor,
    ) -> Runtime {
        let handle = |shared| ShardHandle {
            shared,
            clock: clock.clone(),
        };
        let handles = Vec::from_iter(shards.into_iter().map(handle));
        Runtime {
            backups: Backups::new(&handles, resources.metadata(), clock.clone(), info.helpers),
            handles,
            routes,
            clock,
            info,
            exits,
            executor,
            resources: TakeOnce::new(resources),
            first_report: OnceLock::new(),
            balancer: OnceLock::new(),
            process: Process::default(),
        }
    }

    /// Keeps `value` until the shutdown, and drops it just before the directory is unlocked.
    ///
    /// # Panics
    /// If it is called twice.
    pub fn attach(&mut self, value: impl Attachment + 'static) {
        if let Some(resources) = self.resources.take() {
            resources.attach(Box::new(value));
            self.resources = TakeOnce::new(resources);
        }
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.handles.len()
    }

    /// Returns the handle of one shard.
    ///
    /// # Panics
    /// If there is no such shard.
    #[must_use]
    pub fn handle(&self, shard: u32) -> &ShardHandle {
        &self.handles[shard as usize]
    }

    /// Returns all shard handles, by index.
    #[must_use]
    pub fn handles(&self) -> &[ShardHandle] {
        &self.handles
    }

    /// Returns the shard that owns a topic, or would own it if it were created now.
    #[must_use]
    pub fn shard_of(&self, topic: &str) -> u32 {
        self.routes.shard_of(topic)
    }

    /// Returns a router for use on any thread.
    #[must_use]
    pub fn router(&self) -> Router {
        Router::new(Arc::clone(&self.routes))
    }

    /// Returns the shard handles together with the routing table.
    #[must_use]
    pub fn owners(&self) -> Owners {
        Owners::new(self.handles.as_slice().into(), Arc::clone(&self.routes))
    }

    /// Returns the policy for threads that work for this engine.
    #[must_use]
    pub fn helpers(&self) -> ThreadPolicy {
        self.info.helpers
    }

    /// Returns the balancer, starting its thread on the first call.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub fn balancer(&self) -> io::Result<Balancer> {
        if let Some(balancer) = self.balancer.get() {
            return Ok(balancer.clone());
        }
        // If two callers race, the losing thread exits when its handle is dropped.
        let start = || Balancer::start(self.handles.clone(), self.clock());
        let balancer = self.helpers().scope(start)?;
        Ok(self.balancer.get_or_init(|| balancer).clone())
    }

    /// Returns a handle that starts backups.
    #[must_use]
    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    /// Returns the metadata store, unless the engine has no directory or is closed.
    #[must_use]
    pub fn metadata(&self) -> Option<Kv> {
        self.backups.metadata()
    }

    /// Returns a handle to the engine's clock.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.clock.clone()
    }

    /// Returns true if the engine has a directory or a simulated disk.
    #[must_use]
    pub fn durable(&self) -> bool {
        self.info.durable
    }

    /// Returns the open data directory, unless the engine has none or is closed.
    #[must_use]
    pub fn data_dir(&self) -> Option<AnchoredPath> {
        Some(self.metadata()?.path().parent())
    }

    /// Makes the loss of another store in the data directory a loss of the engine's files, for as
    /// long as that store is open.
    pub fn watch_store(&self, store: &Arc<Kv>) {
        let watches = self.handles.iter().flat_map(|it| it.shared.monitor.files());
        watches.for_each(|watch| watch.add_store(store));
    }

    /// Returns the path that the data directory was opened with. It may have been renamed since, so
    /// files are accessed through [`Runtime::data_dir`].
    #[must_use]
    pub fn dir(&self) -> Option<&Path> {
        self.info.dir.as_deref()
    }

    /// Returns the disk driver and why it was chosen; `None` for an in-memory engine.
    #[must_use]
    pub fn disk_report(&self) -> Option<&DiskReport> {
        self.info.disk.as_ref()
    }

    /// Returns the CPU reserved for each shard, or none if they are not pinned.
    #[must_use]
    pub fn cpus(&self) -> &[usize] {
        &self.info.cpus
    }

    /// Returns the decisions made at startup, one line each.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.info.notes
    }

    /// Returns true if every shard has exited.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.handles.iter().all(ShardHandle::is_closed)
    }

    /// Starts a shutdown without waiting for it.
    pub fn start_shutdown(&self, wait: Duration, abort: bool) {
        let deadline_ns = self.clock.now_ns().saturating_add(nanos(wait));
        for handle in &self.handles {
            handle.shared.stop(deadline_ns, abort);
        }
    }

    /// Stores the queued publishes, completes their receipts and closes everything. With `abort`,
    /// queued publishes are refused instead. Returns within `wait`, plus up to 2 s for the disk.
    ///
    /// A second call waits for the same shutdown and returns the same report. It can shorten the
    /// deadline or escalate to an abort, but not the reverse. In a handler, or on the thread that
    /// drives the engine, this only starts the shutdown. In a forked child it does nothing.
    pub fn shutdown(&self, wait: Duration, abort: bool) -> ShutdownReport {
        if !self.process.is_current() {
            return ShutdownReport {
                running: self.handles.iter().map(ShardHandle::index).collect(),
                waited: true,
                ..Default::default()
            };
        }
        let started_ns = self.clock.now_ns();
        self.start_shutdown(wait, abort);
        // The last shard to exit now unlocks the directory.
        drop(self.resources.take());
        let is_this_thread = |id| id == std::thread::current().id();
        if on_shard_thread() || self.executor.driven_by.is_some_and(is_this_thread) {
            return ShutdownReport {
                took_ns: self.clock.now_ns() - started_ns,
                ..Default::default()
            };
        }
        let mut report = ShutdownReport {
            waited: true,
            ..ShutdownReport::default()
        };
        let until_ns = started_ns
            .saturating_add(nanos(wait))
            .saturating_add(nanos(EXIT_GRACE));
        for (index, exit) in (0..).zip(&self.exits) {
            let left_ns = until_ns.saturating_sub(self.clock.now_ns());
            let exited = exit.exited.wait(Some(Duration::from_nanos(left_ns)));
            match (exited, exit.report.get()) {
                (false, _) => report.running.push(index),
                (_, Some(shard)) => report.shards.push(shard.clone()),
                (_, None) => report.panicked.push(index),
            }
        }
        if self.durable() {
            // The shards that open the directory next are other threads.
            pelton_sys::release_free_memory();
        }
        let have_exited = report.running.is_empty() && report.panicked.is_empty();
        report.stored = have_exited && report.shards.iter().all(|it| it.stored);
        report.clean = have_exited && report.shards.iter().all(|it| it.clean);
        report.took_ns = self.clock.now_ns() - started_ns;
        if !report.clean && !abort {
            pelton_sys::log!(ERROR, "unclean_shutdown", "{report}");
        }
        // The process may exit next.
        pelton_sys::logging::flush(LOG_GRACE);
        if !report.running.is_empty() {
            return report; // Joining would block; a later call may succeed.
        }
        for thread in self.executor.threads.take().unwrap_or_default() {
            // The thread is about to exit, and a panic is already in the report.
            let _ = thread.join();
        }
        self.first_report.get_or_init(|| report).clone()
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if self.first_report.get().is_none() {
            self.shutdown(DROP_DEADLINE, false);
        }
    }
}

/// A value that any thread can take, once.
struct TakeOnce<T>(AtomicCell<Option<Box<T>>>);

impl<T> TakeOnce<T> {
    fn new(value: T) -> TakeOnce<T> {
        TakeOnce(AtomicCell::new(Some(Box::new(value))))
    }

    fn take(&self) -> Option<T> {
        self.0.take().map(|it| *it)
    }
}

impl<T> std::fmt::Debug for TakeOnce<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TakeOnce")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shutdown_report_displays_as_one_line() {
        let shard = ShardReport {
            clean: true,
            drained_entries: 7,
            ..ShardReport::default()
        };
        let clean = ShutdownReport {
            shards: vec![shard.clone()],
            clean: true,
            waited: true,
            took_ns: 1_250_000,
            ..ShutdownReport::default()
        };
        assert_eq!(
            clean.to_string(),
            "clean shutdown of 1 shard(s) in 1.2 ms: 7 entries drained"
        );
        let not_clean = ShutdownReport {
            shards: vec![ShardReport {
                unknown_entries: 3,
                leaked_operations: 1,
                ..shard
            }],
            clean: false,
            running: vec![1],
            ..clean.clone()
        };
        assert_eq!(
            not_clean.to_string(),
            "NOT clean shutdown of 2 shard(s) in 1.2 ms: 7 entries drained, 3 entries of unknown \
             outcome, 1 disk operations that did not complete, shard 1 is still running"
        );
        let not_waited = ShutdownReport {
            took_ns: 10_000,
            ..ShutdownReport::default()
        };
        assert_eq!(
            not_waited.to_string(),
            "shutdown started in 0.0 ms without waiting: this thread runs a shard"
        );
    }
}
