//! A set of ordinals that stores long runs as ranges and the rest as bits.

use std::iter::successors;
use std::ops::Range;

use pelton_ordered::OrderedMap;

use crate::topic::sparse::SparseArray;

const WORDS: usize = 8;
/// Ordinals per chunk.
const CHUNK: u64 = 64 * WORDS as u64;

/// A set of ordinals.
///
/// Each chunk is full, mixed or absent, so the size follows the number of runs and not their length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bitmap {
    /// Maps the first of consecutive full chunks to their end. The ranges do not touch.
    full: OrderedMap<u64, u64>,
    /// Chunks that are neither full nor empty.
    mixed: SparseArray<[u64; WORDS]>,
}

impl Bitmap {
    /// Returns whether it has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.full.is_empty() && self.mixed.len() == 0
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
            Some(words) => words[index as usize % WORDS],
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
                let words = self.mixed.get_or_default(chunk);
                for_each_mask(start..stop, |word, mask| words[word] |= mask);
                if *words == [u64::MAX; WORDS] {
                    self.fill(chunk..chunk + 1);
                }
            }
            start = stop;
        }
    }

    fn remove_mixed(&mut self, Range { start, end }: Range<u64>) {
        while let Some(chunk) = self.mixed.next_key(start).filter(|&it| it < end) {
            self.mixed.remove(chunk);
        }
    }

    fn fill(&mut self, Range { mut start, mut end }: Range<u64>) {
        self.remove_mixed(start..end);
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
            if self.mixed.get(chunk).is_some() {
                let words = self.mixed.get_or_default(chunk);
                let stop = end.min((chunk + 1) * CHUNK);
                for_each_mask(first..stop, |word, mask| words[word] &= !mask);
                if *words == [0; WORDS] {
                    self.mixed.remove(chunk);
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
        let before = |&chunk: &u64| self.mixed.key_before(chunk);
        let mixed = successors(before(&chunks.end), before).find_map(|chunk| {
            let words = self.mixed.get(chunk)?;
            let is_set = |at: &u64| words[(at % CHUNK / 64) as usize] >> (at % 64) & 1 == 1;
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
        self.remove_mixed(0..chunk);
        if self.next_set(ordinal).is_none() {
            self.mixed.remove(chunk);
        }
    }

    /// Returns the first member from `from` on.
    #[must_use]
    pub fn next_set(&self, from: u64) -> Option<u64> {
        let chunk = from / CHUNK;
        if self.full_end(chunk).is_some() {
            return Some(from);
        }
        let find_in = |chunk| find(chunk, self.mixed.get(chunk)?, from, 0);
        if let Some(found) = find_in(chunk) {
            return Some(found);
        }
        let mixed = self.mixed.next_key(chunk + 1).and_then(find_in);
        let full = self.full.range(chunk..).next().map(|(at, _)| at * CHUNK);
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
fn find(chunk: u64, words: &[u64; WORDS], from: u64, skipped: u64) -> Option<u64> {
    let bases = (chunk * CHUNK..).step_by(64);
    words.iter().zip(bases).find_map(|(word, base)| {
        let passed = from.saturating_sub(base).min(64) as u32;
        let bits = (word ^ skipped) & u64::MAX.unbounded_shl(passed);
        (bits != 0).then(|| base + u64::from(bits.trailing_zeros()))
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
