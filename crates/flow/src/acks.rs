//! A consumer's acks, kept as ranges in shared words.

use std::ops::Range;
use std::sync::OnceLock;

use crate::counted::Counted;
use crate::scattered::ScatteredAcks;
use crate::sync::{AtomicBool, AtomicU64, Ordering};

/// A word has the count in its low bits, then [`QUIET`], and then the end of the range.
const COUNT_MAX: u64 = (1 << 16) - 1;
const QUIET: u64 = COUNT_MAX + 1;
const END_SHIFT: u32 = 17;
const END_MAX: u64 = u64::MAX >> END_SHIFT;

/// The words for acks that do not continue the first. A Shared consumer has a range for every turn
/// that it gets: 25 in half of the default window.
const EXTRA_WORDS: usize = if cfg!(loom) { 1 } else { 27 };

/// The ranges of acked ordinals that the shard has not collected yet.
///
/// Any thread may add to them. Acks that do not fit must reach the shard some other way.
#[derive(Debug)]
// Acks are frequent, and must not evict the permits that every delivery reads.
#[repr(C, align(128))]
pub(crate) struct AckCounter {
    /// The extra words are never [`QUIET`].
    first: AtomicU64,
    /// Set before an extra word is first used, so that the shard need not read them until then.
    has_extras: AtomicBool,
    /// The extra word that was used last.
    latest: AtomicU64,
    /// Takes the place of the extra words for a consumer whose entries are not consecutive.
    scattered: OnceLock<Box<ScatteredAcks>>,
    extras: [AtomicU64; EXTRA_WORDS],
}

/// Starts or continues the range in `atomic`.
#[inline(always)]
fn extend(atomic: &AtomicU64, first: u64, entries: u64) -> Counted {
    let mut word = atomic.load(Ordering::Relaxed);
    loop {
        let (count, quiet) = (word & COUNT_MAX, word & QUIET);
        if count + entries > COUNT_MAX || (count != 0 && word >> END_SHIFT != first) {
            return Counted::Refused;
        }
        let new = first.wrapping_add(entries) << END_SHIFT | quiet | (count + entries);
        // Release: the work that an ack confirms happens before a later delivery of its key.
        // Acquire: after a shard has taken the range, the caller sees where the topic has moved.
        match atomic.compare_exchange_weak(word, new, Ordering::AcqRel, Ordering::Relaxed) {
            Ok(_) if quiet | count != 0 => return Counted::Quiet,
            Ok(_) => return Counted::Notify,
            Err(found) => word = found,
        }
    }
}

#[inline(always)]
fn take_range(atomic: &AtomicU64) -> Range<u64> {
    range_of(atomic.fetch_and(QUIET, Ordering::AcqRel))
}

#[inline(always)]
fn range_of(word: u64) -> Range<u64> {
    let end = word >> END_SHIFT;
    end.wrapping_sub(word & COUNT_MAX)..end
}

impl AckCounter {
    pub(crate) fn new() -> AckCounter {
        AckCounter {
            first: AtomicU64::new(0),
            has_extras: AtomicBool::new(false),
            latest: AtomicU64::new(0),
            scattered: OnceLock::new(),
            extras: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    /// Adds `entries` ordinals from `first` on.
    #[inline(always)]
    pub(crate) fn add(&self, first: u64, entries: u32) -> Counted {
        let (word, entries) = (self.first.load(Ordering::Relaxed), u64::from(entries));
        let count = word & COUNT_MAX;
        if word >> END_SHIFT == first && count != 0 && count + entries <= COUNT_MAX {
            let new = word.wrapping_add(entries << END_SHIFT | entries);
            // The orderings are those of `extend`.
            let extended =
                (self.first).compare_exchange_weak(word, new, Ordering::AcqRel, Ordering::Relaxed);
            if extended.is_ok() {
                return Counted::Quiet;
            }
        }
        self.add_anywhere(first, entries)
    }

    #[inline(never)]
    fn add_anywhere(&self, first: u64, entries: u64) -> Counted {
        if first > END_MAX - COUNT_MAX {
            return Counted::Refused;
        }
        let mut counted = extend(&self.first, first, entries);
        if let (Counted::Refused, Some(scattered)) = (counted, self.scattered.get()) {
            counted = scattered.add(first, entries);
        }
        match counted {
            Counted::Refused => self.add_extra(first, entries),
            counted => counted,
        }
    }

    /// Makes room for acks of entries that are not consecutive. Acks must not be quiet.
    pub(crate) fn expect_scattered(&self) {
        self.has_extras.store(true, Ordering::Relaxed);
        (self.scattered).get_or_init(|| Box::new(ScatteredAcks::new()));
    }

    #[inline(always)]
    fn add_extra(&self, first: u64, entries: u64) -> Counted {
        if !self.has_extras.load(Ordering::Relaxed) {
            self.has_extras.store(true, Ordering::Relaxed);
        }
        let latest = self.latest.load(Ordering::Relaxed) as usize;
        match extend(&self.extras[latest], first, entries) {
            Counted::Refused => {}
            counted => return counted,
        }
        let next = (latest + 1) % EXTRA_WORDS;
        self.latest.store(next as u64, Ordering::Relaxed);
        extend(&self.extras[next], first, entries)
    }

    /// Removes and returns the first range, which may be empty.
    #[inline(always)]
    pub(crate) fn take(&self) -> Range<u64> {
        take_range(&self.first)
    }

    /// Removes the other ranges, roughly in the order of their acks.
    #[inline(always)]
    pub(crate) fn take_extras(&self, ranges: &mut Vec<Range<u64>>) {
        if self.has_extras.load(Ordering::Relaxed) {
            self.take_all_extras(ranges);
        }
    }

    #[inline(never)]
    fn take_all_extras(&self, ranges: &mut Vec<Range<u64>>) {
        let (newer, older) = self
            .extras
            .split_at(self.latest.load(Ordering::Relaxed) as usize + 1);
        let words = older.iter().chain(newer);
        let used = words.filter(|it| it.load(Ordering::Relaxed) != 0);
        ranges.extend(used.map(take_range));
        if let Some(scattered) = self.scattered.get() {
            scattered.take(ranges);
        }
    }

    /// Appends all ranges to `ranges` without removing them.
    pub(crate) fn peek(&self, ranges: &mut Vec<Range<u64>>) {
        let words = self.extras.iter().chain([&self.first]);
        ranges.extend(words.map(|it| range_of(it.load(Ordering::Relaxed))));
        self.scattered.get().inspect(|it| it.peek(ranges));
    }

    /// Sets whether later acks are [`Counted::Quiet`]. Returns whether any are waiting.
    pub(crate) fn set_quiet(&self, is_quiet: bool) -> bool {
        let word = match is_quiet {
            true => self.first.fetch_or(QUIET, Ordering::AcqRel),
            false => self.first.fetch_and(!QUIET, Ordering::AcqRel),
        };
        let scattered = self.scattered.get();
        scattered.is_some_and(|it| it.set_quiet(is_quiet)) || word & COUNT_MAX != 0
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

    fn extras(counter: &AckCounter) -> Vec<Range<u64>> {
        let mut ranges = Vec::new();
        counter.take_extras(&mut ranges);
        ranges
    }

    #[test]
    fn only_a_new_range_notifies() {
        let counter = AckCounter::new();
        assert!(counter.take().is_empty());
        let added = [(0, 1), (1, 4), (9, 1), (10, 2), (5, 1), (7, 1)];
        let notifies = added.map(|(first, n)| counter.add(first, n) == Counted::Notify);
        assert_eq!(notifies, [true, false, true, false, false, true]);
        assert_eq!(
            (counter.take(), extras(&counter)),
            (0..6, vec![9..12, 7..8])
        );
        assert_eq!((counter.add(8, 1), counter.take()), (Counted::Notify, 8..9));
        assert_eq!(extras(&counter), []);
    }

    #[test]
    fn ranges_are_refused_while_every_word_has_one() {
        let counter = AckCounter::new();
        let accepted = (0..100).filter(|it| counter.accepts(2 * it, 1)).count();
        assert_eq!(
            (accepted, extras(&counter).len()),
            (1 + EXTRA_WORDS, EXTRA_WORDS)
        );
        assert!(counter.accepts(500, 1));
    }

    #[test]
    fn acks_are_quiet_until_the_shard_asks_for_notice() {
        let counter = AckCounter::new();
        assert!(!counter.set_quiet(true));
        assert_eq!((counter.add(3, 1), counter.take()), (Counted::Quiet, 3..4));
        assert_eq!(counter.add(9, 1), Counted::Quiet);
        assert!(counter.set_quiet(false));
        assert_eq!(counter.take(), 9..10);
        assert_eq!(counter.add(10, 1), Counted::Notify);
    }

    #[test]
    fn a_range_that_does_not_fit_is_refused_whole() {
        let counter = AckCounter::new();
        assert!(!counter.accepts(7, 65_536) && !counter.accepts(7, u32::MAX));
        assert!(counter.accepts(7, 65_512) && counter.accepts(65_519, 24));
        assert_eq!(counter.take(), 7..65_519);
        assert_eq!(extras(&counter).pop(), Some(65_519..65_543));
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
            let take = || {
                let mut ranges = vec![counter.take()];
                counter.take_extras(&mut ranges);
                ranges.into_iter().flatten()
            };
            let threads = [1, 2].map(|ordinal| {
                let counter = Arc::clone(&counter);
                loom::thread::spawn(move || counter.accepts(ordinal, 1).then_some(ordinal))
            });
            let mut taken: Vec<u64> = take().collect();
            let accepted = threads.map(|thread| thread.join().unwrap());
            taken.extend(take());
            taken.sort_unstable();
            assert!(taken.into_iter().eq(accepted.into_iter().flatten()));
        });
    }

    #[test]
    fn an_ack_is_reported_or_found_when_the_quiet_ends() {
        loom::model(|| {
            let counter = Arc::new(AckCounter::new());
            counter.set_quiet(true);
            let consumer = {
                let counter = Arc::clone(&counter);
                loom::thread::spawn(move || [1, 2].map(|ordinal| counter.add(ordinal, 1)))
            };
            let mut taken: Vec<u64> = counter.take().collect();
            if counter.set_quiet(false) {
                taken.extend(counter.take());
            }
            // The shard now sleeps until it is told of an ack.
            if consumer.join().unwrap().contains(&Counted::Notify) {
                taken.extend(counter.take());
            }
            assert_eq!(taken, [1, 2]);
        });
    }
}
