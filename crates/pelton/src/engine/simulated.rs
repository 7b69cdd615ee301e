//! Deterministic simulation for testing applications.

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use pelton_shard::{Fault, World, nanos};

use super::{Driver, Engine};
use crate::OpenError;

/// Small, so that even short runs roll segments.
const SEGMENT_BYTES: u64 = 1 << 20;

/// A simulated clock and disk on which a real engine runs deterministically. Created by
/// [`Engine::simulated`].
///
/// Whenever the engine is idle, the clock jumps to the next event. The disk adds latency, completes
/// operations out of order and injects transient read errors. [`Simulation::fault`] injects other
/// failures.
///
/// The same seed and calls reproduce a run exactly, provided that no other thread is involved and
/// your own random choices come from [`Simulation::below`].
///
/// The disk outlives the engine, so reopening after [`kill`](Simulation::kill) or
/// [`cut_power`](Simulation::cut_power) exercises crash recovery.
///
/// # Examples
/// ```
/// let simulation = pelton::Engine::simulated(42);
/// let (engine, mut driver) = simulation.open()?;
/// let topic = driver.run_until(engine.topic("orders").begin())?;
/// driver.run_until(topic.subscribe("billing").begin())?;
/// let mut producer = driver.run_until(topic.producer().begin())?;
/// driver.run_until(producer.send("order 1")?)?;
///
/// simulation.cut_power(driver);
///
/// let (engine, mut driver) = simulation.open()?;
/// let stats = driver.run_until(engine.begin_metrics())?;
/// assert_eq!(stats.subscription("orders", "billing").unwrap().backlog_entries, 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Simulation {
    world: World,
    segment_bytes: u64,
    entry_bytes_max: Cell<Option<u32>>,
    memory_backlog_bytes: Option<u64>,
    tracking_bytes: Option<u64>,
    id_bytes: Option<u64>,
    max_unacked_messages: u64,
    is_prepared: bool,
    has_recorder: bool,
    tail_entries: Option<u8>,
}

impl Engine {
    /// Creates a [`Simulation`] with an empty disk.
    #[must_use]
    pub fn simulated(seed: u64) -> Simulation {
        Simulation {
            world: World::new(seed),
            segment_bytes: SEGMENT_BYTES,
            entry_bytes_max: Cell::new(None),
            memory_backlog_bytes: None,
            tracking_bytes: None,
            id_bytes: None,
            max_unacked_messages: 0,
            is_prepared: false,
            has_recorder: false,
            tail_entries: None,
        }
    }
}

impl Simulation {
    /// Sets [`Builder::memory_backlog_bytes`](crate::Builder::memory_backlog_bytes) for the engines
    /// that it opens.
    #[must_use]
    pub fn memory_backlog_bytes(mut self, bytes: u64) -> Simulation {
        self.memory_backlog_bytes = Some(bytes);
        self
    }

    /// Sets [`Builder::segment_bytes`](crate::Builder::segment_bytes) for the engines that it opens.
    #[doc(hidden)]
    #[must_use]
    pub fn segment_bytes(mut self, bytes: u64) -> Simulation {
        self.segment_bytes = bytes;
        self
    }

    /// Sets the memory with which each shard tracks unacked entries, so that a short run can fill it.
    #[doc(hidden)]
    #[must_use]
    pub fn tracking_bytes(mut self, bytes: u64) -> Simulation {
        self.tracking_bytes = Some(bytes);
        self
    }

    /// Likewise for the ids of messages.
    #[doc(hidden)]
    #[must_use]
    pub fn id_bytes(mut self, bytes: u64) -> Simulation {
        self.id_bytes = Some(bytes);
        self
    }

    /// Sets [`Builder::max_unacked_messages`](crate::Builder::max_unacked_messages) for the engines
    /// that it opens.
    #[doc(hidden)]
    #[must_use]
    pub fn max_unacked_messages(mut self, messages: u64) -> Simulation {
        self.max_unacked_messages = messages;
        self
    }

    /// Sets [`Builder::prepare`](crate::Builder::prepare) for the engines that it opens.
    #[must_use]
    pub fn prepare(mut self, is_prepared: bool) -> Simulation {
        self.is_prepared = is_prepared;
        self
    }

    /// Sets [`Builder::flight_recorder`](crate::Builder::flight_recorder) for the engines that it
    /// opens.
    #[doc(hidden)]
    #[must_use]
    pub fn flight_recorder(mut self, is_on: bool) -> Simulation {
        self.has_recorder = is_on;
        self
    }

    /// Sets how many entries without a pause give a durable topic a shared tail, so that a small test can reach it.
    #[doc(hidden)]
    #[must_use]
    pub fn tail_entries(mut self, entries: u8) -> Simulation {
        self.tail_entries = Some(entries);
        self
    }

    /// Sets [`Builder::mapped_tail`](crate::Builder::mapped_tail) for the engines that it opens.
    /// The next one then opens only once all handles and deliveries of the last have been dropped.
    #[doc(hidden)]
    #[must_use]
    pub fn mapped_tail(self, is_mapped: bool) -> Simulation {
        self.world.map_tails(is_mapped);
        self
    }

    /// Lets writes and the acks of busy pools wait a moment for others, as they do on a shard's own thread.
    #[doc(hidden)]
    #[must_use]
    pub fn lingering(self, lingers: bool) -> Simulation {
        self.world.set_lingering(lingers);
        self
    }

    /// Lets the files of a shard take `bytes` before they reach the margin of its disk. The first call
    /// must precede the open.
    #[doc(hidden)]
    pub fn limit_disk_of(&self, shard: usize, bytes: u64) {
        self.world.limit_disk(shard, bytes);
    }

    /// Sets [`Builder::entry_bytes_max`](crate::Builder::entry_bytes_max) for the engines that it opens from
    /// now on. `None` is the default.
    #[doc(hidden)]
    pub fn limit_entries(&self, bytes: Option<u32>) {
        self.entry_bytes_max.set(bytes);
    }

    /// Returns the keys of the metadata writes that have begun since the last call.
    #[doc(hidden)]
    #[must_use]
    pub fn take_written_keys(&self) -> Vec<String> {
        self.world.take_written_keys()
    }

    /// Returns whether a [`Fault::Sync`] has struck the shard's disk since the last crash.
    #[doc(hidden)]
    #[must_use]
    pub fn has_failed_sync(&self, shard: usize) -> bool {
        self.world.has_failed_sync(shard)
    }

    /// Opens a single-shard engine on the simulated disk.
    ///
    /// # Errors
    /// Fails if recovery fails, which indicates a bug in the engine.
    pub fn open(&self) -> Result<(Engine, Driver), OpenError> {
        self.open_with_shards(1)
    }

    /// Like [`Simulation::open`], with several shards that each have their own disk.
    ///
    /// The seed determines how the shards interleave and when one stalls. The load balancer is a
    /// real thread and is not simulated.
    ///
    /// # Errors
    /// Fails like [`Simulation::open`], and if there are fewer shards than before and an injected
    /// fault keeps their topics from moving.
    pub fn open_with_shards(&self, shards: usize) -> Result<(Engine, Driver), OpenError> {
        let mut builder = Engine::in_memory()
            .segment_bytes(self.segment_bytes)
            .max_unacked_messages(self.max_unacked_messages)
            .flight_recorder(self.has_recorder)
            .prepare(self.is_prepared);
        if let Some(bytes) = self.memory_backlog_bytes {
            builder = builder.memory_backlog_bytes(bytes);
        }
        if let Some(bytes) = self.entry_bytes_max.get() {
            builder = builder.entry_bytes_max(bytes);
        }
        if let Some(bytes) = self.tracking_bytes {
            builder = builder.tracking_bytes(bytes);
        }
        if let Some(bytes) = self.id_bytes {
            builder = builder.id_bytes(bytes);
        }
        if let Some(entries) = self.tail_entries {
            builder.options.tail_entries = Some(entries);
        }
        builder.shards(shards).open_simulated(&self.world)
    }

    /// Returns a seeded random number in `0..n`. `n` must not be 0.
    #[must_use]
    pub fn below(&self, n: u64) -> u64 {
        self.world.below(n)
    }

    /// Returns a future that completes when the simulated clock has advanced by `time` from this call.
    ///
    /// Use it in place of your runtime's sleep in jobs under test, and to end a run at a certain time. The
    /// clock advances while a [`Driver`] runs, and a sleep outlasts crashes of the engine.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use pelton::workers::JobError;
    ///
    /// let simulation = pelton::Engine::simulated(42);
    /// let (engine, mut driver) = simulation.open()?;
    /// let jobs = driver.run_until(engine.topic("jobs").begin())?;
    /// let workers = jobs.workers("mail").timeout(Duration::from_secs(30)).begin();
    /// let workers = driver.run_until(workers)?;
    /// let sender = driver.run_until(jobs.sender().begin())?;
    /// driver.run_until(sender.store_async("welcome, Ann"))?;
    ///
    /// // The first attempt takes a minute, and so times out.
    /// let stop = simulation.sleep(Duration::from_hours(1));
    /// let report = driver.run_until(workers.run_async(stop, async |job| {
    ///     let seconds = if job.attempt() == 1 { 60 } else { 1 };
    ///     simulation.sleep(Duration::from_secs(seconds)).await;
    ///     Ok::<(), JobError>(())
    /// }))?;
    /// assert_eq!((report.failed, report.succeeded), (1, 1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send + use<> {
        self.world.alarm(nanos(time))
    }

    /// Injects a fault into the next matching disk operation of shard 0.
    ///
    /// `Fault::Write` and `Fault::Sync` poison the log, as a failing disk would, so that sends to
    /// durable topics fail until the next `open`. Memory topics are unaffected.
    pub fn fault(&self, fault: Fault) {
        self.fault_of(0, fault);
    }

    /// Like [`Simulation::fault`], for the given shard.
    ///
    /// # Panics
    /// Panics if the simulation has never had that shard.
    pub fn fault_of(&self, shard: usize, fault: Fault) {
        self.world.fault(shard, fault);
    }

    /// Makes the shard's next metadata write fail.
    ///
    /// # Panics
    /// Panics if `shard` is not below [`SHARDS_MAX`](crate::SHARDS_MAX).
    pub fn metadata_fault_of(&self, shard: usize) {
        self.world.metadata_fault(shard);
    }

    /// Suspends one shard of a multi-shard engine for `time`, as if it were descheduled.
    ///
    /// # Panics
    /// Panics if the simulation has never had that shard.
    pub fn stall(&self, shard: usize, time: Duration) {
        self.world.stall(shard, nanos(time));
    }

    /// Sets the wall clock forward by `ms` milliseconds, or back if that is negative, as NTP or an
    /// operator might. Durations are not affected.
    pub fn step_wall_clock(&self, ms: i64) {
        self.world.step_wall_clock(ms);
    }

    /// Simulates a process crash. Written data survives, memory is lost, and handles are closed.
    ///
    /// If a sync has failed, that shard's unsynced data may be lost as in a power cut.
    pub fn kill(&self, driver: Driver) {
        self.crash(driver, false);
    }

    /// Simulates a power failure. Any part of the unsynced data may be lost.
    pub fn cut_power(&self, driver: Driver) {
        self.crash(driver, true);
    }

    fn crash(&self, mut driver: Driver, power: bool) {
        self.world.crash(power);
        driver.abort();
    }
}

impl fmt::Debug for Simulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.world.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unflushed_acks_are_stored_after_the_configured_delay() {
        for (delay_ms, backlog) in [(100, 0), (60_000, 1)] {
            let simulation = Engine::simulated(1);
            let builder = Engine::in_memory().segment_bytes(SEGMENT_BYTES).shards(1);
            let builder = builder.ack_flush_max_delay(Duration::from_millis(delay_ms));
            let (engine, mut driver) = builder.open_simulated(&simulation.world).unwrap();
            let topic = driver.run_until(engine.topic("t").begin()).unwrap();
            let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
            let mut producer = driver.run_until(topic.producer().begin()).unwrap();
            producer.send("x").unwrap();
            driver.run_for(Duration::from_secs(1));
            driver.run_until(consumer.recv_async()).unwrap().ack();
            driver.run_for(Duration::from_secs(1));
            simulation.kill(driver);
            let (engine, mut driver) = simulation.open().unwrap();
            let stats = driver.run_until(engine.begin_metrics()).unwrap();
            assert_eq!(
                stats.subscription("t", "s").unwrap().backlog_entries,
                backlog
            );
        }
    }
}
