//! Decides whether a rate limit or the consumers set the pace of a subscription.
//!
//! A refusal alone does not tell. A slow consumer that grants more than the burst at once is
//! refused for most of the time, although it still has messages to work on. A fast one that grants
//! one permit after each message is hardly ever refused, although only the limit holds it back.
//! So this compares the rate of the acks with the rate at which the limit lets messages through.
//!
//! It sees only passes that run out of tokens, so other passes pay nothing for it. The time between
//! two such passes is a *stretch*.

use crate::limiter::Limiter;
use crate::scope::{ScopeKind, Unit};

/// Consumers keep up if they reach this share of the limit.
const KEEPS_UP: f64 = 0.975;

/// The lag is kept within about this distance of 0. Acks that come late by less do not change a settled
/// verdict, and a verdict that has held for hours is no harder to change.
const LAG_MAX_NS: f64 = 1e9;

/// The totals of a subscription at the end of a pass that has run out of tokens.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// The time of the pass.
    pub now_ns: u64,
    /// The time in which it has waited for tokens.
    pub token_wait_ns: u64,
    /// The time in which it has had entries, and no consumer has had room for them.
    pub consumer_wait_ns: u64,
    /// The messages that it has delivered.
    pub messages: u64,
    /// The tokens that those cost, in the order of [`Unit::ALL`].
    pub tokens: [u64; 2],
    /// The messages that its consumers hold now.
    pub unacked: u64,
}

/// The stretches since the last one with an ack.
///
/// Many clients ack in groups, and seem to fall behind between two of those. So stretches are
/// judged together, when an ack has arrived.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    stretches: u64,
    delivered: u64,
    /// The time in which entries have waited.
    waited_ns: f64,
    /// The part of it that the limit needed for the delivered messages.
    limit_ns: f64,
}

/// What holds up one subscription.
#[derive(Clone, Debug, Default)]
pub struct Bottleneck {
    /// The start of the present stretch.
    last: Option<Totals>,
    sample: Sample,
    /// The time by which the acks have fallen behind [`KEEPS_UP`] of the limit.
    lag_ns: f64,
    /// The bucket that has also accounted for the last wait for permits, and until when that is
    /// taken to go on.
    hidden: Option<(ScopeKind, Unit, u64)>,
}

impl Bottleneck {
    /// Returns whether the consumers ack more slowly than the limit allows.
    #[must_use]
    pub fn is_consumers(&self) -> bool {
        self.lag_ns > 0.0
    }

    /// Returns the bucket that sets the pace although the subscription waits for permits.
    #[must_use]
    pub fn hidden_limit(&self, now_ns: u64) -> Option<(ScopeKind, Unit)> {
        let (scope, unit, until_ns) = self.hidden?;
        (now_ns < until_ns).then_some((scope, unit))
    }

    /// Ends a stretch, and tells the throttle of `limiter` which time to count. It precedes
    /// [`Limiter::close`].
    pub fn judge(&mut self, now: Totals, limiter: &mut Limiter<'_>) {
        if self.last.is_some_and(|it| it.messages == now.messages) {
            return;
        }
        let Some(last) = self.last.replace(now) else {
            return;
        };
        self.hidden = None;
        let token_ns = now.token_wait_ns.saturating_sub(last.token_wait_ns);
        let consumer_ns = now.consumer_wait_ns.saturating_sub(last.consumer_wait_ns);
        let waited_ns = token_ns + consumer_ns;
        // It has mostly had nothing to deliver, or has waited for something else.
        if waited_ns <= now.now_ns.saturating_sub(last.now_ns) / 2 {
            self.sample = Sample::default();
            return;
        }
        let (scope, unit, needed_ns) = slowest_bucket(&last, &now, limiter);
        // A bucket that others use too takes longer than its rate says.
        let limit_ns = needed_ns.clamp(token_ns as f64, waited_ns as f64);
        let delivered = now.messages.wrapping_sub(last.messages);
        self.sample.stretches += 1;
        self.sample.delivered += delivered;
        self.sample.limit_ns += limit_ns;
        // A wait for permits that is shorter than the wait for a token has cost no token.
        self.sample.waited_ns += match consumer_ns <= token_ns {
            true => limit_ns,
            false => waited_ns as f64,
        };
        let acked = (last.unacked + delivered).saturating_sub(now.unacked);
        if acked > 0 {
            self.weigh(acked);
        }
        // The consumers had acked everything when the token came, so they were waiting for it.
        if consumer_ns == 0 && now.unacked <= delivered {
            self.lag_ns = -LAG_MAX_NS / 4.0;
        }
        limiter.throttle.excuse(now.now_ns, self.is_consumers());
        // The bucket has used all of the wait for permits to refill, so earlier ones would not
        // have helped.
        if consumer_ns > 0 && !self.is_consumers() && needed_ns >= KEEPS_UP * waited_ns as f64 {
            limiter.throttle.add_time(scope, unit, consumer_ns);
            self.hidden = Some((scope, unit, now.now_ns.saturating_add(2 * waited_ns)));
        }
    }

    /// Ends the sample, in which the consumers have finished `acked` messages.
    fn weigh(&mut self, acked: u64) {
        let sample = std::mem::take(&mut self.sample);
        let acked_ns = sample.limit_ns * acked as f64 / sample.delivered as f64;
        // Under a low limit, a single entry takes longer than the bound.
        let max_ns = LAG_MAX_NS.max(2.0 * sample.limit_ns / sample.stretches as f64);
        // A sample that ends with a grant can end long after its last ack. The next one then has
        // the acks for that time, and must find the lag that they make up for.
        let lag_ns = self.lag_ns + KEEPS_UP * sample.waited_ns - acked_ns;
        self.lag_ns = lag_ns.clamp(-max_ns, max_ns + sample.waited_ns);
    }
}

/// Returns the bucket that takes longest to yield the tokens of a stretch, with that time.
fn slowest_bucket(last: &Totals, now: &Totals, limiter: &Limiter<'_>) -> (ScopeKind, Unit, f64) {
    let mut slowest = (ScopeKind::Subscription, Unit::Messages, 0.0);
    for scope in ScopeKind::ALL {
        for unit in Unit::ALL {
            let tokens = now.tokens[unit as usize].saturating_sub(last.tokens[unit as usize]);
            let ns = tokens as f64 * limiter.scopes[scope as usize].bucket(unit).ns_per_token();
            if ns > slowest.2 {
                slowest = (scope, unit, ns);
            }
        }
    }
    slowest
}
