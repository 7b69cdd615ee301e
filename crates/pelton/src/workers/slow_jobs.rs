//! Finds the jobs that run longer than [`warn_after`](super::WorkersBuilder::warn_after).
//!
//! A worker checks its job when that ends. A job may never end, so the call that runs the workers
//! checks all running jobs too. Whichever of them stops a job's timer reports the job.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use crossbeam_utils::CachePadded;

use super::progress::{Progress, Unfinished};
use crate::Clock;
use crate::port::nanos;

/// The time between two checks of the running jobs.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The start time of a timer that does not run. It lies in the future, so no time has passed since.
const STOPPED: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct SlowJobs {
    limit_ns: u64,
    clock: Clock,
    /// One for each worker.
    timers: Box<[CachePadded<Timer>]>,
}

#[derive(Debug)]
struct Timer {
    started_ns: AtomicU64,
    attempt: AtomicU32,
}

pub(super) struct SlowJob {
    pub(super) job: Unfinished,
    pub(super) attempt: u32,
    pub(super) time: Duration,
}

impl SlowJobs {
    pub(super) fn new(limit: Duration, workers: usize, clock: Clock) -> SlowJobs {
        let timer = |_| Timer {
            started_ns: AtomicU64::new(STOPPED),
            attempt: AtomicU32::new(0),
        };
        SlowJobs {
            limit_ns: nanos(limit),
            clock,
            timers: (0..workers).map(timer).map(CachePadded::new).collect(),
        }
    }

    /// Must follow [`Progress::start`].
    pub(super) fn start(&self, worker: usize, attempt: u32) {
        let timer = &self.timers[worker];
        timer.attempt.store(attempt, Relaxed);
        timer.started_ns.store(self.clock.now_ns(), Release);
    }

    /// Returns the worker's job if that is slow and has not been returned before.
    pub(super) fn check(&self, worker: usize, progress: &Progress) -> Option<SlowJob> {
        let (timer, now_ns) = (&self.timers[worker], self.clock.now_ns());
        let started_ns = timer.started_ns.load(Acquire);
        let time_ns = Some(now_ns.saturating_sub(started_ns)).filter(|&it| it > self.limit_ns)?;
        let slow = SlowJob {
            job: progress.job(),
            attempt: timer.attempt.load(Relaxed),
            time: Duration::from_nanos(time_ns),
        };
        // This fails if the worker has moved on, in which case `slow` may describe its next job.
        let stopped = (timer.started_ns).compare_exchange(started_ns, STOPPED, AcqRel, Relaxed);
        stopped.is_ok().then_some(slow)
    }

    /// Like [`SlowJobs::check`], for a job that has ended.
    pub(super) fn finish(&self, worker: usize, progress: &Progress) -> Option<SlowJob> {
        let slow = self.check(worker, progress);
        self.timers[worker].started_ns.swap(STOPPED, AcqRel);
        slow
    }
}
