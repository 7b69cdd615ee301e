//! The worker pools of a run. They are the library's own, with a thread for each worker.
//!
//! A worker reports each job to the driver before it acks it. So the driver sees the jobs of an
//! ordered key in the order in which they ran.

use std::hint::spin_loop;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::thread::{self, Thread};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use pelton::Topic;
use pelton::policy::DispatchRate;
use pelton::threading::Clock;
use pelton::workers::{JobError, Stop, WorkersBuilder};
use pelton_sys::{nanos, spawn_named};

use crate::driver::checks::subscription_name;
use crate::driver::content::Content;
use crate::driver::deadline::Deadline;
use crate::driver::transport::{Event, Finished};
use crate::error::LoadError;
use crate::workload::payload::Header;
use crate::workload::spec::Workload;
use crate::workload::wait::STOP_POLL_NS;

/// A shorter job spins, because a sleep takes about 50 us longer than it should.
const SLEEP_MIN: Duration = Duration::from_micros(200);

/// Jobs have a timeout, so that they cost what those of the recipe do. None must reach it.
const TIMEOUT_MARGIN: Duration = Duration::from_hours(1);

type Channel<T> = (Sender<T>, Receiver<T>);

#[derive(Debug)]
pub(crate) struct Pools {
    /// One for each subscription, by topic.
    builders: Vec<WorkersBuilder>,
    shared: Arc<Shared>,
    finished: Receiver<Finished>,
    /// The results of the pools that have stopped.
    ended: Channel<Result<(), LoadError>>,
    /// One for each pool that runs.
    stops: Vec<Stop>,
}

/// The state that the workers of all pools share.
#[derive(Debug)]
struct Shared {
    workload: Workload,
    content: Content,
    /// Whether jobs take their time, and can fail.
    is_limited: AtomicBool,
    /// The number of running jobs, by pool and key. It is empty unless the pools are keyed.
    running: Vec<AtomicU32>,
    /// When the stall of each pool ends.
    stalled_ns: Vec<AtomicU64>,
    finished: Sender<Finished>,
    driver: Thread,
}

impl Pools {
    /// Returns `None` if the workload has consumers instead. The pools start with the first call of
    /// [`Pools::set_limited`].
    pub(crate) fn new(topics: &[Topic], workload: &Workload) -> Option<Pools> {
        let workers = workload.workers?;
        let names = || (0..workload.subscriptions).map(subscription_name);
        let builders = Vec::from_iter(
            topics
                .iter()
                .flat_map(|topic| names().map(|it| topic.workers(it))),
        );
        let stalls = workload
            .faults
            .iter()
            .map(|it| Duration::from_nanos(it.for_ns));
        let margin = TIMEOUT_MARGIN + stalls.sum::<Duration>();
        let configure = |(pool, builder): (usize, WorkersBuilder)| {
            let builder = builder
                .concurrency(workers)
                .attempts(u32::MAX)
                .timeout(workload.work_of(pool) + margin);
            match workload.key_concurrency {
                Some(jobs) => builder.key_concurrency(jobs),
                None => builder,
            }
        };
        let keys = workload
            .key_concurrency
            .map_or(0, |_| builders.len() * workload.keys);
        let (report, finished) = unbounded();
        let shared = Shared {
            workload: workload.clone(),
            content: Content::generated(workload),
            stalled_ns: builders.iter().map(|_| AtomicU64::new(0)).collect(),
            is_limited: AtomicBool::new(false),
            running: (0..keys).map(|_| AtomicU32::new(0)).collect(),
            finished: report,
            driver: thread::current(),
        };
        Some(Pools {
            builders: builders.into_iter().enumerate().map(configure).collect(),
            shared: Arc::new(shared),
            finished,
            ended: unbounded(),
            stops: Vec::new(),
        })
    }

    /// Applies the work, the failures and the rate of each key, or lifts them.
    pub(super) fn set_limited(
        &mut self,
        is_limited: bool,
        deadline: &mut Deadline,
    ) -> Result<(), LoadError> {
        self.shared.is_limited.store(is_limited, Relaxed);
        let key_rate = self.shared.workload.key_rate;
        if key_rate.is_none() && !self.stops.is_empty() {
            return Ok(());
        }
        // A pool keeps its rate by key for as long as it is open.
        self.stop(*deadline)?;
        for (pool, mut builder) in self.builders.iter().cloned().enumerate() {
            if let Some(per_s) = key_rate.filter(|_| is_limited) {
                builder = builder.key_rate(DispatchRate::messages_per_second(per_s));
            }
            let workers = deadline.wait(builder.begin())?;
            let (shared, ended, stop) =
                (Arc::clone(&self.shared), self.ended.0.clone(), Stop::new());
            self.stops.push(stop.clone());
            let thread = spawn_named("bench-pool", move || {
                let result = workers.run(stop, move |job| {
                    shared.run(pool, job.payload(), job.attempt())
                });
                let _ = ended.send(result.map(drop).map_err(LoadError::engine));
            });
            thread.map_err(LoadError::engine)?;
        }
        Ok(())
    }

    /// Makes each worker of a pool hold its next job until `until_ns`.
    pub(super) fn stall(&self, pool: usize, until_ns: u64) {
        self.shared.stalled_ns[pool].fetch_max(until_ns, Relaxed);
    }

    /// Appends the jobs that have finished. Fails if a pool has.
    pub(super) fn poll(&self, events: &mut Vec<Event>) -> Result<(), LoadError> {
        // Workers that keep reporting must not keep the driver from its sends.
        let reported = self.finished.try_iter().take(self.finished.len());
        events.extend(reported.map(Event::Job));
        self.ended.1.try_recv().unwrap_or(Ok(()))
    }

    /// Stops all pools, and waits until their acks are stored.
    pub(super) fn stop(&mut self, deadline: Deadline) -> Result<(), LoadError> {
        self.stops.iter().for_each(Stop::stop);
        for _ in self.stops.drain(..) {
            let ended = self.ended.1.recv_timeout(deadline.left());
            ended.map_err(|_| LoadError::Stalled)??;
        }
        Ok(())
    }
}

impl Drop for Pools {
    fn drop(&mut self) {
        self.shared.is_limited.store(false, Relaxed);
        self.stops.iter().for_each(Stop::stop);
    }
}

impl Shared {
    fn run(&self, pool: usize, payload: &[u8], attempt: u32) -> Result<(), JobError> {
        if let until_ns @ 1.. = self.stalled_ns[pool].load(Relaxed) {
            self.pass_time(until_ns, false);
        }
        let started_ns = Clock::new().now_ns();
        let Workload {
            keys,
            subscriptions,
            producers,
            ..
        } = self.workload;
        let mut received = self.content.read(0, [payload].into_iter());
        let key = received
            .first
            .and_then(|it| (it.key as usize).checked_rem(keys));
        let counter = key.and_then(|key| self.running.get(pool * keys + key));
        let running = counter.map_or(0, |it| it.fetch_add(1, Relaxed) as usize + 1);
        let time = self.workload.work_of(pool);
        self.pass_time(started_ns + nanos(time), time < SLEEP_MIN);
        if let Some(counter) = counter {
            counter.fetch_sub(1, Relaxed);
        }
        let has_failed = received.first.is_some_and(|it| self.fails(it, attempt));

        // The header numbers the producers of all partitions, and the checks those of each. A
        // number that is out of range stays so, which the checks report.
        let partitions = self.workload.topic_partitions();
        let mut partition = pool / subscriptions * partitions;
        if let Some(header) = &mut received.first {
            partition =
                (header.producer as usize / producers).clamp(partition, partition + partitions - 1);
            header.producer = header.producer.wrapping_sub((partition * producers) as u32);
        }
        let _ = self.finished.send(Finished {
            consumer: partition * subscriptions + pool % subscriptions,
            received,
            started_ns,
            running,
            has_failed,
        });
        self.driver.unpark();
        match has_failed {
            true => Err(JobError::retry_after(Duration::ZERO, "--nack")),
            false => Ok(()),
        }
    }

    fn pass_time(&self, end_ns: u64, spins: bool) {
        while self.is_limited.load(Relaxed)
            && let left_ns @ 1.. = end_ns.saturating_sub(Clock::new().now_ns())
        {
            match spins {
                true => spin_loop(),
                false => thread::park_timeout(Duration::from_nanos(left_ns.min(STOP_POLL_NS))),
            }
        }
    }

    /// Draws from the job itself, so that the seed decides and not the worker that has got it.
    fn fails(&self, job: Header, attempt: u32) -> bool {
        let draw = || {
            let mix = |seed: u64, part: u64| fastrand::Rng::with_seed(seed ^ part).u64(..);
            let parts = [job.producer.into(), job.sequence, attempt.into()];
            fastrand::Rng::with_seed(parts.into_iter().fold(self.workload.seed, mix)).f64()
        };
        self.workload.nack > 0.0 && self.is_limited.load(Relaxed) && draw() < self.workload.nack
    }
}
