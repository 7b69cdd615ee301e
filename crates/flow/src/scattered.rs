//! Acks of entries that are not consecutive, kept as bits in shared words.
//!
//! Consumers that share a topic by key or by turn each get every few entries. Their acks would
//! start a new range of the [ack counter](crate::acks) almost every time, and fill it at once.

use std::ops::Range;

use pelton_rings::OnceBox;

use crate::counted::Counted;
use crate::sync::{AtomicU64, Ordering};

/// The ordinals of one word. Its low half has a bit for each.
const WORD_ENTRIES: u64 = 32;
const BITS: u64 = (1 << WORD_ENTRIES) - 1;

/// The words cover 16,384 consecutive ordinals, and are then used again. The high half of a word
/// says for which round it is in use.
const WORDS: usize = if cfg!(loom) { 2 } else { 512 };
const ROUND_ENTRIES: u64 = WORDS as u64 * WORD_ENTRIES;

/// The most rounds that can wait for the shard at once. A shard that shares its CPU with the consumers can be
/// away for several. Each ack that is refused then takes the shard's time, so that it stays behind.
const ROUNDS_MAX: u8 = 4;

/// The summary has a bit for each group of this many words, and the bit [`QUIET`].
const GROUP_WORDS: usize = if cfg!(loom) { 1 } else { 16 };
const QUIET: u64 = 1 << 63;

/// The acked ordinals that the shard has not collected yet. Any thread may add to them.
#[derive(Debug)]
pub(crate) struct ScatteredAcks {
    summary: AtomicU64,
    words: [AtomicU64; WORDS],
    /// Takes the acks whose words are in use for another round, if `rounds` allows for that.
    next: OnceBox<ScatteredAcks>,
    rounds: u8,
}

/// Appends the ordinals in the word at `index`.
#[inline(always)]
fn push_ranges(index: usize, word: u64, ranges: &mut Vec<Range<u64>>) {
    let base = (word >> WORD_ENTRIES) * ROUND_ENTRIES + index as u64 * WORD_ENTRIES;
    let mut bits = word & BITS;
    while bits != 0 {
        let low = bits.trailing_zeros();
        let high = low + (bits >> low).trailing_ones();
        bits &= u64::MAX << high;
        let (start, end) = (base + u64::from(low), base + u64::from(high));
        match ranges.last_mut() {
            Some(last) if last.end == start => last.end = end,
            _ => ranges.push(start..end),
        }
    }
}

impl ScatteredAcks {
    pub(crate) fn new() -> ScatteredAcks {
        ScatteredAcks::for_rounds(ROUNDS_MAX)
    }

    fn for_rounds(rounds: u8) -> ScatteredAcks {
        ScatteredAcks {
            next: OnceBox::default(),
            rounds,
            summary: AtomicU64::new(0),
            words: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    /// Adds `entries` ordinals from `first` on. They are refused if they span two words, or if
    /// their word has acks of too many other rounds.
    #[inline(always)]
    pub(crate) fn add(&self, first: u64, entries: u64) -> Counted {
        let (round, offset) = (first / ROUND_ENTRIES, first % WORD_ENTRIES);
        if round > BITS || offset + entries > WORD_ENTRIES {
            return Counted::Refused;
        }
        let index = (first / WORD_ENTRIES) as usize % WORDS;
        let new = round << WORD_ENTRIES | ((1 << entries) - 1) << offset;
        let add = |word| (word == 0 || word >> WORD_ENTRIES == round).then_some(word | new);
        // The orderings are those of the ack counter.
        let Ok(old) = self.words[index].try_update(Ordering::AcqRel, Ordering::Relaxed, add) else {
            return self.add_to_next(first, entries);
        };
        // The shard clears the summary first and the words afterwards. So if the word had acks and
        // its group is marked, the shard has yet to take that word, and will find these acks too.
        let group = 1 << (index / GROUP_WORDS);
        if old != 0 && self.summary.load(Ordering::Relaxed) & group != 0 {
            return Counted::Quiet;
        }
        match self.summary.fetch_or(group, Ordering::AcqRel) {
            0 => Counted::Notify,
            _ => Counted::Quiet,
        }
    }

    /// A new set is not quiet, so the shard is told of its first ack whether or not it has seen the set.
    #[cold]
    fn add_to_next(&self, first: u64, entries: u64) -> Counted {
        match self.rounds {
            1 => Counted::Refused,
            rounds => (self
                .next
                .get_or_init(|| ScatteredAcks::for_rounds(rounds - 1)))
            .add(first, entries),
        }
    }

    /// Removes the acks, and appends them to `ranges`.
    pub(crate) fn take(&self, ranges: &mut Vec<Range<u64>>) {
        let mut groups = self.summary.fetch_and(QUIET, Ordering::AcqRel) & !QUIET;
        while groups != 0 {
            self.take_group(groups.trailing_zeros() as usize, ranges);
            groups &= groups - 1;
        }
        if let Some(next) = self.next.get() {
            next.take(ranges);
        }
    }

    fn take_group(&self, group: usize, ranges: &mut Vec<Range<u64>>) {
        let first = group * GROUP_WORDS;
        for (index, word) in (first..).zip(&self.words[first..first + GROUP_WORDS]) {
            if word.load(Ordering::Relaxed) != 0 {
                push_ranges(index, word.swap(0, Ordering::AcqRel), ranges);
            }
        }
    }

    /// Appends the acks to `ranges` without removing them.
    pub(crate) fn peek(&self, ranges: &mut Vec<Range<u64>>) {
        for (index, word) in self.words.iter().enumerate() {
            push_ranges(index, word.load(Ordering::Relaxed), ranges);
        }
        self.next.get().inspect(|it| it.peek(ranges));
    }

    /// Sets whether later acks are [`Counted::Quiet`]. Returns whether any are waiting.
    pub(crate) fn set_quiet(&self, is_quiet: bool) -> bool {
        let summary = match is_quiet {
            true => self.summary.fetch_or(QUIET, Ordering::AcqRel),
            false => self.summary.fetch_and(!QUIET, Ordering::AcqRel),
        };
        self.next.get().is_some_and(|it| it.set_quiet(is_quiet)) || summary & !QUIET != 0
    }
}

#[cfg(test)]
impl ScatteredAcks {
    fn taken(&self) -> Vec<Range<u64>> {
        let mut ranges = Vec::new();
        self.take(&mut ranges);
        ranges
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn acks_come_back_as_ranges_and_only_the_first_notifies() {
        let acks = ScatteredAcks::new();
        let added = [(40, 1), (3, 2), (31, 1), (32, 8), (9_000, 1)];
        let notifies = added.map(|(first, n)| acks.add(first, n) == Counted::Notify);
        assert_eq!(notifies, [true, false, false, false, false]);
        assert_eq!(acks.taken(), [3..5, 31..41, 9_000..9_001]);
        assert_eq!((acks.taken(), acks.add(5, 1)), (vec![], Counted::Notify));
    }

    #[test]
    fn several_rounds_can_wait_and_each_notifies() {
        let acks = ScatteredAcks::new();
        acks.set_quiet(true);
        let added = [0, 1, 2, 3, 4].map(|round| acks.add(round * ROUND_ENTRIES, 1));
        assert_eq!(added[..2], [Counted::Quiet, Counted::Notify]);
        assert_eq!(added[3..], [Counted::Notify, Counted::Refused]);
        assert!(acks.set_quiet(false));
        let firsts = acks.taken().into_iter().flatten();
        assert!(firsts.eq((0..4).map(|round| round * ROUND_ENTRIES)));
    }

    #[test]
    fn a_word_serves_one_round_at_a_time() {
        let (acks, last) = (
            ScatteredAcks::for_rounds(1),
            (BITS + 1) * ROUND_ENTRIES - 32,
        );
        assert_eq!(acks.add(last, 32), Counted::Notify);
        let refused = [(last - ROUND_ENTRIES, 1), (last + 32, 1), (30, 3)];
        let refused = refused.map(|(first, entries)| acks.add(first, entries));
        assert_eq!(refused, [Counted::Refused; 3]);
        assert!(acks.taken().into_iter().flatten().eq(last..last + 32));
        assert_eq!(acks.add(last - ROUND_ENTRIES, 1), Counted::Notify);
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use loom::sync::Arc;

    use super::*;

    #[test]
    fn every_ack_is_reported_or_found_when_the_quiet_ends() {
        loom::model(|| {
            let acks = Arc::new(ScatteredAcks::new());
            acks.set_quiet(true);
            let consumer = {
                let acks = Arc::clone(&acks);
                loom::thread::spawn(move || [1, 3, 33].map(|ordinal| acks.add(ordinal, 1)))
            };
            let mut taken = acks.taken();
            if acks.set_quiet(false) {
                taken.extend(acks.taken());
            }
            // The shard now sleeps until it is told of an ack.
            if consumer.join().unwrap().contains(&Counted::Notify) {
                taken.extend(acks.taken());
            }
            assert_eq!(taken, [1..2, 3..4, 33..34]);
        });
    }
}
