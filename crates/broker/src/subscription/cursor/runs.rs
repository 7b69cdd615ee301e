//! A sparse map from ordinals to words, stored as runs of equal words.

use std::ops::Range;

use pelton_ordered::OrderedMap;
use pelton_storage::Bitmap;

/// Runs do not overlap. The ordinals with the words `A`, `B` and `C` are kept as bits, so that any number
/// of them can be scattered.
#[derive(Debug, Default)]
pub(crate) struct Runs<const A: u64, const B: u64, const C: u64> {
    /// The start and word of each other run, by its end.
    by_end: OrderedMap<u64, (u64, u64)>,
    bits: Option<Box<[Bitmap; 3]>>,
}

impl<const A: u64, const B: u64, const C: u64> Runs<A, B, C> {
    fn bits(&self) -> impl Iterator<Item = (&Bitmap, u64)> {
        self.bits
            .as_deref()
            .map_or(&[][..], |it| it)
            .iter()
            .zip([A, B, C])
    }

    pub(crate) fn get(&self, ordinal: u64) -> Option<u64> {
        match self.by_end.range(ordinal + 1..).next() {
            Some((_, &(start, word))) if start <= ordinal => Some(word),
            _ => Some(self.bits().find(|(bits, _)| bits.contains(ordinal))?.1),
        }
    }

    /// Returns the first run among `ordinals` whose word is selected, cut to them.
    pub(crate) fn find(
        &self,
        Range { start, end }: Range<u64>,
        selects: impl Fn(u64) -> bool,
    ) -> Option<Range<u64>> {
        let bits = self.bits().filter(|&(_, word)| selects(word));
        let in_bits = bits
            .filter_map(|(bits, _)| bits.next_run(start))
            .min_by_key(|it| it.start);
        let before = in_bits.as_ref().map_or(end, |it| it.start.min(end));
        let mut others = self
            .by_end
            .range(start + 1..)
            .take_while(|(_, it)| it.0 < before);
        let other = others.find(|(_, it)| selects(it.1));
        let run = other.map(|(&to, it)| it.0..to).or(in_bits)?;
        Some(run.start.max(start)..run.end.min(end)).filter(|it| !it.is_empty())
    }

    /// Returns the highest ordinal below `end`.
    pub(crate) fn last_before(&self, end: u64) -> Option<u64> {
        let last = end.checked_sub(1)?;
        self.get(last).map(|_| last).or_else(|| {
            let other = self.by_end.range(..end).next_back().map(|(to, _)| to - 1);
            let in_bits = self.bits().filter_map(|(bits, _)| bits.last_before(end));
            in_bits.chain(other).max()
        })
    }

    /// Adds ordinals that are not in the map.
    pub(crate) fn insert(&mut self, Range { mut start, end }: Range<u64>, word: u64) {
        if let Some(index) = [A, B, C].iter().position(|&it| it == word) {
            return self.bits.get_or_insert_default()[index].insert(start..end);
        }
        if let Some(&(earlier, _)) = self.by_end.get(&start).filter(|it| it.1 == word) {
            self.by_end.remove(&start);
            start = earlier;
        }
        self.by_end.insert(end, (start, word));
    }

    /// Removes ordinals that are all in one run.
    pub(crate) fn remove(&mut self, ordinals: Range<u64>) {
        let mut bits = self.bits.as_deref_mut().into_iter().flatten();
        if let Some(bits) = bits.find(|it| it.contains(ordinals.start)) {
            return bits.remove(ordinals);
        }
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

    /// Returns the number of runs that are not kept as bits.
    pub(crate) fn len(&self) -> usize {
        self.by_end.len()
    }

    /// Returns the memory used, with the map taken as half full.
    pub(crate) fn bytes(&self) -> usize {
        2 * self.len() * size_of::<[u64; 3]>() + self.bits().map(|it| it.0.bytes()).sum::<usize>()
    }
}
