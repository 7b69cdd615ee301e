//! Rate limits that span shards. Each shard gets its tokens from a central bucket in *allotments*, off
//! the hot path. The public API and the metrics call an allotment a token lease.
//!
//! A [`Coordinator`] owns the central bucket. On each shard, a [`Requester`] fills a
//! [`crate::Scope`]'s bucket from allotments ([`crate::Rate::allotted`]). The caller delivers their
//! messages in order, and polls both once per turn, between dispatch passes:
//!
//! ```
//! # use pelton_flow::*;
//! # let rate = Rate::per_second(1000).unwrap();
//! # let mut coordinator = Coordinator::new(2, 20);
//! # coordinator.set(0, Some(rate));
//! # let (mut scope, mut requester, mut now_ns) = (Scope::default(), Requester::default(), 0);
//! # scope.set(0, Limits { messages: Some(rate.allotted()), bytes: None });
//! // Each shard:
//! let contenders = scope.contenders() + 1;
//! let bucket = scope.bucket_mut(Unit::Messages);
//! if let Some(ask) = requester.poll(now_ns, bucket, contenders) {
//!     coordinator.on_request(now_ns, 1, ask); // by way of the mesh, if that is another shard
//! }
//! // The shard with the coordinator, which also wakes at `coordinator.next_deadline_ns()`:
//! while let Some((shard, allotment)) = coordinator.poll(now_ns) {
//!     assert_eq!((shard, allotment.tokens), (1, 20));
//!     requester.on_allotment(bucket, allotment); // on that shard, which then asks `scope.wake()`
//! }
//! ```
//!
//! # Bound
//!
//! An allotment is taken from the bucket when it is granted, so over any window T all shards together
//! deliver at most `rate * T + capacity + sum over shards of (one allotment + one entry - 1)`: the
//! allotments held when the window began, and the debt of each shard at its end. One allotment is the
//! shard's share, by contenders, of the tokens generated in `allotment_ms`, and at least one
//! token.
//!
//! # Fairness
//!
//! A shard's debt is tokens that it got beyond its allotments. So the coordinator sums allotments and debt per
//! contender, and serves the shard with the lowest sum first.

use std::collections::VecDeque;

use crate::rate::Rate;
use crate::token_bucket::TokenBucket;

/// Idle time after which an allotment is returned.
const UNUSED_MAX_NS: u64 = 100_000_000;

/// A shard's allotment request to the coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllotmentRequest {
    /// Dispatchers that need tokens, which determines the shard's share. Zero requests no allotment.
    pub contenders: u32,
    /// Tokens it spent beyond its allotments, one entry at most.
    pub debt: u64,
    /// Unused tokens that the shard returns.
    pub returned: u64,
}

/// The reply to an [`AllotmentRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allotment {
    /// Tokens granted.
    pub tokens: u64,
    /// Debt that was taken from the coordinator's bucket.
    pub debt_paid: u64,
}

/// The owner of a limit's central bucket.
#[derive(Debug)]
pub struct Coordinator {
    bucket: TokenBucket,
    allotment_ns: u64,
    /// Contenders per shard, as of its last request.
    contenders: Vec<u32>,
    /// The tokens that each shard has had per contender.
    served: Vec<f64>,
    /// When each shard was last granted an allotment.
    allotted_ns: Vec<u64>,
    /// The highest `served` at which an allotment was granted.
    granted_at: f64,
    /// Pending requests in the order of granting: the shard and the debt paid for it.
    pending: VecDeque<(u32, u64)>,
}

impl Coordinator {
    /// Creates a coordinator for `shards` shards, without a limit. `allotment_ms` is
    /// the period that one allotment covers.
    #[must_use]
    pub fn new(shards: usize, allotment_ms: u32) -> Self {
        Self {
            bucket: TokenBucket::default(),
            allotment_ns: u64::from(allotment_ms) * 1_000_000,
            contenders: vec![0; shards],
            served: vec![0.0; shards],
            allotted_ns: vec![0; shards],
            granted_at: 0.0,
            pending: VecDeque::new(),
        }
    }

    /// Changes the limit, as [`TokenBucket::set`] does. The shards' buckets get `rate.allotted()`.
    pub fn set(&mut self, now_ns: u64, rate: Option<Rate>) {
        self.bucket.set(now_ns, rate);
        self.bucket.allow_refunds(now_ns);
    }

    /// Returns the `tokens` that a shard has charged at `charged_ns`, as [`crate::Scope::refund`]
    /// does. The shard's own bucket cannot tell whether the refill has replaced them.
    pub fn refund(&mut self, now_ns: u64, tokens: u64, charged_ns: u64) {
        self.bucket.undo_charge(now_ns, tokens, charged_ns);
    }

    /// As [`TokenBucket::lower_to`].
    pub fn lower_to(&mut self, now_ns: u64, tokens: i64) {
        self.bucket.lower_to(now_ns, tokens);
    }

    /// As [`TokenBucket::full_at_ns`].
    #[must_use]
    pub fn full_at_ns(&self) -> u64 {
        self.bucket.full_at_ns()
    }

    /// Handles a shard's request.
    ///
    /// # Panics
    /// If there is no such shard.
    pub fn on_request(&mut self, now_ns: u64, shard: u32, ask: AllotmentRequest) {
        self.bucket.refill(now_ns);
        self.bucket.refund(ask.returned);
        self.bucket.debit(ask.debt);
        let at = shard as usize;
        let before = std::mem::replace(&mut self.contenders[at], ask.contenders);
        let per_contender = |tokens: u64| tokens as f64 / f64::from(before.max(1));
        // A busy shard misses turns while its allotment and its next request are in transit, and may
        // make up for a burst of them. An idle one has no right to what others took meanwhile.
        let is_busy = now_ns < self.allotted_ns[at].saturating_add(UNUSED_MAX_NS) && before > 0;
        let missed = if is_busy { self.bucket.capacity() } else { 0 };
        let served = self.served[at].max(self.granted_at - per_contender(missed));
        self.served[at] = served + per_contender(ask.debt) - per_contender(ask.returned);
        // A request for no allotment is answered at once.
        let key =
            |shard: u32| (self.contenders[shard as usize] > 0).then(|| self.served[shard as usize]);
        let place = self.pending.partition_point(|it| key(it.0) <= key(shard));
        self.pending.insert(place, (shard, ask.debt));
    }

    /// Grants the first pending request if there are enough tokens.
    pub fn poll(&mut self, now_ns: u64) -> Option<(u32, Allotment)> {
        let &(shard, debt_paid) = self.pending.front()?;
        self.bucket.refill(now_ns);
        let part = self.allotment_size(shard);
        if part > 0 && self.bucket.tokens() < part.cast_signed() {
            return None;
        }
        self.bucket.debit(part);
        self.pending.pop_front();
        if part > 0 {
            self.allotted_ns[shard as usize] = now_ns;
            let served = &mut self.served[shard as usize];
            self.granted_at = self.granted_at.max(*served);
            *served += part as f64 / f64::from(self.contenders[shard as usize]);
        }
        Some((
            shard,
            Allotment {
                tokens: part,
                debt_paid,
            },
        ))
    }

    /// Returns when [`Coordinator::poll`] can next grant an allotment, or `u64::MAX` if never.
    #[must_use]
    pub fn next_deadline_ns(&self) -> u64 {
        let first = self.pending.front();
        first.map_or(u64::MAX, |&(shard, _)| {
            self.bucket.ready_at_ns(self.allotment_size(shard))
        })
    }

    /// Returns the unallotted tokens as of the last refill.
    #[must_use]
    pub fn tokens(&self) -> i64 {
        self.bucket.tokens()
    }

    /// Returns the allotment size for `shard`, or 0 if there is no limit or no contender.
    fn allotment_size(&self, shard: u32) -> u64 {
        let Some(rate) = self.bucket.rate() else {
            return 0;
        };
        let mine = u128::from(self.contenders[shard as usize]);
        if mine == 0 {
            return 0;
        }
        let all: u128 = self
            .contenders
            .iter()
            .map(|&contenders| u128::from(contenders))
            .sum();
        // Below 2^63 * 2^52, and the quotient is scaled by a part of at most 1.
        let per_allotment =
            u128::from(rate.tokens) * u128::from(self.allotment_ns) / u128::from(rate.period_ns);
        let part = u64::try_from(per_allotment.saturating_mul(mine) / all).unwrap_or(u64::MAX);
        part.clamp(1, rate.capacity)
    }
}

/// A shard's side of the allotment protocol.
#[derive(Debug, Default)]
pub struct Requester {
    asked: bool,
    last_allotment: u64,
    /// The bucket's balance when it last changed.
    unused: i64,
    unused_since_ns: u64,
}

impl Requester {
    /// Returns a request if half of the allotment is spent and more is needed, the bucket is in debt,
    /// or the allotment is idle. At most one request is outstanding.
    pub fn poll(
        &mut self,
        now_ns: u64,
        bucket: &mut TokenBucket,
        contenders: u32,
    ) -> Option<AllotmentRequest> {
        if self.asked || !bucket.is_on() {
            return None;
        }
        let tokens = bucket.tokens();
        if tokens != self.unused || contenders > 0 {
            self.unused = tokens;
            self.unused_since_ns = now_ns;
        }
        let debt = tokens.min(0).unsigned_abs();
        let half_left = tokens <= (self.last_allotment / 2).cast_signed();
        if debt > 0 || (contenders > 0 && half_left) {
            self.asked = true;
            return Some(AllotmentRequest {
                contenders,
                debt,
                returned: 0,
            });
        }
        if tokens > 0 && now_ns >= self.unused_since_ns.saturating_add(UNUSED_MAX_NS) {
            self.asked = true;
            let returned = tokens.unsigned_abs();
            bucket.debit(returned);
            return Some(AllotmentRequest {
                contenders: 0,
                debt: 0,
                returned,
            });
        }
        None
    }

    /// Deposits an allotment in the bucket. The caller must then wake the scope's first waiter.
    pub fn on_allotment(&mut self, bucket: &mut TokenBucket, allotment: Allotment) {
        self.asked = false;
        self.last_allotment = allotment.tokens;
        bucket.deposit(allotment.tokens.saturating_add(allotment.debt_paid));
    }

    /// Returns when an idle allotment is due to be returned, or `u64::MAX` if none is held.
    #[must_use]
    pub fn next_deadline_ns(&self) -> u64 {
        if self.asked || self.unused <= 0 {
            return u64::MAX;
        }
        self.unused_since_ns.saturating_add(UNUSED_MAX_NS)
    }
}
