//! All settings of a topic.

use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::overrides::fields;
use super::{BacklogPolicy, BacklogQuota, DeadLetter, Now, Policy, Publish};

/// How long after the start of a turn an entry can plausibly have been sent. A sender can state any
/// time, which must not lift the limit on delays.
const TURN_NS_MAX: u64 = 10_000_000_000;

/// A topic's [`Policy`], and the settings that came after it.
///
/// Unless a field is `skip`ped, the topic's record stores it while it differs from its default.
/// `Settings` dereferences to its policy, so that code reads both kinds of field alike.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Settings {
    /// The part that the library can change. The record has a key of its own for it.
    #[serde(skip)]
    pub policy: Policy,
    /// Replaces the policy's age limit by one whose action differs from that of the size limit. It
    /// applies while the policy has a backlog quota. The server sets it again at startup.
    #[serde(skip)]
    pub age_quota: Option<BacklogQuota>,
    /// Without limits, deduplication never forgets a producer name.
    pub deduplication_limits: Option<DeduplicationLimits>,
    /// Only the library sends ids, so the server leaves this as it is.
    pub id_window: IdWindow,
}

/// How long a topic remembers the ids of idempotent sends. An id is forgotten at either limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IdWindow {
    /// The time from the first send.
    pub millis: u64,
    /// The number of newest ids.
    pub ids: u32,
}

impl Default for IdWindow {
    fn default() -> Self {
        Self {
            millis: 10 * 60 * 1_000,
            ids: 10_000,
        }
    }
}

/// The JSON name of [`Settings::deduplication_limits`].
pub const DEDUPLICATION_LIMITS: &str = "deduplicationLimits";

/// Limits on the idle producer names that a topic with deduplication remembers.
///
/// A name is idle while it has no open producer. Once it is forgotten, a message that is resent
/// under it is stored again. The defaults are Pulsar's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
#[non_exhaustive]
pub struct DeduplicationLimits {
    /// The most idle names, or 0 for no limit. The longest idle goes first. Default: 10,000.
    pub max_idle_names: u32,
    /// How long a name may be idle, or 0 for no limit. The time starts again with the engine.
    /// Default: 6 hours.
    pub max_idle_seconds: u32,
}

impl Default for DeduplicationLimits {
    fn default() -> Self {
        Self {
            max_idle_names: 10_000,
            max_idle_seconds: 6 * 60 * 60,
        }
    }
}

/// The stored fields of [`Settings`] that differ from their defaults, by their JSON names.
pub type StoredSettings = Map<String, Value>;

impl Settings {
    /// Validates the settings.
    ///
    /// # Errors
    /// Names the invalid setting and its valid range.
    pub fn check(&self) -> Result<(), &'static str> {
        self.policy.check()
    }

    pub(crate) fn stored(&self) -> StoredSettings {
        let defaults = fields(&Settings::default());
        let mut stored = fields(self);
        stored.retain(|name, value| defaults.get(name) != Some(value));
        stored
    }

    /// Reads what [`Settings::stored`] returned. The policy is the default one.
    pub(crate) fn from_stored(stored: &StoredSettings) -> serde_json::Result<Settings> {
        Settings::deserialize(stored)
    }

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

impl Deref for Settings {
    type Target = Policy;

    #[inline(always)]
    fn deref(&self) -> &Policy {
        &self.policy
    }
}

impl DerefMut for Settings {
    fn deref_mut(&mut self) -> &mut Policy {
        &mut self.policy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_and_the_age_quota_are_not_among_the_stored_fields() {
        let mut settings = Settings {
            age_quota: Some(BacklogQuota::default()),
            ..Settings::default()
        };
        settings.message_ttl_seconds = 5;
        let stored = settings.stored();
        assert_eq!(stored, StoredSettings::new());
        assert_eq!(Settings::from_stored(&stored).unwrap(), Settings::default());
    }
}
