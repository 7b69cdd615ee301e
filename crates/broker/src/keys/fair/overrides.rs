//! Applies the limits and pauses of single keys.
//!
//! A key in the table only has flags for them, so that a pool without overrides never looks one up.

use pelton_flow::Limits;

use super::rates::KeyRates;
use super::table::Key;
use super::{KeyId, KeyQueues, Phase};
use crate::keys::overrides::{KeyOverride, KeyOverrides};

impl KeyQueues {
    /// Takes a new version of the overrides. The keys that are in the table keep their flags and buckets.
    pub(crate) fn set_overrides(&mut self, all: &KeyOverrides, now_ns: u64) {
        self.overrides = all.clone();
        self.has_had_overrides |= !all.is_empty();
        if all.has_rates() && self.rates.is_none() {
            self.rates = Some(Box::new(KeyRates::new(Limits::default(), self.keys.end())));
        }
        self.advance(now_ns);
    }

    /// Takes a version of the overrides that differs in the key with this `hash`.
    pub(crate) fn change_override(&mut self, all: &KeyOverrides, hash: u32, now_ns: u64) {
        self.advance(now_ns);
        // The time at which a resting key has its burst again means a debt only under its old rate.
        let is_resting = self.rates.as_ref().is_some_and(|it| it.resting().has(hash));
        let wide = (self.keys.find(hash)).or_else(|| is_resting.then(|| self.add_key(hash)));
        self.set_overrides(all, now_ns);
        let narrow = self.keys.narrow_key(hash);
        for id in wide.into_iter().chain(narrow) {
            let rate = self.flag_override(id);
            self.rates.iter_mut().for_each(|it| it.change(id, rate));
            if self.keeps_order(&self.keys[id]) {
                self.put_retries_first(id);
            }
        }
        wide.or(narrow).into_iter().for_each(|it| self.update(it));
    }

    /// Sets the flags of a key. Returns its own rate, if it has one.
    #[inline(never)]
    pub(super) fn flag_override(&mut self, id: KeyId) -> Option<Limits> {
        let key = &mut self.keys[id];
        let own = self.overrides.for_jobs(key.hash);
        self.paused_keys -= u64::from(key.is_paused);
        key.has_override = own.is_some();
        key.is_paused = own.is_some_and(|it| it.paused_until_ms > 0);
        self.paused_keys += u64::from(key.is_paused);
        own?.rate.map(|it| it.limits((0, 0)))
    }

    /// Makes the ready jobs of a key go before its queued ones, in the order of the topic.
    fn put_retries_first(&mut self, id: KeyId) {
        while self.keys[id].retries > 0
            && let Some((&(_, _, ordinal), ())) = self.ready.first_from(&(id, 1, 0))
        {
            self.deactivate(ordinal);
            self.activate(ordinal, id, Phase::Ready(0));
        }
    }

    #[cold]
    pub(super) fn override_of(&self, key: &Key) -> Option<&KeyOverride> {
        self.overrides.for_jobs(key.hash)
    }

    /// Returns the most jobs of a key that pools hold at once.
    #[inline(always)]
    pub(super) fn concurrency_of(&self, key: &Key) -> u32 {
        match key.has_override {
            true => {
                (self.override_of(key).and_then(|it| it.concurrency)).unwrap_or(self.concurrency)
            }
            false => self.concurrency,
        }
    }

    pub(crate) fn has_had_overrides(&self) -> bool {
        self.has_had_overrides
    }

    /// Returns whether a key with a job is paused.
    pub(crate) fn has_paused_keys(&self) -> bool {
        self.paused_keys > 0
    }

    /// Returns whether pools hold a job of the key with this hash.
    pub(crate) fn has_held_job(&self, hash: u32) -> bool {
        let ids = [self.keys.find(hash), self.keys.narrow_key(hash)];
        ids.iter().flatten().any(|&it| self.keys[it].running > 0)
    }
}
