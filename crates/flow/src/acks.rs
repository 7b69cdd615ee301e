//! A consumer's consecutive acks, kept in one shared word.

use std::ops::Range;

use crate::sync::{AtomicU64, Ordering};

/// The word has the count in its low bits, then [`QUIET`], and then the end of the range.
const COUNT_MAX: u64 = (1 << 16) - 1;
const QUIET: u64 = COUNT_MAX + 1;
const END_SHIFT: u32 = 17;
const END_MAX: u64 = u64::MAX >> END_SHIFT;

/// The outcome of adding acks to a consumer's counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Counted {
    /// Counted, and the shard must be told.
    Notify,
    /// Counted. The shard collects them in its own time.
    Quiet,
    /// Not counted: they do not continue the range, or it would become too long.
    Refused,
}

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

    /// Adds `entries` ordinals from `first` on.
    #[inline(always)]
    pub(crate) fn add(&self, first: u64, entries: u32) -> Counted {
        let entries = u64::from(entries);
        if first > END_MAX - COUNT_MAX {
            return Counted::Refused;
        }
        let mut word = self.0.load(Ordering::Relaxed);
        loop {
            let (count, quiet) = (word & COUNT_MAX, word & QUIET);
            if count + entries > COUNT_MAX || (count != 0 && word >> END_SHIFT != first) {
                return Counted::Refused;
            }
            let new = first.wrapping_add(entries) << END_SHIFT | quiet | (count + entries);
            // Release: the work that an ack confirms happens before a later delivery of its key.
            // Acquire: after a shard has taken the range, the caller sees where the topic has moved.
            match (self.0).compare_exchange_weak(word, new, Ordering::AcqRel, Ordering::Relaxed) {
                Ok(_) if quiet != 0 => return Counted::Quiet,
                Ok(_) => return Counted::Notify,
                Err(found) => word = found,
            }
        }
    }

    /// Removes and returns the range, which may be empty.
    #[inline(always)]
    pub(crate) fn take(&self) -> Range<u64> {
        let word = self.0.fetch_and(QUIET, Ordering::AcqRel);
        let end = word >> END_SHIFT;
        end.wrapping_sub(word & COUNT_MAX)..end
    }

    /// Sets whether later acks are [`Counted::Quiet`]. Returns whether any are waiting.
    pub(crate) fn set_quiet(&self, is_quiet: bool) -> bool {
        let word = match is_quiet {
            true => self.0.fetch_or(QUIET, Ordering::AcqRel),
            false => self.0.fetch_and(!QUIET, Ordering::AcqRel),
        };
        word & COUNT_MAX != 0
    }
}

#[cfg(test)]
impl AckCounter {
    fn accepts(&self, first: u64, entries: u32) -> bool {
        self.add(first, entries) != Counted::Refused
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn only_a_continuation_extends_the_range() {
        let counter = AckCounter::new();
        assert!(counter.take().is_empty());
        assert!(counter.accepts(0, 1) && counter.accepts(1, 4));
        assert!(!counter.accepts(4, 1) && !counter.accepts(6, 1));
        assert_eq!(counter.take(), 0..5);
        assert!(counter.accepts(6, 1));
        assert_eq!(counter.take(), 6..7);
    }

    #[test]
    fn acks_are_quiet_until_the_shard_asks_for_notice() {
        let counter = AckCounter::new();
        assert!(!counter.set_quiet(true));
        assert_eq!((counter.add(3, 1), counter.take()), (Counted::Quiet, 3..4));
        assert_eq!(counter.add(9, 1), Counted::Quiet);
        assert!(counter.set_quiet(false));
        assert_eq!(
            (counter.add(10, 1), counter.take()),
            (Counted::Notify, 9..11)
        );
    }

    #[test]
    fn a_range_that_does_not_fit_is_refused_whole() {
        let counter = AckCounter::new();
        assert!(!counter.accepts(7, 65_536) && !counter.accepts(7, u32::MAX));
        assert!(
            counter.accepts(7, 65_512)
                && !counter.accepts(65_519, 24)
                && counter.accepts(65_519, 23)
        );
        assert_eq!(counter.take(), 7..65_542);
        let last = END_MAX - COUNT_MAX;
        assert!(!counter.accepts(last + 1, 1) && !counter.accepts(u64::MAX, 1));
        assert!(counter.accepts(last, 65_535));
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
                loom::thread::spawn(move || counter.accepts(ordinal, 1).then_some(ordinal))
            });
            let mut taken: Vec<u64> = counter.take().collect();
            let accepted = threads.map(|thread| thread.join().unwrap());
            taken.extend(counter.take());
            taken.sort_unstable();
            assert!(taken.into_iter().eq(accepted.into_iter().flatten()));
        });
    }
}
