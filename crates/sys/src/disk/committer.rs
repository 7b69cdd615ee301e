//! The commit thread, which runs blocking durable writes and syncs.
//!
//! io_uring completes a durable O_DIRECT write on a kernel worker that is bound to the CPU of the
//! disk's interrupt. The worker flushes the device's cache, and so sleeps and wakes several times
//! in quick succession. If that CPU is busy, the scheduler finds that the worker has had its share
//! and leaves it waiting for the next tick, which adds milliseconds to most commits. A blocking
//! write needs no worker, and its thread can run on any CPU.

use std::io;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, TryRecvError, TrySendError, bounded};

use crate::cpu::spawn::spawn_named;
use crate::disk::pool::{Job, run_job};

/// A log has one commit or sync in flight. Any excess waits in the disk's table.
const QUEUE_CAPACITY: usize = 16;

/// Runs one disk's commits and syncs in order. Dropping it lets the thread exit without waiting.
#[derive(Debug)]
pub(super) struct Committer {
    /// `None` once stopped.
    running: Option<(Sender<Job>, JoinHandle<()>)>,
}

impl Committer {
    pub(super) fn start() -> io::Result<Self> {
        let (sender, jobs) = bounded(QUEUE_CAPACITY);
        let thread = spawn_named("pelton-commit", move || serve(&jobs))?;
        Ok(Self {
            running: Some((sender, thread)),
        })
    }

    /// Queues a job, or returns it if the queue is full or the thread has stopped.
    pub(super) fn try_send(&self, job: Job) -> Result<(), Job> {
        let Some((sender, thread)) = &self.running else {
            return Err(job);
        };
        sender
            .try_send(job)
            .map_err(|(TrySendError::Full(job) | TrySendError::Disconnected(job))| job)?;
        thread.thread().unpark();
        Ok(())
    }

    /// Lets the thread exit after its queued jobs, and returns its handle the first time.
    pub(super) fn stop(&mut self) -> Option<JoinHandle<()>> {
        let (sender, thread) = self.running.take()?;
        drop(sender);
        thread.thread().unpark();
        Some(thread)
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Parks instead of calling `recv`, which yields first. On a busy CPU, a yield gives the rest of
/// the time slice away and delays the next commit.
fn serve(jobs: &Receiver<Job>) {
    loop {
        match jobs.try_recv() {
            Ok(job) => run_job(job),
            Err(TryRecvError::Empty) => thread::park(),
            Err(TryRecvError::Disconnected) => return,
        }
    }
}
