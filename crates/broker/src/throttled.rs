//! What rate limits do to a subscription, as it is counted, listed and explained (rules D53 to D56).

use pelton_flow::{Scope, ScopeKind, ThrottleCounts, Unit, Withheld};
use pelton_metrics::Throttled;
use pelton_storage::Log;
use serde::Serializer;

use crate::dispatch::{LOOKED_AT_MAX, Pass};
use crate::keyed::hash_of;
use crate::leases::Span;
use crate::selector::Selector;
use crate::subscription::{Consumer, Subscription};
use crate::times::{Fate, Times};
use crate::waits::Wait;
use crate::why::{Reason, Why};
use crate::window::State;
use crate::{Broker, Tokens};

impl Subscription {
    /// Whether it stands in line at some rate limit.
    #[inline]
    pub(crate) fn waits_for_tokens(&self) -> bool {
        let limits = self.limits.as_ref();
        limits.is_some_and(|limits| limits.throttle.waits_at().is_some())
    }

    /// What this pass would still have handed over but for rate limits (rule D54), by the index: of
    /// the next entries in order, those that are due and whose consumers have permits.
    #[cold]
    pub(crate) fn withheld(
        &self,
        log: &Log,
        consumers: &[Option<Consumer>],
        pass: &Pass,
        times: Option<&Times<'_>>,
    ) -> Withheld {
        if !pass.allowance.is_some_and(|allowance| allowance.counts()) {
            return Withheld::default();
        }
        let reach = |slot: u32| {
            let consumer = consumers[slot as usize].as_ref();
            consumer.map_or(0, |consumer| {
                let headroom = self.caps.headroom(consumer.unacked, self.unacked);
                match consumer.offered {
                    true => consumer.account.available().min(headroom).max(0),
                    false => 0,
                }
            })
        };
        let permits = match self.selector.active() {
            Some(active) => reach(active),
            None => self
                .consumers
                .iter()
                .fold(0, |sum: i64, &slot| sum.saturating_add(reach(slot))),
        };
        let may_go = |ordinal: &u64| {
            let due = |times: &Times<'_>| times.fate_of(log, self.slot, *ordinal) == Fate::Due;
            let owned = match &self.selector {
                Selector::KeyShared(order) => {
                    let owner = order.owners().owner(hash_of(log, self.slot, *ordinal));
                    owner.is_some_and(|owner| reach(owner) > 0)
                }
                _ => true,
            };
            owned && times.is_none_or(due)
        };
        let unread = (self.read.max(self.window.floor())..log.ready_end(self.slot))
            .filter(|&ordinal| self.window.get(ordinal) == State::Unread);
        let next = self
            .replay
            .iter()
            .chain(unread)
            .take(LOOKED_AT_MAX as usize);
        pass.budget(permits)
            .with_headroom(self.caps.headroom_of_all(self.unacked))
            .withheld(next.filter(may_go).map(|ordinal| self.cost(log, ordinal)))
    }
}

impl Broker {
    pub(crate) fn throttled(&self, sub: &Subscription) -> Throttled {
        let limits = sub.limits.as_ref();
        let counts = limits.map(|limits| limits.throttle.counts(self.now.mono_ns));
        let ThrottleCounts {
            events,
            throttled_ns,
            withheld_messages,
            withheld_bytes,
        } = counts.unwrap_or_default();
        Throttled {
            events,
            throttled_ns,
            withheld_messages,
            withheld_bytes,
        }
    }

    /// The limits that refuse it, or the one at which others go first.
    pub(crate) fn reasons_of_limits(&self, sub: &Subscription) -> Vec<Reason> {
        let Some(limits) = &sub.limits else {
            return Vec::new();
        };
        let mut refusals: Vec<_> = limits.throttle.refusals().collect();
        if refusals.is_empty()
            && let Some(scope) = limits.throttle.waits_at()
        {
            let buckets = self.scope_of(sub, scope);
            let refuses = |unit: &Unit| !buckets.is_some_and(|scope| scope.bucket(*unit).admits());
            let unit = Unit::ALL.into_iter().find(refuses);
            refusals.push((scope, unit.unwrap_or(Unit::Messages), sub.moved_ns));
        }
        let reasons = refusals.into_iter().filter_map(|(scope, unit, since_ns)| {
            let bucket = self.scope_of(sub, scope)?.bucket(unit);
            let now_ns = self.now.mono_ns;
            let why = match bucket.ready_at_ns(1) {
                u64::MAX => Why::LeaseWait {
                    unit,
                    asked: self.scope_of(sub, scope)?.claimants(),
                    waited_us: self
                        .span_of(sub, scope)
                        .and_then(|span| span.asked_ns(unit))
                        .map_or(0, |asked_ns| now_ns.saturating_sub(asked_ns) / 1_000),
                },
                at_ns => Why::RateLimited {
                    scope,
                    unit,
                    level: bucket.tokens(),
                    rate: bucket.tokens_per_s(),
                    next_token_in_us: at_ns.saturating_sub(now_ns).div_ceil(1_000),
                },
            };
            Some(self.since(since_ns, why))
        });
        reasons.collect()
    }

    /// Of all buckets of the shard, as of now.
    pub(crate) fn tokens(&self) -> [[Tokens; 2]; 3] {
        let spans = self.spans.iter().map(|span| {
            let kind = span
                .name
                .as_ref()
                .map_or(ScopeKind::Broker, |name| name.kind());
            (kind, &span.scope, span.leases.is_some())
        });
        let topics = self.topics.iter().flatten().flat_map(|topic| &topic.limits);
        let topics = topics.map(|limits| (ScopeKind::Topic, &limits.part.scope, false));
        let subs = self.subs.iter().flatten().flat_map(|sub| &sub.limits);
        let subs = subs.map(|limits| (ScopeKind::Subscription, &limits.part.scope, false));
        let mut all = <[[Tokens; 2]; 3]>::default();
        for (kind, scope, is_leased) in spans.chain(topics).chain(subs) {
            for (unit, sum) in Unit::ALL.into_iter().zip(&mut all[kind as usize]) {
                let mut bucket = scope.bucket(unit).clone();
                bucket.refill(self.now.mono_ns);
                let tokens = bucket.tokens();
                sum.debt = sum.debt.saturating_add(tokens.min(0).unsigned_abs());
                if is_leased && bucket.is_on() {
                    sum.leased = sum.leased.saturating_add(tokens.max(0).unsigned_abs());
                }
            }
        }
        all
    }

    /// Whether it waits for time to pass, or for another shard.
    pub(crate) fn wait_at_limits(&self, sub: &Subscription) -> Wait {
        let at = sub.limits.as_ref().and_then(|it| it.throttle.waits_at());
        let is_dry = |scope: &Scope| {
            Unit::ALL
                .iter()
                .any(|&unit| scope.bucket(unit).ready_at_ns(1) == u64::MAX)
        };
        match at.and_then(|at| self.scope_of(sub, at)).is_some_and(is_dry) {
            true => Wait::Lease,
            false => Wait::RateLimited,
        }
    }

    fn scope_of<'a>(&'a self, sub: &'a Subscription, kind: ScopeKind) -> Option<&'a Scope> {
        Some(match (self.span_of(sub, kind), kind) {
            (Some(span), _) => &span.scope,
            (None, ScopeKind::Topic) => &self.topic_at(sub.topic).limits.as_ref()?.part.scope,
            (None, _) => &sub.limits.as_ref()?.part.scope,
        })
    }

    fn span_of(&self, sub: &Subscription, kind: ScopeKind) -> Option<&Span> {
        self.spans_of(sub)[kind as usize].map(|id| &self.spans[id])
    }
}

/// Each under its name in Pulsar's statistics.
pub(crate) fn by_name<S: Serializer>(
    throttled: &Throttled,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(throttled.fields())
}

/// As people say it.
pub(crate) fn name_of(unit: Unit) -> &'static str {
    match unit {
        Unit::Messages => "messages",
        Unit::Bytes => "bytes",
    }
}
