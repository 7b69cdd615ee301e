//! Rate limit policies.

use serde::{Deserialize, Serialize};

use crate::Entries;

pub(crate) const NS_PER_S: u64 = 1_000_000_000;

/// A bucket's refill rate and capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// At most 2^63 - 1; 0 for a bucket that only allotments fill.
    pub(crate) tokens: u64,
    /// `tokens` of the whole limit, also in a bucket that only allotments fill.
    pub(crate) nominal_tokens: u64,
    /// At least one second.
    pub(crate) period_ns: u64,
    /// From 1 to 2^63 - 1. A capacity of zero would admit nothing.
    pub(crate) capacity: u64,
}

impl Rate {
    /// Creates a rate of `tokens` per `period_s` seconds (at least 1). `burst` defaults to
    /// `tokens`. Returns `None`, meaning unlimited, if `tokens` is not positive.
    #[must_use]
    pub fn new(tokens: i64, period_s: u32, burst: Option<u64>) -> Option<Self> {
        let tokens = u64::try_from(tokens).ok().filter(|&tokens| tokens > 0)?;
        Some(Self {
            tokens,
            nominal_tokens: tokens,
            period_ns: u64::from(period_s.max(1)) * NS_PER_S,
            capacity: burst.unwrap_or(tokens).clamp(1, i64::MAX.unsigned_abs()),
        })
    }

    /// Creates a rate of `tokens` per second with a one-second burst.
    #[must_use]
    pub fn per_second(tokens: i64) -> Option<Self> {
        Self::new(tokens, 1, None)
    }

    /// Returns the tokens that the whole limit allows in `ns`, rounded down.
    #[must_use]
    pub fn tokens_in(self, ns: u64) -> u64 {
        let tokens = u128::from(self.nominal_tokens) * u128::from(ns) / u128::from(self.period_ns);
        u64::try_from(tokens).unwrap_or(u64::MAX)
    }

    /// Returns this limit without refill, for a bucket that is filled by allotments.
    #[must_use]
    pub fn allotted(self) -> Self {
        Self { tokens: 0, ..self }
    }
}

/// The two limits of one scope; `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// In messages.
    pub messages: Option<Rate>,
    /// In stored bytes.
    pub bytes: Option<Rate>,
}

impl Limits {
    /// Applies [`Rate::allotted`] to both limits.
    #[must_use]
    pub fn allotted(self) -> Self {
        Self {
            messages: self.messages.map(Rate::allotted),
            bytes: self.bytes.map(Rate::allotted),
        }
    }

    /// Returns the lower rate for each unit, breaking ties by the smaller burst.
    #[must_use]
    pub fn strictest(self, other: Self) -> Self {
        let key = |a: &Rate, b: &Rate| (u128::from(a.tokens) * u128::from(b.period_ns), a.capacity);
        let least = |both: [Option<Rate>; 2]| {
            let on = both.into_iter().flatten();
            on.min_by(|a, b| key(a, b).cmp(&key(b, a)))
        };
        Self {
            messages: least([self.messages, other.messages]),
            bytes: least([self.bytes, other.bytes]),
        }
    }
}

/// A dispatch rate policy. The default is unlimited.
///
/// For a consumer of the library on a memory topic, a burst can fall short by what was delivered in
/// the preceding 100 ms.
///
/// A pool's job that is taken back before it has started is refunded, up to the burst. Of a batch
/// that a worker has begun, only the unstarted messages are refunded, and no bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DispatchRate {
    /// Messages per period; 0 or less is no limit.
    #[serde(rename = "dispatchThrottlingRateInMsg")]
    pub messages: i64,
    /// Stored bytes per period; 0 or less is no limit.
    #[serde(rename = "dispatchThrottlingRateInByte")]
    pub bytes: i64,
    /// Length of a period in seconds; 0 is taken as 1.
    #[serde(rename = "ratePeriodInSecond")]
    pub period_s: u32,
    /// Burst size in messages. Defaults to one period's worth.
    #[serde(rename = "burstInMsg", skip_serializing_if = "Option::is_none")]
    pub burst_messages: Option<u64>,
    /// Burst size in bytes. Defaults to one period's worth.
    #[serde(rename = "burstInByte", skip_serializing_if = "Option::is_none")]
    pub burst_bytes: Option<u64>,
    /// Adds the topic's publish rate to each limit that is set.
    #[serde(rename = "relativeToPublishRate")]
    pub relative_to_publish_rate: bool,
    /// Shares one limit among all partitions that set this flag. Has no effect on non-partitioned
    /// topics.
    ///
    /// - Shares are approximate. A partition that is alone on its shard may get twice as much as
    ///   each of three that share a shard.
    /// - Each partition stores the rate. While they disagree, the lowest applies.
    /// - When it is turned on, the topic starts with the smallest unused allowance of any
    ///   partition.
    /// - Non-persistent topics cannot wait for their share, so they drop bursts that are larger
    ///   than 20 ms of the rate.
    /// - It cannot be combined with `relative_to_publish_rate`.
    #[serde(rename = "wholeTopic", skip_serializing_if = "std::ops::Not::not")]
    pub whole_topic: bool,
}

impl DispatchRate {
    /// Creates a limit in messages per second with a one-second burst.
    ///
    /// Setting a rate of 0 fails. To remove a limit, use [`DispatchRate::default`].
    #[must_use]
    pub fn messages_per_second(messages: i64) -> Self {
        Self {
            messages,
            // The default has neither a rate nor a period. A period of 1 means the same as none,
            // and lets the engine tell that this zero was asked for.
            period_s: u32::from(messages == 0),
            ..Self::default()
        }
    }

    /// Creates a limit in stored bytes per second with a one-second burst. A rate of 0 is refused,
    /// as in [`DispatchRate::messages_per_second`].
    #[must_use]
    pub fn bytes_per_second(bytes: i64) -> Self {
        Self {
            bytes,
            period_s: u32::from(bytes == 0),
            ..Self::default()
        }
    }

    /// Validates the policy.
    ///
    /// # Errors
    /// If both `whole_topic` and `relative_to_publish_rate` are set: no shard knows the publish
    /// rate of all partitions.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.whole_topic && self.relative_to_publish_rate {
            return Err("a dispatch rate may set wholeTopic or relativeToPublishRate, not both");
        }
        Ok(())
    }

    /// Returns the effective limits, given the publish rate in messages and bytes per second. The
    /// default burst follows the effective rate.
    #[must_use]
    pub fn limits(&self, published: (u64, u64)) -> Limits {
        let relative = |configured: i64, per_s: u64| {
            if !self.relative_to_publish_rate || configured <= 0 {
                return configured;
            }
            let per_period = per_s.saturating_mul(u64::from(self.period_s.max(1)));
            configured.saturating_add_unsigned(per_period)
        };
        let messages = relative(self.messages, published.0);
        let bytes = relative(self.bytes, published.1);
        Limits {
            messages: Rate::new(messages, self.period_s, self.burst_messages),
            bytes: Rate::new(bytes, self.period_s, self.burst_bytes),
        }
    }
}

/// A topic's publish rate in one unit, sampled about once a second. A higher sample replaces the
/// estimate; a lower one is averaged with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishRate {
    /// Time and total of the previous sample.
    before: Option<(u64, u64)>,
    per_s: u64,
}

impl PublishRate {
    /// Samples a monotonic counter and returns the rate per second, rounded down. Ignores a sample
    /// that is not later than the previous one.
    pub fn sample(&mut self, now_ns: u64, total: u64) -> u64 {
        let Some((before_ns, before)) = self.before else {
            self.before = Some((now_ns, total));
            return self.per_s;
        };
        if now_ns > before_ns {
            let grown = u128::from(total.saturating_sub(before)) * u128::from(NS_PER_S);
            let found = grown / u128::from(now_ns - before_ns);
            let found = u64::try_from(found).unwrap_or(u64::MAX);
            self.per_s = found.max(self.per_s.midpoint(found));
            self.before = Some((now_ns, total));
        }
        self.per_s
    }
}

/// Returns whether a subscription that has caught up is exempt from rate limits.
/// `throttle_caught_up` is `dispatchThrottlingOnNonBacklogConsumerEnabled`, `threshold` is
/// `managedLedgerCursorBackloggedThreshold`.
#[must_use]
pub fn is_exempt(throttle_caught_up: bool, backlog: Entries, threshold: Entries) -> bool {
    !throttle_caught_up && backlog <= threshold
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_of_zero_or_less_is_no_limit_and_no_burst_is_smaller_than_a_token() {
        assert_eq!(Rate::per_second(0), None);
        assert_eq!(Rate::per_second(-1), None);
        assert_eq!(Rate::per_second(i64::MIN), None);
        assert_eq!(Rate::new(5, 1, Some(0)).unwrap().capacity, 1);
        assert_eq!(Rate::new(5, 0, None), Rate::per_second(5));
        let huge = Rate::new(i64::MAX, u32::MAX, Some(u64::MAX)).unwrap();
        assert_eq!(huge.capacity, i64::MAX.unsigned_abs());
    }

    #[test]
    fn a_relative_limit_follows_the_publish_rate_and_its_burst_follows_with_it() {
        let policy = DispatchRate {
            messages: 100,
            relative_to_publish_rate: true,
            ..DispatchRate::default()
        };
        let limits = policy.limits((50, 7000));
        assert_eq!(limits.messages, Rate::per_second(150));
        assert_eq!(limits.bytes, None, "what is off stays off");
        let ten_seconds = DispatchRate {
            period_s: 10,
            ..policy
        };
        assert_eq!(
            ten_seconds.limits((50, 0)).messages,
            Rate::new(600, 10, None)
        );
        assert_eq!(
            policy.limits((u64::MAX, 0)).messages,
            Rate::per_second(i64::MAX)
        );
    }

    #[test]
    fn the_publish_rate_rises_at_once_and_falls_by_halves() {
        let mut rate = PublishRate::default();
        let mut total = 0;
        let mut sampled = Vec::new();
        for (second, published) in [0, 1000, 100, 0, 400, 0].into_iter().enumerate() {
            total += published;
            sampled.push(rate.sample(second as u64 * NS_PER_S, total));
        }
        assert_eq!(sampled, [0, 1000, 550, 275, 400, 200]);
        assert_eq!(rate.sample(3 * NS_PER_S, total + 9), 200, "time went back");
        assert_eq!(
            rate.sample(5_500_000_000, total + 500),
            1000,
            "half a second"
        );
        assert_eq!(
            rate.sample(5_500_000_001, u64::MAX),
            u64::MAX,
            "no overflow"
        );
    }

    #[test]
    fn exemption_needs_the_setting_and_a_small_backlog() {
        let threshold = Entries(1000);
        assert!(is_exempt(false, Entries(1000), threshold));
        assert!(!is_exempt(false, Entries(1001), threshold));
        assert!(!is_exempt(true, Entries(0), threshold));
    }
}
