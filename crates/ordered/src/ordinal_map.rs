//! A map by ordinal that adds two bytes to each value.

use std::mem;
use std::ops::Range;

use crate::map::OrderedMap;

/// The ordinals of one group, unless the map has another size.
pub const GROUP_ORDINALS: u64 = 1_024;
/// The memory of a group beside its entries: its place in a map that is two thirds full, and the
/// allocator's header.
const GROUP_BYTES: usize = 48 + 16;
/// The spare entries that a group may have beyond a quarter of its length.
const SLACK: usize = 4;

/// An ordered map for many small values whose keys are mostly close together.
///
/// Consecutive ordinals form a *group*, whose entries are in one vector with little spare room. An
/// entry stores only its offset in the group. So a small value should need no alignment above 2.
///
/// A group has `GROUP` ordinals. An insertion or a removal moves up to as many values, so large ones
/// need a smaller group. A map of up to `KEPT` entries keeps room for as many more, so that a short
/// range of ordinals that moves on does not allocate.
#[derive(Clone, Debug)]
pub struct OrdinalMap<V, const GROUP: u64 = GROUP_ORDINALS, const KEPT: usize = SLACK> {
    /// By the number of the group. A map without entries can keep one empty group, so that a single
    /// entry which comes and goes does not allocate each time.
    groups: OrderedMap<u64, Vec<(u16, V)>>,
    /// The vector of the last group that was removed, for the next one that is added.
    spare: Vec<(u16, V)>,
    len: u32,
    capacity: u32,
}

impl<V, const GROUP: u64, const KEPT: usize> Default for OrdinalMap<V, GROUP, KEPT> {
    fn default() -> Self {
        OrdinalMap {
            groups: OrderedMap::new(),
            spare: Vec::new(),
            len: 0,
            capacity: 0,
        }
    }
}

impl<V: Copy, const GROUP: u64, const KEPT: usize> OrdinalMap<V, GROUP, KEPT> {
    fn split(ordinal: u64) -> (u64, u16) {
        const { assert!(GROUP <= 1 << u16::BITS) };
        (ordinal / GROUP, (ordinal % GROUP) as u16)
    }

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
        let capacity = self.capacity as usize + self.spare.capacity();
        capacity * size_of::<(u16, V)>() + self.groups.len() * GROUP_BYTES
    }

    /// Returns the value of `ordinal`.
    #[must_use]
    pub fn get(&self, ordinal: u64) -> Option<&V> {
        let (number, offset) = Self::split(ordinal);
        let group = self.groups.get(&number)?;
        Some(&group[find(group, offset).ok()?].1)
    }

    /// Returns the value of `ordinal`, to be changed.
    pub fn get_mut(&mut self, ordinal: u64) -> Option<&mut V> {
        let (number, offset) = Self::split(ordinal);
        let group = self.groups.get_mut(&number)?;
        let index = find(group, offset).ok()?;
        Some(&mut group[index].1)
    }

    /// Returns the first entry from `ordinal` on. It is cheaper than a range.
    #[must_use]
    pub fn first_from(&self, ordinal: u64) -> Option<(u64, &V)> {
        let start = Self::split(ordinal);
        let (mut number, mut group) = self.groups.first_key_value()?;
        if *number < start.0 {
            (number, group) = self.groups.first_from(&start.0)?;
        }
        let (Ok(mut index) | Err(mut index)) = match *number == start.0 {
            true => find(group, start.1),
            false => Ok(0),
        };
        if index == group.len() {
            ((number, group), index) = (self.groups.first_from(&(number + 1))?, 0);
        }
        Some((number * GROUP + u64::from(group[index].0), &group[index].1))
    }

    /// Sets the value of `ordinal`.
    pub fn insert(&mut self, ordinal: u64, value: V) {
        *self.get_or_insert(ordinal, value) = value;
    }

    /// Returns the value of `ordinal`, which becomes `value` if it has none.
    #[inline]
    pub fn get_or_insert(&mut self, ordinal: u64, value: V) -> &mut V {
        let (number, offset) = Self::split(ordinal);
        let empty = self.is_empty().then(|| self.groups.pop_first()).flatten();
        let group = self.groups.entry(number).or_insert_with(|| match empty {
            Some((_, group)) => group,
            None => {
                self.capacity += self.spare.capacity() as u32;
                mem::take(&mut self.spare)
            }
        });
        let index = find(group, offset).unwrap_or_else(|index| {
            let before = group.capacity();
            if group.len() == before {
                group.reserve_exact(1 + before / 8);
            }
            group.insert(index, (offset, value));
            self.len += 1;
            self.capacity += (group.capacity() - before) as u32;
            index
        });
        &mut group[index].1
    }

    /// Removes the entries among `ordinals`.
    pub fn remove(&mut self, Range { mut start, end }: Range<u64>) {
        while start < end
            && !self.is_empty()
            && let Some((&number, group)) = (self
                .groups
                .range_mut(Self::split(start).0..=Self::split(end - 1).0))
            .next()
        {
            let before = (group.len(), group.capacity());
            group.drain(Self::places(number, group, &(start..end)));
            self.len -= (before.0 - group.len()) as u32;
            let slack = if self.len as usize <= KEPT {
                KEPT
            } else {
                SLACK
            };
            if group.capacity() > group.len() + group.len() / 4 + slack {
                group.shrink_to(group.len() + group.len() / 8);
            }
            let mut capacity = group.capacity();
            if group.is_empty() && self.len > 0 {
                self.spare = self.groups.remove(&number).unwrap_or_default();
                capacity = 0;
            }
            self.capacity -= (before.1 - capacity) as u32;
            start = (number + 1).saturating_mul(GROUP);
        }
    }

    /// Iterates over the entries among `ordinals`, in ascending order.
    pub fn range(&self, ordinals: Range<u64>) -> impl DoubleEndedIterator<Item = (u64, V)> {
        let numbers = Self::split(ordinals.start).0..ordinals.end.div_ceil(GROUP);
        self.groups
            .range(numbers)
            .flat_map(move |(&number, group)| {
                let entries = group[Self::places(number, group, &ordinals)].iter();
                entries.map(move |it| (number * GROUP + u64::from(it.0), it.1))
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
        last >= Some(Self::split(ordinals.start)) && self.range(ordinals.clone()).next().is_some()
    }

    /// Returns the indexes of a group's entries that are among `ordinals`.
    fn places(number: u64, group: &[(u16, V)], ordinals: &Range<u64>) -> Range<usize> {
        let before = |ordinal| match Self::split(ordinal) {
            (other, _) if other < number => 0,
            (other, _) if other > number => group.len(),
            (_, offset) => find(group, offset).unwrap_or_else(|gap| gap),
        };
        let start = before(ordinals.start);
        start..before(ordinals.end).max(start)
    }
}

/// Compares the entries, whatever room is kept.
impl<V: Copy + Eq, const GROUP: u64, const KEPT: usize> PartialEq for OrdinalMap<V, GROUP, KEPT> {
    fn eq(&self, other: &Self) -> bool {
        self.range(0..u64::MAX).eq(other.range(0..u64::MAX))
    }
}

impl<V: Copy + Eq, const GROUP: u64, const KEPT: usize> Eq for OrdinalMap<V, GROUP, KEPT> {}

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
            let (mut map, mut model) = (OrdinalMap::<u16>::default(), BTreeMap::new());
            for (value, (inserts, start, len, stride)) in (0_u16..).zip(steps) {
                let ordinals = start..start + len;
                let found = Vec::from_iter(model.range(ordinals.clone()).map(|(&at, &it)| (at, it)));
                assert_eq!(Vec::from_iter(map.range(ordinals.clone())), found);
                assert_eq!(map.has_any_in(&ordinals), !found.is_empty());
                assert_eq!(map.get(start), model.get(&start));
                assert_eq!(map.first_from(start), model.range(start..).next().map(|(&at, it)| (at, it)));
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

    proptest! {
        #[test]
        fn small_groups_match_a_map(ops in prop::collection::vec((0..300u64, 1..40u64, any::<bool>()), 1..30)) {
            let (mut map, mut model) = (OrdinalMap::<u64, 64, 64>::default(), BTreeMap::<u64, u64>::new());
            for (first, count, adds) in ops {
                for key in first..first + count {
                    if adds {
                        *map.get_or_insert(key, 0) += key;
                        *model.entry(key).or_default() += key;
                    } else {
                        map.remove(key..key + 1);
                        model.remove(&key);
                    }
                }
            }
            prop_assert_eq!(map.len(), model.len());
            for key in 0..400 {
                prop_assert_eq!(map.get_mut(key), model.get_mut(&key));
                prop_assert_eq!(map.first_from(key).map(|it| it.0), model.range(key..).next().map(|it| *it.0));
                prop_assert_eq!(map.range(0..key).next_back().map(|it| it.0), model.range(..key).next_back().map(|it| *it.0));
            }
        }
    }

    #[test]
    fn a_short_range_that_moves_on_keeps_its_room() {
        let mut map = OrdinalMap::<u64, 64, 64>::default();
        let capacities = Vec::from_iter((0..2_000).map(|it| {
            (20 * it..20 * it + 20).for_each(|at| map.insert(at, at));
            map.remove(0..u64::MAX);
            map.capacity as usize + map.spare.capacity()
        }));
        assert!(capacities.is_sorted() && capacities[1_000] == capacities[1_999]);
    }

    #[test]
    fn an_entry_takes_little_more_than_its_value() {
        let mut map = OrdinalMap::<[u16; 4]>::default();
        (0..100_000).for_each(|it| map.insert(3 * it, [0_u16; 4]));
        assert!(map.bytes() < 12 * map.len(), "{}", map.bytes());
    }
}
