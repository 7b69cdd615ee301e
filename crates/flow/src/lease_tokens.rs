//! Rate tokens that are set aside for the read leases of one subscription.
//!
//! A leased consumer takes entries without the shard, so it cannot ask a bucket for each of them.
//! The shard reserves tokens in advance instead. A reservation lowers the level to which its bucket
//! refills, so the tokens in the bucket and in leases together never exceed the burst, and the upper
//! bound on deliveries stays exact.

use crate::scope::{ScopeKind, Unit};
use crate::{Amounts, Limiter, Terms, TokenBucket};

/// A subscription's leases get this fraction of a bucket's capacity.
const SHARE: u64 = 8;

/// The reserved tokens that are not known to be spent. Every bucket of a unit has reserved the same
/// number.
#[derive(Debug, Default)]
pub struct LeaseTokens {
    held: [u64; 2],
    /// The buckets that have reserved them, by scope and unit.
    buckets: [[bool; 2]; 3],
    per_entry: bool,
}

/// The takes under a subscription's leases since the last report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spent {
    /// What was taken.
    pub amounts: Amounts,
    /// No take was later than this monotonic time.
    pub by_ns: u64,
}

impl LeaseTokens {
    /// Returns whether a bucket of this scope has reserved any.
    #[must_use]
    pub fn is_from(&self, kind: ScopeKind) -> bool {
        self.buckets[kind as usize] != [false; 2]
    }

    /// Returns what the leases may still take together.
    fn room(&self) -> Amounts {
        let [messages, bytes] = Unit::ALL.map(|unit| {
            let is_limited = self.buckets.iter().any(|scope| scope[unit as usize]);
            match is_limited {
                true => self.held[unit as usize],
                false => u64::MAX,
            }
        });
        let (entries, messages) = match self.per_entry {
            true => (messages, u64::MAX),
            false => (u64::MAX, messages),
        };
        Amounts {
            entries,
            messages,
            bytes,
        }
    }
}

impl Limiter<'_> {
    /// Debits what leases have taken.
    pub fn spend_lease_tokens(&mut self, tokens: &mut LeaseTokens, spent: Spent) {
        let Amounts {
            entries,
            messages,
            bytes,
        } = spent.amounts;
        let cost = [if tokens.per_entry { entries } else { messages }, bytes];
        for unit in Unit::ALL {
            let cost = cost[unit as usize].min(tokens.held[unit as usize]);
            tokens.held[unit as usize] -= cost;
            self.for_each_bucket(tokens, unit, |it| it.spend_reserved(spent.by_ns, cost));
        }
    }

    /// Returns the unspent tokens to their buckets. Call [`Limiter::wakes`] afterwards.
    pub fn release_lease_tokens(&mut self, now_ns: u64, tokens: &mut LeaseTokens) {
        let tokens = std::mem::take(tokens);
        for unit in Unit::ALL {
            let held = tokens.held[unit as usize];
            self.for_each_bucket(&tokens, unit, |it| it.end_reservation(now_ns, held, 0));
        }
    }

    /// Reserves tokens until the leases have their share again, and returns what they may still
    /// take. Returns `None` if the limits cannot be expressed by a reservation.
    ///
    /// Nothing is added unless every bucket stays half full and has no waiters. A rate that binds
    /// thus ends the leases, and passes share out and count its last tokens exactly.
    pub fn reserve_lease_tokens(
        &mut self,
        now_ns: u64,
        terms: Terms,
        tokens: &mut LeaseTokens,
    ) -> Option<Amounts> {
        let buckets = (self.scopes.each_ref()).map(|it| Unit::ALL.map(|u| it.bucket(u).is_on()));
        if tokens.held == [0; 2] {
            (tokens.buckets, tokens.per_entry) = (buckets, terms.per_entry);
        }
        let is_allotted = |bucket: &TokenBucket| bucket.rate().is_some_and(|it| it.tokens == 0);
        let is_shared = (self.scopes.iter())
            .flat_map(|it| Unit::ALL.map(|unit| it.bucket(unit)))
            .any(is_allotted);
        if tokens.buckets != buckets || is_shared {
            return None;
        }
        if self.scopes.iter().any(|scope| scope.has_waiting()) {
            return Some(tokens.room());
        }
        for unit in Unit::ALL {
            let (mut share, mut spare) = (u64::MAX, u64::MAX);
            self.for_each_bucket(tokens, unit, |bucket| {
                bucket.refill(now_ns);
                let level = bucket.tokens().max(0).cast_unsigned();
                share = share.min(bucket.capacity() / SHARE);
                spare = spare.min(level.saturating_sub(bucket.capacity() / 2));
            });
            let wanted = share.saturating_sub(tokens.held[unit as usize]);
            if share != u64::MAX && wanted <= spare {
                self.for_each_bucket(tokens, unit, |bucket| bucket.reserve(wanted));
                tokens.held[unit as usize] += wanted;
            }
        }
        Some(tokens.room())
    }

    /// Returns the scopes of which the leases of any subscription hold tokens.
    pub fn reserving_scopes(&self) -> impl Iterator<Item = ScopeKind> {
        ScopeKind::ALL.into_iter().filter(|&kind| {
            let buckets = Unit::ALL.map(|unit| self.scopes[kind as usize].bucket(unit));
            buckets.iter().any(|it| it.is_on() && it.reserved() > 0)
        })
    }

    fn for_each_bucket(
        &mut self,
        tokens: &LeaseTokens,
        unit: Unit,
        mut visit: impl FnMut(&mut TokenBucket),
    ) {
        for (scope, units) in self.scopes.iter_mut().zip(tokens.buckets) {
            if units[unit as usize] {
                visit(scope.bucket_mut(unit));
            }
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::{Limits, Rate, Scope, Throttle};

    const MS: u64 = 1_000_000;

    /// A topic with 800 messages per second, and a subscription with 8,000 and 1,600 bytes.
    fn with_limiter(test: impl FnOnce(&mut Limiter<'_>)) {
        let [mut engine, mut topic, mut subscription] = <[Scope; 3]>::default();
        let limits = |messages, bytes| Limits {
            messages: Rate::per_second(messages),
            bytes: Rate::per_second(bytes),
        };
        topic.set(0, limits(800, 0));
        subscription.set(0, limits(8_000, 1_600));
        test(&mut Limiter {
            dispatcher: 0,
            scopes: [&mut engine, &mut topic, &mut subscription],
            throttle: &mut Throttle::default(),
        });
    }

    fn spent(messages: u64, by_ns: u64) -> Spent {
        let amounts = Amounts {
            messages,
            ..Amounts::default()
        };
        Spent { amounts, by_ns }
    }

    fn topic_level(limiter: &Limiter<'_>) -> i64 {
        limiter.scopes[1].bucket(Unit::Messages).tokens()
    }

    #[test]
    fn leases_get_an_eighth_of_the_smallest_bucket_while_it_stays_half_full() {
        with_limiter(|limiter| {
            let mut tokens = LeaseTokens::default();
            let rounds = [(); 6].map(|()| {
                let room = limiter.reserve_lease_tokens(0, Terms::default(), &mut tokens);
                let room = room.unwrap();
                assert_eq!((room.entries, room.bytes), (u64::MAX, 200));
                limiter.spend_lease_tokens(&mut tokens, spent(room.messages, 0));
                room.messages
            });
            assert_eq!(rounds, [100, 100, 100, 100, 0, 0]);
            assert_eq!(topic_level(limiter), 400);
        });
    }

    #[test]
    fn a_reservation_adds_no_burst_and_refill_resumes_at_the_last_take() {
        for (now_ns, level) in [(1_000 * MS, 740), (1_050 * MS, 780), (9_000 * MS, 800)] {
            with_limiter(|limiter| {
                let mut tokens = LeaseTokens::default();
                limiter.reserve_lease_tokens(0, Terms::default(), &mut tokens);
                limiter.spend_lease_tokens(&mut tokens, spent(60, 1_000 * MS));
                limiter.release_lease_tokens(now_ns, &mut tokens);
                assert_eq!(topic_level(limiter), level);
                assert_eq!(limiter.reserving_scopes().count(), 0);
            });
        }
    }
}
