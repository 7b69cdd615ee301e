//! The reasons for which a request is refused.

use pelton_storage::Durability;

use super::SubscriptionKind;
use crate::api::{BacklogPolicy, ConsumerId};
use crate::keys::AssignError;

/// Why a request was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The name is not valid.
    #[error("{what} name {name:?} {why}")]
    InvalidName {
        /// The kind of resource.
        what: Resource,
        /// The name, truncated to 64 characters.
        name: String,
        /// The violated constraint.
        why: &'static str,
    },
    /// The topic exists with another durability.
    #[error(
        "topic {name:?} was created with durability {existing:?}, not {asked:?}: use that durability, or delete it first"
    )]
    DurabilityMismatch {
        /// The topic.
        name: String,
        /// The topic's durability.
        existing: Durability,
        /// The requested durability.
        asked: Durability,
    },
    /// A durable topic was requested on an engine without a directory.
    #[error(
        "topic {name:?} requires durability {asked:?}, but this engine is in memory: use Engine::builder(dir), or durability memory"
    )]
    NoDirectory {
        /// The topic.
        name: String,
        /// The requested durability.
        asked: Durability,
    },
    /// A topic's reserve would exceed what its shard can set aside.
    #[error("a reserve of {asked} bytes exceeds the {available} that are available: {limit}")]
    ReserveTooLarge {
        /// The requested size.
        asked: u64,
        /// The largest size that the topic can have now.
        available: u64,
        /// The limit that applies.
        limit: &'static str,
    },
    /// No such topic, subscription, producer or consumer.
    #[error("no {what} {name:?}")]
    NotFound {
        /// The kind of resource.
        what: Resource,
        /// The requested name.
        name: String,
    },
    /// Another consumer holds an Exclusive subscription, or others use another kind.
    #[error(
        "subscription {subscription:?} of topic {topic:?} is {kind:?} and has {consumers} consumer(s): close them first, or subscribe with kind {kind:?} if that is Shared"
    )]
    ConsumerBusy {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The kind in use.
        kind: SubscriptionKind,
        /// Consumers attached.
        consumers: usize,
    },
    /// The subscription has as many consumers as the topic's policy allows.
    #[error(
        "subscription {subscription:?} of topic {topic:?} is limited to {limit} consumer(s): close one, or raise maxConsumersPerSubscription"
    )]
    TooManyConsumers {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The maximum number of consumers.
        limit: u32,
    },
    /// The topic has [`crate::SubscribeLimits::consumers`]. Clients match on the start of this text.
    #[error("Topic reached max consumers limit: {topic} allows {limit}")]
    ConsumerLimit {
        /// The topic.
        topic: String,
        /// The maximum number of consumers.
        limit: u32,
    },
    /// The topic has [`crate::SubscribeLimits::subscriptions`].
    #[error(
        "topic {topic:?} is limited to {limit} subscription(s): delete one, or raise maxSubscriptionsPerTopic"
    )]
    SubscriptionLimit {
        /// The topic.
        topic: String,
        /// The maximum number of subscriptions.
        limit: u32,
    },
    /// The subscription [must exist](crate::SubscribeLimits::must_exist), and does not.
    #[error(
        "Subscription does not exist: the autoSubscriptionCreation policy of topic {topic:?} does not allow creating {subscription:?}"
    )]
    MustExist {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// A KeyShared consumer's hash ranges cannot be assigned.
    #[error("subscribing to {subscription:?} of topic {topic:?} failed: {why}")]
    KeyRanges {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
        /// The cause.
        why: AssignError,
    },
    /// The KeyShared mode differs from that of the attached consumers.
    #[error(
        "subscription {subscription:?} of topic {topic:?} uses another Key_Shared mode: match its consumers (sticky or automatic ranges, ordered or not, pools or not), or close them first"
    )]
    KeySharedMode {
        /// The topic.
        topic: String,
        /// The subscription.
        subscription: String,
    },
    /// Producers or consumers are still attached.
    #[error("{what} {name:?} is in use by {users} producer(s) or consumer(s): close them first")]
    InUse {
        /// The kind of resource.
        what: Resource,
        /// The requested name.
        name: String,
        /// Their number.
        users: usize,
    },
    /// The engine has no slot for another producer or consumer.
    #[error(
        "the engine has reached its limit of {limit} open {what}s: close some, or share them; each partition needs one"
    )]
    TooManyHandles {
        /// [`Resource::Producer`] or [`Resource::Consumer`].
        what: Resource,
        /// The maximum number of those.
        limit: usize,
    },
    /// Another producer has exclusive access or is waiting for it.
    #[error("topic {topic:?} has an exclusive producer, attached or waiting: close it first")]
    ProducerBusy {
        /// The topic.
        topic: String,
    },
    /// Exclusive access is unavailable, or the producer's epoch is stale.
    #[error(
        "topic {topic:?} has other producers, or was taken over by one: close them first, or open one with access ExclusiveWithFencing"
    )]
    ProducerFenced {
        /// The topic.
        topic: String,
    },
    /// The backlog quota is exceeded, and its action is not eviction.
    #[error(
        "the backlog of topic {topic:?} has reached its quota: consume it, or change backlogQuota"
    )]
    BacklogQuota {
        /// The topic.
        topic: String,
        /// The quota's action.
        policy: BacklogPolicy,
    },
    /// The policy is invalid.
    #[error("the policy for topic {topic:?} is not valid: {why}")]
    InvalidPolicy {
        /// The topic.
        topic: String,
        /// The invalid setting and its valid range.
        why: &'static str,
    },
    /// The rate or the concurrency for a key is not valid.
    #[error("{why}")]
    InvalidOverride {
        /// The cause.
        why: &'static str,
    },
    /// Another key with the same hash has an override.
    #[error(
        "the key has the same 32-bit hash as {other:?}, which has an override: clear that, or use another key"
    )]
    KeyCollision {
        /// The start of that key.
        other: String,
    },
    /// The overrides of keys have filled their memory.
    #[error(
        "the overrides of keys have reached their limit of {limit} bytes on this shard: clear some, or raise the memory limit"
    )]
    OverridesFull {
        /// The most that they may take.
        limit: u64,
    },
    /// The topic was terminated.
    #[error("topic {topic:?} was terminated: it accepts no new messages")]
    Terminated {
        /// The topic.
        topic: String,
    },
    /// The topic or subscription does not support the operation, or not in its current state.
    #[error("{what} {name:?} {why}")]
    NotPossible {
        /// The kind of resource.
        what: Resource,
        /// The requested name.
        name: String,
        /// The cause, and any alternative.
        why: &'static str,
    },
    /// Entries from the requested position on are gone, and the subscription
    /// [does not skip them](super::OnGap).
    #[error("topic {topic:?} no longer has all entries from that position on")]
    Gap {
        /// The topic.
        topic: String,
    },
    /// An entry that the request depends on could not be read.
    #[error("reading topic {topic:?} failed: {error}")]
    ReadFailed {
        /// The topic.
        topic: String,
        /// The I/O error.
        error: String,
    },
    /// The engine began to shut down before the request was executed.
    #[error("the engine is shutting down")]
    ShuttingDown,
    /// The metadata could not be written.
    #[error("writing the metadata of {name:?} failed: {error}; nothing was changed")]
    Metadata {
        /// The topic.
        name: String,
        /// The store's error message.
        error: String,
    },
    /// The log is poisoned.
    #[error("the log is poisoned ({error}): reopen the engine")]
    Poisoned {
        /// The first failure.
        error: String,
    },
}

impl RequestError {
    pub(crate) fn not_found(what: Resource, name: impl Into<String>) -> Self {
        let name = name.into();
        Self::NotFound { what, name }
    }

    pub(crate) fn not_possible(what: Resource, name: &str, why: &'static str) -> Self {
        let name = name.to_owned();
        Self::NotPossible { what, name, why }
    }

    pub(crate) fn no_consumer(id: ConsumerId) -> Self {
        Self::not_found(Resource::Consumer, format!("{id:?}"))
    }
}

/// The kind of resource that a [`RequestError`] refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A topic.
    Topic,
    /// A subscription.
    Subscription,
    /// A producer.
    Producer,
    /// A consumer.
    Consumer,
}

impl std::fmt::Display for Resource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Topic => "topic",
            Self::Subscription => "subscription",
            Self::Producer => "producer",
            Self::Consumer => "consumer",
        })
    }
}
