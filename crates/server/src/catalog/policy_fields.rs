//! The policy fields that operators can set.
//!
//! An entry in [`POLICY_FIELDS`] gives a field of [`Policy`] its routes on namespaces and topics,
//! persistence and inheritance. So does an entry for a policy that the catalog enforces itself.

use pelton_shard::broker::{DeadLetter, FoundTopic, Policy, Resource, check_name};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::auto_creation::{AUTO_CREATION_POLICY, AutoCreation};
use super::compaction::{self, THRESHOLD_POLICY};
use super::evolution::{STRATEGY_POLICY, Strategy};
use super::inactivity::{
    INACTIVE_TOPIC_POLICY, InactiveTopicPolicy, SUBSCRIPTION_EXPIRY_POLICY, SubscriptionExpiry,
};
use super::producers::{MAX_PRODUCERS_POLICY, normalize_max_producers};
use super::quotas::{QUOTA_MAP, QUOTA_POLICY};
use super::throttle::{PUBLISH_RATE_POLICY, PublishRate};
use crate::error::Refusal;
use crate::topic::{TopicPath, check_subscription_name};

pub(super) const DEAD_LETTER_POLICY: &str = "deadLetter";

/// The one entry that sets two fields of [`Policy`], and their JSON names.
const DELAYED_DELIVERY: &str = "delayedDelivery";
const DELAYED_DELIVERY_FIELDS: [&str; 2] =
    ["delayedDeliveryEnabled", "delayedDeliveryMaxDelayInMillis"];

/// A field of a policy, with its JSON conversions.
#[derive(Debug)]
pub(crate) struct PolicyField {
    /// The name in routes and in the store.
    name: &'static str,
    /// Other names that routes accept.
    aliases: &'static [&'static str],
    get: fn(&Policy) -> Value,
    set: fn(&mut Policy, Value) -> Result<(), serde_json::Error>,
    /// Validates a field that is not part of [`Policy`]. For such a field, `get` returns the default.
    normalize: Option<Normalize>,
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
        get: default,
        set: |_, _| Ok(()),
        normalize: Some(normalize),
    }
}

macro_rules! field {
    ($name:expr, $field:ident $(, $alias:expr)*) => {
        PolicyField {
            name: $name,
            aliases: &[$($alias),*],
            get: |policy| json!(policy.$field),
            set: |policy, value| put(&mut policy.$field, value),
            normalize: None,
        }
    };
}

/// Every field, named after Pulsar's route or broker setting where there is one.
#[rustfmt::skip]
pub(crate) const POLICY_FIELDS: &[PolicyField] = &[
    field!("maxUnackedMessagesOnConsumer", max_unacked_messages_per_consumer, "maxUnackedMessagesPerConsumer"),
    field!("maxUnackedMessagesOnSubscription", max_unacked_messages_per_subscription, "maxUnackedMessagesPerSubscription"),
    field!("maxUnackedMessagesUnblockRatio", max_unacked_messages_unblock_ratio),
    field!("maxConsumersPerSubscription", max_consumers_per_subscription),
    field!("managedLedgerMaxUnackedRangesToPersist", managed_ledger_max_unacked_ranges_to_persist),
    field!("autoSkipNonRecoverableData", auto_skip_non_recoverable_data),
    field!("unblockStuckSubscriptionEnabled", unblock_stuck_subscription_enabled),
    field!("dispatchPaused", dispatch_paused),
    field!("dispatchRate", dispatch_rate),
    field!("subscriptionDispatchRate", subscription_dispatch_rate),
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
    field!("deduplicationEnabled", deduplication_enabled, "deduplication", "brokerDeduplicationEnabled"),
    field!("messageTTL", message_ttl_seconds),
    field!("maxDeliveryLagMillis", max_delivery_lag_millis),
    field!("deadlineAction", deadline_action),
    field!("retention", retention),
    field!(QUOTA_POLICY, backlog_quota, QUOTA_MAP),
    field!(DEAD_LETTER_POLICY, dead_letter),
    field!("subscriptionKeySharedUseConsistentHashing", subscription_key_shared_use_consistent_hashing),
    field!("subscriptionKeySharedConsistentHashingReplicaPoints", subscription_key_shared_consistent_hashing_replica_points),
    field!("keySharedLookAheadMsgInReplayThresholdPerConsumer", key_shared_look_ahead_msg_in_replay_threshold_per_consumer),
    field!("keySharedLookAheadMsgInReplayThresholdPerSubscription", key_shared_look_ahead_msg_in_replay_threshold_per_subscription),
    field!("activeConsumerFailoverDelayTimeMillis", active_consumer_failover_delay_time_millis),
    field!("failoverRebalanceQuietMillis", failover_rebalance_quiet_millis),
    PolicyField { name: DELAYED_DELIVERY, aliases: &[], get: delayed_delivery, set: set_delayed_delivery, normalize: None },
    catalog_field(THRESHOLD_POLICY, |_| json!(0), compaction::normalize),
    catalog_field(STRATEGY_POLICY, |_| json!(Strategy::Undefined), Strategy::normalize),
    catalog_field(AUTO_CREATION_POLICY, |_| Value::Null, AutoCreation::normalize),
    catalog_field(PUBLISH_RATE_POLICY, |_| json!(PublishRate::default()), PublishRate::normalize),
    PolicyField { aliases: &["maxProducers"], ..catalog_field(MAX_PRODUCERS_POLICY, |_| json!(0), normalize_max_producers) },
    catalog_field(INACTIVE_TOPIC_POLICY, |_| json!(InactiveTopicPolicy::default()), InactiveTopicPolicy::normalize),
    catalog_field(SUBSCRIPTION_EXPIRY_POLICY, |_| json!(0), SubscriptionExpiry::normalize),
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
        /// Sent by Pulsar's tools. Ignored, because delivery does not run on ticks.
        #[serde(rename = "tickTime")]
        _tick_time: Option<f64>,
    }
    let given: DelayedDelivery = serde_json::from_value(value)?;
    policy.delayed_delivery_enabled = given.active.unwrap_or(true);
    policy.delayed_delivery_max_delay_in_millis = given.max_delivery_delay_in_millis.unwrap_or(0);
    Ok(())
}

impl PolicyField {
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
    pub(super) fn sets(&self, key: &str) -> bool {
        match self.name {
            DELAYED_DELIVERY => DELAYED_DELIVERY_FIELDS.contains(&key),
            name => name == key || self.aliases.contains(&key),
        }
    }

    /// Returns whether the program has set this field of a topic through the library.
    pub(crate) fn is_pinned(&self, topic: &FoundTopic) -> bool {
        topic.pinned.iter().any(|key| self.sets(key))
    }

    pub(crate) fn get(&self, policy: &Policy) -> Value {
        (self.get)(policy)
    }

    pub(super) fn put(&self, policy: &mut Policy, value: Value) -> Result<(), Refusal> {
        (self.set)(policy, value).map_err(|error| self.invalid(&error.to_string()))?;
        policy.check().map_err(|reason| self.invalid(reason))
    }

    /// Validates a value for a namespace or one of its topics, and fills in its defaults. A null
    /// result unsets the field.
    pub(super) fn normalize(&self, value: Value, namespace: &str) -> Result<Value, Refusal> {
        if value.is_null() {
            return Err(self.invalid("null is not allowed; use DELETE to unset it"));
        }
        if let Some(normalize) = self.normalize {
            return normalize(value).map_err(|reason| self.invalid(&reason));
        }
        let mut policy = Policy::default();
        self.put(&mut policy, value)?;
        if let Some(dead_letter) = &mut policy.dead_letter {
            qualify_dead_letter_topic(dead_letter, namespace)
                .map_err(|error| self.invalid(&error.text))?;
        }
        Ok((self.get)(&policy))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_policy_field_can_be_set() {
        let policy = Policy {
            dead_letter: Some(DeadLetter::default()),
            ..Policy::default()
        };
        for (name, value) in json!(policy).as_object().unwrap() {
            let setters = POLICY_FIELDS.iter().filter(|field| field.sets(name));
            assert_eq!(setters.count(), 1, "{name}");
            match PolicyField::find(name) {
                Some(field) => assert_eq!(field.get(&policy), *value, "{name}"),
                None => assert!(DELAYED_DELIVERY_FIELDS.contains(&name.as_str()), "{name}"),
            }
        }
    }
}
