//! A sparse map from ordinals to words, stored as runs of equal words.

use std::collections::BTreeMap;
use std::ops::Range;

/// Runs do not overlap.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    /// The start and word of each run, by its end.
    by_end: BTreeMap<u64, (u64, u64)>,
}

impl Runs {
    pub(crate) fn get(&self, ordinal: u64) -> Option<u64> {
        let (run, word) = self.from(ordinal).next()?;
        (run.start == ordinal).then_some(word)
    }

    /// Returns the runs and their words from `ordinal` on. The first is cut there.
    pub(crate) fn from(&self, ordinal: u64) -> impl Iterator<Item = (Range<u64>, u64)> {
        let runs = self.by_end.range(ordinal + 1..);
        runs.map(move |(&end, &(start, word))| (start.max(ordinal)..end, word))
    }

    /// Returns the highest ordinal below `end`.
    pub(crate) fn last_before(&self, end: u64) -> Option<u64> {
        let last = end.checked_sub(1)?;
        let earlier = || Some(self.by_end.range(..end).next_back()?.0 - 1);
        self.get(last).map(|_| last).or_else(earlier)
    }

    /// Adds ordinals that are not in the map.
    pub(crate) fn insert(&mut self, Range { mut start, end }: Range<u64>, word: u64) {
        if let Some(&(earlier, _)) = self.by_end.get(&start).filter(|it| it.1 == word) {
            self.by_end.remove(&start);
            start = earlier;
        }
        self.by_end.insert(end, (start, word));
    }

    /// Removes ordinals that are all in one run.
    pub(crate) fn remove(&mut self, ordinals: Range<u64>) {
        let found = self.by_end.range_mut(ordinals.end..).next();
        let (&end, run) = found.expect("the ordinals are in a run");
        let (start, word) = std::mem::replace(run, (ordinals.end, run.1));
        if end == ordinals.end {
            self.by_end.remove(&end);
        }
        if start < ordinals.start {
            self.by_end.insert(ordinals.start, (start, word));
        }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.by_end.len()
    }
}
