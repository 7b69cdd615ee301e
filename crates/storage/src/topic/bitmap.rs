//! A set of ordinals that stores long runs as ranges and the rest as bits.

use std::mem;
use std::ops::Range;

use pelton_ordered::{OrderedMap, OrdinalMap};

const WORDS: usize = 8;
/// Ordinals per chunk.
const CHUNK: u64 = 64 * WORDS as u64;
/// The mixed chunks that share a vector. Removing the first of them moves the others.
const GROUP_CHUNKS: u64 = 64;

/// With the alignment of a `u64`, the map would pad the key of each chunk from two bytes to eight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed(2))]
struct Word(u64);

/// A set of ordinals.
///
/// Each chunk is full, mixed or absent, so the size follows the number of runs and not their length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bitmap {
    /// Maps the first of consecutive full chunks to their end. The ranges do not touch.
    full: OrderedMap<u64, u64>,
    /// Chunks that are neither full nor empty.
    mixed: OrdinalMap<[Word; WORDS], GROUP_CHUNKS, { GROUP_CHUNKS as usize }>,
}

impl Bitmap {
    /// Returns whether it has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.full.is_empty() && self.mixed.is_empty()
    }

    /// Returns the end of the full chunks from `chunk` on, if that is full.
    fn full_end(&self, chunk: u64) -> Option<u64> {
        let (_, &end) = self.full.range(..=chunk).next_back()?;
        (chunk < end).then_some(end)
    }

    /// Returns the bits of the ordinals from `64 * index` on.
    pub(super) fn word(&self, index: u64) -> u64 {
        let chunk = index / WORDS as u64;
        match self.mixed.get(chunk) {
            Some(words) => words[index as usize % WORDS].0,
            None => self.full_end(chunk).map_or(0, |_| u64::MAX),
        }
    }

    /// Returns whether `ordinal` is a member.
    #[must_use]
    pub fn contains(&self, ordinal: u64) -> bool {
        self.word(ordinal / 64) >> (ordinal % 64) & 1 == 1
    }

    /// Adds members.
    pub fn insert(&mut self, Range { mut start, end }: Range<u64>) {
        while start < end {
            let chunk = start / CHUNK;
            if start.is_multiple_of(CHUNK) && end / CHUNK > chunk {
                self.fill(chunk..end / CHUNK);
                start = end / CHUNK * CHUNK;
                continue;
            }
            let stop = end.min((chunk + 1) * CHUNK);
            if self.full_end(chunk).is_none() {
                let words = self.mixed.get_or_insert(chunk, [Word(0); WORDS]);
                for_each_mask(start..stop, |word, mask| words[word].0 |= mask);
                if *words == [Word(u64::MAX); WORDS] {
                    self.fill(chunk..chunk + 1);
                }
            }
            start = stop;
        }
    }

    fn fill(&mut self, Range { mut start, mut end }: Range<u64>) {
        self.mixed.remove(start..end);
        while let Some((&other, &other_end)) = self.full.range(..=end).next_back()
            && other_end >= start
        {
            self.full.remove(&other);
            (start, end) = (start.min(other), end.max(other_end));
        }
        self.full.insert(start, end);
    }

    /// Removes members.
    pub fn remove(&mut self, Range { start, end }: Range<u64>) {
        while let Some(first) = self.next_set(start).filter(|&first| first < end) {
            let chunk = first / CHUNK;
            if let Some(words) = self.mixed.get_mut(chunk) {
                let stop = end.min((chunk + 1) * CHUNK);
                for_each_mask(first..stop, |word, mask| words[word].0 &= !mask);
                if *words == [Word(0); WORDS] {
                    self.mixed.remove(chunk..chunk + 1);
                }
            } else if let Some((&from, &to)) = self.full.range(..=chunk).next_back() {
                self.full.remove(&from);
                self.insert(from * CHUNK..first);
                self.insert(end..to * CHUNK);
            }
        }
    }

    /// Returns the highest member below `end`.
    #[must_use]
    pub fn last_before(&self, end: u64) -> Option<u64> {
        let chunks = ..end.div_ceil(CHUNK);
        let mut below = self.mixed.range(0..chunks.end).rev();
        let mixed = below.find_map(|(chunk, words)| {
            let is_set = |at: &u64| words[(at % CHUNK / 64) as usize].0 >> (at % 64) & 1 == 1;
            (chunk * CHUNK..end.min((chunk + 1) * CHUNK)).rfind(is_set)
        });
        let full = self.full.range(chunks).next_back();
        mixed.max(full.map(|(_, to)| end.min(to * CHUNK) - 1))
    }

    /// Returns the first run of members from `from` on.
    #[must_use]
    pub fn next_run(&self, from: u64) -> Option<Range<u64>> {
        let first = self.next_set(from)?;
        Some(first..self.next_clear(first))
    }

    /// Frees the chunks below the one that holds `ordinal`.
    pub(super) fn forget_below(&mut self, ordinal: u64) {
        let chunk = ordinal / CHUNK;
        while let Some(first) = self.full.first_entry().filter(|it| *it.get() <= chunk) {
            first.remove();
        }
        if self.mixed.first_from(0).is_some_and(|it| it.0 < chunk) {
            self.mixed.remove(0..chunk);
        }
        if self.next_set(ordinal).is_none() {
            self.mixed.remove(chunk..chunk + 1);
        }
    }

    /// Returns the first member from `from` on.
    #[must_use]
    pub fn next_set(&self, from: u64) -> Option<u64> {
        let chunk = from / CHUNK;
        if self.full_end(chunk).is_some() {
            return Some(from);
        }
        let find_from = |chunk| {
            let (chunk, words) = self.mixed.first_from(chunk)?;
            Some(find(chunk, words, from, 0))
        };
        let mixed = find_from(chunk).and_then(|it| it.or_else(|| find_from(chunk + 1)?));
        let full = self.full.first_from(&chunk).map(|(at, _)| at * CHUNK);
        mixed.into_iter().chain(full).min()
    }

    /// Returns the first ordinal from `from` on that is not a member.
    pub(super) fn next_clear(&self, mut from: u64) -> u64 {
        loop {
            let chunk = from / CHUNK;
            from = match (self.mixed.get(chunk), self.full_end(chunk)) {
                (Some(words), _) => match find(chunk, words, from, u64::MAX) {
                    Some(found) => return found,
                    None => (chunk + 1) * CHUNK,
                },
                (None, Some(end)) => end * CHUNK,
                (None, None) => return from,
            };
        }
    }

    /// Returns the size of the bits and ranges.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.mixed.len() * 8 * WORDS + self.full.len() * 16
    }
}

/// Returns the first ordinal from `from` on whose bit in a chunk differs from that in `skipped`.
fn find(chunk: u64, words: &[Word; WORDS], from: u64, skipped: u64) -> Option<u64> {
    let passed = from.saturating_sub(chunk * CHUNK);
    let mut mask = u64::MAX << (passed % 64);
    (passed / 64..WORDS as u64).find_map(|word| {
        let bits = (words[word as usize].0 ^ skipped) & mem::replace(&mut mask, u64::MAX);
        (bits != 0).then(|| chunk * CHUNK + word * 64 + u64::from(bits.trailing_zeros()))
    })
}

/// Calls `each` with the words of one chunk that `ordinals` cover, and their bits.
fn for_each_mask(Range { start, end }: Range<u64>, mut each: impl FnMut(usize, u64)) {
    for word in start / 64..end.div_ceil(64) {
        let low = start.saturating_sub(word * 64);
        let high = (end - word * 64).min(64);
        each(
            word as usize % WORDS,
            u64::MAX >> (64 - high) & u64::MAX << low,
        );
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_long_run_and_a_long_gap_cost_a_constant() {
        let mut bitmap = Bitmap::default();
        (1..100_000).for_each(|at| bitmap.insert(at..at + 1));
        bitmap.insert(1 << 40..1 << 41);
        assert!(bitmap.bytes() <= 160);
        assert_eq!(bitmap.next_clear(1), 100_000);
        assert_eq!(bitmap.next_set(100_000), Some(1 << 40));
    }

    proptest! {
        #[test]
        fn matches_a_list(
            ranges in prop::collection::vec((0..3_000usize, prop_oneof![1..5usize, 1..1_500usize], any::<bool>()), 1..20),
            below in 0..3_000usize,
        ) {
            let (mut bitmap, mut model) = (Bitmap::default(), [false; 5_000]);
            for (start, len, is_member) in ranges {
                let change = if is_member { Bitmap::insert } else { Bitmap::remove };
                change(&mut bitmap, start as u64..(start + len) as u64);
                model[start..start + len].fill(is_member);
            }
            for end in (0..4_600).step_by(32) {
                let last = (0..end).rfind(|&at| model[at as usize]);
                prop_assert_eq!(bitmap.last_before(end), last);
            }
            bitmap.forget_below(below as u64);
            for from in (below..4_600).step_by(7) {
                let next = |wanted| (from..5_000).find(|&at| model[at] == wanted).map(|at| at as u64);
                prop_assert_eq!(bitmap.next_set(from as u64), next(true));
                prop_assert_eq!(Some(bitmap.next_clear(from as u64)), next(false));
                prop_assert_eq!(bitmap.contains(from as u64), model[from]);
            }
        }
    }
}
