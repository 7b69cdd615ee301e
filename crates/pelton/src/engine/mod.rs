//! The engine: open, topics, statistics, and an orderly end.

mod balance;
mod builder;
mod driver;
mod simulated;
mod stats;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pelton_shard::Runtime;

use crate::context::EngineContext;
use crate::error::{DeleteError, Failure, RateError, StatsError};
use crate::pending::{Call, Pending};
use crate::port::{Control, LogOptions, MoveTopic, Request, ShardHandle, reply};
use crate::shards::Shards;
use crate::topic::TopicBuilder;
use crate::wait::{WaitPolicy, default_waiting};
use crate::{
    Clock, DiskReport, DispatchRate, Durability, Explanation, HostReport, Idle, MoveError,
    MoveRecord, ShutdownReport,
};

pub use balance::Balance;
pub use builder::Builder;
pub use driver::Driver;
pub use simulated::Simulation;
pub use stats::EngineStats;

/// Whose rate limit it is, in errors.
const ENGINE: &str = "the engine";

/// An open engine. Usable from any thread by reference; handles made from it outlive it and then say
/// that they are closed.
///
/// Dropped, it shuts down in an orderly way and waits up to 5 s for it; on a thread that runs a shard
/// it starts that and does not wait.
pub struct Engine {
    runtime: Runtime,
    context: EngineContext,
}

impl Engine {
    /// An engine that keeps durable topics, and what is known of them, in `dir`.
    pub fn builder(dir: impl Into<PathBuf>) -> Builder {
        Builder::new(Some(dir.into()))
    }

    /// An engine without a directory: memory topics only, gone when it is closed.
    pub fn in_memory() -> Builder {
        Builder::new(None)
    }

    fn driven(
        (runtime, inner): (Runtime, pelton_shard::Driver),
        log: LogOptions,
        waiting: Option<Idle>,
    ) -> (Engine, Driver) {
        let engine = Engine::new(runtime, log, waiting);
        let driver = Driver::new(inner, &engine.context);
        (engine, driver)
    }

    fn new(runtime: Runtime, log: LogOptions, waiting: Option<Idle>) -> Engine {
        let idle = waiting.unwrap_or_else(|| default_waiting(runtime.shards()));
        let context = EngineContext {
            shards: Shards::new(runtime.owners(), WaitPolicy::for_new_engine(idle)),
            clock: runtime.clock(),
            dir: runtime.dir().unwrap_or(Path::new("")).into(),
            log: log.into(),
        };
        Engine { runtime, context }
    }

    /// Makes or opens a topic. Its name has 1 to 512 bytes, no control characters, and no blanks at
    /// its ends; names of Pulsar are fine.
    pub fn topic(&self, name: impl Into<String>) -> TopicBuilder {
        let name = name.into();
        let durability = if self.runtime.durable() {
            Durability::Synced
        } else {
            Durability::Memory
        };
        TopicBuilder::new(name, durability, self.context.clone())
    }

    /// Deletes a topic with its subscriptions and entries, and blocks until that is durable. It must
    /// have neither producers nor consumers.
    ///
    /// # Errors
    /// [`DeleteError`]; nothing was changed.
    pub fn delete_topic(&self, name: &str) -> Result<(), DeleteError> {
        let would_block = DeleteError::new("topic", name.to_owned(), Failure::WouldBlock);
        self.begin_delete_topic(name).wait_or(would_block)
    }

    /// As [`Engine::delete_topic`], to be waited for, awaited or driven.
    pub fn begin_delete_topic(&self, name: &str) -> Pending<Result<(), DeleteError>> {
        let (shard, name) = (self.owner(name), name.to_owned());
        let request = Request::DeleteTopic { name: name.clone() };
        let to_error = |failure| DeleteError::new("topic", name, failure);
        self.context.shards.command(shard, request, to_error)
    }

    /// Limits how fast all subscriptions of the engine together are given messages, from now on, and
    /// blocks until that is durable: see [`Builder::dispatch_rate`]. Debt stays, and a higher rate
    /// brings no burst.
    ///
    /// # Errors
    /// [`RateError`]; nothing was changed.
    pub fn set_dispatch_rate(&self, rate: DispatchRate) -> Result<(), RateError> {
        let of = ENGINE.to_owned();
        let pending = self.begin_set_dispatch_rate(rate);
        pending.wait_or(RateError::WouldBlock { of })
    }

    /// As [`Engine::set_dispatch_rate`], to be waited for, awaited or driven.
    pub fn begin_set_dispatch_rate(&self, rate: DispatchRate) -> Pending<Result<(), RateError>> {
        let request = Request::SetDispatchRate { rate };
        let to_error = |failure| RateError::new(ENGINE.to_owned(), failure);
        // Shard 0 distributes the limit to the others.
        let shard = self.runtime.handle(0);
        self.context.shards.command(shard, request, to_error)
    }

    /// Statistics of all shards. Blocks until they have answered.
    ///
    /// # Errors
    /// [`StatsError`].
    pub fn stats(&self) -> Result<EngineStats, StatsError> {
        self.begin_stats().wait_or(StatsError::WouldBlock)
    }

    /// As [`Engine::stats`], to be waited for, awaited or driven.
    pub fn begin_stats(&self) -> Pending<Result<EngineStats, StatsError>> {
        stats::begin(self.wait_policy(), self.runtime.handles())
    }

    /// Returns the health and failure counts of each shard, by index. Never blocks.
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

    /// Why subscriptions and consumers get nothing now: each one that is not moving, with the reasons
    /// and since when. Blocks until all shards have answered. Asking changes nothing, and the path of
    /// a message pays nothing for it.
    ///
    /// # Errors
    /// [`StatsError`].
    pub fn explain(&self) -> Result<Vec<Explanation>, StatsError> {
        self.begin_explain().wait_or(StatsError::WouldBlock)
    }

    /// As [`Engine::explain`], to be waited for, awaited or driven.
    pub fn begin_explain(&self) -> Pending<Result<Vec<Explanation>, StatsError>> {
        stats::begin_explain(
            self.wait_policy(),
            self.runtime.handles(),
            self.runtime.router(),
        )
    }

    /// Which topics should live on another shard, and why.
    #[must_use]
    pub fn balance(&self) -> Balance<'_> {
        Balance::new(self)
    }

    /// What this machine has and lacks for the engine, with the remedy for each thing that is missing.
    /// Measures nothing; [`crate::host_report`] can.
    #[must_use]
    pub fn io_report(&self) -> HostReport {
        crate::host_report(self.runtime.dir(), self.runtime.shards(), None)
    }

    /// What the disk runs on, and why; `None` in memory.
    #[must_use]
    pub fn disk_report(&self) -> Option<&DiskReport> {
        self.runtime.disk_report()
    }

    /// What was decided when it was opened, one line each: spinning, pinning. What each shard recovered,
    /// and what went wrong since, damaged entries among it, is in the notes of [`Engine::stats`].
    #[must_use]
    pub fn notes(&self) -> &[String] {
        self.runtime.notes()
    }

    /// A handle on the clock of every `_ns` in this engine, for the thread that asks.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.runtime.clock()
    }

    /// How many shards it has.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.runtime.shards()
    }

    /// Its directory; `None` in memory.
    #[must_use]
    pub fn dir(&self) -> Option<&Path> {
        self.runtime.dir()
    }

    /// Whether every shard has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.runtime.is_stopped()
    }

    /// Stops the engine: publishes that are queued are taken and made durable, receipts are given,
    /// acks are made durable, handles are told. Returns when that is done, at the latest after `wait`
    /// and up to 2 s for the disk; the report says what was not.
    ///
    /// Calling it again, or on another thread at once, waits for the same stop. On a thread that runs
    /// a shard it starts the stop and does not wait.
    pub fn shutdown(&self, wait: Duration) -> ShutdownReport {
        self.runtime.shutdown(wait, false)
    }

    /// Stops at once: what is queued is refused, what is not yet durable has receipts that say
    /// `Unknown`. What was receipted is kept, as it is after a crash.
    pub fn abort(&self) -> ShutdownReport {
        self.runtime.shutdown(Duration::ZERO, true)
    }

    /// Takes a topic to another shard while it is in use, and blocks until that is over: publishes,
    /// deliveries and acks go on in their order, nothing is lost or comes twice, and the handles go on
    /// working. `reason` is for the record.
    ///
    /// # Errors
    /// [`MoveError`]; the topic is where it was.
    pub fn move_topic(
        &self,
        name: &str,
        to_shard: u32,
        reason: &str,
    ) -> Result<MoveRecord, MoveError> {
        let topic = name.to_owned();
        self.begin_move_topic(name, to_shard, reason)
            .wait_or(MoveError::WouldBlock { topic })
    }

    /// As [`Engine::move_topic`], to be waited for, awaited or driven.
    pub fn begin_move_topic(
        &self,
        name: &str,
        to_shard: u32,
        reason: &str,
    ) -> Pending<Result<MoveRecord, MoveError>> {
        let topic = name.to_owned();
        let (to, from) = reply();
        let request = Control::Move(MoveTopic {
            topic: topic.clone(),
            to: to_shard,
            reason: reason.to_owned(),
            reply: to,
        });
        let mut call = Call::new(self.owner(name).clone(), request, from);
        Pending::new(self.wait_policy(), move |waker| {
            let answer = call.poll(waker)?;
            let closed = |_| {
                let topic = topic.clone();
                Err(MoveError::EngineClosed { topic })
            };
            Some(answer.unwrap_or_else(closed))
        })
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
