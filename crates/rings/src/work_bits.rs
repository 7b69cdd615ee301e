//! A bitmap of the sources that may have work, which any number of workers share.
//!
//! A worker that finds a source empty clears its bit, so that nobody looks there again until it has new
//! work. If it cleared the bit first and looked afterwards, a worker that is preempted in between would hide
//! work from all others. So it looks first, and clears the bit only if nothing was announced meanwhile.

use std::ops::Range;

use crate::sync::{AtomicU64, Ordering, fence};

/// The lower half of a word has the bits, and the upper half counts the announcements.
const WORD_BITS: usize = 32;
const ANNOUNCEMENT: u64 = 1 << WORD_BITS;

/// A bit for each source that may have work. All bits are set at first.
#[derive(Debug)]
pub struct WorkBits(Box<[AtomicU64]>);

/// A source whose bit was set, and the state of the bitmap before a look at that source.
#[derive(Clone, Copy, Debug)]
pub struct Announced {
    /// The source.
    pub source: usize,
    word: u64,
}

impl WorkBits {
    /// Creates the bits of the sources `0..sources`.
    #[must_use]
    pub fn new(sources: usize) -> WorkBits {
        let words = 0..sources.div_ceil(WORD_BITS);
        WorkBits(words.map(|_| AtomicU64::new(ANNOUNCEMENT - 1)).collect())
    }

    /// Sets the bit of a source. It must follow the new work, and precede the search for a worker to wake.
    pub fn announce(&self, source: usize) {
        set(&self.0[source / WORD_BITS], 1 << (source % WORD_BITS));
    }

    /// Like [`WorkBits::announce`], for all sources.
    pub fn announce_all(&self) {
        self.0.iter().for_each(|word| set(word, ANNOUNCEMENT - 1));
    }

    /// Returns the first of `sources` whose bit is set.
    #[inline]
    pub fn first_in(&self, Range { mut start, end }: Range<usize>) -> Option<Announced> {
        while start < end {
            let word = self.0[start / WORD_BITS].load(Ordering::Acquire);
            match word as u32 >> (start % WORD_BITS) {
                0 => start = (start | (WORD_BITS - 1)).wrapping_add(1),
                bits => {
                    let source = start + bits.trailing_zeros() as usize;
                    return (source < end).then_some(Announced { source, word });
                }
            }
        }
        None
    }

    /// Clears the bit of a source that has been found empty since `announced` was read. The bit stays if
    /// this source or a neighbour has announced work since then.
    pub fn retire(&self, Announced { source, word }: Announced) {
        let clear = |now: u64| {
            (now / ANNOUNCEMENT == word / ANNOUNCEMENT)
                .then_some(now & !(1 << (source % WORD_BITS)))
        };
        let _ = self.0[source / WORD_BITS].try_update(Ordering::AcqRel, Ordering::Relaxed, clear);
    }
}

fn set(word: &AtomicU64, bits: u64) {
    let announce = |word: u64| Some((word | bits).wrapping_add(ANNOUNCEMENT));
    let _ = word.try_update(Ordering::AcqRel, Ordering::Relaxed, announce);
    // Pairs with the fence of a worker's wait. Either it sees the bit, or the caller sees it waiting.
    fence(Ordering::SeqCst);
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn a_bit_is_cleared_unless_work_was_announced_since_it_was_read() {
        let bits = WorkBits::new(100);
        let first = |sources| bits.first_in(sources).map(|it| it.source);
        while let Some(announced) = bits.first_in(0..100) {
            bits.retire(announced);
        }
        bits.announce(70);
        assert_eq!(
            [0..100, 70..71, 0..70, 71..100].map(first),
            [Some(70), Some(70), None, None]
        );
        let announced = bits.first_in(0..100).unwrap();
        bits.announce(70);
        bits.retire(announced);
        assert_eq!(first(0..100), Some(70));
        bits.announce_all();
        assert_eq!(first(33..100), Some(33));
    }
}
