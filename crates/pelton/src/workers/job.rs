//! What the application's function receives and returns.

use std::fmt;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::replacements::Replacements;
use crate::error::WriteError;
use crate::job_sends::{Outstanding, Routes};
use crate::port::{ERROR_BYTES_MAX, Interruption, JobWatch};
use crate::producer::JobOutputs;
use crate::{Durability, ReceivedMessage, Write, WriteReceipt};

/// One attempt at a job. It dereferences to the message, which the worker settles afterwards.
pub struct Job {
    /// `None` between attempts. A worker reuses its `Job`, so that an async one needs no new `Arc`.
    message: Option<ReceivedMessage>,
    attempt: u32,
    subscription: Arc<str>,
    /// The topics of the workers, and this worker's watch on each.
    topics: Arc<[(String, Durability)]>,
    watches: Box<[JobWatch]>,
    /// The index of the job's topic in those.
    rank: usize,
    /// Whether a write or the worker has taken on settling the message.
    is_taken: AtomicBool,
    /// Set if the application keeps the job after its attempt, when its watch follows another one.
    ended_with: OnceLock<Option<Interruption>>,
    /// The messages for which its ack waits.
    replacements: Outstanding<Replacements>,
    routes: Arc<Routes>,
    /// The sends of its worker that are not among those yet.
    outputs: Arc<JobOutputs>,
}

impl Job {
    pub(super) fn new(
        subscription: Arc<str>,
        topics: Arc<[(String, Durability)]>,
        watches: Box<[JobWatch]>,
        (routes, outputs): (Arc<Routes>, Arc<JobOutputs>),
    ) -> Job {
        Job {
            message: None,
            attempt: 0,
            subscription,
            topics,
            watches,
            rank: 0,
            is_taken: AtomicBool::new(false),
            ended_with: OnceLock::new(),
            replacements: Outstanding::default(),
            routes,
            outputs,
        }
    }

    /// Returns the name of the job's topic, which helps if the workers serve
    /// [several](super::WorkersBuilder::then). For a partitioned topic, it is the name of the whole.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topics[self.rank].0
    }

    /// Returns the name of the workers' subscription.
    #[must_use]
    pub fn subscription(&self) -> &str {
        &self.subscription
    }

    pub(super) fn durability(&self) -> Durability {
        self.topics[self.rank].1
    }

    /// Returns the number of this attempt, from 1. It counts as the [limit](super::WorkersBuilder::attempts)
    /// does, so it stays the same after a [postponement](JobError::postpone) or a stop.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns whether the workers have begun to [stop](super::Workers#stopping). A long job can then save
    /// its progress and return [`JobError::postpone`], which uses no attempt.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.watch().is_stopped()
    }

    /// Returns whether the job has been [cancelled](crate::Topic::cancel), or was taken away by a seek,
    /// a skip, a TTL, an eviction or the late success of an earlier attempt.
    /// An error then causes no retry, so a long job can return early.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.interruption() == Some(Interruption::Cancelled)
    }

    /// Returns whether this attempt has [timed out](super::WorkersBuilder::timeout). To give up, return
    /// an error, which is ignored. `Ok` still completes the job, unless it is a dead letter by then.
    ///
    /// The [`Report`](super::Report) counts such an attempt as succeeded.
    #[must_use]
    pub fn has_timed_out(&self) -> bool {
        self.interruption() == Some(Interruption::TimedOut)
    }

    /// Adds the job's ack to an atomic write, and commits that. The write's messages are thus stored
    /// only once, however often the job runs.
    ///
    /// From then on the write settles the job, whatever the function returns. It first waits for what the
    /// job [has sent](super::Workers#sends-of-jobs) so far, while the writes of other jobs go on, and is refused
    /// if one of those sends fails. Wait for the receipt, so that a stop waits for the write too.
    ///
    /// If the write is refused, the job runs again after its
    /// [backoff](super::WorkersBuilder::backoff), and the writer goes on. That uses an attempt only
    /// if the cause lies in the write's messages, such as a delay that is too long, or if a destination is
    /// terminated. Other causes in a destination or the engine use none.
    ///
    /// Like the job's sends, the write's messages can be [follow-ups](super::Workers#sends-of-jobs).
    ///
    /// If an exclusive producer takes over a destination, the writer stays fenced, so open a new
    /// one. Do not call `Write::commit` on a writer that jobs share: if that call is refused, the
    /// writer stops, and every job that then asks for a write fails.
    ///
    /// # Errors
    /// Fails like [`Write::ack`], and if the job is part of a batch or is settled already. The write
    /// is then discarded.
    ///
    /// # Examples
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// # let engine = pelton::Engine::builder(dir.path()).open()?;
    /// # let (orders, invoices) = (engine.topic("orders").open()?, engine.topic("invoices").open()?);
    /// # let (workers, stop) = (orders.workers("billing").open()?, pelton::workers::Stop::new());
    /// # orders.producer().open()?.send("order 1")?.wait()?;
    /// # orders.terminate()?;
    /// use std::sync::{Arc, Mutex};
    ///
    /// let writer = engine.atomic_writer().source(&orders).destination(&invoices).open()?;
    /// let writer = Arc::new(Mutex::new(writer));
    /// workers.run(stop, move |job| {
    ///     let receipt = {
    ///         let mut writer = writer.lock().unwrap();
    ///         let mut write = writer.write()?;
    ///         write.send(&invoices, job.payload())?;
    ///         job.commit(write)?
    ///     };
    ///     receipt.wait().map(drop)
    /// })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn commit(&self, mut write: Write<'_>) -> Result<WriteReceipt, WriteError> {
        let Some(delivery) = self.duplicate_as_delivery() else {
            let why =
                "the job is part of a batch, and a write would ack all of it; send jobs singly";
            return Err(WriteError::Unsupported { why });
        };
        let taken = write.check_input(&delivery).and_then(|_| {
            let why = "the job is settled already; commit once, before its function returns";
            // Once the attempt has ended, the collector has the sends of the next. The lock keeps those out.
            let mut outputs = self.outputs.lock();
            self.take()
                .then(|| self.await_outputs(&mut outputs))
                .ok_or(WriteError::Unsupported { why })
        });
        if let Err(error) = taken {
            delivery.keep();
            return Err(error);
        }
        write.ack(delivery)?;
        let sends = self.replacements.take().map(Replacements::stored);
        Ok(write.commit_job(&self.routes, sends))
    }

    /// Returns whether the caller is the one to settle the message.
    fn take(&self) -> bool {
        !self.is_taken.swap(true, Ordering::AcqRel)
    }

    pub(super) fn is_committed(&self) -> bool {
        self.is_taken.load(Ordering::Acquire)
    }

    fn interruption(&self) -> Option<Interruption> {
        // The watch is read first. If it has moved on to another job, `ended_with` is set by then.
        let current = self.watch().interruption();
        self.ended_with.get().copied().unwrap_or(current)
    }

    pub(super) fn watch(&self) -> &JobWatch {
        &self.watches[self.rank]
    }

    #[inline]
    pub(super) fn replacements(&self) -> &Outstanding<Replacements> {
        &self.replacements
    }

    #[inline]
    pub(super) fn outputs(&self) -> &JobOutputs {
        &self.outputs
    }

    #[inline]
    pub(super) fn begin(&mut self, message: ReceivedMessage, (rank, attempt): (usize, u32)) {
        (self.message, self.rank, self.attempt) = (Some(message), rank, attempt);
    }

    /// Ends the attempt. Returns the message to settle, unless a write does that.
    #[inline]
    pub(super) fn end(&mut self) -> Option<ReceivedMessage> {
        let message = self.message.take()?;
        if std::mem::take(self.is_taken.get_mut()) {
            message.forget();
            return None;
        }
        Some(message)
    }

    /// Like [`Job::end`], and also returns what the ack waits for. If the application still refers
    /// to the job, as from a task that it has spawned, `this` is replaced. So it is the only
    /// reference afterwards.
    pub(super) fn end_shared(
        this: &mut Arc<Job>,
    ) -> (Option<ReceivedMessage>, Option<Replacements>) {
        if let Some(job) = Arc::get_mut(this) {
            return (job.end(), job.replacements.take());
        }
        let sends = (Arc::clone(&this.routes), Arc::clone(&this.outputs));
        let next = Job::new(
            Arc::clone(&this.subscription),
            Arc::clone(&this.topics),
            this.watches.clone(),
            sends,
        );
        let kept = std::mem::replace(this, Arc::new(next));
        kept.ended_with.get_or_init(|| kept.watch().interruption());
        // Whoever sees the watch after the next receive must see that too.
        fence(Ordering::Release);
        (
            kept.take().then(|| kept.duplicate()),
            kept.replacements.take(),
        )
    }
}

impl Deref for Job {
    type Target = ReceivedMessage;

    #[inline]
    fn deref(&self) -> &ReceivedMessage {
        self.message.as_ref().expect("the attempt has begun")
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // Either a duplicate has settled it, or it is unfinished and returns when the pool detaches.
        if let Some(message) = self.message.take() {
            message.forget();
        }
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Job").field(&**self).finish()
    }
}

/// Why a job has not completed, and when it runs again.
///
/// Everything that implements [`Display`](fmt::Display) converts into one that is retried after the
/// backoff. So a job's function can return its own error type, and needs this one only to choose another
/// delay, or none.
///
/// # Examples
/// ```
/// use pelton::workers::{Job, JobError};
///
/// fn remove(job: &Job) -> Result<(), JobError> {
///     let path = str::from_utf8(job.payload()).map_err(JobError::permanent)?;
///     Ok(std::fs::remove_file(path)?)
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobError {
    text: Box<str>,
    retry: Retry,
}

/// When a job runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    AfterBackoff,
    After(Duration),
    /// It has used no attempt.
    Postponed(Duration),
    Never,
}

impl JobError {
    /// Creates an error that no retry can cure, so that the job becomes a dead letter at once.
    /// An attempt in which the engine has refused a send for lack of room is retried all the same.
    pub fn permanent(error: impl fmt::Display) -> JobError {
        JobError {
            retry: Retry::Never,
            ..error.into()
        }
    }

    /// Creates an error after which the job waits for `delay` instead of the backoff. It uses an attempt
    /// like any other error, so after the last one the job becomes a dead letter at once.
    ///
    /// The delay is rounded and stored like that of
    /// [`Delivery::postpone`](crate::Delivery::postpone).
    pub fn retry_after(delay: Duration, error: impl fmt::Display) -> JobError {
        JobError {
            retry: Retry::After(delay),
            ..error.into()
        }
    }

    /// Has the job run again after `delay`, without using an attempt. It is no failure, and is not logged.
    /// See [`Delivery::postpone`](crate::Delivery::postpone).
    ///
    /// Like a scheduled job, it takes little memory meanwhile, and its age counts from when it is
    /// due.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use pelton::workers::JobError;
    ///
    /// fn check(status: u16, retry_after: Duration) -> Result<(), JobError> {
    ///     match status {
    ///         200..300 => Ok(()),
    ///         429 => Err(JobError::postpone(retry_after)),
    ///         503 => Err(JobError::retry_after(retry_after, "503")),
    ///         400..500 => Err(JobError::permanent(status)),
    ///         _ => Err(status.into()),
    ///     }
    /// }
    /// ```
    #[must_use]
    pub fn postpone(delay: Duration) -> JobError {
        JobError {
            text: "the job was postponed".into(),
            retry: Retry::Postponed(delay),
        }
    }

    pub(super) fn retry(&self) -> Retry {
        self.retry
    }

    /// Returns whether the error was created by [`JobError::permanent`].
    pub(super) fn is_permanent(&self) -> bool {
        self.retry == Retry::Never
    }

    /// Returns at most the first 1,024 bytes of the error's text.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl<E: fmt::Display> From<E> for JobError {
    #[cold]
    fn from(error: E) -> JobError {
        // In the alternate form, errors such as those of `anyhow` include their causes.
        let text = format!("{error:#}");
        JobError {
            text: text[..text.floor_char_boundary(ERROR_BYTES_MAX)].into(),
            retry: Retry::AfterBackoff,
        }
    }
}

/// Runs the application's code, and turns a panic into an error.
#[inline]
pub(super) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, JobError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|payload| {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        match formatted.or_else(|| payload.downcast_ref::<&str>().copied()) {
            Some(text) => format_args!("the job panicked: {text}").into(),
            None => "the job panicked".into(),
        }
    })
}
