//! The limits and the statistics of a keyed pool.

use pelton_flow::DispatchRate;

use crate::keys::KeyChange;

/// The limits that apply to each key of a pool. All pools of a subscription must have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLimits {
    /// The most jobs that run at once, at least 1.
    pub concurrency: u32,
    /// The rate at which jobs start.
    pub rate: Option<DispatchRate>,
}

impl Default for KeyLimits {
    fn default() -> KeyLimits {
        KeyLimits {
            concurrency: 1,
            rate: None,
        }
    }
}

impl KeyLimits {
    /// Returns why the limits cannot be used.
    #[must_use]
    pub fn fault(&self) -> Option<&'static str> {
        if self.concurrency == 0 {
            return Some("key_concurrency is zero, so no job with a key would run; use at least 1");
        }
        let rate = self.rate?;
        if rate.messages <= 0 && rate.bytes <= 0 {
            Some("key_rate is zero or negative; leave it out for no limit")
        } else if rate.burst_messages == Some(0) || rate.burst_bytes == Some(0) {
            Some("the burst of key_rate is zero, so no job with a key would run; use at least 1")
        } else if rate.relative_to_publish_rate {
            Some("key_rate cannot be relative to the publish rate, which is not measured by key")
        } else {
            (rate.whole_topic).then_some(
                "key_rate cannot set whole_topic; each partition has its own limits by key",
            )
        }
    }
}

impl KeyChange {
    /// Returns why the change cannot be made to `key`.
    #[must_use]
    pub fn fault(self, key: &[u8]) -> Option<&'static str> {
        if key.len() > usize::from(u16::MAX) {
            return Some("the key is longer than that of any message");
        }
        let mut limits = KeyLimits::default();
        match self {
            KeyChange::Rate(rate) => limits.rate = rate,
            KeyChange::Concurrency(jobs) => limits.concurrency = jobs.unwrap_or(1),
            KeyChange::Pause(_) => {}
        }
        limits.fault()
    }
}

/// The keys of a subscription whose consumers are keyed pools.
///
/// The counters start at 0 when the first of those pools opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct KeyedPoolStats {
    /// The keys that have a job which waits for its key's turn or limits.
    pub waiting_keys: u64,
    /// The jobs in the keys' queues. A batch counts once. A job that was removed while its index was on
    /// disk counts until it reaches the front of its queue.
    pub queued_jobs: u64,
    /// The keys that wait for a token of their rate.
    pub throttled_keys: u64,
    /// Counter: how often a key has begun such a wait.
    pub throttle_events: u64,
    /// Counter: the length of those waits in microseconds, summed over all keys.
    pub throttled_us: u64,
    /// Counter: the part of `throttle_events` in which the key had a rate of its own.
    pub override_throttle_events: u64,
    /// Counter: the same part of `throttled_us`.
    pub override_throttled_us: u64,
    /// The keys that are paused and have a waiting job.
    pub paused_keys: u64,
    /// Whether any key has had an override since that pool opened.
    pub has_had_overrides: bool,
}
