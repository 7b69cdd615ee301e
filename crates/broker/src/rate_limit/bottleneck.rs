//! Tells a rate limit from slow consumers. The arithmetic is in [`pelton_flow::Bottleneck`].

use pelton_flow::{Allowance, Totals};

use super::RateLimits;
use crate::api::{Now, Wait};
use crate::ids::SubId;
use crate::subscription::Subscriptions;

const FOR_TOKENS: [Wait; 3] = [Wait::RateLimited, Wait::Allotment, Wait::ConsumerSlow];
const FOR_CONSUMERS: [Wait; 5] = [
    Wait::NoPermits,
    Wait::UnackedCap,
    Wait::Unwritable,
    Wait::KeyBlocked,
    Wait::KeyLookAheadFull,
];

impl RateLimits {
    /// Judges a subscription whose pass has run out of tokens, before that pass is closed.
    #[cold]
    pub(crate) fn judge(&mut self, id: SubId, pass: &Allowance, subs: &Subscriptions, now: Now) {
        let (sub, now_ns) = (&subs[id], now.mono_ns);
        let Some(limit) = self.subs.get_mut(id) else {
            return;
        };
        let mut bottleneck = std::mem::take(&mut limit.bottleneck);
        // A pool has at most 20 ms of the rate on offer, so it is refused only if its workers
        // keep up.
        if !sub.pools().is_empty() {
            return limit.throttle.excuse(now_ns, false);
        }
        let (entries, messages, bytes) = sub.counters().delivered();
        let waited = sub.counters().waited(now_ns);
        let charged = match pass.is_per_entry() {
            true => entries.0,
            false => messages.0,
        };
        let totals = Totals {
            now_ns,
            token_wait_ns: waited.sum(&FOR_TOKENS),
            consumer_wait_ns: waited.sum(&FOR_CONSUMERS),
            messages: messages.0,
            tokens: [charged, bytes.0],
            unacked: sub.backpressure().unacked(),
        };
        bottleneck.judge(totals, &mut self.limiter(id).expect("it has limits"));
        self.subs[id].bottleneck = bottleneck;
    }
}
