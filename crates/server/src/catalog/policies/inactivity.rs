//! The policies that delete unused topics and subscriptions, and the timers that they run on.
//!
//! A timer starts when a check first finds its subject unused, and is not stored. So a restart can
//! only postpone a deletion.

use std::collections::BTreeMap;

use pelton_shard::broker::{
    COMPACTION_SUBSCRIPTION, FoundTopic, SubscriptionStats, TopicId, TopicStats,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(in crate::catalog) const INACTIVE_TOPIC_POLICY: &str = "inactiveTopicPolicies";
pub(super) const SUBSCRIPTION_EXPIRY_POLICY: &str = "subscriptionExpirationTime";

const NS_PER_S: u64 = 1_000_000_000;

/// When to delete a topic, in Pulsar's JSON form.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(in crate::catalog) struct InactiveTopicPolicy {
    inactive_topic_delete_mode: Option<DeleteMode>,
    max_inactive_duration_seconds: i32,
    delete_while_inactive: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
enum DeleteMode {
    #[default]
    #[serde(rename = "delete_when_no_subscriptions")]
    NoSubscriptions,
    #[serde(rename = "delete_when_subscriptions_caught_up")]
    CaughtUp,
}

impl InactiveTopicPolicy {
    pub(in crate::catalog) fn normalize(value: Value) -> Result<Value, String> {
        let mut policy: Self = serde_json::from_value(value).map_err(|it| it.to_string())?;
        if policy.delete_while_inactive && policy.max_inactive_duration_seconds < 0 {
            return Err("maxInactiveDurationSeconds is negative".to_owned());
        }
        policy.inactive_topic_delete_mode.get_or_insert_default();
        Ok(json!(policy))
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.delete_while_inactive
    }

    /// Returns how long the topic must stay as it is to be deleted, or `None` if it is needed.
    fn timeout_ns(&self, found: &FoundTopic, stats: &TopicStats) -> Option<u64> {
        let mode = self.inactive_topic_delete_mode.unwrap_or_default();
        let is_dispensable = |sub: &SubscriptionStats| match mode {
            DeleteMode::NoSubscriptions => false,
            DeleteMode::CaughtUp => is_unused(sub) && sub.backlog_entries == 0,
        };
        let is_inactive = stats.producers == 0 && stats.subscriptions.iter().all(is_dispensable);
        // A negative retention time is unlimited.
        let retention_minutes = match stats.entries {
            0 => 0,
            _ => u64::try_from(found.policy.retention.retention_time_in_minutes).ok()?,
        };
        let seconds = u64::try_from(self.max_inactive_duration_seconds).ok()?;
        let seconds = seconds.max(retention_minutes.saturating_mul(60));
        (self.is_enabled() && is_inactive).then(|| seconds.saturating_mul(NS_PER_S))
    }
}

/// When to delete a subscription, in minutes. 0 is never.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(in crate::catalog) struct SubscriptionExpiry(f64);

impl SubscriptionExpiry {
    /// Clients read the time as a 32-bit integer.
    pub(in crate::catalog) fn normalize(value: Value) -> Result<Value, String> {
        match value.as_f64() {
            Some(minutes) if (0.0..=f64::from(i32::MAX)).contains(&minutes) => Ok(value),
            _ => Err(format!("expected 0 (never) to {} minutes", i32::MAX)),
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.0 > 0.0
    }

    fn timeout_ns(&self, sub: &SubscriptionStats) -> Option<u64> {
        // The compacted view never has a consumer.
        let expires = is_unused(sub) && sub.name != COMPACTION_SUBSCRIPTION;
        (self.is_enabled() && expires).then_some((self.0 * 60e9) as u64)
    }
}

fn is_unused(sub: &SubscriptionStats) -> bool {
    sub.durable && sub.consumers.is_empty()
}

/// Measures for how long checks have seen the same state. That includes counters, which reveal a
/// client that came and went between two checks.
#[derive(Debug)]
struct Timer<S>(Option<(S, u64)>);

impl<S> Default for Timer<S> {
    fn default() -> Self {
        Timer(None)
    }
}

impl<S: PartialEq> Timer<S> {
    /// Returns whether the time is up. Without a timeout the subject is in use, and the timer stops.
    fn check(&mut self, state: S, timeout_ns: Option<u64>, now_ns: u64) -> bool {
        self.0.take_if(|it| timeout_ns.is_none() || it.0 != state);
        timeout_ns.is_some_and(|ns| now_ns - self.0.get_or_insert((state, now_ns)).1 > ns)
    }
}

/// The values that change when a subscription is used, and only then: its read epoch, and since
/// when it has had no consumer.
///
/// The Unix times in its statistics are not suitable. Each reply converts them from the monotonic
/// clock again, so they vary by a millisecond, and every such change would restart the timer.
type SubscriptionState = (u64, Option<u64>);

/// The timers of one topic or partition.
#[derive(Debug, Default)]
pub(in crate::catalog) struct Timers {
    topic: Timer<(TopicId, u64, Vec<SubscriptionState>)>,
    subscriptions: BTreeMap<String, Timer<(TopicId, SubscriptionState)>>,
    /// A client has opened the topic since the last check, and may not be attached yet.
    was_opened: bool,
}

/// The result of a check.
#[derive(Debug, Default)]
pub(in crate::catalog) struct Expired {
    pub(in crate::catalog) is_topic: bool,
    pub(in crate::catalog) subscriptions: Vec<String>,
}

impl Timers {
    pub(in crate::catalog) fn on_opened(&mut self) {
        self.was_opened = true;
    }

    pub(in crate::catalog) fn reset_subscription(&mut self, name: &str) {
        self.subscriptions.remove(name);
    }

    pub(in crate::catalog) fn check(
        &mut self,
        (inactive, expiry): (InactiveTopicPolicy, SubscriptionExpiry),
        found: &FoundTopic,
        stats: &TopicStats,
        now_ns: u64,
    ) -> Expired {
        let unused_since_ns = |name: &str| found.times.unused_since_ns.get(name).copied();
        let state = |sub: &SubscriptionStats| (sub.read_epoch, unused_since_ns(&sub.name));
        let (mut earlier, mut subscriptions) =
            (std::mem::take(&mut self.subscriptions), Vec::new());
        for sub in &stats.subscriptions {
            let mut timer = earlier.remove(&sub.name).unwrap_or_default();
            if timer.check((found.id, state(sub)), expiry.timeout_ns(sub), now_ns) {
                subscriptions.push(sub.name.clone());
            }
            self.subscriptions.insert(sub.name.clone(), timer);
        }
        let was_opened = std::mem::take(&mut self.was_opened);
        let timeout_ns = inactive.timeout_ns(found, stats).filter(|_| !was_opened);
        let states = stats.subscriptions.iter().map(state).collect();
        Expired {
            is_topic: (self.topic).check((found.id, stats.messages, states), timeout_ns, now_ns),
            subscriptions,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_restarts_after_any_sign_of_use() {
        let mut timer = Timer::default();
        let checks = [
            (100, 'a', Some(10), false),
            (110, 'a', Some(10), false),
            (111, 'b', Some(10), false),
            (122, 'b', None, false),
            (123, 'b', Some(10), false),
            (133, 'b', Some(10), false),
            (134, 'b', Some(10), true),
        ];
        for (now_ns, state, timeout_ns, is_up) in checks {
            assert_eq!(timer.check(state, timeout_ns, now_ns), is_up, "{now_ns}");
        }
    }
}
