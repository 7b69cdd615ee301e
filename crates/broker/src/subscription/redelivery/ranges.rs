//! A set of ordinals, as disjoint ranges.

use pelton_ordered::OrderedMap;

#[derive(Debug, Default)]
pub(super) struct Ranges {
    /// Half-open ranges by start. Adjacent ones are merged.
    ranges: OrderedMap<u64, u64>,
}

impl Ranges {
    /// Returns the start and end of the lowest range.
    #[inline(always)]
    pub(super) fn first(&self) -> Option<(u64, u64)> {
        (self.ranges.first_key_value()).map(|(&start, &end)| (start, end))
    }

    /// Returns the start and end of the range that has `ordinal`.
    pub(super) fn around(&self, ordinal: u64) -> Option<(u64, u64)> {
        let (&start, &end) = self.ranges.range(..=ordinal).next_back()?;
        (ordinal < end).then_some((start, end))
    }

    pub(super) fn iter_from(&self, first: u64) -> impl Iterator<Item = u64> {
        let around = self.ranges.range(..first).next_back();
        let ranges = around.into_iter().chain(self.ranges.range(first..));
        ranges.flat_map(move |(&start, &end)| start.max(first)..end)
    }

    /// Returns whether the ordinal is new.
    pub(super) fn insert(&mut self, ordinal: u64) -> bool {
        // Key_Shared adds entries in the order that it reads them, which needs no search.
        if let Some(mut last) = self.ranges.last_entry()
            && *last.get() <= ordinal
        {
            match *last.get() == ordinal {
                true => *last.get_mut() += 1,
                false => drop(self.ranges.insert(ordinal, ordinal + 1)),
            }
            return true;
        }
        let (mut start, mut end) = (ordinal, ordinal + 1);
        if let Some((&before, &before_end)) = self.ranges.range(..=ordinal).next_back() {
            if before_end > ordinal {
                return false;
            }
            if before_end == ordinal {
                start = before;
            }
        }
        if let Some(after_end) = self.ranges.remove(&end) {
            end = after_end;
        }
        self.ranges.insert(start, end);
        true
    }

    /// Removes consecutive ordinals. Returns `false` and changes nothing unless it has them all.
    pub(super) fn remove_run(&mut self, first: u64, entries: u64) -> bool {
        let (end, lowest) = (first + entries, self.first().filter(|it| it.0 == first));
        let Some((start, range_end)) = lowest
            .or_else(|| self.around(first))
            .filter(|it| end <= it.1)
        else {
            return false;
        };
        match lowest {
            Some(_) => drop(self.ranges.pop_first()),
            None if start == first => drop(self.ranges.remove(&start)),
            None => drop(self.ranges.insert(start, first)),
        }
        if end < range_end {
            self.ranges.insert(end, range_end);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_a_set(ops in prop::collection::vec((0u64..30, 0u64..5), 1..200)) {
            let (mut set, mut model) = (Ranges::default(), BTreeSet::new());
            for (ordinal, entries) in ops {
                let run = ordinal..ordinal + entries.saturating_sub(1);
                if run.is_empty() {
                    prop_assert_eq!(set.insert(ordinal), model.insert(ordinal));
                } else {
                    let has_all = run.clone().all(|it| model.contains(&it));
                    prop_assert_eq!(set.remove_run(ordinal, entries - 1), has_all);
                    model.retain(|it| !has_all || !run.contains(it));
                }
                prop_assert!(set.iter_from(ordinal).eq(model.range(ordinal..).copied()));
                prop_assert!(set.iter_from(0).eq(model.iter().copied()));
                for (&start, &end) in &set.ranges {
                    prop_assert!(start < end && !set.ranges.contains_key(&end));
                }
            }
        }
    }
}
