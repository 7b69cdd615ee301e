//! The error that a refused request returns to its client.

use pelton_shard::broker::{BacklogPolicy, RequestError, Resource};
use pelton_shard::{CallError, NoReply};
use pelton_wire::ServerError;

/// A protocol error code, which decides whether the client retries, and a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) code: ServerError,
    pub(crate) text: String,
}

impl Refusal {
    pub(crate) fn new(code: ServerError, text: impl Into<String>) -> Refusal {
        let text = text.into();
        Refusal { code, text }
    }

    /// Creates a permanent error. Clients retry most other codes, which looks like a hang.
    pub(crate) fn not_allowed(text: impl Into<String>) -> Refusal {
        Refusal::new(ServerError::NotAllowed, text)
    }

    /// Creates a temporary error, which clients retry.
    pub(crate) fn not_ready(text: impl Into<String>) -> Refusal {
        Refusal::new(ServerError::ServiceNotReady, text)
    }

    pub(crate) fn stopping() -> Refusal {
        Refusal::not_ready("the server is stopping")
    }

    /// Returns whether a deletion failed because a producer or consumer is attached.
    pub(crate) fn is_in_use(&self) -> bool {
        self.code == ServerError::ConsumerBusy
    }
}

impl From<RequestError> for Refusal {
    fn from(error: RequestError) -> Refusal {
        let code = match &error {
            RequestError::InvalidName {
                what: Resource::Topic,
                ..
            } => ServerError::InvalidTopicName,
            RequestError::NotFound {
                what: Resource::Topic,
                ..
            } => ServerError::TopicNotFound,
            RequestError::NotFound {
                what: Resource::Subscription,
                ..
            }
            | RequestError::MustExist { .. } => ServerError::SubscriptionNotFound,
            RequestError::NotFound { .. } => ServerError::ConsumerNotFound,
            RequestError::ConsumerBusy { .. }
            | RequestError::TooManyConsumers { .. }
            | RequestError::ConsumerLimit { .. }
            | RequestError::TooManyHandles { .. }
            | RequestError::InUse { .. } => ServerError::ConsumerBusy,
            RequestError::KeyRanges { .. } => ServerError::ConsumerAssign,
            // With this code, a reconnecting client keeps its pending messages.
            RequestError::BacklogQuota {
                policy: BacklogPolicy::ProducerRequestHold,
                ..
            } => ServerError::ProducerBlockedQuotaExceededError,
            RequestError::BacklogQuota { .. } => ServerError::ProducerBlockedQuotaExceededException,
            RequestError::ProducerBusy { .. } => ServerError::ProducerBusy,
            RequestError::ProducerFenced { .. } => ServerError::ProducerFenced,
            RequestError::Terminated { .. } => ServerError::TopicTerminated,
            RequestError::Metadata { .. } => ServerError::Metadata,
            RequestError::Poisoned { .. } | RequestError::ReadFailed { .. } => {
                ServerError::Persistence
            }
            RequestError::ShuttingDown => ServerError::ServiceNotReady,
            _ => ServerError::NotAllowed,
        };
        Refusal::new(code, error.to_string())
    }
}

impl From<NoReply> for Refusal {
    fn from(_: NoReply) -> Refusal {
        Refusal::stopping()
    }
}

impl From<CallError> for Refusal {
    fn from(error: CallError) -> Refusal {
        match error {
            CallError::Refused(error) => error.into(),
            CallError::NoReply | CallError::Unexpected(_) => Refusal::stopping(),
        }
    }
}
