//! A consumer's consecutive acks, kept in one shared word.

use std::ops::Range;

use crate::sync::{AtomicU64, Ordering};

/// The width of the count. The rest of the word is the end of the range.
const COUNT_BITS: u32 = 10;
const COUNT_MAX: u64 = (1 << COUNT_BITS) - 1;
const END_MAX: u64 = u64::MAX >> COUNT_BITS;

/// A range of acked ordinals that the shard has not collected yet.
///
/// Any thread may extend it. Acks that do not fit must reach the shard some other way.
#[derive(Debug)]
// Acks are frequent, and must not evict the permits that every delivery reads.
#[repr(align(128))]
pub(crate) struct AckCounter(AtomicU64);

impl AckCounter {
    pub(crate) fn new() -> AckCounter {
        AckCounter(AtomicU64::new(0))
    }

    /// Adds `entries` ordinals from `first` on. Returns false if they do not continue the range or
    /// it would become too long.
    #[inline(always)]
    pub(crate) fn add(&self, first: u64, entries: u32) -> bool {
        let entries = u64::from(entries);
        if first > END_MAX - COUNT_MAX {
            return false;
        }
        // The shard usually leaves the word empty, and guessing so saves fetching its cache line
        // once to read and again to write.
        let mut word = 0;
        loop {
            let count = (word & COUNT_MAX) + entries;
            if count > COUNT_MAX || (word != 0 && word >> COUNT_BITS != first) {
                return false;
            }
            let new = first.wrapping_add(entries) << COUNT_BITS | count;
            // Release: the work that an ack confirms happens before a later delivery of its key.
            // Acquire: after a shard has taken the range, the caller sees where the topic has moved.
            match (self.0).compare_exchange_weak(word, new, Ordering::AcqRel, Ordering::Relaxed) {
                Ok(_) => return true,
                Err(found) => word = found,
            }
        }
    }

    /// Removes and returns the range, which may be empty.
    #[inline(always)]
    pub(crate) fn take(&self) -> Range<u64> {
        let word = self.0.swap(0, Ordering::AcqRel);
        let end = word >> COUNT_BITS;
        end.wrapping_sub(word & COUNT_MAX)..end
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn only_a_continuation_extends_the_range() {
        let counter = AckCounter::new();
        assert!(counter.take().is_empty());
        assert!(counter.add(0, 1) && counter.add(1, 4));
        assert!(!counter.add(4, 1) && !counter.add(6, 1));
        assert_eq!(counter.take(), 0..5);
        assert!(counter.add(6, 1));
        assert_eq!(counter.take(), 6..7);
    }

    #[test]
    fn a_range_that_does_not_fit_is_refused_whole() {
        let counter = AckCounter::new();
        assert!(!counter.add(7, 1_024) && !counter.add(7, u32::MAX));
        assert!(counter.add(7, 1_000) && !counter.add(1_007, 24) && counter.add(1_007, 23));
        assert_eq!(counter.take(), 7..1_030);
        let last = END_MAX - COUNT_MAX;
        assert!(!counter.add(last + 1, 1) && !counter.add(u64::MAX, 1));
        assert!(counter.add(last, 1_023));
        assert_eq!(counter.take(), last..END_MAX);
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use loom::sync::Arc;

    use super::*;

    #[test]
    fn every_accepted_ack_is_taken_once() {
        loom::model(|| {
            let counter = Arc::new(AckCounter::new());
            let threads = [1, 2].map(|ordinal| {
                let counter = Arc::clone(&counter);
                loom::thread::spawn(move || counter.add(ordinal, 1).then_some(ordinal))
            });
            let mut taken: Vec<u64> = counter.take().collect();
            let accepted = threads.map(|thread| thread.join().unwrap());
            taken.extend(counter.take());
            taken.sort_unstable();
            assert!(taken.into_iter().eq(accepted.into_iter().flatten()));
        });
    }
}
