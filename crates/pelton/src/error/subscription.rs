//! Errors of requests about subscriptions.

use super::request::{metadata, poisoned, request_error};
use crate::SubscriptionKind;
use crate::ownership::Loss;
use crate::port::RequestError;

const GAP: &str = "entries from that position on were removed; start at Earliest or later, or set a \
    retention that covers it";

request_error! {
    /// An error opening a consumer, reader or handler.
    pub enum SubscribeError {
        /// The subscription's name is not valid.
        #[error("subscribing {subscription:?} to {topic:?} failed: the subscription's name {why}")]
        InvalidName {
            /// The topic.
            topic: String,
            /// The invalid name, truncated to 64 characters.
            subscription: String,
            /// The rule that the name violates.
            why: &'static str,
        },
        /// An option has an invalid value, or does not apply to this topic or consumer.
        #[error("subscribing {subscription:?} to {topic:?} failed: {why}")]
        #[non_exhaustive]
        InvalidOption {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The option, and the remedy.
            why: &'static str,
        },
        /// The window is out of range.
        #[error(
            "subscribing {subscription:?} to {topic:?} failed: invalid window {window}; use 1 to \
             {max} messages"
        )]
        InvalidWindow {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The requested value.
            window: u32,
            /// The maximum.
            max: u32,
        },
        /// An [exactly-once stage](crate::SubscribeBuilder::exactly_once) would receive entries out of
        /// order.
        #[error(
            "subscribing {subscription:?} to {topic:?} failed: an exactly-once stage must receive \
             entries in order, but {why}"
        )]
        #[non_exhaustive]
        Unordered {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The option that prevents it, and a remedy.
            why: &'static str,
        },
        /// Another consumer holds an Exclusive subscription, or others use another kind.
        #[error(
            "subscribing {subscription:?} to {topic:?} failed: {}",
            busy(*kind, *consumers)
        )]
        ConsumerBusy {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The kind in use.
            kind: SubscriptionKind,
            /// The number of attached consumers.
            consumers: usize,
        },
        /// The subscription has as many consumers as the topic's policy allows.
        #[error(
            "subscribing {subscription:?} to {topic:?} failed: it is limited to {limit} \
             consumer(s); close one, or raise max_consumers_per_subscription"
        )]
        TooManyConsumers {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The maximum number of consumers.
            limit: u32,
        },
        /// The key ranges are invalid or overlap those of another consumer.
        #[error("subscribing {subscription:?} to {topic:?} failed: {why}; choose unused ranges")]
        KeyRanges {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The range and the conflict.
            why: String,
        },
        /// Existing consumers use a different KeyShared mode.
        #[error(
            "subscribing {subscription:?} to {topic:?} failed: existing consumers use a \
             different KeyShared mode; match their key range and ordering options, use pools for \
             all or none, or close them first"
        )]
        KeySharedMode {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
        },
        /// Entries from the requested start on were removed, and nothing was created.
        /// [`Earliest`](crate::InitialPosition::Earliest) starts at whatever is left.
        ///
        /// The times of removed entries are not always known. A start time then has to be later than that of the
        /// oldest entry that is left.
        #[error("subscribing {subscription:?} to {topic:?} failed: {GAP}")]
        #[non_exhaustive]
        Gap {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
        },
        /// The topic was deleted.
        #[error(
            "subscribing {subscription:?} to {topic:?} failed: the topic was deleted; reopen the \
             topic"
        )]
        TopicGone {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
        },
        /// The metadata could not be written.
        #[error("subscribing {subscription:?} to {topic:?} failed: {}", metadata(error))]
        Metadata {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The metadata store's error message.
            error: String,
        },
        /// A write or sync failed, and the engine must be reopened.
        #[error("subscribing {subscription:?} to {topic:?} failed: {}", poisoned(error))]
        Poisoned {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The first failure.
            error: String,
        },
        /// This engine is the standby of a pair, or has handed its topics over.
        #[error(
            "subscribing {subscription:?} to {topic:?} failed: this engine does not own the \
             topic; look it up again"
        )]
        NotOwner {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
        },
        /// The other engine of a pair has taken the topics, or will because this one's storage has failed.
        #[error(
            "subscribing {subscription:?} to {topic:?} failed: a newer owner has taken the \
             topic; look it up again"
        )]
        Fenced {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
        },
        /// The topic is moving to another engine. Reserved: an embedded engine never returns this.
        #[error(
            "subscribing {subscription:?} to {topic:?} failed: the topic is moving to another \
             owner; try again shortly"
        )]
        OwnerChanging {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
        },
    }
    action "subscribing {subscription:?} to {topic:?}"
    subject {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    }
    from {
        RequestError::NotFound { .. } => Self::TopicGone { topic, subscription },
        RequestError::Metadata { error, .. } => Self::Metadata { topic, subscription, error },
        RequestError::Poisoned { error } => Self::Poisoned { topic, subscription, error },
        RequestError::InvalidName { name, why, .. } =>
            Self::InvalidName { topic, subscription: name, why },
        RequestError::ConsumerBusy { kind, consumers, .. } =>
            Self::ConsumerBusy { topic, subscription, kind, consumers },
        RequestError::TooManyConsumers { limit, .. } =>
            Self::TooManyConsumers { topic, subscription, limit },
        RequestError::KeyRanges { why, .. } =>
            Self::KeyRanges { topic, subscription, why: why.to_string() },
        RequestError::KeySharedMode { .. } => Self::KeySharedMode { topic, subscription },
        RequestError::Gap { .. } => Self::Gap { topic, subscription },
    }
    lost {
        Loss::NotOwner => Self::NotOwner { topic, subscription },
        Loss::Fenced => Self::Fenced { topic, subscription },
    }
}

/// Describes a conflict with a subscription's existing consumers.
fn busy(kind: SubscriptionKind, consumers: usize) -> String {
    match kind {
        SubscriptionKind::Exclusive => {
            "it is Exclusive (the default) and already has a consumer; close that one first, \
             or have both subscribe with kind(SubscriptionKind::Shared)"
                .to_owned()
        }
        _ => format!(
            "its {consumers} consumer(s) are {kind:?}; subscribe with kind(SubscriptionKind::{kind:?}), or \
             close them first"
        ),
    }
}

request_error! {
    /// An error moving or querying a subscription's cursor.
    pub enum PositionError {
        /// No such topic or subscription.
        #[error(
            "accessing the cursor of {subscription:?} on {topic:?} failed: not found; subscribe \
             first"
        )]
        NotFound {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
        },
        /// The operation does not apply, for example on a non-persistent topic.
        #[error("accessing the cursor of {subscription:?} on {topic:?} failed: it {why}")]
        NotPossible {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The reason.
            why: &'static str,
        },
        /// Entries from the target on were removed. The cursor has not moved. See [`SubscribeError::Gap`].
        #[error("seeking in subscription {subscription:?} of {topic:?} failed: {GAP}")]
        #[non_exhaustive]
        Gap {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
        },
        /// The log has failed. The cursor is unchanged, and dispatched entries are redelivered.
        #[error(
            "seeking in subscription {subscription:?} of {topic:?} failed: {}",
            poisoned(error)
        )]
        Poisoned {
            /// The topic.
            topic: String,
            /// The subscription.
            subscription: String,
            /// The first failure.
            error: String,
        },
    }
    action "accessing the cursor of {subscription:?} on {topic:?}"
    subject {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    }
    from {
        RequestError::NotFound { .. } => Self::NotFound { topic, subscription },
        RequestError::Poisoned { error } => Self::Poisoned { topic, subscription, error },
        RequestError::NotPossible { why, .. } => Self::NotPossible { topic, subscription, why },
        RequestError::Gap { .. } => Self::Gap { topic, subscription },
    }
}

request_error! {
    /// An error pausing or resuming a subscription.
    pub enum PauseError {
        /// There is no such subscription, or no such topic any more.
        #[error("pausing or resuming {of} failed: not found; check the names")]
        NotFound {
            /// The subscription and its topic.
            of: String,
        },
        /// The metadata could not be written.
        #[error("pausing or resuming {of} failed: {}", metadata(error))]
        Metadata {
            /// The subscription and its topic.
            of: String,
            /// The metadata store's error message.
            error: String,
        },
    }
    action "pausing or resuming {of}"
    subject {
        /// The subscription and its topic.
        of: String,
    }
    from {
        RequestError::NotFound { .. } => Self::NotFound { of },
        RequestError::Metadata { error, .. } => Self::Metadata { of, error },
    }
}

request_error! {
    /// An error changing a rate limit.
    pub enum RateError {
        /// The rate, or a part of it, would have no effect.
        #[error("changing the rate limit of {of} failed: {why}")]
        Invalid {
            /// A description of the subscription or engine.
            of: String,
            /// The setting and the remedy.
            why: &'static str,
        },
        /// There is no such subscription, or no such topic any more.
        #[error(
            "changing the rate limit of {of} failed: not found; check the names, or subscribe \
             first"
        )]
        NotFound {
            /// A description of the subscription or engine.
            of: String,
        },
        /// The metadata could not be written.
        #[error("changing the rate limit of {of} failed: {}", metadata(error))]
        Metadata {
            /// A description of the subscription or engine.
            of: String,
            /// The metadata store's error message.
            error: String,
        },
    }
    action "changing the rate limit of {of}"
    subject {
        /// A description of the subscription or engine.
        of: String,
    }
    from {
        RequestError::NotFound { .. } => Self::NotFound { of },
        RequestError::Metadata { error, .. } => Self::Metadata { of, error },
    }
}
