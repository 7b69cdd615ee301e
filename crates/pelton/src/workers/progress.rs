//! What each worker has done, and the report that sums it up.

use std::sync::Weak;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::task::Waker;

use crate::Position;
use crate::job_sends::{Outstanding, Refusal};
use crate::port::UserWaker;

/// What [`Workers`](super::Workers) have done until they stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The attempts that returned `Ok`, and whose [messages](super::Workers#sends-of-jobs) were stored.
    pub succeeded: u64,
    /// The attempts that returned an error or panicked, were dropped at their timeout, or still hang on a
    /// thread that has been [replaced](super::WorkersBuilder::spare_threads).
    pub failed: u64,
    /// The runs of jobs that ended with [`JobError::postpone`](super::JobError::postpone).
    pub postponed: u64,
    /// The jobs that were still running at the end of the grace period. They return to the subscription,
    /// and have used an attempt only if they have timed out.
    pub unfinished: Vec<Unfinished>,
}

/// A job that did not finish within the grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unfinished {
    /// The index of its topic in the [order of precedence](super::WorkersBuilder::then), from 0.
    pub topic: usize,
    /// The partition, or 0 if the topic has none.
    pub partition: usize,
    /// The job's entry.
    pub position: Position,
}

/// A job that its worker has left, and whose ack may still wait for receipts.
pub(super) trait Abandon: Send + Sync {
    /// Gives up the wait. Returns the job, unless it has been settled.
    fn abandon(&self) -> Option<Unfinished>;
}

/// How the run of a job has ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Succeeded,
    Failed,
    Postponed,
    /// Its ack waits for receipts, and it is counted again when they are known.
    Late,
}

/// The number of jobs with each [`Outcome`].
#[derive(Debug, Default)]
pub(super) struct Counts([AtomicU64; 4]);

impl Counts {
    /// Only one thread may call this.
    #[inline]
    fn add(&self, outcome: Outcome) {
        let count = &self.0[outcome as usize];
        count.store(count.load(Relaxed) + 1, Release);
    }

    pub(super) fn add_shared(&self, outcome: Outcome) {
        self.0[outcome as usize].fetch_add(1, Release);
    }

    /// Adds the counts to `report`, and returns their sum.
    pub(super) fn report(&self, report: &mut Report) -> u64 {
        let counts = self.0.each_ref().map(|it| it.load(Acquire));
        report.succeeded += counts[Outcome::Succeeded as usize];
        report.failed += counts[Outcome::Failed as usize];
        report.postponed += counts[Outcome::Postponed as usize];
        counts.iter().sum()
    }
}

/// A worker's state counts the starts and the ends of its jobs, below these flags. So it is odd while a job
/// runs, and differs for each job.
const RUNNING: u64 = 1;
/// The report has been made, so no job may start, and an async one has to be dropped.
const ABANDONED: u64 = 1 << 63;
/// The worker's job is overdue and the run no longer counts on the worker, which ends with that job.
const REPLACED: u64 = 1 << 62;
/// The worker is gone.
const ENDED: u64 = 1 << 61;

/// Identifies a job among those of one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct JobNumber(u64);

/// The progress of one worker. It is shared, because a worker that hangs cannot report it.
#[derive(Debug, Default)]
pub(super) struct Progress {
    state: AtomicU64,
    counts: Counts,
    /// These four identify the running job. The report reads them after the pool has stopped, so no
    /// later job overwrites them meanwhile.
    topic: AtomicUsize,
    partition: AtomicUsize,
    ledger: AtomicU64,
    entry: AtomicU64,
    /// What `job_count` was at the last [`Refusal`] of each kind.
    refused: [AtomicU64; 2],
    waker: UserWaker,
    /// Its earlier jobs whose acks may still wait for receipts.
    late_acks: Outstanding<Vec<Weak<dyn Abandon>>>,
}

impl Progress {
    /// Records that a job starts. Returns `false` if it must not, because the report would lack it.
    #[inline]
    pub(super) fn start(&self, job: Unfinished) -> bool {
        self.topic.store(job.topic, Relaxed);
        self.partition.store(job.partition, Relaxed);
        self.ledger.store(job.position.ledger, Relaxed);
        self.entry.store(job.position.entry, Relaxed);
        self.state.fetch_add(1, AcqRel) & ABANDONED == 0
    }

    /// Must follow the job's ack, so that the last flush covers every job that is not unfinished. Returns
    /// `false` if the worker has been replaced.
    #[inline]
    pub(super) fn finish(&self, outcome: Outcome) -> bool {
        self.counts.add(outcome);
        self.state.fetch_add(1, AcqRel) & REPLACED == 0
    }

    /// Returns the job that has started last.
    pub(super) fn job(&self) -> Unfinished {
        let (ledger, entry) = (self.ledger.load(Relaxed), self.entry.load(Relaxed));
        Unfinished {
            topic: self.topic.load(Relaxed),
            partition: self.partition.load(Relaxed),
            position: Position { ledger, entry },
        }
    }

    pub(super) fn on_refusal(&self, how: Refusal) {
        self.refused[how as usize].store(self.job_count(), Relaxed);
    }

    /// Returns whether the running job has had such a refusal.
    pub(super) fn was_refused(&self, how: Refusal) -> bool {
        self.refused[how as usize].load(Relaxed) == self.job_count()
    }

    fn job_count(&self) -> u64 {
        self.state.load(Relaxed) & !(ABANDONED | REPLACED | ENDED)
    }

    pub(super) fn late_acks(&self) -> &Outstanding<Vec<Weak<dyn Abandon>>> {
        &self.late_acks
    }

    /// Returns the job that is running, if there is one.
    pub(super) fn running(&self) -> Option<JobNumber> {
        let state = self.state.load(Acquire);
        (state & (RUNNING | ENDED) == RUNNING).then_some(JobNumber(state))
    }

    /// Marks the worker as replaced. Returns `false` if it has finished that job meanwhile.
    pub(super) fn replace(&self, JobNumber(state): JobNumber) -> bool {
        let replaced = state | REPLACED;
        (self
            .state
            .compare_exchange(state, replaced, AcqRel, Acquire))
        .is_ok()
    }

    /// Records that the worker is gone. Returns whether it had been replaced.
    pub(super) fn end(&self) -> bool {
        self.state.fetch_or(ENDED, AcqRel) & REPLACED != 0
    }

    /// Frees this record for another worker, if its own was replaced and is gone. Returns whether it did.
    pub(super) fn recycle(&self) -> bool {
        let state = self.state.load(Acquire);
        let is_free = state & (REPLACED | ENDED) == REPLACED | ENDED;
        if is_free {
            // A thread that has panicked outside a job may have left the count odd.
            self.state.fetch_and(!(REPLACED | ENDED | RUNNING), AcqRel);
        }
        is_free
    }

    /// Returns whether the worker has been abandoned, after registering `waker` for that.
    pub(super) fn is_abandoned(&self, waker: &Waker) -> bool {
        self.waker.register(waker);
        self.state.load(Acquire) & ABANDONED != 0
    }

    /// Gives up waiting for the worker, and adds its work to `report`.
    pub(super) fn abandon(&self, report: &mut Report) {
        let state = self.state.fetch_or(ABANDONED, AcqRel);
        // A job is counted just before the state shows its end, and must not be reported as running too.
        let ended = (state & !(ABANDONED | REPLACED | ENDED)) / 2;
        let (counted, mut running) = (self.counts.report(report), None);
        let is_running = state & RUNNING != 0 && counted <= ended;
        if is_running && state & REPLACED != 0 {
            report.failed += 1;
        } else if is_running {
            running = Some(self.job());
        }
        // A job that is just ending is both running and among the late acks.
        let late = self.late_acks.take().into_iter().flatten();
        let late = late.filter_map(|it| it.upgrade()?.abandon());
        let late = late.filter(|&it| Some(it) != running);
        report.unfinished.extend(late.chain(running));
        self.waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_ends_during_the_report_counts_once() {
        for is_replaced in [false, true] {
            let (progress, mut report) = (Progress::default(), Report::default());
            assert!(progress.start(progress.job()));
            assert!(!is_replaced || progress.replace(progress.running().unwrap()));
            // The first half of `finish`.
            progress.counts.add(Outcome::Failed);
            progress.abandon(&mut report);
            assert_eq!((report.failed, report.unfinished.len()), (1, 0));
        }
    }
}
