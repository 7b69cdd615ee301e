//! The publish rate of a topic, which its producers share across connections and shards.
//!
//! A batch counts as its messages. A send that is still waiting when the server closes its producer
//! or connection does not count.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(in crate::catalog) const PUBLISH_RATE_POLICY: &str = "publishRate";

const NS_PER_S: u64 = 1_000_000_000;

/// Limits per second, in Pulsar's JSON form. One that is not positive is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::catalog) struct PublishRate {
    #[serde(rename = "publishThrottlingRateInMsg")]
    messages: i32,
    #[serde(rename = "publishThrottlingRateInByte")]
    bytes: i64,
}

impl Default for PublishRate {
    fn default() -> PublishRate {
        PublishRate {
            messages: -1,
            bytes: -1,
        }
    }
}

impl PublishRate {
    pub(in crate::catalog) fn normalize(value: Value) -> Result<Value, String> {
        let rate: PublishRate = serde_json::from_value(value).map_err(|it| it.to_string())?;
        Ok(json!(rate))
    }

    pub(in crate::catalog) fn is_limited(&self) -> bool {
        self.messages > 0 || self.bytes > 0
    }
}

/// Token buckets for messages and bytes, each with a burst of one second.
///
/// A sender takes its tokens first and then waits until they are due. So senders are served in the
/// order of their arrival, and a busy one cannot starve another.
#[derive(Debug, Default)]
pub(in crate::catalog) struct Throttle {
    messages: Bucket,
    bytes: Bucket,
    /// Counts the changes of the rate, each of which voids earlier reservations.
    version: AtomicU64,
}

/// The atomics guard no other data.
#[derive(Debug, Default)]
struct Bucket {
    /// 0 is unlimited.
    per_second: AtomicU64,
    /// The monotonic time at which the bucket is full again.
    full_ns: AtomicU64,
}

/// Tokens that a sender has taken.
#[derive(Clone, Copy, Debug)]
pub(in crate::catalog) struct Reservation {
    pub(in crate::catalog) due_ns: u64,
    version: u64,
    messages: u32,
    bytes: u64,
}

impl Throttle {
    pub(in crate::catalog) fn set(&self, rate: PublishRate) {
        if self.messages.set(rate.messages.into()) | self.bytes.set(rate.bytes) {
            self.version.fetch_add(1, Relaxed);
        }
    }

    pub(in crate::catalog) fn reserve(
        &self,
        messages: u32,
        bytes: u64,
        now_ns: u64,
    ) -> Reservation {
        let version = self.version.load(Relaxed);
        let due_ns = self.messages.reserve(messages.into(), now_ns);
        Reservation {
            due_ns: due_ns.max(self.bytes.reserve(bytes, now_ns)),
            version,
            messages,
            bytes,
        }
    }

    /// Returns the tokens of a send that will not happen.
    pub(in crate::catalog) fn refund(&self, reservation: &Reservation) {
        if self.is_current(reservation) {
            self.messages.refund(reservation.messages.into());
            self.bytes.refund(reservation.bytes);
        }
    }

    pub(in crate::catalog) fn is_current(&self, reservation: &Reservation) -> bool {
        reservation.version == self.version.load(Relaxed)
    }

    pub(in crate::catalog) fn is_full(&self, now_ns: u64) -> bool {
        let is_full = |bucket: &Bucket| bucket.full_ns.load(Relaxed) <= now_ns;
        is_full(&self.messages) && is_full(&self.bytes)
    }
}

impl Bucket {
    /// Returns whether the rate has changed. That refills the bucket, because a debt at a rate that
    /// was set too low could last for days.
    fn set(&self, per_second: i64) -> bool {
        let new = per_second.max(0).cast_unsigned();
        let has_changed = self.per_second.swap(new, Relaxed) != new;
        if has_changed {
            self.full_ns.store(0, Relaxed);
        }
        has_changed
    }

    /// Returns when the bucket has had `tokens`, or has been full if they exceed its size.
    fn reserve(&self, tokens: u64, now_ns: u64) -> u64 {
        let Some(cost_ns) = self.cost_ns(tokens) else {
            return 0;
        };
        let charge = |full_ns: u64| Some(full_ns.max(now_ns).saturating_add(cost_ns));
        let (Ok(full_ns) | Err(full_ns)) = self.full_ns.try_update(Relaxed, Relaxed, charge);
        full_ns.saturating_sub(NS_PER_S.saturating_sub(cost_ns))
    }

    fn refund(&self, tokens: u64) {
        let refund = |full_ns: u64| Some(full_ns.saturating_sub(self.cost_ns(tokens)?));
        // An unlimited bucket stays as it is.
        let _ = self.full_ns.try_update(Relaxed, Relaxed, refund);
    }

    /// Returns how long the bucket takes to gain `tokens`, or `None` if it is unlimited.
    fn cost_ns(&self, tokens: u64) -> Option<u64> {
        let per_second = self.per_second.load(Relaxed);
        (per_second > 0).then(|| tokens.saturating_mul(NS_PER_S).div_ceil(per_second))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 10 * NS_PER_S;

    fn wait_ms(throttle: &Throttle, messages: u32, bytes: u64) -> u64 {
        let due_ns = throttle.reserve(messages, bytes, NOW).due_ns;
        due_ns.saturating_sub(NOW) / 1_000_000
    }

    #[test]
    fn senders_queue_behind_a_burst_of_one_second() {
        let throttle = Throttle::default();
        throttle.set(PublishRate {
            messages: 4,
            bytes: -1,
        });
        let waits = [3, 1, 1, 2].map(|messages| wait_ms(&throttle, messages, 1 << 20));
        assert_eq!(waits, [0, 0, 250, 750]);
        assert!(!throttle.is_full(NOW + NS_PER_S) && throttle.is_full(NOW + 2 * NS_PER_S));
    }

    #[test]
    fn an_oversized_entry_leaves_a_debt_until_the_rate_changes() {
        let (throttle, rate) = (Throttle::default(), |bytes| PublishRate {
            messages: 0,
            bytes,
        });
        throttle.set(rate(100));
        assert_eq!(wait_ms(&throttle, 1, 1_000), 0);
        let waiting = throttle.reserve(1, 100, NOW);
        assert_eq!(waiting.due_ns, NOW + 10 * NS_PER_S);
        throttle.set(rate(100));
        assert!(throttle.is_current(&waiting));
        throttle.set(rate(200));
        assert!(!throttle.is_current(&waiting));
        assert_eq!(wait_ms(&throttle, 1, 100), 0);
    }
}
