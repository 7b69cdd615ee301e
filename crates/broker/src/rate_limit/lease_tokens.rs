//! Reserves rate tokens for read leases, and takes them back.

use pelton_flow::{Amounts, LeaseTokens, ScopeKind, Spent, Terms};

use super::RateLimits;
use crate::context::Ctx;
use crate::ids::{LimitId, SubId};
use crate::subscription::{Subscription, TokenSource};

impl TokenSource for RateLimits {
    fn reserve(&mut self, sub: &Subscription, spent: Spent, cx: &mut Ctx) -> Option<Amounts> {
        self.apply_pending(cx);
        let (id, restrictions) = (sub.info().id, sub.policy().restrictions());
        let Some(limit) = self.subs.get(id) else {
            return Some(Amounts::UNLIMITED);
        };
        // These rates change with the publish rate, with other partitions or with the backlog, none of
        // which revokes the leases.
        let topic = &self.topics[limit.topic];
        let can_change = topic.is_relative
            || topic.local.is_shared
            || limit.local.is_shared
            || restrictions.exempts_from_rates;
        // A non-persistent topic drops what it finds no token for, so it must find them all.
        let others_drop = self.shared.has_non_persistent(LimitId::ENGINE);
        let was_refused = limit.throttle.refusals().next().is_some();
        let terms = Terms {
            per_entry: restrictions.charges_entries,
            ..Terms::default()
        };
        let mut tokens = std::mem::take(self.reserved.entry(id).or_default());
        let mut limiter = self.limiter(id).expect("it has limits");
        limiter.spend_lease_tokens(&mut tokens, spent);
        // The time of a refusal counts as throttled until a pass admits an entry.
        let needs_pass = was_refused
            || others_drop && limiter.scopes[ScopeKind::Broker as usize].is_on()
            || can_change && limiter.scopes.iter().any(|it| it.is_on());
        let room = (!needs_pass)
            .then(|| limiter.reserve_lease_tokens(cx.now.mono_ns, terms, &mut tokens))
            .flatten();
        *self.reserved.entry(id).or_default() = tokens;
        room
    }
}

impl RateLimits {
    /// Returns the tokens of leases that have ended. No dispatcher can be waiting for them: a pass
    /// [recalls](RateLimits::holders) them before it waits, and none are reserved while one does.
    #[inline(never)]
    pub(super) fn release_ended(&mut self, cx: &mut Ctx) {
        while let Some((id, spent)) = cx.scheduler.ended_leases.pop() {
            if let Some(mut tokens) = self.reserved.remove(&id)
                && let Some(mut limiter) = self.limiter(id)
            {
                limiter.spend_lease_tokens(&mut tokens, spent);
                limiter.release_lease_tokens(cx.now.mono_ns, &mut tokens);
            }
        }
    }

    /// Returns the subscriptions whose leases hold tokens that a pass of `id` could use.
    #[cold]
    pub(crate) fn holders(&mut self, id: SubId) -> Vec<SubId> {
        let Some(limiter) = self.limiter(id) else {
            return Vec::new();
        };
        let (kinds, topic) = (
            Vec::from_iter(limiter.reserving_scopes()),
            self.subs[id].topic,
        );
        let shares = |other: SubId, tokens: &LeaseTokens| {
            kinds.iter().any(|&kind| {
                tokens.is_from(kind)
                    && (kind == ScopeKind::Broker || self.subs[other].topic == topic)
            })
        };
        let all = self.reserved.iter().filter(|_| !kinds.is_empty());
        (all.filter(|(other, tokens)| shares(**other, tokens)))
            .map(|(&other, _)| other)
            .collect()
    }
}
