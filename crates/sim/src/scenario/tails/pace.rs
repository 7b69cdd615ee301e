//! The model of the rate limits of one topic or subscription.

use pelton_broker::flow::DispatchRate;

use crate::model::rate_limit::TokenBucket;

/// The broker debits the takes under a lease later than they happen, so it can have fewer tokens
/// than the model. Leases hold at most half of a bucket, which bounds the difference.
const AMPLE_EIGHTHS: u8 = 5;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// For messages and for bytes.
    buckets: [TokenBucket; 2],
    /// Whether the broker may ever have been out of tokens.
    pub(super) has_run_low: bool,
}

impl Pace {
    /// Refills the buckets and applies `rate`.
    pub(super) fn set(&mut self, rate: &DispatchRate, now_ns: u64) {
        for (bucket, per_s) in self.buckets.iter_mut().zip([rate.messages, rate.bytes]) {
            bucket.set(&DispatchRate::messages_per_second(per_s), now_ns);
        }
        self.has_run_low |= !self.is_ample();
    }

    /// Debits an entry, and returns whether the limits allowed it.
    pub(super) fn take(&mut self, messages: u32, bytes: usize) -> bool {
        let [by_messages, by_bytes] = &mut self.buckets;
        let is_allowed = by_messages.take(messages.into()) & by_bytes.take(bytes as u64);
        self.has_run_low |= !self.is_ample();
        is_allowed
    }

    /// Returns whether the broker certainly has tokens.
    pub(super) fn is_ample(&self) -> bool {
        self.buckets.iter().all(|it| it.has_eighths(AMPLE_EIGHTHS))
    }
}
