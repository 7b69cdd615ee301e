//! The parts that all errors of broker requests have in common.

use crate::ownership::Loss;
use crate::port::{CallError, Reply, RequestError};

/// The cause of a failed request, before an [`Action`](super::Action) words it.
#[derive(Debug)]
pub(crate) enum Failure {
    EngineClosed,
    Forked,
    Refused(RequestError),
    Lost(Loss),
    UnexpectedReply(Box<Reply>),
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        match error {
            CallError::Refused(error) => Failure::Refused(error),
            CallError::NoReply => Failure::EngineClosed,
            CallError::Unexpected(reply) => Failure::UnexpectedReply(reply),
        }
    }
}

impl Failure {
    /// Describes the cause.
    pub(crate) fn describe(&self) -> String {
        match self {
            Failure::EngineClosed => ENGINE_CLOSED.to_owned(),
            Failure::Forked => FORKED.to_owned(),
            Failure::Refused(error) => error.to_string(),
            Failure::Lost(Loss::NotOwner) => {
                "this engine is not the active one of its pair".to_owned()
            }
            Failure::Lost(Loss::Fenced) => {
                "the other engine of the pair has fenced this one".to_owned()
            }
            Failure::UnexpectedReply(reply) => format!("unexpected reply {reply:?}"),
        }
    }
}

const ENGINE_CLOSED: &str = "the engine is closed; reopen it";

pub(crate) const FORKED: &str = "this process was forked after the engine was opened, and only \
    the parent can use it; open an engine after the fork";

pub(super) const WOULD_DEADLOCK: &str = "this thread runs a shard; use the non-blocking \
    method (with Driver::run_until, if it drives the engine), or another thread";

pub(super) fn poisoned(error: &str) -> String {
    format!("the shard's log is poisoned ({error}); open the engine again")
}

pub(super) fn metadata(error: &str) -> String {
    format!(
        "the metadata could not be written ({error}); make space in the data directory or repair it, and try again"
    )
}
