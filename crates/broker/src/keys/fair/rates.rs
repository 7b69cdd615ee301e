//! The token buckets of the keys of a pool in which all or some keys have a rate.

use pelton_flow::{Limits, Rate, TokenBucket};
use pelton_ordered::OrderedMap;

use super::KeyId;
use super::resting::Resting;
use crate::keys::hash::narrow_hash;

/// The memory that a rate adds to a key.
pub(super) const RATE_BYTES: u64 = size_of::<KeyRate>() as u64 + 32;

#[derive(Debug)]
pub(super) struct KeyRates {
    limits: Limits,
    /// By key.
    keys: Vec<KeyRate>,
    /// When throttled keys have a token again.
    timers: OrderedMap<(u64, KeyId), ()>,
    resting: Resting,
    /// Whether a key with a [narrow hash](super::table) has rested.
    has_narrow_keys: bool,
    now_ns: u64,
    /// Under the pool's rate, and under the rates of single keys.
    waits: [Waits; 2],
}

#[derive(Clone, Copy, Debug, Default)]
struct Waits {
    /// The keys that are throttled now.
    keys: u64,
    events: u64,
    /// The time for which keys have been throttled up to `now_ns`, summed over all of them.
    ns: u128,
}

impl Waits {
    fn ns_after(self, passed_ns: u64) -> u128 {
        self.ns + u128::from(passed_ns) * u128::from(self.keys)
    }
}

#[derive(Clone, Debug, Default)]
struct KeyRate {
    /// For messages and for bytes.
    buckets: [TokenBucket; 2],
    /// The bytes of the chunks that were offered since the last whole job.
    deferred_bytes: u64,
    /// When it has a token again, if it is throttled.
    timer_ns: Option<u64>,
    has_own_rate: bool,
}

impl KeyRates {
    /// The keys that exist, whose ids are below `end`, have no limit.
    pub(super) fn new(limits: Limits, end: KeyId) -> KeyRates {
        KeyRates {
            limits,
            keys: vec![KeyRate::default(); end as usize],
            timers: OrderedMap::new(),
            resting: Resting::default(),
            has_narrow_keys: false,
            now_ns: 0,
            waits: Default::default(),
        }
    }

    /// Gives a new key its buckets, which are full unless it has had jobs lately.
    pub(super) fn add(&mut self, key: KeyId, hash: u32, own: Option<Limits>) {
        let len = self.keys.len().max(key as usize + 1);
        self.keys.resize(len, KeyRate::default());
        let mut rate = KeyRate {
            has_own_rate: own.is_some(),
            ..KeyRate::default()
        };
        let limits = self.limits_under(own);
        for ((index, bucket), limit) in (0..).zip(&mut rate.buckets).zip(limits) {
            if limit.is_some() {
                bucket.set(self.now_ns, limit);
                let narrow = self
                    .has_narrow_keys
                    .then(|| self.resting.take((narrow_hash(hash).into(), index)));
                bucket.drain_until(
                    self.resting
                        .take((hash, index))
                        .max(narrow.flatten())
                        .unwrap_or(0),
                );
            }
        }
        self.keys[key as usize] = rate;
    }

    fn limits_under(&self, own: Option<Limits>) -> [Option<Rate>; 2] {
        let limits = own.as_ref().unwrap_or(&self.limits);
        [limits.messages, limits.bytes]
    }

    /// Gives a key its own rate, or that of the pool. It keeps its balance, and its wait is decided anew.
    pub(super) fn change(&mut self, key: KeyId, own: Option<Limits>) {
        self.set_timer(key, None);
        let limits = self.limits_under(own);
        let rate = &mut self.keys[key as usize];
        rate.has_own_rate = own.is_some();
        for (bucket, limit) in rate.buckets.iter_mut().zip(limits) {
            match limit {
                Some(_) => bucket.set(self.now_ns, limit),
                None => *bucket = TokenBucket::default(),
            }
        }
    }

    /// Advances the time, and returns a key that has a token again.
    pub(super) fn pop_due(&mut self, now_ns: u64) -> Option<KeyId> {
        let passed_ns = now_ns.saturating_sub(std::mem::replace(&mut self.now_ns, now_ns));
        (self.waits.iter_mut()).for_each(|it| it.ns = it.ns_after(passed_ns));
        self.resting.sweep(now_ns);
        let (&(_, key), ()) = self
            .timers
            .first_key_value()
            .filter(|it| it.0.0 <= now_ns)?;
        self.set_timer(key, None);
        Some(key)
    }

    pub(super) fn next_due_ns(&self) -> Option<u64> {
        let token_ns = self.timers.first_key_value().map(|it| it.0.0);
        token_ns
            .into_iter()
            .chain(self.resting.next_sweep_ns())
            .min()
    }

    pub(super) fn resting(&self) -> &Resting {
        &self.resting
    }

    /// Returns when a throttled key has its next token.
    pub(super) fn throttled_until_ns(&self, key: KeyId) -> Option<u64> {
        self.keys[key as usize].timer_ns
    }

    /// Returns whether a key has a token. If not, it is throttled until it has.
    pub(super) fn admit(&mut self, key: KeyId) -> bool {
        let buckets = &mut self.keys[key as usize].buckets;
        buckets.iter_mut().for_each(|it| it.refill(self.now_ns));
        let empty = buckets.iter().filter(|it| !it.admits());
        let until_ns = empty.map(|it| it.ready_at_ns(1)).max();
        if until_ns.is_some() {
            self.waits_of(key).events += 1;
            self.set_timer(key, until_ns);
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
        self.set_timer(key, None);
    }

    /// Ends the wait of a key that has no job left to start.
    pub(super) fn end_wait(&mut self, key: KeyId) {
        self.set_timer(key, None);
    }

    /// Removes a key that leaves the table, but remembers its buckets until they are full.
    pub(super) fn retire(&mut self, key: KeyId, hash: u32) {
        self.set_timer(key, None);
        for (index, bucket) in (0..).zip(&self.keys[key as usize].buckets) {
            if let Some(full_ns) = Some(bucket.full_at_ns()).filter(|&it| it > self.now_ns) {
                self.resting.insert((hash, index), full_ns);
                self.has_narrow_keys |= hash == u32::from(narrow_hash(hash));
            }
        }
    }

    fn waits_of(&mut self, key: KeyId) -> &mut Waits {
        &mut self.waits[usize::from(self.keys[key as usize].has_own_rate)]
    }

    fn set_timer(&mut self, key: KeyId, at_ns: Option<u64>) {
        if let Some(old_ns) = std::mem::replace(&mut self.keys[key as usize].timer_ns, at_ns) {
            self.timers.remove_keeping_room(&(old_ns, key));
            self.waits_of(key).keys -= 1;
        }
        if let Some(at_ns) = at_ns {
            self.timers.insert((at_ns, key), ());
            self.waits_of(key).keys += 1;
        }
    }

    pub(super) fn throttled_keys(&self) -> u64 {
        self.waits.iter().map(|it| it.keys).sum()
    }

    /// Returns the number of waits and their length in microseconds, under the pool's rate and under those of keys.
    pub(super) fn waits_at(&self, now_ns: u64) -> [(u64, u64); 2] {
        let passed_ns = now_ns.saturating_sub(self.now_ns);
        (self.waits).map(|it| (it.events, (it.ns_after(passed_ns) / 1_000) as u64))
    }

    /// Frees the buckets of the keys from `end` on, which must not exist.
    pub(super) fn truncate(&mut self, end: usize) {
        self.keys.truncate(end);
        self.keys.shrink_to_fit();
        self.timers.shrink(end);
    }
}
