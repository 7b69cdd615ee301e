//! The parts of a policy, which operators set one by one: their names, and what values they take.

use pelton_shard::broker::{DeadLetter, Policy, check_name};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::error::Refusal;
use crate::topic::TopicPath;

/// One part: how it is read and set.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) get: fn(&Policy) -> Value,
    set: fn(&mut Policy, Value) -> Result<(), serde_json::Error>,
}

/// A part that is one field.
macro_rules! part {
    ($name:literal, $field:ident) => {
        Part {
            name: $name,
            get: |policy| json!(policy.$field),
            set: |policy, value| put(&mut policy.$field, value),
        }
    };
}

/// By the names of Pulsar's paths where it has one, else by those of the dispatch specification.
#[rustfmt::skip]
pub(crate) const PARTS: &[Part] = &[
    part!("maxUnackedMessagesOnConsumer", max_unacked_messages_per_consumer),
    part!("maxUnackedMessagesOnSubscription", max_unacked_messages_per_subscription),
    part!("maxUnackedMessagesUnblockRatio", max_unacked_messages_unblock_ratio),
    part!("maxConsumersPerSubscription", max_consumers_per_subscription),
    part!("managedLedgerMaxUnackedRangesToPersist", managed_ledger_max_unacked_ranges_to_persist),
    part!("autoSkipNonRecoverableData", auto_skip_non_recoverable_data),
    part!("unblockStuckSubscriptionEnabled", unblock_stuck_subscription_enabled),
    part!("dispatchPaused", dispatch_paused),
    part!("dispatchRate", dispatch_rate),
    part!("subscriptionDispatchRate", subscription_dispatch_rate),
    part!("dispatchThrottlingOnNonBacklogConsumerEnabled", dispatch_throttling_on_non_backlog_consumer_enabled),
    part!("managedLedgerCursorBackloggedThreshold", managed_ledger_cursor_backlogged_threshold),
    part!("dispatchThrottlingOnBatchMessageEnabled", dispatch_throttling_on_batch_message_enabled),
    part!("dispatcherMaxRoundRobinBatchSize", dispatcher_max_round_robin_batch_size),
    part!("dispatcherMaxReadBatchSize", dispatcher_max_read_batch_size),
    part!("dispatcherMaxReadSizeBytes", dispatcher_max_read_size_bytes),
    part!("dispatcherReadAheadBytes", dispatcher_read_ahead_bytes),
    part!("nonDurableSeekGraceMs", non_durable_seek_grace_ms),
    part!("subscriptionRedeliveryTrackerEnabled", subscription_redelivery_tracker_enabled),
    part!("acknowledgmentAtBatchIndexLevelEnabled", acknowledgment_at_batch_index_level_enabled),
    part!("redeliveryBackoff", redelivery_backoff),
    part!("delayedDeliveryMaxEntriesPerSubscription", delayed_delivery_max_entries_per_subscription),
    part!("deduplicationEnabled", deduplication_enabled),
    part!("messageTTL", message_ttl_seconds),
    part!("maxDeliveryLagMillis", max_delivery_lag_millis),
    part!("deadlineAction", deadline_action),
    part!("retention", retention),
    part!("backlogQuota", backlog_quota),
    part!("deadLetter", dead_letter),
    part!("subscriptionKeySharedUseConsistentHashing", subscription_key_shared_use_consistent_hashing),
    part!("subscriptionKeySharedConsistentHashingReplicaPoints", subscription_key_shared_consistent_hashing_replica_points),
    part!("keySharedLookAheadMsgInReplayThresholdPerConsumer", key_shared_look_ahead_msg_in_replay_threshold_per_consumer),
    part!("keySharedLookAheadMsgInReplayThresholdPerSubscription", key_shared_look_ahead_msg_in_replay_threshold_per_subscription),
    part!("activeConsumerFailoverDelayTimeMillis", active_consumer_failover_delay_time_millis),
    part!("failoverRebalanceQuietMillis", failover_rebalance_quiet_millis),
    Part { name: "delayedDelivery", get: delayed_delivery, set: set_delayed_delivery },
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
        max_delivery_delay_in_millis: Option<u64>,
        /// Pulsar's tools send it; there are no ticks here.
        #[serde(rename = "tickTime")]
        _tick_time: Option<f64>,
    }
    let given: DelayedDelivery = serde_json::from_value(value)?;
    policy.delayed_delivery_enabled = given.active.unwrap_or(true);
    policy.delayed_delivery_max_delay_in_millis = given.max_delivery_delay_in_millis.unwrap_or(0);
    Ok(())
}

impl Part {
    pub(crate) fn named(name: &str) -> Option<&'static Part> {
        PARTS.iter().find(|part| part.name == name)
    }

    pub(super) fn put(&self, policy: &mut Policy, value: Value) -> Result<(), Refusal> {
        (self.set)(policy, value).map_err(|error| self.invalid(&error.to_string()))?;
        policy.check().map_err(|why| self.invalid(why))
    }

    /// A value for a namespace or one of its topics, as it is kept: with what it leaves out.
    pub(super) fn whole(&self, value: Value, namespace: &str) -> Result<Value, Refusal> {
        if value.is_null() {
            return Err(self.invalid("null is none; DELETE unsets it"));
        }
        let mut tried = Policy::default();
        self.put(&mut tried, value)?;
        if let Some(letters) = &mut tried.dead_letter {
            place_letters(letters, namespace).map_err(|why| self.invalid(&why))?;
        }
        Ok((self.get)(&tried))
    }

    fn invalid(&self, why: &str) -> Refusal {
        Refusal::not_allowed(format!("the value of {} is not valid: {why}", self.name))
    }
}

/// Names their topic in full, as clients reach it. Who rules one namespace has no right to write to another.
fn place_letters(letters: &mut DeadLetter, namespace: &str) -> Result<(), String> {
    check_name("subscription", &letters.initial_subscription).map_err(|error| error.to_string())?;
    if let Some(topic) = &mut letters.topic {
        let named = TopicPath::parse(topic).map_err(|refusal| refusal.text)?;
        if !named.persistent || named.namespace() != namespace {
            return Err(format!("its topic is to be persistent://{namespace}/NAME"));
        }
        check_name("topic", &named.name).map_err(|error| error.to_string())?;
        *topic = named.name;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_of_a_policy_is_a_part() {
        let policy = Policy {
            dead_letter: Some(DeadLetter::default()),
            ..Policy::default()
        };
        let together = ["delayedDeliveryEnabled", "delayedDeliveryMaxDelayInMillis"];
        for (field, value) in json!(policy).as_object().expect("it has fields") {
            match Part::named(&field.replace("UnackedMessagesPer", "UnackedMessagesOn")) {
                Some(part) => assert_eq!((part.get)(&policy), *value, "{field}"),
                None => assert!(together.contains(&field.as_str()), "{field}"),
            }
        }
    }
}
