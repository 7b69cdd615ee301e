//! The state that running workers share with the call that waits for them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use crossbeam_utils::CachePadded;
use pelton_shard::log;

use super::Workers;
use super::progress::{Counts, Progress, Report};
use crate::SharedConsumer;
use crate::error::WorkersError;
use crate::port::UserWaker;

#[derive(Debug)]
pub(super) struct Run {
    pub(super) workers: Workers,
    pub(super) progress: Box<[CachePadded<Progress>]>,
    /// The jobs that were settled after their worker had gone on.
    pub(super) late_counts: Counts,
    /// The first cause to stop.
    outcome: OnceLock<Result<(), WorkersError>>,
    /// The number of workers that have neither ended nor been replaced, and of late acks.
    alive: AtomicUsize,
    /// The call that waits for the stop, and then for the last worker.
    caller: UserWaker,
}

impl Run {
    /// Keeps further jobs from starting. Only the first call's outcome counts.
    pub(super) fn stop(&self, outcome: Result<(), WorkersError>) {
        // Stopping the pool makes the workers' receives fail, which must not be taken for the cause.
        let _ = self.outcome.set(outcome);
        self.workers.pool.stop();
        self.caller.wake();
    }

    pub(super) fn is_stopped(&self, waker: Option<&Waker>) -> bool {
        waker.inspect(|it| self.caller.register(it));
        // No receive notices a shutdown while every worker is in a job.
        if let Some(error) = self.workers.pool.poll_stopped(waker) {
            let _ = self.outcome.set(Err(error.into()));
        }
        self.outcome.get().is_some()
    }

    pub(super) fn have_all_ended(&self, waker: Option<&Waker>) -> bool {
        waker.inspect(|it| self.caller.register(it));
        self.alive.load(Ordering::Acquire) == 0
    }

    pub(super) fn add_worker(&self) {
        self.alive.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn remove_worker(&self, index: usize) {
        if self.progress[index].end() {
            // Another thread may be waiting for the spare that this frees.
            return self.caller.wake();
        }
        if !self.is_stopped(None) {
            self.lose_worker("its task was dropped, or it panicked outside a job".to_owned());
        }
        self.stop_waiting_for_worker();
    }

    pub(super) fn stop_waiting_for_worker(&self) {
        if self.alive.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.caller.wake();
        }
    }

    pub(super) fn lose_worker(&self, cause: String) {
        self.stop(Err(WorkersError::WorkerLost {
            topic: self.workers.pool.topic().to_owned(),
            subscription: self.workers.pool.subscription().to_owned(),
            cause,
        }));
    }

    fn abandon(&self) -> Report {
        self.stop(Ok(()));
        let mut report = Report::default();
        self.progress.iter().for_each(|it| it.abandon(&mut report));
        self.late_counts.report(&mut report);
        report
    }
}

/// Ends a [`Run`] when it is dropped, so that no worker outlives a call that is cancelled or panics.
pub(super) struct RunGuard {
    pub(super) run: Arc<Run>,
    /// The only clone that keeps the pool open. A thread that hangs never drops its own, which would
    /// otherwise withhold its job and its keys from later workers.
    pool: SharedConsumer,
}

impl RunGuard {
    pub(super) fn new(mut workers: Workers) -> RunGuard {
        let pool = workers.pool;
        workers.pool = pool.weak_clone();
        let most = workers.options.concurrency + workers.options.spare_threads;
        let progress = (0..most).map(|_| CachePadded::default());
        let run = Arc::new(Run {
            progress: progress.collect(),
            late_counts: Counts::default(),
            workers,
            outcome: OnceLock::new(),
            alive: AtomicUsize::new(0),
            caller: UserWaker::default(),
        });
        RunGuard { run, pool }
    }

    /// Gives up on the jobs that still run, and stores the acks of the others.
    pub(super) async fn finish(self) -> Result<Report, WorkersError> {
        let (report, pool) = (self.run.abandon(), &self.pool);
        if !report.unfinished.is_empty() {
            log!(
                WARN,
                "jobs_unfinished",
                "the workers {:?} of {:?} have stopped with jobs that can run again: {:?}",
                pool.subscription(),
                pool.topic(),
                report.unfinished
            );
        }
        let flushed = pool.begin_flush_acks().await;
        self.run.outcome.get().expect("it has stopped").clone()?;
        flushed?;
        Ok(report)
    }
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        self.run.abandon();
    }
}
