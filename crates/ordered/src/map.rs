//! The ordered map.

use std::borrow::Borrow;
use std::ops::{Index, RangeBounds};
use std::{fmt, mem};

use crate::chunks::{Chunks, Place};
use crate::entry::{Entry, OccupiedEntry, VacantEntry};
use crate::iter::{IntoIter, IntoKeys, Iter, IterMut, Keys};

/// A map that is ordered by its keys, like `BTreeMap`.
///
/// The entries are in a list of sorted chunks, so a lookup is two binary searches. Adding or
/// removing a chunk moves the list, which has 24 bytes for each chunk. That suits maps of up to a
/// few million entries.
#[derive(Clone)]
pub struct OrderedMap<K, V>(pub(crate) Chunks<K, V>);

impl<K, V> OrderedMap<K, V> {
    /// Creates an empty map, which does not allocate.
    #[must_use]
    pub fn new() -> Self {
        OrderedMap(Chunks::new())
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len as usize
    }

    /// Returns whether the map has no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.len == 0
    }

    /// Removes all entries, and frees their memory.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Frees the room that [`OrderedMap::remove_keeping_room`] has kept, if it is far more than
    /// `expected` entries need.
    pub fn shrink(&mut self, expected: usize) {
        self.0.shrink(expected);
    }

    /// Iterates over the entries in the order of their keys.
    #[must_use]
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter::new(&self.0.list)
    }

    /// Like [`OrderedMap::iter`], with mutable values.
    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut::new(&mut self.0.list)
    }

    /// Iterates over the keys in order.
    #[must_use]
    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    /// Iterates over the values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Like [`OrderedMap::values`], with mutable values.
    pub fn values_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Turns the map into its keys, in order.
    #[must_use]
    pub fn into_keys(self) -> IntoKeys<K, V> {
        IntoKeys(self.into_iter())
    }

    /// Turns the map into its values, in the order of their keys.
    pub fn into_values(self) -> impl DoubleEndedIterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    /// Returns the entry with the lowest key.
    #[must_use]
    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.0.list.first()?.first()?;
        Some((key, value))
    }

    /// Returns the entry with the highest key.
    #[must_use]
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.0.last()?.last()?;
        Some((key, value))
    }

    /// Returns the entry with the lowest key, to be changed or removed.
    pub fn first_entry(&mut self) -> Option<OccupiedEntry<'_, K, V>> {
        (self.0.len > 0).then(|| OccupiedEntry::new(&mut self.0, Place::default()))
    }

    /// Returns the entry with the highest key, to be changed or removed.
    pub fn last_entry(&mut self) -> Option<OccupiedEntry<'_, K, V>> {
        let Place { chunk, index } = self.0.end();
        let index = index.checked_sub(1)?;
        Some(OccupiedEntry::new(&mut self.0, Place { chunk, index }))
    }

    /// Removes the entry with the lowest key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        self.first_entry().map(OccupiedEntry::remove_entry)
    }

    /// Removes the entry with the highest key.
    pub fn pop_last(&mut self) -> Option<(K, V)> {
        self.last_entry().map(OccupiedEntry::remove_entry)
    }

    /// Removes the entries for which `keep` returns `false`. It visits them in order.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        if self.0.len > 0 {
            self.0.retain_by(&mut keep);
        }
    }
}

impl<K: Ord, V> OrderedMap<K, V> {
    /// Iterates over the entries whose keys are in `range`. There are none if it ends before it
    /// starts.
    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        if self.0.len == 0 {
            return Iter::new(&[]);
        }
        let (start, end) = self.0.span(range.start_bound(), range.end_bound());
        Iter::between(&self.0.list, start, end)
    }

    /// Like [`OrderedMap::range`], with mutable values.
    pub fn range_mut<Q: Ord + ?Sized, R: RangeBounds<Q>>(&mut self, range: R) -> IterMut<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (start, end) = self.0.span(range.start_bound(), range.end_bound());
        IterMut::between(&mut self.0.list, start, end)
    }

    /// Returns the first entry whose key is at least `key`. It is cheaper than a range.
    pub fn first_from(&self, key: &K) -> Option<(&K, &V)> {
        let (Ok(at) | Err(at)) = self.0.find(key);
        let here = self.0.list.get(at.chunk)?.get(at.index);
        let (key, value) = here.or_else(|| self.0.list.get(at.chunk + 1)?.first())?;
        Some((key, value))
    }

    /// Returns whether the map has `key`.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.0.find(key).is_ok()
    }

    /// Returns the value of `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let at = self.0.find(key).ok()?;
        Some(&self.0.list[at.chunk][at.index].1)
    }

    /// Returns the value of `key`, to be changed.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let at = self.0.find(key).ok()?;
        Some(&mut self.0.list[at.chunk][at.index].1)
    }

    /// Returns the entry of `key`, to be inserted, changed or removed.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        match self.0.find(&key) {
            Ok(at) => Entry::Occupied(OccupiedEntry::new(&mut self.0, at)),
            Err(at) => Entry::Vacant(VacantEntry::new(&mut self.0, at, key)),
        }
    }

    /// Sets the value of `key`, and returns the one that it replaces.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.entry(key) {
            Entry::Occupied(entry) => Some(mem::replace(entry.into_mut(), value)),
            Entry::Vacant(entry) => {
                entry.insert(value);
                None
            }
        }
    }

    /// Removes `key`, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.remove_entry(key).map(|(_, value)| value)
    }

    /// Like [`OrderedMap::remove`], but it frees no memory until [`OrderedMap::shrink`]. Entries can
    /// thus pass through the map without allocations.
    pub fn remove_keeping_room(&mut self, key: &K) -> Option<V> {
        let at = self.0.find(key).ok()?;
        Some(self.0.remove_keeping_room(at).1)
    }

    /// Removes `key`, and returns the stored key with its value.
    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let at = self.0.find(key).ok()?;
        Some(self.0.remove_at(at))
    }

    /// Moves the entries from `key` on to a new map.
    #[must_use]
    pub fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        OrderedMap(self.0.split_off(key))
    }
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for OrderedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.0.len == other.0.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for OrderedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for OrderedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for OrderedMap<K, V> {
    type Output = V;

    #[track_caller]
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for OrderedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for OrderedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K, V> IntoIterator for OrderedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> IntoIter<K, V> {
        IntoIter::new(self.0.list.into_vec())
    }
}

impl<'a, K, V> IntoIterator for &'a OrderedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut OrderedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> IterMut<'a, K, V> {
        self.iter_mut()
    }
}
