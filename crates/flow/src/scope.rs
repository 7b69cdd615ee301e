//! A rate limit scope: two token buckets and their wait queue.

use std::collections::VecDeque;

use serde::Serialize;

use crate::rate::Limits;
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
    /// All, in the order of the arrays in [`crate::ThrottleCounts`].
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
    /// Both, in the order of the arrays in [`crate::ThrottleCounts`].
    pub const ALL: [Self; 2] = [Self::Messages, Self::Bytes];
}

/// A scheduled wake-up of a dispatcher. A past time means immediately; `u64::MAX` means after the
/// next settlement, lease or policy change.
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
    /// Dispatchers that this scope refused, longest wait first. Only the first is woken, so a
    /// token wakes one dispatcher and not all of them.
    waiting: VecDeque<u32>,
    /// Dispatchers that are scheduled or waiting.
    pub(crate) claimants: u32,
}

impl Scope {
    /// Changes the limits. Call [`Scope::wake`] afterwards.
    pub fn set(&mut self, now_ns: u64, limits: Limits) {
        self.messages.set(now_ns, limits.messages);
        self.bytes.set(now_ns, limits.bytes);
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

    /// Returns the bucket for `unit`, for a [`crate::Lessee`] to fill.
    pub fn bucket_mut(&mut self, unit: Unit) -> &mut TokenBucket {
        match unit {
            Unit::Messages => &mut self.messages,
            Unit::Bytes => &mut self.bytes,
        }
    }

    /// Returns the first waiter and the time at which both buckets have a token. Call this after
    /// every pass, settlement, lease and limit change.
    #[must_use]
    pub fn wake(&self) -> Option<Wake> {
        let dispatcher = *self.waiting.front()?;
        let at_ns = self.messages.ready_at_ns(1).max(self.bytes.ready_at_ns(1));
        Some(Wake { dispatcher, at_ns })
    }

    /// Returns the number of dispatchers that want tokens of this scope, the waiting ones included.
    #[must_use]
    pub fn claimants(&self) -> u32 {
        self.claimants
    }

    pub(crate) fn refill(&mut self, now_ns: u64) {
        self.messages.refill(now_ns);
        self.bytes.refill(now_ns);
    }

    pub(crate) fn admits(&self) -> bool {
        self.messages.admits() && self.bytes.admits()
    }

    pub(crate) fn is_first(&self, dispatcher: u32) -> bool {
        self.waiting.front() == Some(&dispatcher)
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn wait_first(&mut self, dispatcher: u32) {
        self.waiting.push_front(dispatcher);
    }

    pub(crate) fn wait_last(&mut self, dispatcher: u32) {
        self.waiting.push_back(dispatcher);
    }

    pub(crate) fn leave(&mut self, dispatcher: u32) {
        if self.is_first(dispatcher) {
            self.waiting.pop_front();
        } else {
            self.waiting.retain(|&other| other != dispatcher);
        }
    }

    /// Returns the messages and bytes that one pass may take under contention.
    pub(crate) fn step(&self) -> (u64, u64) {
        let step = |bucket: &TokenBucket| (bucket.capacity() / STEPS_PER_CAPACITY).max(1);
        (step(&self.messages), step(&self.bytes))
    }
}
