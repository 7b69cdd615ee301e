//! A queue on a database: senders insert numbered jobs, and a thread reads them in order.

use std::ops::Range;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use pelton_overview::{Callback, Result, Round, callback};

use super::batch::{Group, run_commits};
use super::{CAPACITY, Job, TRANSACTION_JOBS, Trial, check_empty};

/// The most jobs that the receiver reads in one query.
const READ_JOBS: u64 = 1_000;

/// A database that holds numbered jobs.
pub trait Table: Sync {
    /// Deletes finished jobs, and inserts `jobs` from the number `first` on, in one transaction.
    fn commit(&self, finished: Range<u64>, first: u64, jobs: &[Job]) -> Result<()>;

    fn read(&self, numbers: Range<u64>, callback: &mut Callback) -> Result<()>;

    fn count(&self) -> Result<u64>;
}

/// The numbers of jobs that have reached each state.
#[derive(Default)]
struct Counts {
    stored: AtomicU64,
    done: AtomicU64,
    deleted: AtomicU64,
    is_closed: AtomicBool,
}

impl Counts {
    /// Returns the jobs that are done, and that no earlier call has returned.
    fn take_finished(&self) -> Range<u64> {
        let end = self.done.load(Acquire);
        self.deleted.swap(end, AcqRel)..end
    }

    /// Keeps the table small, so that it is not measured with a backlog that grows without end.
    fn wait_for_room(&self) {
        while self.stored.load(Relaxed) > self.done.load(Relaxed) + CAPACITY as u64
            && !self.is_closed.load(Relaxed)
        {
            thread::sleep(Duration::from_micros(50));
        }
    }
}

fn receive(table: &impl Table, counts: &Counts, mut callback: Callback) -> Result<()> {
    while !counts.is_closed.load(Acquire) {
        let next = counts.done.load(Relaxed);
        let end = counts.stored.load(Acquire).min(next + READ_JOBS);
        if next == end {
            thread::park();
            continue;
        }
        let read = table.read(next..end, &mut callback);
        read.inspect_err(|_| counts.is_closed.store(true, Release))?;
        counts.done.store(end, Release);
    }
    Ok(())
}

pub fn run(table: &impl Table, trial: &Trial<'_>) -> Result<Round> {
    let (group, counts) = (&Group::default(), &Counts::default());
    let (callback, called) = callback();
    let round = thread::scope(|scope| {
        let receiver = scope.spawn(move || receive(table, counts, callback));
        let close = || {
            counts.is_closed.store(true, Release);
            receiver.thread().unpark();
        };
        let write = |first, jobs: &[Job]| {
            table.commit(counts.take_finished(), first, jobs)?;
            counts.stored.store(first + jobs.len() as u64, Release);
            receiver.thread().unpark();
            Ok(())
        };
        let commit = |jobs: &[Job]| {
            counts.wait_for_room();
            // After a failure no end marker arrives, so only closing ends the receiver's round.
            group.store(jobs, write).inspect_err(|_| close())
        };
        let round = run_commits(trial, TRANSACTION_JOBS, commit, called);
        close();
        receiver.join().expect("it does not panic").and(round)
    })?;
    table.commit(counts.take_finished(), 0, &[])?;
    check_empty(table.count()?).map(|()| round)
}
