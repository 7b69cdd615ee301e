//! Workers that are threads.

use std::sync::mpsc;
use std::thread;

use super::Workers;
use super::job::{Job, JobError, catch_panic};
use super::progress::Report;
use super::run::RunGuard;
use super::stop::Stop;
use super::worker::Worker;
use crate::error::WorkersError;
use crate::port::block_on;
use crate::wait::{WaitPolicy, Waiter};

impl Workers {
    /// Starts a thread for each worker, and blocks until they have [stopped](Workers#stopping).
    ///
    /// Each thread calls its own clone of `work`, so that can own a
    /// [`Sender`](crate::Sender) or a buffer. It cannot borrow, because a thread
    /// that hangs is left behind after the grace period.
    ///
    /// # Errors
    /// Fails if the engine shuts down or the topic is deleted, if the acks cannot be stored, or if a
    /// thread cannot be started. It fails at once on a thread that runs a shard.
    pub fn run<F, E>(self, stop: Stop, work: F) -> Result<Report, WorkersError>
    where
        F: FnMut(&Job) -> Result<(), E> + Clone + Send + 'static,
        E: Into<JobError>,
    {
        if !self.topic.wait_policy().may_block() {
            return Err(WorkersError::WouldBlock {
                topic: self.pool.topic().to_owned(),
                subscription: self.pool.subscription().to_owned(),
            });
        }
        let guard = RunGuard::new(self);
        let run = &guard.run;
        stop.attach(run);
        for worker in Worker::all(run) {
            // A spawn that fails drops its closure. If that owned the worker, the run would stop without
            // the system's error. So the worker is sent to the thread afterwards.
            let ((to_thread, sent), work) = (mpsc::sync_channel(1), work.clone());
            let body = move || sent.recv().map(|mut it| run_jobs(&mut it, work));
            // These threads run the application's code. So unlike the engine's, they keep the caller's
            // signal mask, which the processes that a job starts inherit.
            if let Err(error) = thread::Builder::new()
                .name("pelton-worker".into())
                .spawn(body)
            {
                run.lose_worker(format!("its thread could not be started: {error}"));
                break;
            }
            to_thread.send(worker).expect("the thread waits for it");
        }
        // These waits are long, so they never spin, even if the engine's handles do.
        let mut waiter = Waiter::new(WaitPolicy::DETACHED);
        waiter.wait(None, |waker| run.is_stopped(waker).then_some(()));
        let grace = Some(run.workers.options.grace_period);
        waiter.wait(grace, |waker| run.have_all_ended(waker).then_some(()));
        block_on(guard.finish())
    }
}

fn run_jobs<E: Into<JobError>>(worker: &mut Worker, mut work: impl FnMut(&Job) -> Result<(), E>) {
    let mut job = Job::new(worker.pool.watch());
    loop {
        match worker.pool.recv_message() {
            Ok(message) if worker.start(&message) => {
                job.begin(message);
                let result = catch_panic(|| work(&job).map_err(Into::into));
                worker.finish(job.end(), result.flatten());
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
