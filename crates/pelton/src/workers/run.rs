//! The state that running workers share with the call that waits for them.

use std::collections::BTreeSet;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use std::time::Duration;

use crossbeam_utils::CachePadded;

use super::Workers;
use super::progress::{Counts, Progress, Report, Unfinished};
use super::sleep::sleep;
use super::slow_jobs::{SlowJob, SlowJobs};
use crate::error::{RecvError, WorkersError};
use crate::job_sends::{Routes, Source};
use crate::pending::Pending;
use crate::port::UserWaker;
use crate::stop::{Link, Stop, Stoppable};
use crate::{Durability, SharedConsumer};

/// How long a stop waits for the acks to be stored. A disk that is stalled, or so full that even the space
/// reserved for acks is used up, would otherwise keep the program from exiting.
const FLUSH_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Run {
    pub(super) workers: Workers,
    /// The name and the durability of each of their topics.
    pub(super) topics: Arc<[(String, Durability)]>,
    pub(super) routes: Arc<Routes>,
    pub(super) progress: Box<[Arc<CachePadded<Progress>>]>,
    slow_jobs: Option<SlowJobs>,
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
    pub(super) fn subscription(&self) -> &str {
        self.workers.pools[0].subscription()
    }

    /// Returns the name of the topic or partition to which a job's position belongs.
    pub(super) fn topic_of(&self, job: Unfinished) -> &str {
        self.workers.pools[job.topic].partition_name(job.partition)
    }

    /// Keeps further jobs from starting. Only the first call's outcome counts.
    pub(super) fn stop(&self, outcome: Result<(), WorkersError>) {
        // Stopping the pool makes the workers' receives fail, which must not be taken for the cause.
        let _ = self.outcome.set(outcome);
        self.workers.pools.iter().for_each(SharedConsumer::stop);
        self.caller.wake();
    }

    pub(super) fn is_stopped(&self, waker: Option<&Waker>) -> bool {
        waker.inspect(|it| self.caller.register(it));
        // No receive notices a shutdown while every worker is in a job.
        if self.outcome.get().is_none()
            && let Some(error) = (self.workers.pools.iter()).find_map(|it| it.poll_stopped(waker))
        {
            self.stop(Err(error.into()));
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
            topic: self.topics[0].0.clone(),
            subscription: self.subscription().to_owned(),
            cause,
        }));
    }

    /// Counts the workers among the loops that `stop` ends, until the result is dropped.
    pub(super) fn link(&self, stop: &Stop) -> Vec<Arc<Link>> {
        let sources = self.workers.pools.iter().flat_map(SharedConsumer::sources);
        sources.map(|it| stop.link(it)).collect()
    }

    fn abandon(&self) -> Report {
        self.stop(Ok(()));
        let mut report = Report::default();
        self.progress.iter().for_each(|it| it.abandon(&mut report));
        self.late_counts.report(&mut report);
        // Several threads can hang in one job.
        let mut seen = BTreeSet::new();
        (report.unfinished).retain(|it| seen.insert((it.topic, it.partition, it.position)));
        report
    }
}

impl Stoppable for Run {
    fn on_stop(&self) {
        self.stop(Ok(()));
    }
}

/// The warnings of [`SlowJobs`].
impl Run {
    #[cold]
    pub(super) fn start_timer(&self, worker: usize, attempt: u32) {
        if let Some(slow_jobs) = &self.slow_jobs {
            slow_jobs.start(worker, attempt);
        }
    }

    #[cold]
    pub(super) fn stop_timer(&self, worker: usize) {
        if let Some(slow_jobs) = &self.slow_jobs
            && let Some(slow) = slow_jobs.finish(worker, &self.progress[worker])
        {
            self.warn_of(&slow, "has ended");
        }
    }

    pub(super) fn check_timers(&self) {
        if let Some(slow_jobs) = &self.slow_jobs {
            let all = self.progress.iter().enumerate();
            all.filter_map(|(worker, it)| slow_jobs.check(worker, it))
                .for_each(|it| self.warn_of(&it, "is still running"));
        }
    }

    fn warn_of(&self, &SlowJob { job, attempt, time }: &SlowJob, state: &str) {
        let (name, topic, position) = (self.subscription(), self.topic_of(job), job.position);
        pelton_shard::warning!(
            self.workers.topic.warnings(),
            JobSlow,
            "attempt {attempt} at job {position} of the workers {name:?} of {topic:?} {state} after \
             {time:.1?}, which is longer than their warn_after"
        );
    }
}

/// Ends a [`Run`] when it is dropped, so that no worker outlives a call that is cancelled or panics.
pub(super) struct RunGuard {
    pub(super) run: Arc<Run>,
    /// The only clones that keep the pools open. A thread that hangs never drops its own, which would
    /// otherwise withhold its job and its keys from later workers.
    pools: Vec<SharedConsumer>,
}

impl RunGuard {
    pub(super) fn new(mut workers: Workers) -> RunGuard {
        let pools = workers.pools;
        workers.pools = pools.iter().map(SharedConsumer::weak_clone).collect();
        let most = workers.options.concurrency + workers.options.spare_threads;
        let progress = (0..most).map(|_| Arc::default());
        let clock = workers.topic.engine.clock.clone();
        let engine_id = workers.topic.wait_policy().engine_id();
        let sources = pools.iter().flat_map(SharedConsumer::sources).map(|topic| {
            let all = (topic.shards().precedences()).filter(|_| !topic.durability.is_stored());
            Source::new(&topic.name, all.map(|it| it.order_of(topic.id)))
        });
        let run = Arc::new(Run {
            routes: Routes::new(engine_id, sources.collect()),
            topics: pools
                .iter()
                .map(|it| (it.topic().to_owned(), it.durability()))
                .collect(),
            progress: progress.collect(),
            slow_jobs: (workers.options.warn_after).map(|it| SlowJobs::new(it, most, clock)),
            late_counts: Counts::default(),
            workers,
            outcome: OnceLock::new(),
            alive: AtomicUsize::new(0),
            caller: UserWaker::default(),
        });
        RunGuard { run, pools }
    }

    /// Gives up on the jobs that still run, and stores the acks of the others.
    pub(super) async fn finish(self) -> Result<Report, WorkersError> {
        let run = &self.run;
        run.check_timers();
        let report = run.abandon();
        if !report.unfinished.is_empty() {
            let name = |&it: &Unfinished| format!("{} of {:?}", it.position, run.topic_of(it));
            pelton_shard::warning!(
                run.workers.topic.warnings(),
                JobsUnfinished,
                "the workers {:?} have stopped with jobs that can run again: {}",
                run.subscription(),
                Vec::from_iter(report.unfinished.iter().map(name)).join(", ")
            );
        }
        // No job starts any more, and the next run is to continue after the gap.
        if let Some(Err(WorkersError::Recv(RecvError::Gap { topic, .. }))) = run.outcome.get() {
            self.pools.iter().for_each(|it| it.pass_gap(topic));
        }
        let flushed = self.flush_acks().await;
        run.outcome.get().expect("it has stopped").clone()?;
        flushed?;
        Ok(report)
    }

    async fn flush_acks(&self) -> Result<(), WorkersError> {
        let (run, topic) = (&self.run, &self.run.workers.topic);
        let flushes = Vec::from_iter(self.pools.iter().map(SharedConsumer::begin_flush_acks));
        let mut flushed = Pending::all(topic.wait_policy(), flushes);
        let mut overdue = pin!(async {
            // A shutdown also ends the flush, with an error of its own.
            if !sleep(topic, FLUSH_WAIT).await {
                pending::<()>().await;
            }
            Err(WorkersError::AcksTimedOut {
                topic: run.topics[0].0.clone(),
                subscription: run.subscription().to_owned(),
                waited: FLUSH_WAIT,
            })
        });
        poll_fn(|context| match pin!(&mut flushed).poll(context) {
            Poll::Ready(result) => Poll::Ready(result.map(drop).map_err(WorkersError::Ack)),
            Poll::Pending => overdue.as_mut().poll(context),
        })
        .await
    }
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        self.run.abandon();
        if !self.run.workers.topic.wait_policy().is_forked() {
            self.run.routes.end();
        }
    }
}
