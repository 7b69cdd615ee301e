//! What a worker does before and after a job, whether it is a thread or a task.

use std::fmt::Display;
use std::ops::ControlFlow;
use std::sync::Arc;

use pelton_shard::log;

use super::job::JobError;
use super::progress::Progress;
use super::run::Run;
use crate::error::RecvError;
use crate::port::murmur3_32;
use crate::{ReceivedMessage, SharedConsumer};

pub(super) struct Worker {
    /// It comes first so that it is dropped first. That settles an unfinished batch, which has to
    /// precede the last flush.
    pub(super) pool: SharedConsumer,
    member: Member,
    index: usize,
}

/// Counts a worker as alive until it is dropped.
struct Member(Arc<Run>);

impl Drop for Member {
    fn drop(&mut self) {
        self.0.remove_worker();
    }
}

impl Worker {
    /// Creates the workers of a run, one by one.
    pub(super) fn all(run: &Arc<Run>) -> impl Iterator<Item = Worker> {
        (0..run.progress.len()).map(|index| {
            run.add_worker();
            Worker {
                pool: run.workers.pool.clone(),
                member: Member(Arc::clone(run)),
                index,
            }
        })
    }

    #[inline]
    pub(super) fn run(&self) -> &Run {
        &self.member.0
    }

    #[inline]
    pub(super) fn progress(&self) -> &Progress {
        &self.run().progress[self.index]
    }

    /// Records that a job starts, or returns `false` if its message is to be given back instead.
    #[inline]
    pub(super) fn start(&self, message: &ReceivedMessage) -> bool {
        let partition = self.pool.last_partition();
        self.progress().start(partition, message.position())
    }

    /// Settles a job. `message` is `None` if an atomic write does that.
    #[inline]
    pub(super) fn finish(
        &mut self,
        message: Option<ReceivedMessage>,
        result: Result<(), JobError>,
    ) {
        match (message, &result) {
            (Some(message), Ok(())) => message.ack(),
            (Some(message), Err(error)) => self.fail(message, error),
            (None, Ok(())) => {}
            (None, Err(error)) => self.log_failure("a committed job", error.text()),
        }
        self.progress().finish(result.is_ok());
    }

    #[cold]
    fn fail(&mut self, message: ReceivedMessage, error: &JobError) {
        let (attempt, position) = (
            u64::from(message.redelivery_count()) + 1,
            message.position(),
        );
        self.log_failure(
            format_args!("attempt {attempt} at job {position}"),
            error.text(),
        );
        message.note_error(error.text());
        if error.is_permanent() {
            // A batch has one dead letter. If a later job of it were retried, this one would return with
            // that, out of order.
            if self.run().workers.options.is_keyed {
                self.pool.reject_rest_of_batch();
            }
            return message.reject();
        }
        // A hash stands in for a random number, so that a simulated run can be repeated.
        let workers = &self.run().workers;
        let seed = [
            message.position().entry,
            workers.topic.engine.clock.now_ns(),
        ];
        let random = murmur3_32(seed.map(u64::to_le_bytes).as_flattened());
        let delay = (workers.options).retry_delay(message.redelivery_count(), random);
        message.nack_after(delay);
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
