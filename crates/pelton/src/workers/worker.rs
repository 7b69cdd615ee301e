//! What a worker does before and after a job, whether it is a thread or a task.

use std::fmt::Display;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use pelton_shard::log;

use super::job::{JobError, Retry};
use super::progress::{Outcome, Progress};
use super::run::Run;
use crate::error::RecvError;
use crate::port::murmur3_32;
use crate::{Position, ReceivedMessage, SharedConsumer};

pub(super) struct Worker {
    /// It comes first so that it is dropped first. That settles an unfinished batch, which has to
    /// precede the last flush.
    pub(super) pool: SharedConsumer,
    member: Member,
}

/// Counts a worker as alive until it is dropped.
struct Member {
    run: Arc<Run>,
    /// The index of its progress.
    index: usize,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.run.remove_worker(self.index);
    }
}

impl Worker {
    pub(super) fn new(run: &Arc<Run>, index: usize) -> Worker {
        run.add_worker();
        let run = Arc::clone(run);
        Worker {
            pool: run.workers.pool.clone(),
            member: Member { run, index },
        }
    }

    /// Creates the workers with which a run starts, one by one.
    pub(super) fn all(run: &Arc<Run>) -> impl Iterator<Item = Worker> {
        (0..run.workers.options.concurrency).map(|index| Worker::new(run, index))
    }

    #[inline]
    pub(super) fn run(&self) -> &Run {
        &self.member.run
    }

    #[inline]
    pub(super) fn progress(&self) -> &Progress {
        &self.run().progress[self.member.index]
    }

    /// Records that a job starts, or returns `false` if its message is to be given back instead.
    #[inline]
    pub(super) fn start(&self, message: &ReceivedMessage) -> bool {
        let partition = self.pool.last_partition();
        self.progress().start(partition, message.position())
    }

    /// Settles a job. `message` is `None` if an atomic write does that. Returns `false` if the worker has
    /// been replaced meanwhile, and so has to end.
    #[inline]
    pub(super) fn finish(
        &mut self,
        message: Option<ReceivedMessage>,
        result: Result<(), JobError>,
    ) -> bool {
        let outcome = match (message, &result) {
            (Some(message), Err(error)) => self.fail(message, error),
            (None, Err(error)) => {
                self.log_failure("a committed job", error.text());
                Outcome::Failed
            }
            (Some(message), Ok(())) => {
                message.ack();
                Outcome::Succeeded
            }
            (None, Ok(())) => Outcome::Succeeded,
        };
        self.progress().finish(outcome)
    }

    #[cold]
    fn fail(&mut self, message: ReceivedMessage, error: &JobError) -> Outcome {
        let (attempt, position) = (self.pool.last_attempt(), message.position());
        let delay = match error.retry() {
            Retry::Postponed(delay) => {
                message.postpone(delay);
                return Outcome::Postponed;
            }
            Retry::After(delay) => Some(delay),
            Retry::AfterBackoff => Some(self.backoff(attempt, position)),
            Retry::Never => None,
        };
        self.log_failure(
            format_args!("attempt {attempt} at job {position}"),
            error.text(),
        );
        message.note_error(error.text());
        match delay {
            Some(delay) => message.nack_after(delay),
            None => {
                // A batch has one dead letter. If a later job of it were retried, this one would return
                // with that, out of order.
                if self.run().workers.options.is_keyed {
                    self.pool.reject_rest_of_batch();
                }
                message.reject();
            }
        }
        Outcome::Failed
    }

    fn backoff(&self, attempt: u32, position: Position) -> Duration {
        // A hash stands in for a random number, so that a simulated run can be repeated.
        let workers = &self.run().workers;
        let seed = [position.entry, workers.topic.engine.clock.now_ns()];
        let random = murmur3_32(seed.map(u64::to_le_bytes).as_flattened());
        workers.options.retry_delay(attempt - 1, random)
    }

    #[cold]
    fn log_failure(&self, job: impl Display, error: &str) {
        let (name, topic) = (self.pool.subscription(), self.pool.topic());
        log!(
            WARN,
            "job_failed",
            "{job} of the workers {name:?} of {topic:?} failed: {error}"
        );
    }

    /// Handles a failed receive, and returns whether the worker ends.
    #[cold]
    pub(super) fn on_error(&self, error: RecvError) -> ControlFlow<()> {
        match error {
            // The pool has made a dead letter of the entry.
            RecvError::Undecodable {
                position, cause, ..
            } => {
                self.log_failure(format_args!("job {position}"), &cause.to_string());
                return ControlFlow::Continue(());
            }
            RecvError::EndOfTopic { .. } => self.run().stop(Ok(())),
            error => self.run().stop(Err(error.into())),
        }
        ControlFlow::Break(())
    }
}
