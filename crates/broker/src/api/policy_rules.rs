//! The dead-letter rule, delay limits and quotas that follow from a topic's policy.

use super::{BacklogPolicy, BacklogQuota, DeadLetter, Now, Policy, Publish};

/// How long after the start of a turn an entry can plausibly have been sent. A sender can state any
/// time, which must not lift the limit on delays.
const TURN_NS_MAX: u64 = 10_000_000_000;

impl Policy {
    /// Returns the rule for an entry that became a dead letter under `original`. It prefers the
    /// current policy, which may correct the topic name.
    pub(crate) fn dead_letter_policy(&self, original: &Policy) -> DeadLetter {
        let (current, original) = (&self.dead_letter, &original.dead_letter);
        let policy = current.as_ref().or(original.as_ref());
        policy.cloned().unwrap_or_default()
    }

    /// Returns whether the TTL would remove a new entry that is to be delivered after `delay_ms`.
    fn expires_within(&self, delay_ms: u64) -> bool {
        /// The time that the TTL must leave for delivery. An entry that is due in its last
        /// millisecond usually expires before the shard's timer has fired.
        const DELIVERY_MS: u64 = 100;
        let ttl_ms = self.message_ttl_seconds.saturating_mul(1_000);
        self.delayed_delivery_enabled && (1..delay_ms.saturating_add(DELIVERY_MS)).contains(&ttl_ms)
    }

    pub(crate) fn age_quota(&self) -> BacklogQuota {
        self.age_quota.unwrap_or(self.backlog_quota)
    }

    /// Returns the size and age limits whose action is selected. The others are unlimited.
    fn limits_where(&self, selects: impl Fn(BacklogPolicy) -> bool) -> BacklogQuota {
        let (size, age) = (self.backlog_quota, self.age_quota());
        let limit = |action, limit| if selects(action) { limit } else { -1 };
        BacklogQuota {
            limit_size: limit(size.policy, size.limit_size),
            limit_time: limit(age.policy, age.limit_time),
            ..size
        }
    }

    pub(crate) fn evicting_limits(&self) -> BacklogQuota {
        self.limits_where(|action| action == BacklogPolicy::ConsumerBacklogEviction)
    }

    pub(crate) fn blocking_limits(&self) -> BacklogQuota {
        self.limits_where(|action| action != BacklogPolicy::ConsumerBacklogEviction)
    }

    /// Returns whether the topic accepts an entry whose delivery time is in the future.
    ///
    /// A TTL counts from the publish time, so it would remove an entry with a longer delay before
    /// that is due.
    ///
    /// `now` is the start of the turn, and the entry may have been sent since. The maximum then counts
    /// from the send, so that a slow turn does not make the delay longer.
    pub(crate) fn allows_delay(&self, entry: &Publish<'_>, now: Now) -> bool {
        let max_ms = self.delayed_delivery_max_delay_in_millis;
        let latest_ns = now.mono_ns.saturating_add(TURN_NS_MAX);
        let sent_ms = now.wall_ms_at(entry.arrived_ns.clamp(now.mono_ns, latest_ns));
        let delay_ms = entry.deliver_at_ms.saturating_sub(now.wall_ms);
        (max_ms == 0 || entry.deliver_at_ms.saturating_sub(sent_ms) <= max_ms)
            && !self.expires_within(delay_ms)
    }
}
