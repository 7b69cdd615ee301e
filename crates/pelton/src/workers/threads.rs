//! Workers that are threads.

use std::sync::{Arc, mpsc};
use std::task::Waker;
use std::thread;
use std::time::Duration;

use pelton_shard::{CpuSet, confine, cpus_allowed};

use super::Workers;
use super::job::{Job, JobError, catch_panic};
use super::progress::Report;
use super::run::{Run, RunGuard};
use super::slow_jobs::CHECK_INTERVAL;
use super::spares::Spares;
use super::worker::Worker;
use crate::error::WorkersError;
use crate::port::{block_on, nanos};
use crate::stop::Stop;
use crate::wait::{WaitPolicy, Waiter};
use crate::{Clock, job_sends};

impl Workers {
    /// Starts a thread for each worker, and blocks until they have [stopped](Workers#stopping).
    ///
    /// Each thread calls its own clone of `work`, so that can own a
    /// [`Sender`](crate::Sender) or a buffer. It cannot borrow, because a thread
    /// that hangs is left behind after the grace period. To go on beside such threads, set
    /// [`spare_threads`](super::WorkersBuilder::spare_threads).
    ///
    /// The threads run on the CPUs of the process, even if the calling thread is pinned.
    ///
    /// # Errors
    /// Fails if the engine shuts down or a topic is deleted, if the acks cannot be stored, or if a
    /// thread cannot be started. It fails at once on a thread that runs a shard.
    ///
    /// A damaged job fails it with [`RecvError::Gap`](crate::RecvError::Gap) before any later job starts.
    /// Workers that are then opened on the same engine continue after that job.
    pub fn run<F, E>(self, stop: Stop, work: F) -> Result<Report, WorkersError>
    where
        F: FnMut(&Job) -> Result<(), E> + Clone + Send + 'static,
        E: Into<JobError>,
    {
        if !self.topic.wait_policy().may_block() {
            return Err(WorkersError::WouldBlock {
                topic: self.pools[0].topic().to_owned(),
                subscription: self.pools[0].subscription().to_owned(),
            });
        }
        let guard = RunGuard::new(self);
        let run = &guard.run;
        let _links = run.link(&stop);
        stop.attach(run);
        let mut threads = Threads {
            spares: Spares::new(run),
            clock: Clock::new(),
            run,
            work,
        };
        // Finding the CPUs of the process can take a look at every thread, so it is done once for
        // all.
        let cpus = cpus_allowed();
        let _ = (0..run.workers.options.concurrency).all(|index| threads.start(index, cpus));
        threads.supervise(Duration::MAX, Run::is_stopped);
        threads.supervise(run.workers.options.grace_period, Run::have_all_ended);
        block_on(guard.finish())
    }
}

/// Starts the threads of a run, and replaces those that hang.
struct Threads<'a, F> {
    run: &'a Arc<Run>,
    work: F,
    spares: Option<Spares>,
    clock: Clock,
}

impl<F, E> Threads<'_, F>
where
    F: FnMut(&Job) -> Result<(), E> + Clone + Send + 'static,
    E: Into<JobError>,
{
    /// Starts a worker, or stops the run and returns `false`.
    fn start(&mut self, index: usize, cpus: CpuSet) -> bool {
        // A spawn that fails drops its closure. If that owned the worker, the run would stop without the
        // system's error. So the worker is sent to the thread afterwards.
        let ((to_thread, sent), work) = (mpsc::sync_channel(1), self.work.clone());
        let serve = move |mut it: Worker| it.sends().watch(|| run_jobs(&mut it, work));
        let body = move || {
            confine(&cpus);
            sent.recv().map(serve)
        };
        // These threads run the application's code. So unlike the engine's, they keep the caller's signal
        // mask, which the processes that a job starts inherit.
        if let Err(error) = thread::Builder::new()
            .name("pelton-worker".into())
            .spawn(body)
        {
            (self.run).lose_worker(format!("its thread could not be started: {error}"));
            return false;
        }
        let worker = Worker::new(self.run, index);
        if let Some(spares) = &mut self.spares {
            spares.on_started(index, worker.pools.watches());
        }
        to_thread.send(worker).expect("the thread waits for it");
        true
    }

    /// Replaces threads and reports slow jobs until `is_done` returns `true`, for at most `limit`.
    fn supervise(&mut self, limit: Duration, is_done: fn(&Run, Option<&Waker>) -> bool) {
        // These waits are long, so they never spin, even if the engine's handles do.
        let mut waiter = Waiter::new(WaitPolicy::DETACHED);
        let end_ns = self.clock.now_ns().saturating_add(nanos(limit));
        loop {
            let mut wake_ns = self.recheck_ns().min(end_ns);
            if self.run.workers.options.warn_after.is_some() {
                self.run.check_timers();
                wake_ns = wake_ns.min(self.clock.now_ns() + nanos(CHECK_INTERVAL));
            }
            let timeout = Duration::from_nanos(wake_ns.saturating_sub(self.clock.now_ns()));
            // The wait also ends if a thread has to be looked at sooner than planned. `is_done` comes
            // first, because it registers the waker that hears of a spare becoming free.
            waiter.wait((wake_ns < u64::MAX).then_some(timeout), |waker| {
                let was_done = is_done(self.run, waker);
                self.replace_overdue(waker);
                (was_done || self.recheck_ns() < wake_ns).then_some(())
            });
            if is_done(self.run, None) || self.clock.now_ns() >= end_ns {
                return;
            }
        }
    }

    fn replace_overdue(&mut self, waker: Option<&Waker>) {
        while let Some(spares) = &mut self.spares
            && let Some(index) = spares.next_to_start(self.run, self.clock.now_ns(), waker)
        {
            // The process may have been confined since the run began.
            self.start(index, cpus_allowed());
        }
    }

    fn recheck_ns(&self) -> u64 {
        let spares = self.spares.as_ref();
        spares.and_then(Spares::recheck_ns).unwrap_or(u64::MAX)
    }
}

fn run_jobs<E: Into<JobError>>(worker: &mut Worker, mut work: impl FnMut(&Job) -> Result<(), E>) {
    let mut job = worker.new_job();
    loop {
        match worker.pools.recv() {
            Ok(message) if let Some(identity) = worker.start(&message) => {
                job.begin(message, identity);
                let result = catch_panic(|| work(&job).map_err(Into::into)).flatten();
                job.adopt_outputs(result.is_ok());
                let goes_on = match job.replacements().has_any() {
                    false => worker.finish(job.end(), result),
                    true => finish_with_receipts(worker, &mut job, result),
                };
                if !goes_on {
                    return;
                }
            }
            Ok(message) => message.give_back(),
            Err(error) => {
                if worker.on_error(error).is_break() {
                    return;
                }
            }
        }
    }
}

#[cold]
fn finish_with_receipts(
    worker: &mut Worker,
    job: &mut Job,
    mut result: Result<(), JobError>,
) -> bool {
    if job.must_await_receipts(worker.is_keyed()) {
        result = result.and_then(|()| block_on(job.await_receipts(worker.is_keyed())));
        job_sends::end_wait();
    }
    worker.finish_after(job.replacements().take(), job.end(), result)
}
