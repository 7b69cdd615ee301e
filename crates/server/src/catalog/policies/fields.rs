//! The policy fields that operators can set.
//!
//! An entry in [`POLICY_FIELDS`] gives a field of [`Policy`] its routes on namespaces and topics,
//! persistence and inheritance. So does an entry for a policy that the catalog enforces itself.

use pelton_shard::broker::{DeadLetter, FoundTopic, Policy, Resource, check_name};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::auto_creation::{
    AUTO_CREATION_POLICY, AUTO_SUBSCRIPTION_POLICY, AutoCreation, AutoSubscription,
};
use super::compaction::{self, THRESHOLD_POLICY};
use super::inactivity::{
    INACTIVE_TOPIC_POLICY, InactiveTopicPolicy, SUBSCRIPTION_EXPIRY_POLICY, SubscriptionExpiry,
};
use super::persistence::{PERSISTENCE_POLICY, Persistence};
use super::quotas::{QUOTA_MAP, QUOTA_POLICY};
use super::schemas::{
    AUTO_UPDATE_POLICY, OLD_STRATEGY_POLICY, VALIDATION_POLICY, normalize_old_strategy,
};
use super::subscribe_rate::{SUBSCRIBE_RATE_POLICY, SubscribeRate};
use super::throttle::{PUBLISH_RATE_POLICY, PublishRate};
use crate::catalog::compatibility::{STRATEGY_POLICY, Strategy, UNDEFINED};
use crate::error::Refusal;
use crate::topic::{TopicPath, check_subscription_name};

pub(in crate::catalog) const DEAD_LETTER_POLICY: &str = "deadLetter";
pub(in crate::catalog) const MAX_PRODUCERS_POLICY: &str = "maxProducersPerTopic";
pub(super) const MAX_CONSUMERS_POLICY: &str = "maxConsumersPerTopic";
pub(super) const MAX_SUBSCRIPTIONS_POLICY: &str = "maxSubscriptionsPerTopic";
pub(in crate::catalog) const MAX_TOPICS_POLICY: &str = "maxTopicsPerNamespace";

/// The one entry that sets two fields of [`Policy`], and their JSON names.
pub(super) const DELAYED_DELIVERY: &str = "delayedDelivery";
const DELAYED_DELIVERY_FIELDS: [&str; 2] =
    ["delayedDeliveryEnabled", "delayedDeliveryMaxDelayInMillis"];

/// A field of a policy, with its JSON conversions.
#[derive(Debug)]
pub(crate) struct PolicyField {
    /// The name in routes and in the store.
    name: &'static str,
    /// Other names that routes accept.
    aliases: &'static [&'static str],
    /// The key in Pulsar's `Policies` document of a namespace, if it has one.
    document_key: Option<&'static str>,
    get: fn(&Policy) -> Value,
    set: fn(&mut Policy, Value) -> Result<(), serde_json::Error>,
    /// Validates a field that is not part of [`Policy`]. For such a field, `get` returns the default.
    normalize: Option<Normalize>,
    level: Level,
    /// Whether it reads as its default while it is unset, because admin clients fail on no value.
    shows_default: bool,
}

/// The narrowest scope on which a field can be set.
#[derive(Clone, Copy, Debug)]
enum Level {
    Namespace,
    WholeTopic,
    Partition,
}

type Normalize = fn(Value) -> Result<Value, String>;

const fn catalog_field(
    name: &'static str,
    default: fn(&Policy) -> Value,
    normalize: Normalize,
) -> PolicyField {
    PolicyField {
        name,
        aliases: &[],
        document_key: None,
        get: default,
        set: |_, _| Ok(()),
        normalize: Some(normalize),
        level: Level::Partition,
        shows_default: false,
    }
}

const fn limit_field(name: &'static str, aliases: &'static [&'static str]) -> PolicyField {
    PolicyField {
        aliases,
        ..catalog_field(name, |_| json!(0), normalize_limit)
    }
}

macro_rules! field {
    ($name:expr, $field:ident $(, $alias:expr)*) => {
        PolicyField {
            name: $name,
            aliases: &[$($alias),*],
            document_key: None,
            get: |policy| json!(policy.$field),
            set: |policy, value| put(&mut policy.$field, value),
            normalize: None,
            level: Level::Partition,
            shows_default: false,
        }
    };
}

/// Every field, named after Pulsar's route or broker setting where there is one.
#[rustfmt::skip]
pub(crate) const POLICY_FIELDS: &[PolicyField] = &[
    field!("maxUnackedMessagesOnConsumer", max_unacked_messages_per_consumer, "maxUnackedMessagesPerConsumer").in_document("max_unacked_messages_per_consumer"),
    field!("maxUnackedMessagesOnSubscription", max_unacked_messages_per_subscription, "maxUnackedMessagesPerSubscription").in_document("max_unacked_messages_per_subscription"),
    field!("maxUnackedMessagesUnblockRatio", max_unacked_messages_unblock_ratio),
    field!("maxConsumersPerSubscription", max_consumers_per_subscription).in_document("max_consumers_per_subscription"),
    field!("managedLedgerMaxUnackedRangesToPersist", managed_ledger_max_unacked_ranges_to_persist),
    field!("autoSkipNonRecoverableData", auto_skip_non_recoverable_data),
    field!("unblockStuckSubscriptionEnabled", unblock_stuck_subscription_enabled),
    field!("dispatchPaused", dispatch_paused),
    field!("dispatchRate", dispatch_rate).in_document("topicDispatchRate"),
    field!("subscriptionDispatchRate", subscription_dispatch_rate).in_document("subscriptionDispatchRate"),
    field!("dispatchThrottlingOnNonBacklogConsumerEnabled", dispatch_throttling_on_non_backlog_consumer_enabled),
    field!("managedLedgerCursorBackloggedThreshold", managed_ledger_cursor_backlogged_threshold),
    field!("dispatchThrottlingOnBatchMessageEnabled", dispatch_throttling_on_batch_message_enabled),
    field!("dispatcherMaxRoundRobinBatchSize", dispatcher_max_round_robin_batch_size),
    field!("dispatcherMaxReadBatchSize", dispatcher_max_read_batch_size),
    field!("dispatcherMaxReadSizeBytes", dispatcher_max_read_size_bytes),
    field!("dispatcherReadAheadBytes", dispatcher_read_ahead_bytes),
    field!("nonDurableSeekGraceMs", non_durable_seek_grace_ms),
    field!("subscriptionRedeliveryTrackerEnabled", subscription_redelivery_tracker_enabled),
    field!("acknowledgmentAtBatchIndexLevelEnabled", acknowledgment_at_batch_index_level_enabled),
    field!("redeliveryBackoff", redelivery_backoff),
    field!("delayedDeliveryMaxEntriesPerSubscription", delayed_delivery_max_entries_per_subscription),
    field!("deduplicationEnabled", deduplication_enabled, "deduplication", "brokerDeduplicationEnabled").in_document("deduplicationEnabled"),
    field!("deduplicationLimits", deduplication_limits),
    field!("messageTTL", message_ttl_seconds).in_document("message_ttl_in_seconds"),
    field!("maxDeliveryLagMillis", max_delivery_lag_millis),
    field!("deadlineAction", deadline_action),
    field!("retention", retention).in_document("retention_policies"),
    field!(QUOTA_POLICY, backlog_quota, QUOTA_MAP).in_document("backlog_quota_map"),
    field!(DEAD_LETTER_POLICY, dead_letter),
    field!("subscriptionKeySharedUseConsistentHashing", subscription_key_shared_use_consistent_hashing),
    field!("subscriptionKeySharedConsistentHashingReplicaPoints", subscription_key_shared_consistent_hashing_replica_points),
    field!("keySharedLookAheadMsgInReplayThresholdPerConsumer", key_shared_look_ahead_msg_in_replay_threshold_per_consumer),
    field!("keySharedLookAheadMsgInReplayThresholdPerSubscription", key_shared_look_ahead_msg_in_replay_threshold_per_subscription),
    field!("activeConsumerFailoverDelayTimeMillis", active_consumer_failover_delay_time_millis),
    field!("failoverRebalanceQuietMillis", failover_rebalance_quiet_millis),
    PolicyField { get: delayed_delivery, set: set_delayed_delivery, ..field!(DELAYED_DELIVERY, delayed_delivery_enabled) }.in_document("delayed_delivery_policies"),
    catalog_field(THRESHOLD_POLICY, |_| json!(0), compaction::normalize).in_document("compaction_threshold"),
    catalog_field(STRATEGY_POLICY, |_| json!(UNDEFINED), Strategy::normalize).down_to(Level::WholeTopic).in_document("schema_compatibility_strategy"),
    catalog_field(OLD_STRATEGY_POLICY, |_| Value::Null, normalize_old_strategy).down_to(Level::Namespace).in_document("schema_auto_update_compatibility_strategy"),
    catalog_field(AUTO_UPDATE_POLICY, |_| json!(true), normalize_as::<bool>).down_to(Level::Namespace).showing_default().in_document("is_allow_auto_update_schema"),
    catalog_field(VALIDATION_POLICY, |_| json!(false), normalize_as::<bool>).down_to(Level::WholeTopic).showing_default().in_document("schema_validation_enforced"),
    catalog_field(AUTO_CREATION_POLICY, |_| Value::Null, AutoCreation::normalize).down_to(Level::Namespace).in_document("autoTopicCreationOverride"),
    catalog_field(AUTO_SUBSCRIPTION_POLICY, |_| json!(AutoSubscription::DEFAULT), normalize_as::<AutoSubscription>).in_document("autoSubscriptionCreationOverride"),
    catalog_field(PERSISTENCE_POLICY, |_| json!(Persistence::provided(false)), Persistence::normalize).in_document("persistence"),
    catalog_field(SUBSCRIBE_RATE_POLICY, |_| json!(SubscribeRate::default()), SubscribeRate::normalize).in_document("clusterSubscribeRate"),
    catalog_field(PUBLISH_RATE_POLICY, |_| json!(PublishRate::default()), PublishRate::normalize).in_document("publishMaxMessageRate"),
    limit_field(MAX_PRODUCERS_POLICY, &["maxProducers"]).in_document("max_producers_per_topic"),
    limit_field(MAX_CONSUMERS_POLICY, &["maxConsumers"]).in_document("max_consumers_per_topic"),
    limit_field(MAX_SUBSCRIPTIONS_POLICY, &[]).in_document("max_subscriptions_per_topic"),
    limit_field(MAX_TOPICS_POLICY, &[]).down_to(Level::Namespace).showing_default().in_document("max_topics_per_namespace"),
    catalog_field(INACTIVE_TOPIC_POLICY, |_| json!(InactiveTopicPolicy::default()), InactiveTopicPolicy::normalize).in_document("inactive_topic_policies"),
    catalog_field(SUBSCRIPTION_EXPIRY_POLICY, |_| json!(0), SubscriptionExpiry::normalize).in_document("subscription_expiration_time_minutes"),
];

fn put<T: DeserializeOwned>(place: &mut T, value: Value) -> Result<(), serde_json::Error> {
    *place = serde_json::from_value(value)?;
    Ok(())
}

fn delayed_delivery(policy: &Policy) -> Value {
    json!({
        "active": policy.delayed_delivery_enabled,
        "maxDeliveryDelayInMillis": policy.delayed_delivery_max_delay_in_millis,
    })
}

fn set_delayed_delivery(policy: &mut Policy, value: Value) -> Result<(), serde_json::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields, rename_all = "camelCase")]
    struct DelayedDelivery {
        active: Option<bool>,
        /// Go's admin client uses the alias.
        #[serde(alias = "maxDelayInMillis")]
        max_delivery_delay_in_millis: Option<u64>,
        /// Sent by Pulsar's tools. Only stored, because delivery does not run on ticks.
        #[serde(rename = "tickTime")]
        _tick_time: Option<f64>,
    }
    let given: DelayedDelivery = serde_json::from_value(value)?;
    policy.delayed_delivery_enabled = given.active.unwrap_or(true);
    policy.delayed_delivery_max_delay_in_millis = given.max_delivery_delay_in_millis.unwrap_or(0);
    Ok(())
}

impl PolicyField {
    const fn in_document(mut self, key: &'static str) -> PolicyField {
        self.document_key = Some(key);
        self
    }

    const fn down_to(mut self, level: Level) -> PolicyField {
        self.level = level;
        self
    }

    const fn showing_default(mut self) -> PolicyField {
        self.shows_default = true;
        self
    }

    /// Returns the value that the field reads as while it is unset, if any.
    pub(crate) fn shown_default(&self) -> Option<Value> {
        self.shows_default.then(|| self.get(&Policy::default()))
    }

    /// Fails if the field can be set only on a wider scope than `topic`.
    pub(super) fn check_level(&self, topic: &TopicPath) -> Result<(), Refusal> {
        let place = match self.level {
            Level::Namespace => "a namespace",
            Level::WholeTopic if topic.partition.is_some() => "the whole topic",
            _ => return Ok(()),
        };
        Err(Refusal::not_allowed(format!(
            "set {} on {place}",
            self.name
        )))
    }

    /// Returns the fields of a namespace's `Policies` document, with their keys.
    pub(crate) fn of_document() -> impl Iterator<Item = (&'static str, &'static PolicyField)> {
        POLICY_FIELDS
            .iter()
            .filter_map(|field| Some((field.document_key?, field)))
    }

    /// Looks a field up by its name or an alias.
    pub(crate) fn find(name: &str) -> Option<&'static PolicyField> {
        POLICY_FIELDS
            .iter()
            .find(|field| field.name == name || field.aliases.contains(&name))
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    /// Returns whether the shards hold this field as part of a topic's [`Policy`].
    pub(crate) fn is_on_shards(&self) -> bool {
        self.normalize.is_none()
    }

    /// Returns whether this sets the field of [`Policy`] that has the JSON name `key`.
    pub(in crate::catalog) fn sets(&self, key: &str) -> bool {
        match self.name {
            DELAYED_DELIVERY => DELAYED_DELIVERY_FIELDS.contains(&key),
            name => name == key || self.aliases.contains(&key),
        }
    }

    /// Returns whether the program has set this field of a topic through the library.
    pub(crate) fn is_overridden(&self, topic: &FoundTopic) -> bool {
        topic.overridden.iter().any(|key| self.sets(key))
    }

    pub(crate) fn get(&self, policy: &Policy) -> Value {
        (self.get)(policy)
    }

    pub(in crate::catalog) fn put(&self, policy: &mut Policy, value: Value) -> Result<(), Refusal> {
        (self.set)(policy, value).map_err(|error| self.invalid(&error.to_string()))?;
        policy.check().map_err(|reason| self.invalid(reason))
    }

    /// Validates a value for a namespace or one of its topics, and fills in its defaults. A null
    /// result unsets the field.
    pub(in crate::catalog) fn normalize(
        &self,
        value: Value,
        namespace: &str,
    ) -> Result<Value, Refusal> {
        if value.is_null() {
            return Err(self.invalid("null is not allowed; use DELETE to unset it"));
        }
        if let Some(normalize) = self.normalize {
            return normalize(value).map_err(|reason| self.invalid(&reason));
        }
        let mut policy = Policy::default();
        self.put(&mut policy, value.clone())?;
        if let Some(dead_letter) = &mut policy.dead_letter {
            qualify_dead_letter_topic(dead_letter, namespace)
                .map_err(|error| self.invalid(&error.text))?;
        }
        Ok(self.get_as_set(&policy, &value))
    }

    /// Like [`Self::get`], with the part of the value that was `set` which the shards do not hold.
    pub(crate) fn get_as_set(&self, policy: &Policy, set: &Value) -> Value {
        let mut value = self.get(policy);
        if self.name == DELAYED_DELIVERY && set["tickTime"].is_number() {
            value["tickTime"] = set["tickTime"].clone();
        }
        value
    }

    fn invalid(&self, reason: &str) -> Refusal {
        Refusal::not_allowed(format!("the value of {} is not valid: {reason}", self.name))
    }
}

/// Expands the dead-letter topic to its full name. It must be in `namespace`, whose administrator may
/// have no right to write to any other.
fn qualify_dead_letter_topic(dead_letter: &mut DeadLetter, namespace: &str) -> Result<(), Refusal> {
    check_subscription_name(&dead_letter.initial_subscription)?;
    if let Some(topic) = &mut dead_letter.topic {
        let path = TopicPath::parse(topic)?;
        if !path.persistent || path.namespace() != namespace {
            return Err(Refusal::not_allowed(format!(
                "the topic must be persistent://{namespace}/NAME"
            )));
        }
        check_name(Resource::Topic, &path.name)?;
        *topic = path.name;
    }
    Ok(())
}

fn normalize_as<T: Serialize + DeserializeOwned>(value: Value) -> Result<Value, String> {
    let parsed: T = serde_json::from_value(value).map_err(|it| it.to_string())?;
    Ok(json!(parsed))
}

/// Clients read the limit as a 32-bit integer.
fn normalize_limit(value: Value) -> Result<Value, String> {
    match value.as_u64().map(i32::try_from) {
        Some(Ok(_)) => Ok(value),
        _ => Err(format!("expected 0 (no limit) to {}", i32::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_policy_field_can_be_set() {
        let mut settings = Policy::default();
        settings.dead_letter = Some(DeadLetter::default());
        settings.deduplication_limits = Some(Default::default());
        settings.id_window.ids = Some(1);
        for (name, value) in json!(settings).as_object().unwrap() {
            let setters = POLICY_FIELDS.iter().filter(|field| field.sets(name));
            // Only the library sends ids, so no route offers their window.
            if name == "idWindow" {
                assert_eq!(setters.count(), 0);
                continue;
            }
            assert_eq!(setters.count(), 1, "{name}");
            match PolicyField::find(name) {
                Some(field) => assert_eq!(field.get(&settings), *value, "{name}"),
                None => assert!(DELAYED_DELIVERY_FIELDS.contains(&name.as_str()), "{name}"),
            }
        }
    }
}
