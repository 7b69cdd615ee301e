//! A bitmap of the sources that have published.

use crate::doorbell::{Doorbell, Urgency, Wake};
use crate::sync::{AtomicU64, Ordering, fence};

/// Unused words at both ends: a shard scans all words, so they are packed, but not with anything
/// else. See [`crate::CachePadded`].
const PADDING_WORDS: usize = 16;

/// Ready bits of any number of sources, taken by one shard.
///
/// A source publishes, sets its bit, rings the doorbell (the last two: [`set_and_ring`]); the shard
/// takes words and drains each source whose bit it got. The shard itself remembers the sources it
/// leaves non-empty.
///
/// [`set_and_ring`]: ReadyWords::set_and_ring
#[derive(Debug)]
pub struct ReadyWords {
    padded: Box<[AtomicU64]>,
    words: usize,
}

impl ReadyWords {
    /// Creates a cleared bitmap for sources `0..bits`.
    pub fn new(bits: usize) -> ReadyWords {
        let words = bits.div_ceil(64);
        let padded = (0..words + 2 * PADDING_WORDS)
            .map(|_| AtomicU64::new(0))
            .collect();
        ReadyWords { padded, words }
    }

    /// Marks source `bit` as ready. Call this after publishing.
    ///
    /// Skips the read-modify-write if the bit is already set. This relies on the fence between the
    /// publish and the load: the shard swaps, fences, then drains, so either the load sees the
    /// cleared bit or the drain sees the published item.
    ///
    /// # Panics
    ///
    /// If `bit` is out of range.
    #[inline]
    pub fn set(&self, bit: usize) {
        let (word, mask) = self.word_of(bit);
        if word.load(Ordering::Relaxed) & mask != 0 {
            // Pairs with the fence in `take`.
            fence(Ordering::SeqCst);
            if word.load(Ordering::Relaxed) & mask != 0 {
                return;
            }
        }
        // Release: the taker that gets the bit gets what was published before it.
        word.fetch_or(mask, Ordering::Release);
    }

    /// [`set`](ReadyWords::set), then [`Doorbell::ring`], with one fence instead of two.
    ///
    /// # Panics
    ///
    /// If `bit` is out of range.
    #[inline]
    pub fn set_and_ring(&self, bit: usize, doorbell: &Doorbell) -> Wake {
        self.set_and_ring_with(Urgency::Immediate, bit, doorbell)
    }

    /// Like [`set_and_ring`](ReadyWords::set_and_ring), for work of any urgency.
    ///
    /// The caller has just published an item, and two things could strand it. The shard could take
    /// the source's bit and drain the source without seeing the item. Or it could go to sleep
    /// without seeing the bit. In both races each side writes one location and then reads the
    /// other, so each needs a `SeqCst` fence in between for at least one of them to see the other's
    /// write.
    #[inline]
    pub fn set_and_ring_with(&self, urgency: Urgency, bit: usize, doorbell: &Doorbell) -> Wake {
        let (word, mask) = self.word_of(bit);
        // In a stream the bit is usually still set. Not writing it again spares a read-modify-write
        // on a cache line that other sources use too.
        if word.load(Ordering::Relaxed) & mask != 0 {
            // The load above may be stale, so repeat it after a fence, which pairs with those in
            // `take` and `clear`. If the bit is still set, the shard clears it later and then sees
            // the item. The same fence serves the doorbell, where it pairs with that of
            // `Doorbell::announce`.
            fence(Ordering::SeqCst);
            if word.load(Ordering::Relaxed) & mask != 0 {
                return doorbell.ring_fenced(urgency);
            }
        }
        // Release: the shard that takes the bit also sees the item.
        word.fetch_or(mask, Ordering::Release);
        // Pairs with the fence of `Doorbell::announce`: either the shard's last check before it
        // sleeps sees the bit, or the doorbell shows that it sleeps.
        fence(Ordering::SeqCst);
        doorbell.ring_fenced(urgency)
    }

    /// Returns whether any bit is set (Acquire loads: suitable for the recheck before sleeping).
    #[inline]
    pub fn any(&self) -> bool {
        (0..self.words).any(|word| self.word(word).load(Ordering::Acquire) != 0)
    }

    /// Takes all bits of one word; bit `i` of the result is source `64 * word + i`. Each source
    /// whose bit is taken must be drained, or remembered by the caller.
    ///
    /// # Panics
    ///
    /// If `word` is out of range.
    #[inline]
    pub fn take(&self, word: usize) -> u64 {
        let word = self.word(word);
        if word.load(Ordering::Relaxed) == 0 {
            return 0; // A source that sets a bit later also rings the doorbell.
        }
        let bits = word.swap(0, Ordering::AcqRel);
        // Pairs with the fence in `set`.
        fence(Ordering::SeqCst);
        bits
    }

    /// Returns one word without clearing it (an Acquire load).
    ///
    /// Leaving a bit set saves its source a read-modify-write and avoids contention on the cache
    /// line. The caller must then poll that source directly, also in the recheck before sleeping,
    /// and [`clear`](ReadyWords::clear) the bit before it stops polling.
    ///
    /// # Panics
    ///
    /// If `word` is out of range.
    #[inline]
    pub fn peek(&self, word: usize) -> u64 {
        self.word(word).load(Ordering::Acquire)
    }

    /// Clears bits of one word that were seen by [`peek`](ReadyWords::peek). Each of these sources
    /// must be polled once more afterwards.
    ///
    /// # Panics
    ///
    /// If `word` is out of range.
    pub fn clear(&self, word: usize, bits: u64) {
        self.word(word).fetch_and(!bits, Ordering::AcqRel);
        // Pairs with the fence in `set`.
        fence(Ordering::SeqCst);
    }

    /// Returns the number of words.
    pub fn words(&self) -> usize {
        self.words
    }

    #[inline(always)]
    fn word(&self, word: usize) -> &AtomicU64 {
        assert!(word < self.words, "no such word");
        // SAFETY: `padded` has `words` elements after its first PADDING_WORDS.
        unsafe { self.padded.get_unchecked(word.wrapping_add(PADDING_WORDS)) }
    }

    #[inline(always)]
    fn word_of(&self, bit: usize) -> (&AtomicU64, u64) {
        (self.word(bit / 64), 1 << (bit % 64))
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn deferrable_work_wakes_only_an_owner_that_waits_for_it() {
        let (ready, bell) = (ReadyWords::new(1), Doorbell::new());
        let ring = |urgency| ready.set_and_ring_with(urgency, 0, &bell);
        bell.announce_for(Urgency::Immediate);
        // The second finds its bit set.
        assert_eq!([Urgency::Deferrable; 2].map(ring), [Wake::NotNeeded; 2]);
        assert!(ready.any());
        assert_eq!(ring(Urgency::Immediate), Wake::Needed);
        bell.announce();
        assert_eq!(ring(Urgency::Deferrable), Wake::Needed);
    }

    #[test]
    fn no_sources_is_no_words() {
        let ready = ReadyWords::new(0);
        assert_eq!((ready.words(), ready.any()), (0, false));
    }

    #[test]
    fn setting_a_bit_rings_a_sleeper_whether_or_not_the_bit_was_set() {
        let (ready, bell) = (ReadyWords::new(65), Doorbell::new());
        assert_eq!(ready.set_and_ring(64, &bell), Wake::NotNeeded);
        bell.announce();
        assert_eq!(ready.set_and_ring(64, &bell), Wake::Needed);
        bell.announce();
        assert_eq!(ready.set_and_ring(0, &bell), Wake::Needed);
        assert_eq!((ready.take(0), ready.take(1), ready.any()), (1, 1, false));
    }

    proptest! {
        #[test]
        fn the_words_hold_exactly_the_bits_set_and_not_taken(
            bits in 1..3_000usize,
            ops in proptest::collection::vec((0..3_u8, any::<usize>()), 1..200),
        ) {
            let ready = ReadyWords::new(bits);
            let mut model = BTreeSet::new();
            prop_assert_eq!(ready.words(), bits.div_ceil(64));
            for (op, number) in ops {
                let bit = number % bits;
                if op == 0 {
                    ready.set(bit);
                    model.insert(bit);
                } else if op == 1 {
                    prop_assert_eq!(ready.peek(bit / 64) >> (bit % 64) & 1 == 1, model.remove(&bit));
                    ready.clear(bit / 64, 1 << (bit % 64));
                } else {
                    let word = number % ready.words();
                    let taken = ready.take(word);
                    for bit in 64 * word..64 * word + 64 {
                        let expected = model.remove(&bit);
                        prop_assert_eq!(taken >> (bit % 64) & 1 == 1, expected, "bit {}", bit);
                    }
                }
                prop_assert_eq!(ready.any(), !model.is_empty());
            }
        }
    }
}
