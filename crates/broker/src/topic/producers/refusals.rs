//! Keeps deduplication correct after a refused publish.
//!
//! Deduplication compares with the highest stored sequence. If a later entry overtook a refused
//! one, the resend would look like a duplicate. Most producers [stop](crate::StopOn) for that reason.
//! [`RefusedSequences`] recognizes the resend where a later entry was stored all the same.

use pelton_ordered::OrderedMap;

use crate::api::Numbered;

/// Ranges remembered per topic.
const RANGES_MAX: usize = 10_000;

/// Sequences of a topic that were refused and have not been stored since. Kept in memory only.
#[derive(Debug, Default)]
pub(crate) struct RefusedSequences {
    /// Maps producer number and first sequence to the last. Ranges neither overlap nor touch.
    ranges: OrderedMap<(u64, u64), u64>,
}

impl RefusedSequences {
    pub(crate) fn contains(&self, producer: u64, numbered: Numbered) -> bool {
        let range = self.at_or_before(producer, numbered.first);
        range.is_some_and(|(_, last)| numbered.highest() <= last)
    }

    pub(crate) fn overlaps(&self, producer: u64, numbered: Numbered) -> bool {
        let range = self.at_or_before(producer, numbered.highest());
        range.is_some_and(|(_, last)| numbered.first <= last)
    }

    pub(crate) fn insert(&mut self, producer: u64, numbered: Numbered) {
        let (mut first, mut last) = (numbered.first, numbered.highest());
        while let Some((from, to)) = self.at_or_before(producer, last.saturating_add(1))
            && to.saturating_add(1) >= first
        {
            self.ranges.remove(&(producer, from));
            (first, last) = (first.min(from), last.max(to));
        }
        self.put(producer, first, last);
    }

    pub(crate) fn remove(&mut self, producer: u64, numbered: Numbered) {
        let (first, last) = (numbered.first, numbered.highest());
        while let Some((from, to)) = self.at_or_before(producer, last)
            && to >= first
        {
            self.ranges.remove(&(producer, from));
            if from < first {
                self.put(producer, from, first - 1);
            }
            if to > last {
                self.put(producer, last + 1, to);
            }
        }
    }

    fn put(&mut self, producer: u64, first: u64, last: u64) {
        if self.ranges.len() == RANGES_MAX {
            self.ranges.pop_first();
        }
        self.ranges.insert((producer, first), last);
    }

    /// The last range that starts at or before `sequence`.
    fn at_or_before(&self, producer: u64, sequence: u64) -> Option<(u64, u64)> {
        let (&(owner, first), &last) = self.ranges.range(..=(producer, sequence)).next_back()?;
        (owner == producer).then_some((first, last))
    }
}
