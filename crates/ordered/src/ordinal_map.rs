//! A map by ordinal that adds two bytes to each value.

use std::ops::Range;

use crate::map::OrderedMap;

/// The ordinals of one group.
pub const GROUP_ORDINALS: u64 = 1_024;
/// The memory of a group beside its entries: its place in a map that is two thirds full, and the
/// allocator's header.
const GROUP_BYTES: usize = 48 + 16;

/// An ordered map for many small values whose keys are mostly close together.
///
/// Consecutive ordinals form a *group*, whose entries are in one vector with little spare room. An
/// entry stores only its offset in the group. So a value should need no alignment above 2.
#[derive(Clone, Debug)]
pub struct OrdinalMap<V> {
    /// By the number of the group. A map without entries can keep one empty group, so that a single
    /// entry which comes and goes does not allocate each time.
    groups: OrderedMap<u64, Vec<(u16, V)>>,
    len: u32,
    capacity: u32,
}

fn split(ordinal: u64) -> (u64, u16) {
    (ordinal / GROUP_ORDINALS, (ordinal % GROUP_ORDINALS) as u16)
}

impl<V> Default for OrdinalMap<V> {
    fn default() -> Self {
        OrdinalMap {
            groups: OrderedMap::new(),
            len: 0,
            capacity: 0,
        }
    }
}

impl<V: Copy> OrdinalMap<V> {
    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns whether the map has no entry.
    #[inline(always)]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the memory that it has allocated.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.capacity as usize * size_of::<(u16, V)>() + self.groups.len() * GROUP_BYTES
    }

    /// Returns the value of `ordinal`.
    #[must_use]
    pub fn get(&self, ordinal: u64) -> Option<V> {
        let (number, offset) = split(ordinal);
        let group = self.groups.get(&number)?;
        Some(group[find(group, offset).ok()?].1)
    }

    /// Sets the value of `ordinal`.
    pub fn insert(&mut self, ordinal: u64, value: V) {
        let (number, offset) = split(ordinal);
        let spare = self.is_empty().then(|| self.groups.pop_first()).flatten();
        let group = (self.groups).entry(number);
        let group = group.or_insert_with(|| spare.map_or_else(Vec::new, |it| it.1));
        match find(group, offset) {
            Ok(index) => group[index].1 = value,
            Err(index) => {
                let before = group.capacity();
                if group.len() == before {
                    group.reserve_exact(1 + before / 8);
                }
                group.insert(index, (offset, value));
                self.len += 1;
                self.capacity += (group.capacity() - before) as u32;
            }
        }
    }

    /// Removes the entries among `ordinals`.
    pub fn remove(&mut self, Range { mut start, end }: Range<u64>) {
        while start < end
            && !self.is_empty()
            && let Some((&number, group)) =
                (self.groups.range_mut(split(start).0..=split(end - 1).0)).next()
        {
            let before = (group.len(), group.capacity());
            group.drain(places(number, group, &(start..end)));
            self.len -= (before.0 - group.len()) as u32;
            if group.capacity() > group.len() + group.len() / 4 + 4 {
                group.shrink_to(group.len() + group.len() / 8);
            }
            let mut capacity = group.capacity();
            if group.is_empty() && self.len > 0 {
                self.groups.remove(&number);
                capacity = 0;
            }
            self.capacity -= (before.1 - capacity) as u32;
            start = (number + 1).saturating_mul(GROUP_ORDINALS);
        }
    }

    /// Iterates over the entries among `ordinals`, in ascending order.
    pub fn range(&self, ordinals: Range<u64>) -> impl Iterator<Item = (u64, V)> {
        let numbers = split(ordinals.start).0..ordinals.end.div_ceil(GROUP_ORDINALS);
        self.groups
            .range(numbers)
            .flat_map(move |(&number, group)| {
                let entries = group[places(number, group, &ordinals)].iter();
                entries.map(move |it| (number * GROUP_ORDINALS + u64::from(it.0), it.1))
            })
    }

    /// Returns whether any of `ordinals` has a value.
    #[inline(always)]
    #[must_use]
    pub fn has_any_in(&self, ordinals: &Range<u64>) -> bool {
        !self.is_empty() && self.search_any_in(ordinals)
    }

    #[inline(never)]
    fn search_any_in(&self, ordinals: &Range<u64>) -> bool {
        // Most questions are about entries that are newer than all in the map.
        let last = self.groups.last_key_value();
        let last = last.and_then(|(number, it)| Some((*number, it.last()?.0)));
        last >= Some(split(ordinals.start)) && self.range(ordinals.clone()).next().is_some()
    }
}

/// Like a binary search for `offset`. Most groups have no gaps or grow at their end, and then need none.
fn find<V>(group: &[(u16, V)], offset: u16) -> Result<usize, usize> {
    match group {
        [first, ..] if offset < first.0 => return Err(0),
        [.., last] if offset <= last.0 => {}
        _ => return Err(group.len()),
    }
    let without_gaps = usize::from(offset - group[0].0);
    match group.get(without_gaps) {
        Some(it) if it.0 == offset => Ok(without_gaps),
        _ => group.binary_search_by_key(&offset, |it| it.0),
    }
}

/// Returns the indexes of a group's entries that are among `ordinals`.
fn places<V>(number: u64, group: &[(u16, V)], ordinals: &Range<u64>) -> Range<usize> {
    let before = |ordinal| match split(ordinal) {
        (other, _) if other < number => 0,
        (other, _) if other > number => group.len(),
        (_, offset) => find(group, offset).unwrap_or_else(|gap| gap),
    };
    let start = before(ordinals.start);
    start..before(ordinals.end).max(start)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        #[test]
        fn it_behaves_like_a_btree_map(
            steps in prop::collection::vec((any::<bool>(), 0..5_000_u64, 0..1_500_u64, 1..40_usize), 1..30),
        ) {
            let (mut map, mut model) = (OrdinalMap::default(), BTreeMap::new());
            for (value, (inserts, start, len, stride)) in (0_u16..).zip(steps) {
                let ordinals = start..start + len;
                let found = Vec::from_iter(model.range(ordinals.clone()).map(|(&at, &it)| (at, it)));
                assert_eq!(Vec::from_iter(map.range(ordinals.clone())), found);
                assert_eq!(map.has_any_in(&ordinals), !found.is_empty());
                assert_eq!(map.get(start), model.get(&start).copied());
                if inserts {
                    for ordinal in ordinals.step_by(stride) {
                        map.insert(ordinal, value);
                        model.insert(ordinal, value);
                    }
                } else {
                    model.retain(|it, _| !ordinals.contains(it));
                    map.remove(ordinals);
                }
                assert_eq!(map.len(), model.len());
                assert_eq!(map.capacity as usize, map.groups.values().map(Vec::capacity).sum::<usize>());
            }
            assert!(map.range(0..u64::MAX).eq(model));
            map.remove(0..u64::MAX);
            assert!(map.is_empty() && map.bytes() < 100);
        }
    }

    #[test]
    fn an_entry_takes_little_more_than_its_value() {
        let mut map = OrdinalMap::default();
        (0..100_000).for_each(|it| map.insert(3 * it, [0_u16; 4]));
        assert!(map.bytes() < 12 * map.len(), "{}", map.bytes());
    }
}
