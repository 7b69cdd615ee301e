//! A rate limit scope: two token buckets and their wait queue.
//!
//! Entries are delivered whole, so turns differ in size. The queue makes up for that by start-time
//! fair queuing: a turn advances its dispatcher's virtual time by the time in which the limit yields
//! its tokens, and the waiter with the earliest virtual time goes next. With limits in both units, a
//! turn costs the longer of the two times.

use std::collections::VecDeque;

use serde::Serialize;

use crate::rate::Limits;
use crate::refund::Refund;
use crate::token_bucket::TokenBucket;

/// A pass may take `capacity / STEPS_PER_CAPACITY` tokens from a contended bucket.
const STEPS_PER_CAPACITY: u64 = 256;

/// The scopes of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ScopeKind {
    /// The engine; `broker` in the names of statistics.
    Broker,
    /// All subscriptions of a topic.
    Topic,
    /// One subscription.
    Subscription,
}

impl ScopeKind {
    /// All scopes, in the order of the arrays that count throttling.
    pub const ALL: [Self; 3] = [Self::Broker, Self::Topic, Self::Subscription];
}

/// The unit of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Messages; `msg` in the names of statistics.
    #[serde(rename = "msg")]
    Messages,
    /// Stored bytes.
    Bytes,
}

impl Unit {
    /// Both units, in the order of the arrays that count throttling.
    pub const ALL: [Self; 2] = [Self::Messages, Self::Bytes];
}

/// A scheduled wake-up of a dispatcher. A past time means immediately; `u64::MAX` means after the
/// next ended reservation, allotment or policy change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wake {
    /// The dispatcher's id in [`crate::Limiter`].
    pub dispatcher: u32,
    /// On the clock of the bucket, in nanoseconds.
    pub at_ns: u64,
}

/// The rate limits of a shard, topic or subscription. Balances migrate with their owner, so a
/// migration grants no tokens.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    pub(crate) messages: TokenBucket,
    pub(crate) bytes: TokenBucket,
    /// Dispatchers that this scope refused and their virtual times, in order of those and then of
    /// arrival. Only the first is woken, so a token wakes one dispatcher and not all of them.
    waiting: VecDeque<(u32, f64)>,
    /// The virtual time at which the current turn began. No waiter's is earlier.
    virtual_ns: f64,
    /// Dispatchers that are scheduled or waiting.
    pub(crate) contenders: u32,
}

/// A dispatcher's use of a contended scope.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Share {
    /// The virtual time at which its last pass ended.
    end_ns: f64,
    /// The messages and bytes of that pass.
    spent: (u64, u64),
}

impl Scope {
    /// Changes the limits. Call [`Scope::wake`] afterwards.
    pub fn set(&mut self, now_ns: u64, limits: Limits) {
        let old_ns = Unit::ALL.map(|unit| self.bucket(unit).ns_per_token());
        self.messages.set(now_ns, limits.messages);
        self.bytes.set(now_ns, limits.bytes);
        // A turn that was long at a lower rate must not count as many more tokens now.
        let mut scale = 1.0_f64;
        for (unit, old_ns) in Unit::ALL.into_iter().zip(old_ns).filter(|it| it.1 > 0.0) {
            scale = scale.min(self.bucket(unit).ns_per_token() / old_ns);
        }
        if scale < 1.0 {
            for (_, at_ns) in &mut self.waiting {
                *at_ns = self.virtual_ns + (*at_ns - self.virtual_ns) * scale;
            }
        }
    }

    /// Returns whether there is a limit.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.messages.is_on() || self.bytes.is_on()
    }

    /// Returns the bucket for `unit`.
    #[must_use]
    pub fn bucket(&self, unit: Unit) -> &TokenBucket {
        match unit {
            Unit::Messages => &self.messages,
            Unit::Bytes => &self.bytes,
        }
    }

    /// Returns the bucket for `unit`, for a [`crate::Requester`] to fill.
    pub fn bucket_mut(&mut self, unit: Unit) -> &mut TokenBucket {
        match unit {
            Unit::Messages => &mut self.messages,
            Unit::Bytes => &mut self.bytes,
        }
    }

    /// Makes the charges from now on refundable.
    pub fn allow_refunds(&mut self, now_ns: u64) {
        for unit in Unit::ALL {
            self.bucket_mut(unit).allow_refunds(now_ns);
        }
    }

    /// Returns tokens to both buckets. Call [`Scope::wake`] afterwards.
    pub fn refund(&mut self, now_ns: u64, refund: Refund) {
        for (unit, tokens) in Unit::ALL.into_iter().zip(refund.tokens) {
            (self.bucket_mut(unit)).undo_charge(now_ns, tokens, refund.charged_ns);
        }
    }

    /// Returns the first waiter and the time at which both buckets have a token. Call this after
    /// every pass, ended reservation, allotment and limit change.
    #[must_use]
    pub fn wake(&self) -> Option<Wake> {
        let &(dispatcher, _) = self.waiting.front()?;
        let at_ns = self.messages.ready_at_ns(1).max(self.bytes.ready_at_ns(1));
        Some(Wake { dispatcher, at_ns })
    }

    /// Returns the number of dispatchers that want tokens of this scope, the waiting ones included.
    #[must_use]
    pub fn contenders(&self) -> u32 {
        self.contenders
    }

    pub(crate) fn refill(&mut self, now_ns: u64) {
        self.messages.refill(now_ns);
        self.bytes.refill(now_ns);
    }

    pub(crate) fn admits(&self) -> bool {
        self.messages.admits() && self.bytes.admits()
    }

    pub(crate) fn is_first(&self, dispatcher: u32) -> bool {
        self.waiting.front().is_some_and(|it| it.0 == dispatcher)
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn wait_first(&mut self, dispatcher: u32) {
        self.waiting.push_front((dispatcher, self.virtual_ns));
    }

    pub(crate) fn wait(&mut self, dispatcher: u32, share: &Share) {
        let at_ns = self.start_ns(share);
        let place = self.waiting.partition_point(|it| it.1 <= at_ns);
        self.waiting.insert(place, (dispatcher, at_ns));
    }

    /// Advances a dispatcher's virtual time for the messages and bytes of a pass.
    pub(crate) fn charge(&mut self, share: &mut Share, spent: (u64, u64)) {
        let start_ns = self.start_ns(share);
        self.virtual_ns = (self.waiting.front()).map_or(start_ns, |it| it.1.min(start_ns));
        let end_ns = start_ns + self.cost_ns(spent);
        *share = Share { end_ns, spent };
    }

    /// Returns the virtual time of a dispatcher's next turn. Being idle earns it nothing, and it is
    /// never more than one turn ahead, whichever scope or rate its share dates from.
    fn start_ns(&self, share: &Share) -> f64 {
        let turn_ns = self.cost_ns(self.step()) + self.cost_ns(share.spent);
        (share.end_ns).clamp(self.virtual_ns, self.virtual_ns + turn_ns)
    }

    fn cost_ns(&self, (messages, bytes): (u64, u64)) -> f64 {
        let messages_ns = messages as f64 * self.messages.ns_per_token();
        messages_ns.max(bytes as f64 * self.bytes.ns_per_token())
    }

    pub(crate) fn leave(&mut self, dispatcher: u32) {
        if self.is_first(dispatcher) {
            self.waiting.pop_front();
        } else {
            self.waiting.retain(|other| other.0 != dispatcher);
        }
    }

    /// Returns the messages and bytes that one pass may take under contention.
    pub(crate) fn step(&self) -> (u64, u64) {
        let step = |bucket: &TokenBucket| (bucket.capacity() / STEPS_PER_CAPACITY).max(1);
        (step(&self.messages), step(&self.bytes))
    }
}
