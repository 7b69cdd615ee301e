//! Errors of workers.

use crate::SubscriptionKind;
use crate::port::RequestError;

use super::{Error, RecvError};

/// An error opening or running [`Workers`](crate::workers::Workers). No job is lost: one whose ack is not
/// stored runs again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WorkersError {
    /// An option is invalid, or subscribing failed.
    #[error("{}", for_workers(.0))]
    Subscribe(Error),
    /// Receiving failed, as it does if the engine shuts down before the workers are stopped.
    #[error(transparent)]
    Recv(#[from] RecvError),
    /// The acks could not be stored.
    #[error(transparent)]
    Ack(Error),
    /// The workers have stopped, but the disk has not taken their acks within a minute. The engine still
    /// stores them if the disk recovers before the shutdown.
    #[error(
        "the workers {subscription:?} of {topic:?} have stopped, but their acks were not stored within \
         {waited:?}, so finished jobs can run again; check whether the disk is full or stalled"
    )]
    #[non_exhaustive]
    AcksTimedOut {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The length of the wait.
        waited: std::time::Duration,
    },
    /// Waiting would deadlock, because this thread runs a shard.
    #[error(
        "running the workers {subscription:?} of {topic:?} would deadlock: this thread drives the \
         engine; use another thread, or run_async with Driver::run_until"
    )]
    #[non_exhaustive]
    WouldBlock {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// A worker's thread or task did not start or has ended, so the others were stopped.
    #[error(
        "running the workers {subscription:?} of {topic:?} failed: one was lost, because {cause}; \
         open them again"
    )]
    #[non_exhaustive]
    WorkerLost {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The reason.
        cause: String,
    },
}

/// Describes a refusal without naming options that workers do not have.
fn for_workers(error: &Error) -> String {
    let (topic, subscription, why) = match error.downcast_ref() {
        Some(RequestError::ConsumerBusy {
            topic,
            subscription,
            kind,
            consumers,
        }) => {
            let remedy = match kind {
                SubscriptionKind::Shared => "leave out by_key()",
                SubscriptionKind::KeyShared => "add by_key() if those are pools or workers too",
                _ => "use another subscription",
            };
            (
                topic,
                subscription,
                format!("it has {consumers} {kind:?} consumer(s); {remedy}"),
            )
        }
        Some(RequestError::KeySharedMode {
            topic,
            subscription,
        }) => {
            let why = "its KeyShared consumers are not pools or workers; use another subscription";
            (topic, subscription, why.to_owned())
        }
        _ => return error.to_string(),
    };
    format!(
        "subscribing workers as {subscription:?} to {topic:?} failed: {why}, or close the others first"
    )
}
