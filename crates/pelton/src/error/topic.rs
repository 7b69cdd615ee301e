//! Errors of requests about topics.

use super::request::{metadata, poisoned, request_error};
use crate::Durability;
use crate::port::RequestError;

request_error! {
    /// An error opening a topic.
    pub enum TopicError {
        /// The name is not valid.
        #[error("opening topic {name:?} failed: its name {why}")]
        InvalidName {
            /// The invalid name, truncated to 64 characters.
            name: String,
            /// The rule that the name violates.
            why: &'static str,
        },
        /// The topic exists with another durability.
        #[error(
            "opening topic {name:?} failed: it has durability {existing:?}, not {asked:?} \
             (requested or default); open it with durability(Durability::{existing:?}), or delete \
             it first"
        )]
        DurabilityMismatch {
            /// The topic.
            name: String,
            /// The topic's durability.
            existing: Durability,
            /// The requested value.
            asked: Durability,
        },
        /// An in-memory engine cannot store a durable topic.
        #[error(
            "opening topic {name:?} with durability {asked:?} failed: the engine has no data \
             directory; use Engine::builder(dir), or Durability::Memory"
        )]
        NoDirectory {
            /// The topic.
            name: String,
            /// The requested value.
            asked: Durability,
        },
        /// The metadata could not be written.
        #[error("opening topic {name:?} failed: {}", metadata(error))]
        Metadata {
            /// The topic.
            name: String,
            /// The metadata store's error message.
            error: String,
        },
        /// A write or sync failed, and the engine must be reopened.
        #[error("opening topic {name:?} failed: {}", poisoned(error))]
        Poisoned {
            /// The topic.
            name: String,
            /// The first failure.
            error: String,
        },
    }
    action "opening topic {name:?}"
    subject {
        /// The topic.
        name: String,
    }
    from {
        RequestError::InvalidName { name, why, .. } => Self::InvalidName { name, why },
        RequestError::DurabilityMismatch { name, existing, asked } =>
            Self::DurabilityMismatch { name, existing, asked },
        RequestError::NoDirectory { name, asked } => Self::NoDirectory { name, asked },
        RequestError::Metadata { error, .. } => Self::Metadata { name, error },
        RequestError::Poisoned { error } => Self::Poisoned { name, error },
    }
}

request_error! {
    /// An error changing a topic's policy.
    pub enum PolicyError {
        /// The metadata could not be written.
        #[error("changing the policy of topic {topic:?} failed: {}", metadata(error))]
        Metadata {
            /// The topic.
            topic: String,
            /// The metadata store's error message.
            error: String,
        },
        /// The policy is invalid.
        #[error("changing the policy of topic {topic:?} failed: invalid policy: {why}")]
        Invalid {
            /// The topic.
            topic: String,
            /// The invalid setting and its valid values.
            why: &'static str,
        },
        /// The topic was deleted.
        #[error("changing the policy of topic {topic:?} failed: it was deleted; reopen the topic")]
        TopicGone {
            /// The topic.
            topic: String,
        },
    }
    action "changing the policy of topic {topic:?}"
    subject {
        /// The topic.
        topic: String,
    }
    from {
        RequestError::NotFound { .. } => Self::TopicGone { topic },
        RequestError::Metadata { error, .. } => Self::Metadata { topic, error },
        RequestError::InvalidPolicy { why, .. } => Self::Invalid { topic, why },
    }
}

request_error! {
    /// An error setting memory aside for a topic.
    pub enum ReserveError {
        /// The shard cannot set that much aside.
        #[error(
            "reserving memory for {topic:?} failed: {asked} bytes exceed the {available} that are \
             available: {limit}"
        )]
        TooLarge {
            /// The topic.
            topic: String,
            /// The requested size.
            asked: u64,
            /// The largest size that the topic can have now.
            available: u64,
            /// The limit that applies.
            limit: &'static str,
        },
        /// The topic has no fast path, which is all that would use a reserve.
        #[error("reserving memory for {topic:?} failed: it {why}")]
        NotPossible {
            /// The topic.
            topic: String,
            /// The reason.
            why: &'static str,
        },
        /// The kernel has refused to map or to [lock](crate::Builder::lock_memory) the memory.
        #[error("reserving memory for {topic:?} failed: {error}")]
        Memory {
            /// The topic.
            topic: String,
            /// The kernel's error, with the limit on locked memory if that applies.
            error: String,
        },
        /// The topic was deleted.
        #[error("reserving memory for {topic:?} failed: it was deleted; reopen the topic")]
        TopicGone {
            /// The topic.
            topic: String,
        },
    }
    action "reserving memory for {topic:?}"
    subject {
        /// The topic.
        topic: String,
    }
    from {
        RequestError::ReserveTooLarge { asked, available, limit } =>
            Self::TooLarge { topic, asked, available, limit },
        RequestError::NotPossible { why, .. } => Self::NotPossible { topic, why },
        RequestError::NotFound { .. } => Self::TopicGone { topic },
    }
}

request_error! {
    /// An error terminating a topic.
    pub enum TerminateError {
        /// The topic was deleted.
        #[error("terminating {topic:?} failed: it was deleted")]
        TopicGone {
            /// The topic.
            topic: String,
        },
        /// The topic is non-persistent.
        #[error("terminating {topic:?} failed: it {why}")]
        NotPossible {
            /// The topic.
            topic: String,
            /// The reason.
            why: &'static str,
        },
        /// The metadata could not be written.
        #[error("terminating {topic:?} failed: {}", metadata(error))]
        Metadata {
            /// The topic.
            topic: String,
            /// The metadata store's error message.
            error: String,
        },
    }
    action "terminating {topic:?}"
    subject {
        /// The topic.
        topic: String,
    }
    from {
        RequestError::NotFound { .. } => Self::TopicGone { topic },
        RequestError::Metadata { error, .. } => Self::Metadata { topic, error },
        RequestError::NotPossible { why, .. } => Self::NotPossible { topic, why },
    }
}

request_error! {
    /// An error deleting a topic or subscription.
    pub enum DeleteError {
        /// No such topic or subscription.
        #[error("deleting {what} {name:?} failed: not found; check the name")]
        NotFound {
            /// "topic" or "subscription".
            what: &'static str,
            /// The name of the topic or subscription.
            name: String,
        },
        /// Producers or consumers are still attached.
        #[error(
            "deleting {what} {name:?} failed: {users} producer(s) or consumer(s) use it; close \
             them first"
        )]
        InUse {
            /// "topic" or "subscription".
            what: &'static str,
            /// The name of the topic or subscription.
            name: String,
            /// The number of attached producers and consumers.
            users: usize,
        },
        /// The metadata could not be written.
        #[error("deleting {what} {name:?} failed: {}", metadata(error))]
        Metadata {
            /// "topic" or "subscription".
            what: &'static str,
            /// The name of the topic or subscription.
            name: String,
            /// The metadata store's error message.
            error: String,
        },
    }
    action "deleting {what} {name:?}"
    subject {
        /// "topic" or "subscription".
        what: &'static str,
        /// The name of the topic or subscription.
        name: String,
    }
    from {
        RequestError::NotFound { .. } => Self::NotFound { what, name },
        RequestError::Metadata { error, .. } => Self::Metadata { what, name, error },
        RequestError::InUse { users, .. } => Self::InUse { what, name, users },
    }
}

request_error! {
    /// An error opening a producer or forwarder.
    pub enum ProducerError {
        /// The queue's size is out of range.
        #[error(
            "opening a producer on {topic:?} failed: invalid queue size {queue}; use 2 to {max} \
             entries"
        )]
        InvalidQueue {
            /// The topic.
            topic: String,
            /// The requested value.
            queue: usize,
            /// The maximum.
            max: usize,
        },
        /// The topic was deleted.
        #[error("opening a producer on {topic:?} failed: the topic was deleted; reopen the topic")]
        TopicGone {
            /// The topic.
            topic: String,
        },
        /// A write or sync failed, and the engine must be reopened.
        #[error("opening a producer on {topic:?} failed: {}", poisoned(error))]
        Poisoned {
            /// The topic.
            topic: String,
            /// The first failure.
            error: String,
        },
        /// The topic was terminated.
        #[error(
            "opening a producer on {topic:?} failed: the topic was terminated; use another \
             topic"
        )]
        Terminated {
            /// The topic.
            topic: String,
        },
        /// Another producer holds or is waiting for exclusive access.
        #[error(
            "opening a producer on {topic:?} failed: another producer holds or is waiting for \
             exclusive access; close it, or open with access ExclusiveWithFencing"
        )]
        Busy {
            /// The topic.
            topic: String,
        },
        /// Exclusive access was refused, because other producers are attached or the topic epoch is
        /// stale.
        #[error(
            "opening an exclusive producer on {topic:?} failed: other producers are attached or \
             the topic epoch is stale; close them, or use WaitForExclusive or \
             ExclusiveWithFencing"
        )]
        Fenced {
            /// The topic.
            topic: String,
        },
        /// The topic's backlog quota is exceeded, and its policy refuses producers.
        #[error(
            "opening a producer on {topic:?} failed: the backlog quota is exceeded; consume the \
             backlog or raise backlogQuota"
        )]
        BacklogQuota {
            /// The topic.
            topic: String,
        },
    }
    action "opening a producer on {topic:?}"
    subject {
        /// The topic.
        topic: String,
    }
    from {
        RequestError::NotFound { .. } => Self::TopicGone { topic },
        RequestError::Poisoned { error } => refused(Self::Poisoned { topic, error }),
        RequestError::Terminated { .. } => Self::Terminated { topic },
        RequestError::ProducerBusy { .. } => Self::Busy { topic },
        RequestError::ProducerFenced { .. } => Self::Fenced { topic },
        RequestError::BacklogQuota { .. } => refused(Self::BacklogQuota { topic }),
    }
}

/// Tells a job that opens a producer that this error is not its own fault.
fn refused(error: ProducerError) -> ProducerError {
    crate::job_sends::note_refusal(crate::job_sends::Refusal::Error);
    error
}
