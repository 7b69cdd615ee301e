//! Opening, monitoring and shutting down an engine.

mod backup;
mod balance;
mod builder;
mod control;
mod deletion;
mod driver;
mod fallbacks;
mod listing;
mod memory;
mod metrics;
#[cfg(feature = "cluster")]
mod replicated;
mod shutdown;
mod simulated;
mod stats;
mod trace;
#[cfg(test)]
mod upgrade_tests;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pelton_shard::Runtime;
use pelton_shard::broker::update;
use pelton_shard::port::MoveError;

use crate::atomic::AtomicWriterBuilder;
use crate::context::EngineContext;
use crate::error::{Action, Error, ErrorKind};
use crate::link::Link;
use crate::ownership::Ownership;
use crate::pending::{Pending, poll_reply};
use crate::port::{Control, LogOptions, MoveTopic, Request, ShardHandle, ShardOp, reply};
use crate::shards::Shards;
use crate::topic::TopicBuilder;
use crate::unsynced::Listing;
use crate::wait::{WaitPolicy, default_waiting};
use crate::{
    Clock, DiskReport, DispatchRate, Durability, Explanation, Idle, MoveRecord, ShutdownReport,
    StorageStats,
};

pub use balance::Balance;
pub use builder::Builder;
pub use control::ControlSocket;
pub use driver::Driver;
pub use metrics::{EngineMetrics, PROMETHEUS_CONTENT_TYPE};
pub use simulated::Simulation;

/// The subject of an error about the engine-wide limit.
const ENGINE: &str = "the engine";

/// A running engine: a set of shards and the topics they own.
///
/// Clones are cheap handles of the same engine, and [`shutdown`](Engine::shutdown) on any of them stops
/// it for all. Dropping the last clone calls that with a timeout of 5 seconds, so call it yourself if a
/// thread, task or handler may still hold one when the program ends.
///
/// Topics, producers and consumers do not keep the engine running; they return errors once it has shut
/// down.
///
/// # Examples
/// ```
/// use std::time::Duration;
/// # let dir = tempfile::tempdir()?;
///
/// let engine = pelton::Engine::builder(dir.path()).segment_bytes(1 << 20).open()?;
/// let topic = engine.topic("orders").open()?;
/// assert_eq!(topic.durability(), pelton::Durability::Synced);
///
/// let report = engine.shutdown(Duration::from_secs(30));
/// assert!(report.clean);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Engine {
    runtime: Arc<Runtime>,
    context: EngineContext,
    /// Only clones share this, so it also tells which of them is dropped last. A drop takes it.
    listing: Option<Arc<Listing>>,
}

impl Engine {
    /// Returns a builder for an engine that stores its topics in `dir`.
    ///
    /// Missing parents of the directory are created and synced. Relative paths, also those of
    /// backups, traces, keys and password files, are resolved by the call that opens or starts
    /// something with them, so a program may change its working directory later. Errors and log
    /// lines name files by the path that the engine was opened with.
    ///
    /// # Examples
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// let engine = pelton::Engine::builder(dir.path()).open()?;
    /// engine.topic("orders").open()?;
    /// drop(engine);
    ///
    /// let engine = pelton::Engine::builder(dir.path()).open()?;
    /// assert_eq!(engine.topics()?[0].name, "orders");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn builder(dir: impl Into<PathBuf>) -> Builder {
        Builder::new(Some(dir.into()))
    }

    /// Returns a builder for an engine without a data directory. Its topics are lost when it stops.
    ///
    /// # Examples
    /// ```
    /// let engine = pelton::Engine::in_memory().open()?;
    /// assert_eq!(engine.topic("orders").open()?.durability(), pelton::Durability::Memory);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn in_memory() -> Builder {
        Builder::new(None)
    }

    fn driven(
        (runtime, inner): (Runtime, pelton_shard::Driver),
        log: LogOptions,
        waiting: Option<Idle>,
    ) -> (Engine, Driver) {
        let engine = Engine::new(runtime, log, waiting, Ownership::default());
        let driver = Driver::new(inner, &engine.context);
        (engine, driver)
    }

    fn new(
        runtime: Runtime,
        mut log: LogOptions,
        waiting: Option<Idle>,
        ownership: Ownership,
    ) -> Engine {
        log.memory_backlog_bytes = runtime.handle(0).memory().budget().backlog_bytes;
        let cpus = pelton_shard::parallelism();
        crate::crowd::set_cpus(cpus);
        let idle = waiting.unwrap_or_else(|| default_waiting(runtime.shards(), cpus));
        let context = EngineContext {
            shards: Shards::new(
                runtime.owners(),
                WaitPolicy::for_new_engine(idle),
                ownership,
            ),
            router: runtime.router(),
            clock: runtime.clock(),
            dir: runtime.dir().unwrap_or(Path::new("")).into(),
            log: log.into(),
            link: Link::default(),
        };
        let runtime = Arc::new(runtime);
        Engine {
            runtime,
            listing: Some(Arc::new(Listing::new(&context.shards))),
            context,
        }
    }

    /// Returns a builder that opens the topic `name`, creating it if necessary.
    ///
    /// A name has 1 to 512 bytes, with no control characters and no leading or trailing whitespace.
    ///
    /// As in Pulsar, `orders`, `public/default/orders` and `persistent://public/default/orders`
    /// name the same topic. Statistics and explanations use the spelling that created it. If
    /// version 0.1.0 stored several of them, each remains a topic of its own.
    ///
    /// # Examples
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// # let engine = pelton::Engine::builder(dir.path()).open()?;
    /// use pelton::Durability;
    ///
    /// let events = engine.topic("events").durability(Durability::Written).open()?;
    /// assert_eq!((events.name(), events.durability()), ("events", Durability::Written));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn topic(&self, name: impl Into<String>) -> TopicBuilder {
        let name = name.into();
        let durability = if self.runtime.durable() {
            Durability::Synced
        } else {
            Durability::Memory
        };
        TopicBuilder::new(name, durability, self.context.clone())
    }

    /// Returns a builder for an [`AtomicWriter`](crate::AtomicWriter), which stores several sends and acks
    /// together or not at all.
    pub fn atomic_writer(&self) -> AtomicWriterBuilder {
        AtomicWriterBuilder::new(self.context.clone())
    }

    /// Changes the engine-wide [dispatch rate limit](Builder::dispatch_rate). Blocks until the
    /// change is durable.
    ///
    /// Existing token debt carries over, and raising the rate does not cause a burst.
    ///
    /// # Errors
    /// Fails if the rate is 0 or relative, or the change cannot be stored.
    pub fn set_dispatch_rate(&self, rate: DispatchRate) -> Result<(), Error> {
        let of = ENGINE.to_owned();
        self.wait_policy()
            .call(Action::SetRate(of), || self.begin_set_dispatch_rate(rate))
    }

    /// The non-blocking form of [`Engine::set_dispatch_rate`].
    pub fn begin_set_dispatch_rate(&self, rate: DispatchRate) -> Pending<Result<(), Error>> {
        if let Err(why) = crate::ignored::check_engine_rate(&rate) {
            let of = ENGINE.to_owned();
            return Pending::ready(Err(Action::SetRate(of).error(ErrorKind::Invalid, why)));
        }
        let request = Request::Shard(ShardOp::SetDispatchRate(rate));
        let to_error = |failure| Action::SetRate(ENGINE.to_owned()).failed(failure);
        // Shard 0 distributes the limit to the others.
        let shard = self.runtime.handle(0);
        self.context.shards.command(shard, request, to_error)
    }

    /// Returns the disk use and collection work of each shard, by index. Blocks until each has
    /// replied. The cost does not depend on the number of topics.
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    pub fn storage_stats(&self) -> Result<Vec<StorageStats>, Error> {
        self.wait_policy()
            .call(Action::ReadStats, || self.begin_storage_stats())
    }

    /// The non-blocking form of [`Engine::storage_stats`].
    pub fn begin_storage_stats(&self) -> Pending<Result<Vec<StorageStats>, Error>> {
        stats::begin_storage(self.wait_policy(), self.runtime.handles())
    }

    /// Returns the health and failure counts of each shard, by index. Never blocks.
    ///
    /// The call also starts a check for [lost files](crate::Unhealthy::FilesLost) on another thread.
    /// A later call reports its result.
    ///
    /// Failures are also logged through `tracing` with the target `pelton`. A separate thread calls
    /// the subscriber, so a slow one delays no shard.
    #[must_use]
    pub fn health(&self) -> Vec<crate::ShardHealth> {
        self.runtime
            .handles()
            .iter()
            .map(|shard| shard.health())
            .collect()
    }

    /// Explains why subscriptions and consumers are not receiving messages.
    ///
    /// Lists each one that is not making progress, with the reasons and their start times. Blocks
    /// until every shard has replied. Explanations are computed on demand and add no cost per
    /// message.
    ///
    /// For a keyed pool, it lists the 16 keys with the most waiting jobs.
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// topic.subscribe("billing").open()?.close()?;
    /// topic.sender().open()?.store("order 1")?;
    ///
    /// // The subscription has a backlog, but no consumer.
    /// let stalled = engine.explain()?;
    /// assert_eq!(stalled[0].subscription, "billing");
    /// println!("{:?}", stalled[0].reasons);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn explain(&self) -> Result<Vec<Explanation>, Error> {
        self.wait_policy()
            .call(Action::ReadStats, || self.begin_explain())
    }

    /// The non-blocking form of [`Engine::explain`].
    pub fn begin_explain(&self) -> Pending<Result<Vec<Explanation>, Error>> {
        stats::begin_explain(
            self.wait_policy(),
            self.runtime.handles(),
            self.runtime.router(),
        )
    }

    /// Returns a handle to the load balancer.
    #[must_use]
    pub fn balance(&self) -> Balance<'_> {
        Balance::new(self)
    }

    /// Returns the disk driver that was chosen at the open and the reason, or `None` for an in-memory
    /// engine. [`Engine::health`] reports a later fallback from io_uring.
    #[must_use]
    pub fn disk_report(&self) -> Option<&DiskReport> {
        self.runtime.disk_report()
    }

    /// Returns the startup decisions about spinning and CPU pinning, one per line.
    ///
    /// Recovery results and later problems are in [`EngineMetrics::notes`].
    #[must_use]
    pub fn notes(&self) -> &[String] {
        self.runtime.notes()
    }

    /// Returns the clock that all `_ns` timestamps of this engine refer to. Use one clone per
    /// thread.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.runtime.clock()
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.runtime.shards()
    }

    /// Returns the CPU that was reserved for each shard, or nothing if they are not pinned.
    #[must_use]
    pub fn cpus(&self) -> &[usize] {
        self.runtime.cpus()
    }

    /// Returns the data directory as an absolute path, or `None` for an in-memory engine.
    #[must_use]
    pub fn dir(&self) -> Option<&Path> {
        self.runtime.dir()
    }

    /// Returns `true` if every shard has stopped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.runtime.is_stopped()
    }

    /// Shuts the engine down gracefully.
    ///
    /// Queued entries and acks are made durable, receipts are completed, and handles are closed.
    /// Blocks for at most `wait`, plus up to 2 seconds for disk I/O in flight. The report is not
    /// [clean](ShutdownReport::clean) if work is unfinished, a memory topic has a backlog, or a send has
    /// failed unseen.
    ///
    /// Repeated or concurrent calls wait for the same shutdown. On a thread that runs a shard, this
    /// starts the shutdown and returns immediately.
    ///
    /// Dead letters that are not stored yet get half of `wait`, and at most 10 seconds. The rest
    /// are stored after the restart, once a consumer has reached them. Pools start no further job.
    /// Other consumers can still receive what they have prefetched, but their acks are not stored.
    ///
    /// # Examples
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// # let engine = pelton::Engine::builder(dir.path()).open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// # let mut producer = topic.producer().open()?;
    /// use std::time::Duration;
    ///
    /// let receipt = producer.send("order 1")?;
    /// let report = engine.shutdown(Duration::from_secs(60));
    ///
    /// assert!(report.clean);
    /// assert!(receipt.wait().is_ok());
    /// assert!(producer.send("order 2").is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn shutdown(&self, wait: Duration) -> ShutdownReport {
        self.runtime.shutdown(wait, false)
    }

    /// Stops the engine immediately.
    ///
    /// Queued entries are refused, and entries that are not yet durable fail with
    /// [`ReceiptError::Unknown`](crate::ReceiptError::Unknown). As after a crash, entries with a
    /// receipt are kept.
    pub fn abort(&self) -> ShutdownReport {
        self.runtime.shutdown(Duration::ZERO, true)
    }

    /// Migrates a live topic to another shard. Blocks until the migration is complete.
    ///
    /// Producers and consumers keep working, and no message is lost, duplicated or reordered.
    /// `reason` is copied to the returned record. If the topic is on that shard already, nothing
    /// happens, and the record's `from` equals its `to`.
    ///
    /// A durable topic's sends wait for the end of its copy, once that has caught up with them or
    /// has stopped gaining on them. The move fails if copying the rest then takes over 2 s. It
    /// fails without holding them if the rest would take over 1 s, and keeps growing. It also
    /// fails, with an error that names the cause, if:
    ///
    /// - the topic has a reserve, an atomic writer or a `WaitForExclusive` producer that waits;
    /// - it is not durable, and the target shard has no memory left for its backlog;
    /// - its log has failed, or dead letters from it or for it cannot be stored;
    /// - a seek by time is still scanning it, or the target shard has not replied, after 2 s.
    ///
    /// A durable topic's packs are hard-linked into the target's directory, and only its entries in
    /// the log are copied. Across file systems the packs are copied too.
    ///
    /// # Errors
    /// Fails if the topic or shard does not exist, or the topic cannot move now. It then stays on
    /// its current shard.
    pub fn move_topic(&self, name: &str, to_shard: u32, reason: &str) -> Result<MoveRecord, Error> {
        let topic = name.to_owned();
        self.wait_policy().call(Action::Move(topic), || {
            self.begin_move_topic(name, to_shard, reason)
        })
    }

    /// The non-blocking form of [`Engine::move_topic`].
    pub fn begin_move_topic(
        &self,
        name: &str,
        to_shard: u32,
        reason: &str,
    ) -> Pending<Result<MoveRecord, Error>> {
        let (topic, reason) = (name.to_owned(), reason.to_owned());
        let (to, from) = reply();
        let request = Control::Move(MoveTopic {
            topic: topic.clone(),
            to: to_shard,
            reason: reason.clone(),
            reply: to,
        });
        self.owner(name).send_control(request);
        let wait = self.wait_policy();
        Pending::new(wait, move |waker| {
            let result = poll_reply(&from, waker)?;
            let closed = |_| {
                let topic = topic.clone();
                match wait.is_forked() {
                    true => Err(MoveError::Forked { topic }),
                    false => Err(MoveError::EngineClosed { topic }),
                }
            };
            Some(match result.unwrap_or_else(closed) {
                Err(MoveError::AlreadyThere { topic, to }) => Ok(update!(MoveRecord {
                    topic,
                    from: to,
                    to,
                    reason: reason.clone(),
                    ..MoveRecord::default()
                })),
                result => result.map_err(Error::of_move),
            })
        })
    }

    #[cfg(feature = "server")]
    pub(crate) fn parts(&self) -> (&Runtime, &EngineContext) {
        (&self.runtime, &self.context)
    }

    fn wait_policy(&self) -> WaitPolicy {
        self.context.shards.wait_policy()
    }

    fn owner(&self, topic: &str) -> &ShardHandle {
        self.context.shards.owner_of(topic)
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine")
            .field("dir", &self.dir())
            .field("shards", &self.shards())
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}
