//! Statistics and explanations for rate limits.

use pelton_flow::{Scope, ScopeKind, ThrottleCounts, Unit};
use pelton_metrics::Throttled;

use super::RateLimits;
use crate::api::{Now, Reason, Tokens, Wait, Why};
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::{Subscription, Subscriptions};
use crate::topic::Topic;

impl RateLimits {
    pub(crate) fn throttled(&self, id: SubId, now: Now) -> Throttled {
        let limits = self.subs.get(id);
        let counts = limits.map(|limits| limits.throttle.counts(now.mono_ns));
        let ThrottleCounts {
            events,
            throttled_ns,
            withheld_messages,
            withheld_bytes,
        } = counts.unwrap_or_default();
        let has_limit = ScopeKind::ALL.map(|kind| {
            Unit::ALL.map(|unit| limits.is_some() && self.scope(id, kind).bucket(unit).is_on())
        });
        crate::update!(Throttled {
            has_limit,
            events,
            throttled_ns,
            withheld_messages,
            withheld_bytes,
            ..Throttled::default()
        })
    }

    /// Lists the limits that refuse a subscription, or the one at which it waits behind others.
    /// If its consumers are slower than those, it names the one that holds most instead.
    pub(crate) fn reasons(&self, sub: &Subscription, cx: &Ctx) -> Vec<Reason> {
        let (id, now) = (sub.info().id, cx.now);
        let Some(limits) = self.subs.get(id) else {
            return Vec::new();
        };
        let mut refusals: Vec<_> = limits.throttle.refusals().collect();
        if refusals.is_empty()
            && let Some(scope) = limits.throttle.waits_at()
        {
            let buckets = self.scope(id, scope);
            let refuses = |unit: &Unit| !buckets.bucket(*unit).admits();
            let unit = Unit::ALL.into_iter().find(refuses);
            refusals.push((
                scope,
                unit.unwrap_or(Unit::Messages),
                sub.counters().sent_ns(),
            ));
        }
        if refusals.is_empty() {
            let hidden = limits
                .bottleneck
                .hidden_limit(now.mono_ns)
                .filter(|&(scope, unit)| {
                    let ready_ns = self.scope(id, scope).bucket(unit).ready_at_ns(1);
                    ready_ns > now.mono_ns && !sub.counters().is_caught_up()
                });
            refusals.extend(hidden.map(|(scope, unit)| (scope, unit, sub.counters().sent_ns())));
        } else if limits.bottleneck.is_consumers()
            && let Some(slowest) = (sub.members().attached(cx))
                .filter(|it| it.unacked() > 0)
                .max_by_key(|it| it.unacked())
        {
            return vec![slowest.reason(slowest.slow(None), now)];
        }
        let reasons = refusals.into_iter().map(|(scope, unit, since_ns)| {
            let bucket = self.scope(id, scope).bucket(unit);
            let now_ns = now.mono_ns;
            let why = match bucket.ready_at_ns(1) {
                u64::MAX => Why::LeaseWait {
                    unit,
                    asked: self.scope(id, scope).contenders(),
                    waited_us: self.shared_ids(id)[scope as usize]
                        .and_then(|shared| self.shared.requested_ns(shared, unit))
                        .map_or(0, |requested_ns| now.us_since(requested_ns)),
                },
                at_ns => Why::RateLimited {
                    scope,
                    unit,
                    level: bucket.tokens(),
                    rate: bucket.tokens_per_s(),
                    next_token_in_us: at_ns.saturating_sub(now_ns).div_ceil(1_000),
                },
            };
            now.reason(since_ns, why)
        });
        reasons.collect()
    }

    /// Sums the debt and the allotted tokens of the buckets of `topics` and their subscriptions, and
    /// `with_shared`, of those that belong to no single topic.
    pub(crate) fn tokens(
        &self,
        topics: &[&Topic],
        subs: &Subscriptions,
        with_shared: bool,
        now: Now,
    ) -> [[Tokens; 2]; 3] {
        let shared = with_shared
            .then(|| self.shared.iter())
            .into_iter()
            .flatten();
        let subs = (topics.iter().flat_map(|topic| topic.subs_in(subs)))
            .filter_map(|sub| self.subs.get(sub.info().id))
            .map(|it| (ScopeKind::Subscription, &it.local.scope, false));
        let topics = (topics.iter())
            .filter_map(|topic| self.topics.get(topic.info().id))
            .map(|it| (ScopeKind::Topic, &it.local.scope, false));
        let mut all = <[[Tokens; 2]; 3]>::default();
        for (kind, scope, is_allotted) in shared.chain(topics).chain(subs) {
            for (unit, sum) in Unit::ALL.into_iter().zip(&mut all[kind as usize]) {
                let mut bucket = scope.bucket(unit).clone();
                bucket.refill(now.mono_ns);
                let tokens = bucket.tokens();
                sum.debt = sum.debt.saturating_add(tokens.min(0).unsigned_abs());
                if is_allotted && bucket.is_on() {
                    sum.leased = sum.leased.saturating_add(tokens.max(0).unsigned_abs());
                }
            }
        }
        all
    }

    /// Returns whether a subscription without tokens waits for time to pass or for an allotment, or
    /// is really held up by its consumers.
    pub(crate) fn wait(&self, id: SubId) -> Wait {
        let limits = self.subs.get(id);
        if limits.is_some_and(|it| it.bottleneck.is_consumers()) {
            return Wait::ConsumerSlow;
        }
        let at = limits.and_then(|it| it.throttle.waits_at());
        let needs_allotment = |scope: &Scope| {
            Unit::ALL
                .iter()
                .any(|&unit| scope.bucket(unit).ready_at_ns(1) == u64::MAX)
        };
        match at.map(|at| self.scope(id, at)).is_some_and(needs_allotment) {
            true => Wait::Allotment,
            false => Wait::RateLimited,
        }
    }

    fn scope(&self, id: SubId, kind: ScopeKind) -> &Scope {
        match (self.shared_ids(id)[kind as usize], kind) {
            (Some(shared), _) => self.shared.scope(shared),
            (None, ScopeKind::Topic) => &self.topics[self.subs[id].topic].local.scope,
            (None, _) => &self.subs[id].local.scope,
        }
    }

    #[cfg(test)]
    pub(crate) fn partitioned_limits(&self) -> usize {
        self.shared.iter().count() - 1
    }
}
