//! The token buckets of the keys of a pool that has a rate by key.

use pelton_flow::{Limits, TokenBucket};

use super::KeyId;
use crate::keys::tree::Tree;

/// Idle keys are removed at multiples of this, so that many share one timer.
const IDLE_GRAIN_NS: u64 = 100_000_000;

/// The memory that a rate adds to a key.
pub(super) const RATE_BYTES: u64 = size_of::<KeyRate>() as u64 + 32;

#[derive(Debug)]
pub(super) struct KeyRates {
    limits: Limits,
    /// By key.
    keys: Vec<KeyRate>,
    /// When throttled keys have a token again, and when the buckets of idle ones are full.
    timers: Tree<(u64, KeyId)>,
    now_ns: u64,
    throttled_keys: u64,
    events: u64,
    /// The time for which keys have been throttled up to `now_ns`, summed over all of them.
    throttled_ns: u128,
}

#[derive(Clone, Debug, Default)]
struct KeyRate {
    /// For messages and for bytes.
    buckets: [TokenBucket; 2],
    /// The bytes of the chunks that were offered since the last whole job.
    deferred_bytes: u64,
    timer_ns: Option<u64>,
    is_throttled: bool,
}

impl KeyRates {
    pub(super) fn new(limits: Limits) -> KeyRates {
        KeyRates {
            limits,
            keys: Vec::new(),
            timers: Tree::new(),
            now_ns: 0,
            throttled_keys: 0,
            events: 0,
            throttled_ns: 0,
        }
    }

    /// Gives a new key full buckets.
    pub(super) fn add(&mut self, key: KeyId) {
        let len = self.keys.len().max(key as usize + 1);
        self.keys.resize(len, KeyRate::default());
        let mut rate = KeyRate::default();
        rate.buckets[0].set(self.now_ns, self.limits.messages);
        rate.buckets[1].set(self.now_ns, self.limits.bytes);
        self.keys[key as usize] = rate;
    }

    /// Advances the time, and returns a key whose timer has expired.
    pub(super) fn pop_due(&mut self, now_ns: u64) -> Option<KeyId> {
        (self.throttled_ns, self.now_ns) = (self.throttled_ns_at(now_ns), now_ns);
        let ((_, key), ()) = self
            .timers
            .first_from((0, 0))
            .filter(|it| it.0.0 <= now_ns)?;
        self.set_timer(key, None, false);
        Some(key)
    }

    pub(super) fn next_due_ns(&self) -> Option<u64> {
        Some(self.timers.first_from((0, 0))?.0.0)
    }

    /// Returns when a throttled key has its next token.
    pub(super) fn throttled_until_ns(&self, key: KeyId) -> Option<u64> {
        let rate = &self.keys[key as usize];
        rate.timer_ns.filter(|_| rate.is_throttled)
    }

    /// Returns whether a key has a token. If not, it is throttled until it has.
    pub(super) fn admit(&mut self, key: KeyId) -> bool {
        let buckets = &mut self.keys[key as usize].buckets;
        buckets.iter_mut().for_each(|it| it.refill(self.now_ns));
        let empty = buckets.iter().filter(|it| !it.admits());
        let until_ns = empty.map(|it| it.ready_at_ns(1)).max();
        if until_ns.is_some() {
            self.events += 1;
            self.set_timer(key, until_ns, true);
        }
        until_ns.is_none()
    }

    /// Adds the bytes of a chunk to the next charge, so that no key is throttled within a message.
    pub(super) fn defer(&mut self, key: KeyId, bytes: u64) {
        self.keys[key as usize].deferred_bytes += bytes;
    }

    /// Charges the messages and bytes of a job that was just admitted.
    pub(super) fn debit(&mut self, key: KeyId, mut tokens: [u64; 2]) {
        let rate = &mut self.keys[key as usize];
        tokens[1] += std::mem::take(&mut rate.deferred_bytes);
        let buckets = rate.buckets.iter_mut();
        buckets
            .zip(tokens)
            .for_each(|(it, tokens)| it.debit(tokens));
    }

    /// Returns the tokens of a job that has not started, which may end the key's wait.
    pub(super) fn refund(&mut self, key: KeyId, mut tokens: [u64; 2]) {
        let rate = &mut self.keys[key as usize];
        let uncharged = tokens[1].min(rate.deferred_bytes);
        (tokens[1], rate.deferred_bytes) = (tokens[1] - uncharged, rate.deferred_bytes - uncharged);
        let buckets = rate.buckets.iter_mut();
        buckets
            .zip(tokens)
            .for_each(|(it, tokens)| it.refund(tokens));
        self.set_timer(key, None, false);
    }

    /// Returns whether a key without jobs may be removed. If it were removed before its buckets are
    /// full, its next job would get a new burst. So it gets a timer for that time instead.
    pub(super) fn retire(&mut self, key: KeyId) -> bool {
        let buckets = self.keys[key as usize].buckets.iter();
        let full_ns = buckets.map(TokenBucket::full_at_ns).max();
        let until_ns = full_ns.filter(|&it| it > self.now_ns);
        let rounded = |ns: u64| ns.checked_next_multiple_of(IDLE_GRAIN_NS).unwrap_or(ns);
        self.set_timer(key, until_ns.map(rounded), false);
        until_ns.is_none()
    }

    fn set_timer(&mut self, key: KeyId, at_ns: Option<u64>, is_throttled: bool) {
        let rate = &mut self.keys[key as usize];
        self.throttled_keys += u64::from(is_throttled);
        self.throttled_keys -= u64::from(std::mem::replace(&mut rate.is_throttled, is_throttled));
        if let Some(old_ns) = std::mem::replace(&mut rate.timer_ns, at_ns) {
            self.timers.remove((old_ns, key));
        }
        if let Some(at_ns) = at_ns {
            self.timers.insert((at_ns, key), ());
        }
    }

    pub(super) fn throttled_keys(&self) -> u64 {
        self.throttled_keys
    }

    pub(super) fn events(&self) -> u64 {
        self.events
    }

    pub(super) fn throttled_ns_at(&self, now_ns: u64) -> u128 {
        let passed_ns = now_ns.saturating_sub(self.now_ns);
        self.throttled_ns + u128::from(passed_ns) * u128::from(self.throttled_keys)
    }

    /// Frees the buckets of the keys from `end` on, which must not exist.
    pub(super) fn truncate(&mut self, end: usize) {
        self.keys.truncate(end);
        self.keys.shrink_to_fit();
        self.timers.shrink(end);
    }
}
