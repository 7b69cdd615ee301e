//! Running a function for each message of a subscription, on threads or in async code.
//!
//! [`Topic::workers`](crate::Topic::workers) treats each message as a *job*. A job goes to a worker
//! that is free, is retried if it fails, and becomes a dead letter if it keeps failing.
//!
//! ```
//! # let engine = pelton::Engine::in_memory().open()?;
//! # fn deliver(_: &[u8]) -> std::io::Result<()> { Ok(()) }
//! use pelton::workers::Stop;
//!
//! let jobs = engine.topic("jobs").open()?;
//! let workers = jobs.workers("mail").concurrency(8).attempts(5).open()?;
//! jobs.sender().open()?.store("welcome, Ann")?;
//! jobs.terminate()?;
//!
//! // This returns at the end of the topic, or after `Stop::stop`.
//! let report = workers.run(Stop::new(), |job| deliver(job.payload()))?;
//! assert_eq!(report.succeeded, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | The function | The job |
//! |---|---|
//! | returns `Ok` | is acknowledged, once [its sends](Workers#sends-of-jobs) are stored |
//! | returns an error, panics or [times out](WorkersBuilder::timeout) | runs again after a [backoff](WorkersBuilder::backoff), or becomes a dead letter after its last [attempt](WorkersBuilder::attempts) |
//! | returns [`JobError::retry_after`] | likewise, but after the delay that it names |
//! | returns [`JobError::postpone`] | runs again after that delay, and has used no attempt |
//! | returns [`JobError::permanent`] | becomes a dead letter at once |
//! | has called [`Job::commit`] | is acknowledged by that atomic write |
//!
//! A dead letter has the last error in its property [`ERROR_PROPERTY`]. Each message of a batch is a
//! job, but one worker runs them all, and they [share their attempts](crate::ReceivedMessage#batches).
//!
//! For priorities, see [`WorkersBuilder::then`]. To write the loop yourself, use a
//! [`SharedConsumer`].

mod builder;
mod follow_up;
mod group;
mod job;
mod late_ack;
mod options;
mod progress;
mod replacements;
mod run;
mod sleep;
mod slow_jobs;
mod spares;
mod tasks;
mod threads;
mod topics;
mod worker;

use std::sync::Arc;

use self::options::Options;
use crate::SharedConsumer;
use crate::context::TopicContext;

#[doc(no_inline)]
pub use crate::Stop;
pub use builder::WorkersBuilder;
pub use job::{Job, JobError};
#[doc(inline)]
pub use pelton_shard::broker::ERROR_PROPERTY;
pub use progress::{Report, Unfinished};
pub use tasks::Task;

/// Workers that are attached to their subscription, and ready to run. Opened with
/// [`WorkersBuilder::open`].
///
/// # Sends of jobs
/// A job that returns `Ok` is acked once the messages that it has sent are stored, and the attempt fails
/// if one is not. An error that a send, a receipt or a flush has returned to the job is the job's to
/// handle. This covers the sends on the job's own thread or task; for others, see [`Job::ack_after`].
///
/// Between durable topics the ack also waits for a sync, so neither a crash nor a power cut keeps it and
/// loses the messages. The job's [timeout](WorkersBuilder::timeout), a stop and the later jobs of its key
/// all treat it as running until then. Its worker runs other jobs during a write to disk, except while the
/// destination is full, and within a batch of a keyed pool.
///
/// A send that closes a cycle is a *follow-up*, which no backlog quota holds or refuses. It would otherwise
/// wait for room that only the end of its job can make. That is a send to a topic that these workers serve, or
/// to one whose workers already send to such a topic, directly or through others. While such a cycle
/// runs, all of its sends to memory topics are follow-ups, because those share their memory.
///
/// A job that runs again sends again, so give its messages [ids](crate::Message::id).
///
/// An attempt does not count if the engine refuses one of its sends for lack of room, or because
/// its log has failed. A `Full` from `try_send` or `send_timeout` is such a refusal only if the topic
/// is blocking its senders, and the job returns that error, as with `?`.
///
/// # Stopping
/// After the stop, no job starts. Running jobs get the [grace period](WorkersBuilder::grace_period)
/// to finish. Then all acks are stored, and the call returns a [`Report`]. Shut the engine down only
/// after that, because it cannot store later acks. If the disk does not take the acks within a minute, the
/// call fails.
///
/// A stop costs a job no attempt. A long job can ask [`Job::is_stopping`], and end early with
/// [`JobError::postpone`].
///
/// The workers also stop when all their topics are [terminated](crate::Topic::terminate) and no job
/// is left.
#[derive(Debug)]
#[must_use = "no job starts until the workers are run"]
pub struct Workers {
    /// One for each topic, in order of precedence. Never empty.
    pools: Vec<SharedConsumer>,
    /// The first topic, or its first partition.
    topic: Arc<TopicContext>,
    options: Options,
}
