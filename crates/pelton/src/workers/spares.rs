//! Decides when a thread whose job hangs is replaced.
//!
//! A thread cannot be stopped, so one that hangs is lost to the pool. The call that runs the workers
//! watches each thread's job, and starts a spare thread in place of one whose job is overdue. The old thread
//! ends if its job ever returns, which frees a spare again.

use std::task::Waker;

use super::progress::JobNumber;
use super::run::Run;
use crate::port::{Interruption, JobWatch, earlier, nanos};

/// The time after which to look again at a worker that was interrupted between two jobs.
const RECHECK_NS: u64 = 10_000_000;

/// The threads of a run, by the index of their progress.
pub(super) struct Spares {
    threads: Vec<Place>,
    timeout_ns: u64,
    /// When [`Spares::next_to_start`] has to be called again, even if no waker has been woken.
    recheck_ns: Option<u64>,
}

enum Place {
    Free,
    Working {
        watches: Box<[JobWatch]>,
        /// Its job, if that has been cancelled, and when that was first seen.
        cancelled: Option<(JobNumber, u64)>,
    },
    Replaced,
}

impl Spares {
    /// Returns `None` if the workers have no spare threads.
    pub(super) fn new(run: &Run) -> Option<Spares> {
        let options = &run.workers.options;
        let timeout = options.timeout.filter(|_| options.spare_threads > 0)?;
        Some(Spares {
            threads: run.progress.iter().map(|_| Place::Free).collect(),
            timeout_ns: nanos(timeout),
            recheck_ns: None,
        })
    }

    pub(super) fn on_started(&mut self, index: usize, watches: Box<[JobWatch]>) {
        let cancelled = None;
        self.threads[index] = Place::Working { watches, cancelled };
    }

    pub(super) fn recheck_ns(&self) -> Option<u64> {
        self.recheck_ns
    }

    /// Gives up a thread whose job is overdue, and returns the index for the thread to start in its place.
    /// After the stop no thread has to start, so it gives up all such threads and returns `None`.
    ///
    /// `waker` is woken when a job is interrupted.
    pub(super) fn next_to_start(
        &mut self,
        run: &Run,
        now_ns: u64,
        waker: Option<&Waker>,
    ) -> Option<usize> {
        let mut free = None;
        for (index, place) in self.threads.iter_mut().enumerate() {
            if matches!(place, Place::Replaced) && run.progress[index].recycle() {
                *place = Place::Free;
            }
            free = free.or(matches!(place, Place::Free).then_some(index));
        }
        let is_stopped = run.is_stopped(None);
        self.recheck_ns = None;
        for (place, progress) in self.threads.iter_mut().zip(&run.progress) {
            let Place::Working { watches, cancelled } = place else {
                continue;
            };
            waker.inspect(|waker| watches.iter().for_each(|it| it.register(waker)));
            // The job is read first, so the interruption cannot be that of an earlier one.
            let running = progress.running();
            let (job, due_ns) = match (running, watches.iter().find_map(JobWatch::interruption)) {
                (_, None) => continue,
                // The worker has just finished its job, or is about to start one that has timed out.
                (None, Some(_)) => (None, now_ns + RECHECK_NS),
                (Some(job), Some(Interruption::TimedOut)) => (Some(job), now_ns),
                // The shard forgets the timeout of a cancelled job, so it gets a whole one from here.
                (Some(job), Some(Interruption::Cancelled)) => {
                    cancelled.take_if(|it| it.0 != job);
                    let since_ns = cancelled.get_or_insert((job, now_ns)).1;
                    (Some(job), since_ns.saturating_add(self.timeout_ns))
                }
            };
            if due_ns > now_ns {
                self.recheck_ns = earlier(self.recheck_ns, Some(due_ns));
            } else if (is_stopped || free.is_some()) && job.is_some_and(|it| progress.replace(it)) {
                *place = Place::Replaced;
                run.stop_waiting_for_worker();
                if !is_stopped {
                    return free;
                }
            }
        }
        None
    }
}
