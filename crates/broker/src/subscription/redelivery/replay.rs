//! The entries queued for redelivery, as disjoint ranges of ordinals.

use pelton_ordered::OrderedMap;

use crate::selector::Selector;
use crate::subscription::cursor::Cursor;

#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// Half-open ranges by start. Adjacent ones are merged.
    ranges: OrderedMap<u64, u64>,
    entries: u64,
}

impl Replay {
    pub(crate) fn entries(&self) -> u64 {
        self.entries
    }

    /// Returns the start and end of the lowest range.
    #[inline(always)]
    pub(crate) fn first(&self) -> Option<(u64, u64)> {
        if self.ranges.is_empty() {
            return None;
        }
        self.ranges
            .first_key_value()
            .map(|(&start, &end)| (start, end))
    }

    /// Returns the first ordinal that is unread or due for redelivery.
    pub(crate) fn first_waiting(&self, cursor: &Cursor) -> u64 {
        let first = self.first().map_or(u64::MAX, |(first, _)| first);
        cursor.first_unread().min(first)
    }

    /// Iterates in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.ranges.iter().flat_map(|(&start, &end)| start..end)
    }

    pub(crate) fn iter_from(&self, first: u64) -> impl Iterator<Item = u64> + '_ {
        let around = self.ranges.range(..first).next_back();
        let ranges = around.into_iter().chain(self.ranges.range(first..));
        ranges.flat_map(move |(&start, &end)| start.max(first)..end)
    }

    pub(crate) fn insert(&mut self, ordinal: u64) {
        // Key_Shared adds entries in the order that it reads them, which needs no search.
        if let Some(mut last) = self.ranges.last_entry()
            && *last.get() <= ordinal
        {
            match *last.get() == ordinal {
                true => *last.get_mut() += 1,
                false => drop(self.ranges.insert(ordinal, ordinal + 1)),
            }
            self.entries += 1;
            return;
        }
        let (mut start, mut end) = (ordinal, ordinal + 1);
        if let Some((&before, &before_end)) = self.ranges.range(..=ordinal).next_back() {
            if before_end > ordinal {
                return;
            }
            if before_end == ordinal {
                start = before;
            }
        }
        if let Some(after_end) = self.ranges.remove(&end) {
            end = after_end;
        }
        self.ranges.insert(start, end);
        self.entries += 1;
    }

    /// Removes consecutive entries.
    pub(crate) fn remove_run(&mut self, first: u64, entries: u64) {
        let end = first + entries;
        if let Some((&start, &range_end)) = self.ranges.first_key_value()
            && start == first
            && end <= range_end
        {
            self.ranges.pop_first();
            if end < range_end {
                self.ranges.insert(end, range_end);
            }
            self.entries -= entries;
            return;
        }
        (first..end).for_each(|ordinal| self.remove(ordinal));
    }

    pub(crate) fn remove(&mut self, ordinal: u64) {
        let Some((&start, &end)) = self.ranges.range(..=ordinal).next_back() else {
            return;
        };
        if ordinal >= end {
            return;
        }
        self.ranges.remove(&start);
        if start < ordinal {
            self.ranges.insert(start, ordinal);
        }
        if ordinal + 1 < end {
            self.ranges.insert(ordinal + 1, end);
        }
        self.entries -= 1;
    }

    /// Returns the entry that a pass would redeliver first, or the next job of a keyed pool.
    pub(in crate::subscription) fn next_for(&self, selector: &Selector) -> Option<u64> {
        match selector {
            Selector::KeyShared(order) => order.next_ready().map(|(ordinal, ..)| ordinal),
            Selector::KeyedPool(pool) => pool.queues.first_job(),
            _ => self.first().map(|(ordinal, _)| ordinal),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn matches_a_set(ops in prop::collection::vec((0u64..30, 0u8..3), 1..200)) {
            let (mut replay, mut model) = (Replay::default(), BTreeSet::new());
            for (ordinal, op) in ops {
                match op {
                    0 => {
                        replay.insert(ordinal);
                        model.insert(ordinal);
                    }
                    1 => {
                        replay.remove(ordinal);
                        model.remove(&ordinal);
                    }
                    _ => {
                        let first = replay.first().map_or(ordinal, |(first, _)| first);
                        replay.remove_run(first, ordinal % 5);
                        (first..first + ordinal % 5).for_each(|ordinal| {
                            model.remove(&ordinal);
                        });
                    }
                }
                prop_assert_eq!(replay.entries(), model.len() as u64);
                prop_assert!(replay.iter_from(ordinal).eq(model.range(ordinal..).copied()));
                let listed: Vec<u64> =
                    replay.ranges.iter().flat_map(|(&start, &end)| start..end).collect();
                prop_assert_eq!(listed, model.iter().copied().collect::<Vec<_>>());
                for (&start, &end) in &replay.ranges {
                    prop_assert!(start < end && !replay.ranges.contains_key(&end));
                }
            }
        }
    }
}
