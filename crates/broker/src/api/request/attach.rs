//! The requests that attach a producer or a consumer.

use pelton_flow::Account;
use pelton_storage::Encoding;

use super::{
    InitialPosition, RequestError, SubscribeLimits, SubscriptionKind, SubscriptionProperties,
};
use crate::api::{
    ADMIN_READER_PREFIX, AttemptLimit, Backoff, COMPACTION_SUBSCRIPTION, KeepNewest, Resource,
    TopicId,
};
use crate::keys::KeyRange;

/// A producer to attach.
#[derive(Debug)]
pub struct OpenProducer {
    /// From [`crate::Reply::Topic`].
    pub topic: TopicId,
    /// The name that scopes its sequence ids. Need not be unique.
    pub name: String,
    /// The access mode.
    pub access: ProducerAccess,
    /// The epoch of its previous attachment, if any. It is refused if another producer has had
    /// exclusive access since.
    pub topic_epoch: Option<u64>,
    /// Whether it opens while any backlog quota is exceeded. Its entries are still subject to that. A
    /// producer of the library needs this only if the quota refuses producers.
    pub opens_over_quota: bool,
    /// Whether its entries are the follow-ups of jobs, which no backlog quota holds or refuses.
    pub passes_quota: bool,
    /// The refusals that stop it.
    pub stop_on: StopOn,
    /// The format of the bodies that it publishes, which is stored with each entry.
    pub encoding: Encoding,
    /// Identifies the request to its cancellation; 0 if it has none.
    pub token: u64,
    /// The port slot assigned by the shard.
    pub slot: u32,
}

/// The refusals after which all entries of a producer are refused as [`crate::Refusal::Closed`].
/// Its client then opens a new producer and resends what has no receipt, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopOn {
    /// No refusal stops it.
    Never,
    /// Any refusal of an entry with sequence ids, on a topic with deduplication.
    Numbered,
    /// An exceeded backlog quota, even if the policy is to hold producers.
    Quota,
    /// Also a full disk, any refused chunk, and any refusal on a topic with deduplication.
    Refusal,
    /// Any refusal, but its entries are held instead of refused while the disk is full or a backlog
    /// quota is exceeded. So none is ever stored after one that was not.
    Permanent,
}

impl StopOn {
    /// Returns whether such a producer stores the outputs of a stage or an atomic writer. Their inputs stay
    /// unacked until then, so an output may wait where another entry is refused.
    #[must_use]
    pub fn is_forwarder(self) -> bool {
        self == StopOn::Permanent
    }
}

impl OpenProducer {
    /// Creates a request for shared access. The shard assigns the port later.
    #[must_use]
    pub fn shared(topic: TopicId, name: impl Into<String>) -> OpenProducer {
        OpenProducer {
            topic,
            name: name.into(),
            access: ProducerAccess::Shared,
            topic_epoch: None,
            opens_over_quota: false,
            passes_quota: false,
            stop_on: StopOn::Never,
            encoding: Encoding::Native,
            token: 0,
            slot: 0,
        }
    }
}

/// The access mode of a producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub enum ProducerAccess {
    /// Shares the topic with any number of other shared producers.
    #[default]
    Shared,
    /// Exclusive access. Fails if there is another producer.
    Exclusive,
    /// Exclusive access. Waits until there is no other producer.
    WaitForExclusive,
    /// Exclusive access. Fences the other producers and refuses the waiting ones.
    ExclusiveWithFencing,
}

/// A consumer to attach.
#[derive(Debug)]
pub struct Subscribe {
    /// From [`crate::Reply::Topic`].
    pub topic: TopicId,
    /// Subscription name, checked by [`crate::check_name`].
    pub subscription: String,
    /// The subscription type. Must match that of the attached consumers.
    pub kind: SubscriptionKind,
    /// Where a new subscription starts.
    pub initial: InitialPosition,
    /// Whether a new non-durable subscription starts earlier if it would otherwise skip entries that wait
    /// for their first subscriber.
    pub takes_unclaimed: bool,
    /// What happens if entries that the subscription should deliver are gone.
    pub on_gap: OnGap,
    /// Whether the subscription is stored and retains its backlog. A non-durable one is deleted
    /// with its last consumer. Must match an existing subscription.
    pub durable: bool,
    /// The consumer name, used in statistics and Failover elections.
    pub consumer: String,
    /// Lower numbers take precedence. Shared serves a level only while no consumer of a lower one
    /// is ready; Failover elects within the lowest.
    pub priority_level: i32,
    /// Failover on a topic that is not a partition: if all consumers of the lowest level have a rank,
    /// the lowest rank and name is active. Otherwise the active consumer stays until it leaves.
    pub failover_rank: Option<u64>,
    /// The key assignment of a KeyShared subscription. A non-durable Exclusive one skips the
    /// entries outside the ranges, if there are any.
    pub key_shared: KeyShared,
    /// How it delays entries.
    pub delays: Delays,
    /// How often an entry may fail with this consumer.
    pub attempts: AttemptLimit,
    /// Replaces the subscription's limit. Must match it if consumers are attached.
    pub keep_newest: Option<KeepNewest>,
    /// Whether the consumer runs in the engine's process, so that an entry can crash both. Its nacks
    /// then follow the library's rules, and otherwise Pulsar's.
    pub is_embedded: bool,
    /// Whether the subscription skips what compaction has removed, when its first consumer attaches
    /// and after each seek. Must match the attached consumers.
    pub read_compacted: bool,
    /// Whether the subscription keeps latency histograms of its own from now on. That is not
    /// stored.
    pub has_histograms: bool,
    /// The properties of a new subscription. An existing one keeps its own.
    pub properties: SubscriptionProperties,
    /// The limits that it is subject to.
    pub limits: SubscribeLimits,
    /// The shard's side of its permits.
    pub account: Account,
    /// Makes the consumer a pool. The subscription must be Shared or KeyShared, and have a backlog.
    pub pool: Option<Box<crate::NewPool>>,
    /// Identifies the request to its cancellation; 0 if it has none.
    pub token: u64,
    /// The port slot assigned by the shard.
    pub slot: u32,
}

impl AttemptLimit {
    /// A topic's limit is usually meant for its jobs. It must not make an ordered subscription of the
    /// same topic pass over a message.
    pub(crate) fn of(request: &Subscribe) -> AttemptLimit {
        let delays = &request.delays;
        let has_opted_in = delays.redelivery.is_some() || delays.ack_timeout_ms > 0;
        match request.attempts {
            AttemptLimit::Policy if request.kind.is_single() && !has_opted_in => Self::Unlimited,
            limit => limit,
        }
    }
}

impl Subscribe {
    /// Returns whether a new subscription would read the compacted view from its start.
    pub(crate) fn wants_whole_view(&self) -> bool {
        self.read_compacted && self.initial == InitialPosition::Earliest
    }

    /// Returns whether a retry has to precede the entries that the consumer has prefetched. Unless it
    /// is a pool, it then follows each nack with a [`Settlement::Rewind`](crate::Settlement::Rewind).
    pub(crate) fn keeps_order(&self) -> bool {
        self.is_embedded && self.key_shared.is_ordered(self.kind)
    }

    /// Creates a request for an unnamed consumer of a durable Shared subscription, which starts at
    /// the earliest position. The shard assigns the port later.
    #[must_use]
    pub fn shared(topic: TopicId, subscription: impl Into<String>, account: Account) -> Subscribe {
        Subscribe {
            topic,
            subscription: subscription.into(),
            kind: SubscriptionKind::Shared,
            initial: InitialPosition::Earliest,
            takes_unclaimed: false,
            on_gap: OnGap::Skip,
            durable: true,
            consumer: String::new(),
            priority_level: 0,
            failover_rank: None,
            key_shared: KeyShared::default(),
            delays: Delays::default(),
            attempts: AttemptLimit::Policy,
            keep_newest: None,
            is_embedded: false,
            read_compacted: false,
            has_histograms: false,
            properties: SubscriptionProperties::new(),
            pool: None,
            limits: SubscribeLimits::default(),
            account,
            token: 0,
            slot: 0,
        }
    }
}

/// A consumer's response to a *gap*: entries that were removed or damaged before it got them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnGap {
    /// Skips them, as Pulsar's clients expect.
    #[default]
    Skip,
    /// Refuses a new subscription whose start is gone. At a later gap, the consumer gets an
    /// [`Effect::Gap`](crate::Effect::Gap), and dispatch waits for a
    /// [`Settlement::PassGap`](crate::Settlement::PassGap).
    Stop,
}

impl SubscribeLimits {
    /// Checks that the subscription `name` may be created on a topic that has `counted`
    /// [subscriptions](crate::FoundTopic::counted_subscriptions).
    ///
    /// # Errors
    /// Returns the limit that forbids it.
    pub fn check_new_subscription(
        self,
        topic: &str,
        name: &str,
        counted: u32,
    ) -> Result<(), RequestError> {
        if self.must_exist {
            return Err(RequestError::MustExist {
                topic: topic.to_owned(),
                subscription: name.to_owned(),
            });
        }
        self.check_room(topic, counted)?;
        // A client could evade the limits with a name that is not counted.
        if self != SubscribeLimits::default() && is_internal_subscription(name) {
            let why = "has a name that is reserved for the server";
            return Err(RequestError::not_possible(
                Resource::Subscription,
                name,
                why,
            ));
        }
        Ok(())
    }

    pub(crate) fn check_room(self, topic: &str, counted: u32) -> Result<(), RequestError> {
        if self.subscriptions > 0 && counted >= self.subscriptions {
            let (topic, limit) = (topic.to_owned(), self.subscriptions);
            return Err(RequestError::SubscriptionLimit { topic, limit });
        }
        Ok(())
    }
}

/// Returns whether a subscription is the server's own, which [`SubscribeLimits`] do not count.
pub(crate) fn is_internal_subscription(name: &str) -> bool {
    name == COMPACTION_SUBSCRIPTION || name.starts_with(ADMIN_READER_PREFIX)
}

/// The delays that a consumer asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Delays {
    /// Applies to Exclusive and Failover subscriptions. The others always [overtake](OnDelay::Overtake).
    pub delivery: OnDelay,
    /// Replaces the policy's backoff, and the default one, for this consumer's nacks.
    pub redelivery: Option<Backoff>,
    /// The time from a [`crate::DeliveryOp::Start`] after which an unsettled entry is nacked, or 0.
    pub ack_timeout_ms: u32,
}

/// The handling of an entry that is not due yet. If a subscription's consumers differ, the last of
/// their variants applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum OnDelay {
    /// Delivers it at once.
    #[default]
    Ignore,
    /// Delivers later entries until it is due.
    Overtake,
    /// Delivers nothing until it is due, so that positions always ascend.
    Wait,
}

/// The key assignment of a KeyShared subscription. The first consumer determines the mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyShared {
    /// This consumer's sticky hash ranges. Empty for automatic assignment.
    pub ranges: Vec<KeyRange>,
    /// Whether entries of a key may be delivered out of order rather than wait.
    pub allow_out_of_order_delivery: bool,
}

impl KeyShared {
    /// Returns whether a subscription of this `kind` promises an order, of all entries or of each key's.
    #[must_use]
    pub fn is_ordered(&self, kind: SubscriptionKind) -> bool {
        kind.is_single()
            || (kind == SubscriptionKind::KeyShared && !self.allow_out_of_order_delivery)
    }
}
