//! What a worker does before and after a job, whether it is a thread or a task.

use std::fmt::Display;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_utils::CachePadded;

use super::job::{Job, JobError, Retry};
use super::late_ack::LateAck;
use super::progress::{Outcome, Progress, Unfinished};
use super::replacements::Replacements;
use super::run::Run;
use crate::consumer::RankedPools;
use crate::error::{QUEUE_FULL, RecvError};
use crate::job_sends::Refusal;
use crate::port::murmur3_32;
use crate::producer::JobOutputs;
use crate::{Position, ReceivedMessage};

pub(super) struct Worker {
    /// It comes first so that it is dropped first. That settles an unfinished batch, which has to
    /// precede the last flush.
    pub(super) pools: RankedPools,
    progress: Arc<CachePadded<Progress>>,
    pub(super) outputs: Arc<JobOutputs>,
    /// Whether the run looks for slow jobs.
    is_timed: bool,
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
            pools: RankedPools::join(&run.workers.pools),
            progress: Arc::clone(&run.progress[index]),
            outputs: Arc::default(),
            is_timed: run.workers.options.warn_after.is_some(),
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
        &self.progress
    }

    pub(super) fn shared_progress(&self) -> Arc<CachePadded<Progress>> {
        Arc::clone(&self.progress)
    }

    pub(super) fn new_job(&self) -> Job {
        let Run { topics, routes, .. } = self.run();
        let sends = (Arc::clone(routes), Arc::clone(&self.outputs));
        Job::new(
            self.run().subscription().into(),
            Arc::clone(topics),
            self.pools.watches(),
            sends,
        )
    }

    /// Records that a job starts, and returns the index of its topic and the number of its attempt.
    /// Returns `None` if its message is to be given back instead.
    #[inline]
    pub(super) fn start(&self, message: &ReceivedMessage) -> Option<(usize, u32)> {
        let (job, attempt) = self.identify(message);
        self.progress().start(job).then_some(())?;
        if self.is_timed {
            self.run().start_timer(self.member.index, attempt);
        }
        Some((job.topic, attempt))
    }

    /// Returns the job and the attempt of the message that it has received last.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn identify(&self, message: &ReceivedMessage) -> (Unfinished, u32) {
        let pool = self.pools.current();
        let job = Unfinished {
            topic: self.pools.rank(),
            partition: pool.last_partition(),
            position: message.position(),
        };
        (job, pool.last_attempt())
    }

    #[inline]
    fn record(&self, outcome: Outcome) -> bool {
        if self.is_timed {
            self.run().stop_timer(self.member.index);
        }
        self.progress.finish(outcome)
    }

    #[inline]
    pub(super) fn is_keyed(&self) -> bool {
        self.run().workers.options.is_keyed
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
                let topic = self.run().topic_of(self.progress.job());
                self.run()
                    .log_failure("a committed job", topic, error.text());
                Outcome::Failed
            }
            (Some(message), Ok(())) => {
                message.ack();
                Outcome::Succeeded
            }
            (None, Ok(())) => Outcome::Succeeded,
        };
        self.record(outcome)
    }

    /// Like [`Worker::finish`], for a job whose ack may have to wait for its messages.
    #[cold]
    pub(super) fn finish_after(
        &mut self,
        replacements: Option<Replacements>,
        mut message: Option<ReceivedMessage>,
        result: Result<(), JobError>,
    ) -> bool {
        if let Some(awaited) = replacements
            && let Some(message) = message.take_if(|_| result.is_ok())
        {
            let (run, identity) = (&self.member.run, self.identify(&message));
            LateAck::begin(run, self.progress().late_acks(), message, identity, awaited);
            return self.record(Outcome::Late);
        }
        self.finish(message, result)
    }

    #[cold]
    fn fail(&mut self, message: ReceivedMessage, error: &JobError) -> Outcome {
        let is_excused = self.progress.was_refused(Refusal::Error)
            || (self.progress.was_refused(Refusal::Full) && error.text().contains(QUEUE_FULL));
        // A batch has one dead letter. If a later job of it were retried, this one would return with
        // that, out of order.
        if error.is_permanent() && !is_excused && self.is_keyed() {
            self.pools.reject_rest_of_batch();
        }
        let identity = self.identify(&message);
        self.run().fail(message, identity, error, is_excused)
    }

    /// Handles a failed receive, and returns whether the worker ends.
    #[cold]
    pub(super) fn on_error(&self, error: RecvError) -> ControlFlow<()> {
        match error {
            // The pool has made a dead letter of the entry.
            RecvError::Undecodable {
                topic,
                position,
                cause,
                ..
            } => {
                self.run()
                    .log_failure(format_args!("job {position}"), &topic, &cause.to_string());
                return ControlFlow::Continue(());
            }
            RecvError::EndOfTopic { .. } => self.run().stop(Ok(())),
            error => self.run().stop(Err(error.into())),
        }
        ControlFlow::Break(())
    }
}

/// Failed attempts, which a [`LateAck`] also reports.
impl Run {
    /// `is_excused` means that the engine has refused a message of the job, which then uses no attempt.
    pub(super) fn fail(
        &self,
        message: ReceivedMessage,
        (job, attempt): (Unfinished, u32),
        error: &JobError,
        is_excused: bool,
    ) -> Outcome {
        let position = job.position;
        let delay = match error.retry() {
            Retry::Postponed(delay) => {
                message.postpone(delay);
                return Outcome::Postponed;
            }
            Retry::After(delay) => Some(delay),
            Retry::AfterBackoff => Some(self.backoff(attempt, position)),
            Retry::Never => is_excused.then(|| self.backoff(attempt, position)),
        };
        self.log_failure(
            format_args!("attempt {attempt} at job {position}"),
            self.topic_of(job),
            error.text(),
        );
        message.note_error(error.text());
        match delay {
            Some(delay) if is_excused => message.postpone(delay),
            Some(delay) => message.nack_after(delay),
            None => message.reject(),
        }
        Outcome::Failed
    }

    fn backoff(&self, attempt: u32, position: Position) -> Duration {
        // A hash stands in for a random number, so that a simulated run can be repeated.
        let seed = [position.entry, self.workers.topic.engine.clock.now_ns()];
        let random = murmur3_32(seed.map(u64::to_le_bytes).as_flattened());
        self.workers.options.retry_delay(attempt - 1, random)
    }

    #[cold]
    fn log_failure(&self, job: impl Display, topic: &str, error: &str) {
        let name = self.subscription();
        pelton_shard::warning!(
            self.workers.topic.warnings(),
            JobFailed,
            "{job} of the workers {name:?} of {topic:?} failed: {error}"
        );
    }
}
