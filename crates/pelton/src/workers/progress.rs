//! What each worker has done, and the report that sums it up.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};
use std::task::Waker;

use crate::Position;
use crate::port::UserWaker;

/// What [`Workers`](super::Workers) have done until they stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The attempts that returned `Ok`.
    pub succeeded: u64,
    /// The attempts that returned an error, panicked, or were dropped at their timeout.
    pub failed: u64,
    /// The jobs that were still running at the end of the grace period. They have used an attempt, and
    /// return to the subscription.
    pub unfinished: Vec<Unfinished>,
}

/// A job that did not finish within the grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unfinished {
    /// The partition, or 0 if the topic has none.
    pub partition: usize,
    /// The job's entry.
    pub position: Position,
}

const RUNNING: u8 = 1;
/// The report has been made, so no job may start, and an async one has to be dropped.
const ABANDONED: u8 = 2;

/// The progress of one worker. It is shared, because a worker that hangs cannot report it.
#[derive(Debug, Default)]
pub(super) struct Progress {
    state: AtomicU8,
    succeeded: AtomicU64,
    failed: AtomicU64,
    /// These three identify the running job. The report reads them after the pool has stopped, so no
    /// later job overwrites them meanwhile.
    partition: AtomicUsize,
    ledger: AtomicU64,
    entry: AtomicU64,
    waker: UserWaker,
}

impl Progress {
    /// Records that a job starts. Returns `false` if it must not, because the report would lack it.
    #[inline]
    pub(super) fn start(&self, partition: usize, position: Position) -> bool {
        self.partition.store(partition, Relaxed);
        self.ledger.store(position.ledger, Relaxed);
        self.entry.store(position.entry, Relaxed);
        (self.state.compare_exchange(0, RUNNING, AcqRel, Acquire)).is_ok()
    }

    /// Must follow the job's ack, so that the last flush covers every job that is not unfinished.
    #[inline]
    pub(super) fn finish(&self, is_ok: bool) {
        let count = if is_ok { &self.succeeded } else { &self.failed };
        count.store(count.load(Relaxed) + 1, Relaxed);
        self.state.fetch_and(!RUNNING, AcqRel);
    }

    /// Returns whether the worker has been abandoned, after registering `waker` for that.
    pub(super) fn is_abandoned(&self, waker: &Waker) -> bool {
        self.waker.register(waker);
        self.state.load(Acquire) & ABANDONED != 0
    }

    /// Gives up waiting for the worker, and adds its work to `report`.
    pub(super) fn abandon(&self, report: &mut Report) {
        if self.state.fetch_or(ABANDONED, AcqRel) & RUNNING != 0 {
            let (ledger, entry) = (self.ledger.load(Relaxed), self.entry.load(Relaxed));
            report.unfinished.push(Unfinished {
                partition: self.partition.load(Relaxed),
                position: Position { ledger, entry },
            });
        }
        report.succeeded += self.succeeded.load(Relaxed);
        report.failed += self.failed.load(Relaxed);
        self.waker.wake();
    }
}
