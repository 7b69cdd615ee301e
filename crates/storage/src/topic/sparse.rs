//! A map whose values take little more than their own size where keys are close together.

use pelton_ordered::{Entry, OrderedMap};

/// Keys per page.
const PAGE_KEYS: u64 = 64;
/// A short range of keys that moves on lies on at most this many pages.
const SPARES_MAX: usize = 2;

/// A sparse array. A map of the values themselves would store every key, and leave up to half of
/// each chunk empty.
#[derive(Clone, Debug, Default)]
pub(super) struct SparseArray<T> {
    /// None is empty.
    pages: OrderedMap<u64, Page<T>>,
    len: usize,
    /// Emptied pages, so that the steady state does not allocate.
    spares: Vec<Page<T>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Page<T> {
    /// A bit for each key that has a value.
    present: u64,
    values: Vec<T>,
}

fn bit(key: u64) -> u64 {
    1 << (key % PAGE_KEYS)
}

impl<T> Page<T> {
    /// Returns the index of a key's value, or where it belongs.
    fn find(&self, key: u64) -> Result<usize, usize> {
        let index = (self.present & (bit(key) - 1)).count_ones() as usize;
        match self.present & bit(key) {
            0 => Err(index),
            _ => Ok(index),
        }
    }
}

impl<T: Default> SparseArray<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: u64) -> Option<&T> {
        let page = self.pages.get(&(key / PAGE_KEYS))?;
        page.values.get(page.find(key).ok()?)
    }

    pub(super) fn get_or_default(&mut self, key: u64) -> &mut T {
        let page = self.pages.entry(key / PAGE_KEYS);
        let page = page.or_insert_with(|| self.spares.pop().unwrap_or_default());
        let index = page.find(key).unwrap_or_else(|index| {
            page.present |= bit(key);
            page.values.insert(index, T::default());
            self.len += 1;
            index
        });
        &mut page.values[index]
    }

    pub(super) fn remove(&mut self, key: u64) {
        if let Entry::Occupied(mut entry) = self.pages.entry(key / PAGE_KEYS)
            && let Ok(index) = entry.get().find(key)
        {
            let page = entry.get_mut();
            page.present &= !bit(key);
            page.values.remove(index);
            self.len -= 1;
            if page.present == 0 {
                self.spares.push(entry.remove());
                self.spares.truncate(SPARES_MAX);
            } else if self.len > PAGE_KEYS as usize
                && page.values.len() < page.values.capacity() / 4
            {
                // A small array keeps its capacity for the keys that follow.
                page.values.shrink_to(2 * page.values.len());
            }
        }
    }

    /// Returns the lowest key from `from` on.
    pub(super) fn next_key(&self, from: u64) -> Option<u64> {
        let mut pages = self.pages.range(from / PAGE_KEYS..);
        pages.find_map(|(number, page)| {
            let first = from.max(number * PAGE_KEYS);
            let later = page.present >> (first % PAGE_KEYS);
            (later != 0).then(|| first + u64::from(later.trailing_zeros()))
        })
    }

    /// Returns the highest key below `end`.
    pub(super) fn key_before(&self, end: u64) -> Option<u64> {
        let mut pages = self.pages.range(..end.div_ceil(PAGE_KEYS)).rev();
        pages.find_map(|(number, page)| {
            let last = end.min((number + 1) * PAGE_KEYS) - 1;
            let earlier = page.present << (PAGE_KEYS - 1 - last % PAGE_KEYS);
            (earlier != 0).then(|| last - u64::from(earlier.leading_zeros()))
        })
    }
}

impl<T: PartialEq> PartialEq for SparseArray<T> {
    fn eq(&self, other: &Self) -> bool {
        self.pages == other.pages
    }
}

impl<T: Eq> Eq for SparseArray<T> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_a_map(ops in prop::collection::vec((0..300u64, 1..40u64, any::<bool>()), 1..30)) {
            let (mut array, mut model) = (SparseArray::<u64>::default(), BTreeMap::<u64, u64>::new());
            for (first, count, adds) in ops {
                for key in first..first + count {
                    if adds {
                        *array.get_or_default(key) += key;
                        *model.entry(key).or_default() += key;
                    } else {
                        array.remove(key);
                        model.remove(&key);
                    }
                }
            }
            prop_assert_eq!(array.len(), model.len());
            for key in 0..400 {
                prop_assert_eq!(array.get(key), model.get(&key));
                prop_assert_eq!(array.next_key(key), model.range(key..).next().map(|it| *it.0));
                prop_assert_eq!(array.key_before(key), model.range(..key).next_back().map(|it| *it.0));
            }
        }
    }
}
