//! Producers whose rings are polled directly.
//!
//! A ready bit costs a lone message two extra cache-line transfers: one to set it and one to clear
//! it. So the bit of a recently active producer stays set, which its handle sees in its own cache,
//! and the shard polls its ring in each turn and before each sleep.

use crate::endpoint::producers::Producers;
use crate::port::{ReadyBits, for_each_bit};

/// Rings polled per turn. Each costs one load, which hits the cache while the ring is idle.
const POLLED_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct PolledProducers {
    slots: Vec<u32>,
    /// `slots` as a bitmap, laid out like the ready bits.
    bits: Vec<u64>,
    evict_cursor: usize,
}

impl PolledProducers {
    /// Calls `found` for each producer that may have published since the last poll, and `stray` for
    /// each signalled slot whose port is not on this shard.
    pub(crate) fn poll(
        &mut self,
        ready: &ReadyBits,
        producers: &mut Producers,
        mut found: impl FnMut(u32),
        mut stray: impl FnMut(u32),
    ) {
        let slot_bound = producers.slot_bound();
        self.bits.resize(ReadyBits::words_of(slot_bound), 0);
        let mut full = false;
        for (word, polled) in self.bits.iter_mut().enumerate() {
            let mut fresh = ready.peek(word) & !*polled;
            while fresh != 0 {
                let bit = fresh.isolate_lowest_one();
                let slot = word as u32 * 64 + bit.trailing_zeros();
                if !producers.contains(slot) {
                    ready.clear(word, bit);
                    stray(slot);
                    fresh ^= bit;
                } else if self.slots.len() < POLLED_MAX {
                    self.slots.push(slot);
                    *polled |= bit;
                    fresh ^= bit;
                } else {
                    // Clear the rest of the word with one read-modify-write.
                    full = true;
                    ready.clear(word, fresh);
                    for_each_bit(word, fresh, |slot| {
                        if producers.activate(slot) {
                            found(slot);
                        } else if !producers.contains(slot) {
                            stray(slot);
                        }
                    });
                    break;
                }
            }
        }
        if full {
            self.evict_one(ready, producers, &mut found);
        }
        for &slot in &self.slots {
            if producers.has_published(slot) && producers.activate(slot) {
                found(slot);
            }
        }
    }

    /// Stops polling a port that is moving away. If its bit is set again, it is a stray.
    pub(crate) fn forget(&mut self, slot: u32, ready: &ReadyBits) {
        self.slots.retain(|&other| other != slot);
        let (word, bit) = (slot as usize / 64, 1 << (slot % 64));
        if let Some(bits) = self.bits.get_mut(word) {
            *bits &= !bit;
        }
        ready.clear(word, bit);
    }

    #[inline(always)]
    pub(crate) fn slots(&self) -> &[u32] {
        &self.slots
    }

    /// Returns true if a polled producer has published.
    #[inline(always)]
    pub(crate) fn any_published(&self, producers: &Producers) -> bool {
        self.slots.iter().any(|&slot| producers.has_published(slot))
    }

    /// Returns true if a producer that is not polled has set its bit.
    #[inline(always)]
    pub(crate) fn any_other(&self, ready: &ReadyBits, producers: &Producers) -> bool {
        let is_fresh = |word| ready.peek(word) & !self.bits.get(word).copied().unwrap_or(0) != 0;
        match producers.slot_bound() {
            ..=64 => is_fresh(0),
            bound => (0..ReadyBits::words_of(bound)).any(is_fresh),
        }
    }

    /// Evicts one idle producer, round-robin, to make room for a busier one.
    fn evict_one(
        &mut self,
        ready: &ReadyBits,
        producers: &mut Producers,
        found: &mut impl FnMut(u32),
    ) {
        for _ in 0..self.slots.len() {
            self.evict_cursor = (self.evict_cursor + 1) % self.slots.len();
            let slot = self.slots[self.evict_cursor];
            if producers.has_published(slot) {
                continue;
            }
            self.slots.swap_remove(self.evict_cursor);
            let (word, bit) = (slot as usize / 64, 1 << (slot % 64));
            self.bits[word] &= !bit;
            ready.clear(word, bit);
            // A publish may have seen the bit still set, so check again after clearing it.
            if producers.has_published(slot) && producers.activate(slot) {
                found(slot);
            }
            return;
        }
    }
}
