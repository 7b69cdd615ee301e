//! Ready bits for the producers or consumers of a shard.

use pelton_rings::{Doorbell, ReadyWords, Urgency, Wake};

/// One bit per port slot. The shard reads only the words of slots that it has used.
#[derive(Debug)]
pub(crate) struct ReadyBits(ReadyWords);

impl ReadyBits {
    pub(crate) fn new(bits: usize) -> ReadyBits {
        ReadyBits(ReadyWords::new(bits))
    }

    /// Ignores a bit that is out of range.
    #[inline(always)]
    pub(super) fn set_and_ring(&self, urgency: Urgency, bit: u32, doorbell: &Doorbell) -> Wake {
        if bit as usize / 64 >= self.0.words() {
            return Wake::NotNeeded;
        }
        self.0.set_and_ring_with(urgency, bit as usize, doorbell)
    }

    /// Returns the number of words needed for `bits`.
    #[inline(always)]
    pub(crate) fn words_of(bits: usize) -> usize {
        bits.div_ceil(64)
    }

    /// Reads one word without clearing it.
    #[inline(always)]
    pub(crate) fn peek(&self, word: usize) -> u64 {
        self.0.peek(word)
    }

    /// Clears bits of one word; see [`ReadyWords::clear`].
    pub(crate) fn clear(&self, word: usize, bits: u64) {
        self.0.clear(word, bits);
    }

    /// Whether any bit of the first `words` is set.
    #[inline(always)]
    pub(crate) fn any(&self, words: usize) -> bool {
        match words {
            ..=1 => self.0.peek(0) != 0,
            // With the minimum, no word needs a check of its index.
            _ => (0..words.min(self.0.words())).any(|word| self.0.peek(word) != 0),
        }
    }

    /// Takes every set bit of the first `words`, in order.
    #[inline(always)]
    pub(crate) fn take(&self, words: usize, mut found: impl FnMut(u32)) {
        for word in 0..words {
            for_each_bit(word, self.0.take(word), &mut found);
        }
    }
}

/// Calls `found` with the index of each set bit, in ascending order. `word` is the index of `bits`
/// in its bit set.
#[inline(always)]
pub fn for_each_bit(word: usize, mut bits: u64, mut found: impl FnMut(u32)) {
    while bits != 0 {
        found((word as u32) << 6 | bits.trailing_zeros());
        bits &= bits - 1;
    }
}
