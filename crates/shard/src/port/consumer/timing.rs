//! The times that lessees and the workers of pools take, because the shard does not see their receives.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use pelton_broker::flow::{Picker, Stretch, Timing};
use pelton_broker::storage::EntryBuf;
use pelton_sys::Clock;

/// Reading the clock would slow down jobs that are shorter than this.
const SHORT_JOB_NS: u64 = 2_000;
/// The most short jobs that share one reading.
const JOBS_PER_READING_MAX: u32 = 128;

/// The start of a worker's job. In a run of short jobs, it is the start of one of the last few.
#[derive(Debug, Default)]
pub(super) struct JobStart {
    started_ns: AtomicU64,
    /// The jobs that share the last reading, and those of them that have not started yet.
    jobs: AtomicU32,
    left: AtomicU32,
}

impl JobStart {
    /// Returns the start of the next job. Only the worker calls this.
    #[inline(always)]
    pub(super) fn begin<'a>(&self, clock: impl FnOnce() -> &'a Clock) -> u64 {
        match self.left.load(Relaxed).checked_sub(1) {
            Some(left) => self.left.store(left, Relaxed),
            None => self.read(clock()),
        }
        self.started_ns()
    }

    #[cold]
    fn read(&self, clock: &Clock) {
        let (now_ns, jobs) = (clock.now_ns(), self.jobs.load(Relaxed));
        let are_short = now_ns.saturating_sub(self.started_ns()) < u64::from(jobs) * SHORT_JOB_NS;
        let jobs = if are_short {
            (2 * jobs).min(JOBS_PER_READING_MAX)
        } else {
            1
        };
        self.started_ns.store(now_ns, Relaxed);
        self.jobs.store(jobs, Relaxed);
        self.left.store(jobs - 1, Relaxed);
    }

    #[inline(always)]
    pub(super) fn started_ns(&self) -> u64 {
        self.started_ns.load(Relaxed)
    }

    /// Makes the next job read the clock, because the worker may pause or be in a long job.
    #[inline]
    pub(super) fn expire(&self) {
        self.left.store(0, Relaxed);
    }
}

/// Picks among entries that a lessee has just taken from `block`, of which the first is in `first_slot`.
/// `start` starts a stopwatch, and returns whether there was one.
#[inline]
pub fn sample_taken(
    picker: &mut Picker,
    (block, first_slot): (&EntryBuf, u32),
    taken: Stretch,
    interval_ns: u64,
    clock: &Clock,
    mut start: impl FnMut(Timing) -> bool,
) {
    let slot = |ordinal| first_slot + (ordinal - taken.first) as u32;
    let measure = |ordinal, weight| {
        let meta = block.meta(slot(ordinal));
        start(Timing {
            ordinal,
            arrived_ns: meta.arrived_ns,
            appended_ns: meta.appended_ns,
            taken_ns: clock.now_ns(),
            weight,
        })
    };
    picker.pick(taken, interval_ns, |it| block.messages(slot(it)), measure);
}
