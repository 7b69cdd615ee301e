//! The ordered map.

use std::borrow::Borrow;
use std::ops::{Bound, Index, RangeBounds};
use std::{fmt, mem};

use crate::entry::{Entry, OccupiedEntry, VacantEntry};
use crate::iter::{IntoIter, IntoKeys, Iter, IterMut, Keys};

/// The most entries in one chunk. An insertion or a removal moves up to this many.
pub(crate) const CHUNK_ENTRIES_MAX: usize = 128;

/// Two neighbours are joined once they have no more entries than this together. The gap to
/// [`CHUNK_ENTRIES_MAX`] keeps a chunk from being split and joined in turns.
pub(crate) const JOINED_ENTRIES_MAX: usize = 96;

/// The entries that move to a new last chunk. With none, a highest key that is inserted and removed
/// in turns would add and drop that chunk each time.
pub(crate) const MOVED_TO_LAST: usize = 8;

/// A map that shrinks keeps an allocation for this many entries, so that one which often holds a few
/// entries does not allocate each time.
pub(crate) const KEPT_CAPACITY_MAX: usize = 16;

/// A map that is ordered by its keys, like `BTreeMap`.
///
/// The entries are in a list of sorted chunks, so a lookup is two binary searches. Adding or
/// removing a chunk moves the list, which has 24 bytes for each chunk. That suits maps of up to a
/// few million entries.
#[derive(Clone)]
pub struct OrderedMap<K, V> {
    /// A chunk is empty only if it is the only one. The list has no spare capacity, because most maps
    /// have at most one chunk, and every topic has many maps.
    pub(crate) chunks: Box<[Vec<(K, V)>]>,
    len: usize,
}

/// The place of an entry, or of the gap before it. `index` may be the length of the chunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) chunk: usize,
    pub(crate) index: usize,
}

impl Place {
    fn next(self) -> Place {
        let index = self.index + 1;
        Place { index, ..self }
    }
}

impl<K, V> OrderedMap<K, V> {
    /// Creates an empty map, which does not allocate.
    #[must_use]
    pub fn new() -> Self {
        OrderedMap {
            chunks: Box::new([]),
            len: 0,
        }
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map has no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all entries, and frees their memory.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Iterates over the entries in the order of their keys.
    #[must_use]
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter::new(&self.chunks)
    }

    /// Like [`OrderedMap::iter`], with mutable values.
    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut::new(&mut self.chunks)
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
        let (key, value) = self.chunks.first()?.first()?;
        Some((key, value))
    }

    /// Returns the entry with the highest key.
    #[must_use]
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.chunks.last()?.last()?;
        Some((key, value))
    }

    /// Returns the entry with the lowest key, to be changed or removed.
    pub fn first_entry(&mut self) -> Option<OccupiedEntry<'_, K, V>> {
        (self.len > 0).then(|| OccupiedEntry::new(self, Place::default()))
    }

    /// Returns the entry with the highest key, to be changed or removed.
    pub fn last_entry(&mut self) -> Option<OccupiedEntry<'_, K, V>> {
        let Place { chunk, index } = self.end();
        let index = index.checked_sub(1)?;
        Some(OccupiedEntry::new(self, Place { chunk, index }))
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
        if self.len > 0 {
            self.retain_by(&mut keep);
        }
    }

    /// The closure is a trait object, so that this is compiled once for each type of map.
    #[inline(never)]
    fn retain_by(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        for chunk in &mut self.chunks {
            let before = chunk.len();
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len -= before - chunk.len();
        }
        // Joining changes only the places from `chunk` on, so the pass goes backwards.
        for chunk in (0..self.chunks.len()).rev() {
            self.tidy(chunk);
        }
    }

    /// Adds or removes chunks.
    fn edit_chunks<T>(&mut self, edit: impl FnOnce(&mut Vec<Vec<(K, V)>>) -> T) -> T {
        let mut chunks = mem::take(&mut self.chunks).into_vec();
        let result = edit(&mut chunks);
        self.chunks = chunks.into_boxed_slice();
        result
    }

    /// Returns the gap after the last entry.
    fn end(&self) -> Place {
        Place {
            chunk: self.chunks.len().saturating_sub(1),
            index: self.chunks.last().map_or(0, Vec::len),
        }
    }

    #[inline(never)]
    pub(crate) fn insert_at(&mut self, mut at: Place, entry: (K, V)) -> &mut V {
        if (self.chunks.get(at.chunk)).is_none_or(|it| it.len() == CHUNK_ENTRIES_MAX) {
            at = self.add_chunk(at);
        }
        self.len += 1;
        let chunk = &mut self.chunks[at.chunk];
        chunk.insert(at.index, entry);
        &mut chunk[at.index].1
    }

    /// Makes room at a place whose chunk is full or missing, and returns where that place is now.
    #[cold]
    fn add_chunk(&mut self, at: Place) -> Place {
        let (chunk, kept) = match self.chunks.len() {
            0 => (0, 0),
            // Most keys are counters. For an entry that follows all others, the chunk stays nearly
            // full, because splitting it in the middle would leave every chunk half empty.
            _ if at == self.end() => (at.chunk + 1, CHUNK_ENTRIES_MAX - MOVED_TO_LAST),
            _ => (at.chunk + 1, CHUNK_ENTRIES_MAX / 2),
        };
        let rest = match self.chunks.get_mut(at.chunk) {
            Some(full) => full.split_off(kept),
            None => Vec::new(),
        };
        self.edit_chunks(|chunks| {
            chunks.reserve_exact(1);
            chunks.insert(chunk, rest);
        });
        match at.index.checked_sub(kept) {
            Some(index) => Place { chunk, index },
            None => at,
        }
    }

    #[inline(never)]
    pub(crate) fn remove_at(&mut self, at: Place) -> (K, V) {
        let chunk = &mut self.chunks[at.chunk];
        let entry = chunk.remove(at.index);
        self.len -= 1;
        if chunk.capacity() > KEPT_CAPACITY_MAX || self.chunks.len() > 1 {
            self.tidy(at.chunk);
        }
        entry
    }

    /// Frees memory after a chunk has lost entries: drops it if it is empty, or joins it with a
    /// neighbour if both are small. The only chunk of a map is made smaller instead.
    #[inline(never)]
    fn tidy(&mut self, chunk: usize) {
        let len = self.chunks[chunk].len();
        if self.chunks.len() == 1 {
            if len < self.chunks[0].capacity() / 4 {
                self.chunks[0].shrink_to(KEPT_CAPACITY_MAX.max(2 * len));
            }
            return;
        }
        let fits = |other: &Vec<(K, V)>| len + other.len() <= JOINED_ENTRIES_MAX;
        let removed = if len == 0 || chunk > 0 && fits(&self.chunks[chunk - 1]) {
            chunk
        } else if self.chunks.get(chunk + 1).is_some_and(fits) {
            chunk + 1
        } else {
            return;
        };
        let mut entries = self.edit_chunks(|chunks| chunks.remove(removed));
        if len > 0 {
            self.chunks[removed - 1].append(&mut entries);
        }
    }
}

impl<K: Ord, V> OrderedMap<K, V> {
    /// Returns the place of `key`, or as an error the place where it would be inserted.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Place, Place>
    where
        K: Borrow<Q>,
    {
        // Many maps on the path of a message are nearly always empty.
        match self.len {
            0 => Err(Place::default()),
            _ => self.search(key),
        }
    }

    #[inline(never)]
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Place, Place>
    where
        K: Borrow<Q>,
    {
        let chunk = self.chunks[1..].partition_point(|it| it[0].0.borrow() <= key);
        match self.chunks[chunk].binary_search_by(|it| it.0.borrow().cmp(key)) {
            Ok(index) => Ok(Place { chunk, index }),
            Err(index) => Err(Place { chunk, index }),
        }
    }

    /// Returns the gaps before and after the entries within these bounds.
    #[inline(never)]
    fn span<Q: Ord + ?Sized>(&self, start: Bound<&Q>, end: Bound<&Q>) -> (Place, Place)
    where
        K: Borrow<Q>,
    {
        let before = |key| self.find(key).unwrap_or_else(|gap| gap);
        let after = |key| self.find(key).map_or_else(|gap| gap, Place::next);
        let start = match start {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => Place::default(),
        };
        let end = match end {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => self.end(),
        };
        (start, end)
    }

    /// Iterates over the entries whose keys are in `range`. There are none if it ends before it
    /// starts.
    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        if self.len == 0 {
            return Iter::new(&[]);
        }
        let (start, end) = self.span(range.start_bound(), range.end_bound());
        Iter::between(&self.chunks, start, end)
    }

    /// Like [`OrderedMap::range`], with mutable values.
    pub fn range_mut<Q: Ord + ?Sized, R: RangeBounds<Q>>(&mut self, range: R) -> IterMut<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (start, end) = self.span(range.start_bound(), range.end_bound());
        IterMut::between(&mut self.chunks, start, end)
    }

    /// Returns whether the map has `key`.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    /// Returns the value of `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(&self.chunks[at.chunk][at.index].1)
    }

    /// Returns the value of `key`, to be changed.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(&mut self.chunks[at.chunk][at.index].1)
    }

    /// Returns the entry of `key`, to be inserted, changed or removed.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        match self.find(&key) {
            Ok(at) => Entry::Occupied(OccupiedEntry::new(self, at)),
            Err(at) => Entry::Vacant(VacantEntry::new(self, at, key)),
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

    /// Removes `key`, and returns the stored key with its value.
    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(self.remove_at(at))
    }

    /// Moves the entries from `key` on to a new map.
    #[must_use]
    #[inline(never)]
    pub fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        if self.len == 0 {
            return Self::new();
        }
        let at = self.find(key).unwrap_or_else(|gap| gap);
        let mut chunks = self.edit_chunks(|chunks| chunks.split_off(at.chunk + 1));
        chunks.insert(0, self.chunks[at.chunk].split_off(at.index));
        let len = chunks.iter().map(Vec::len).sum();
        let mut rest = OrderedMap {
            chunks: chunks.into_boxed_slice(),
            len,
        };
        self.len -= len;
        self.tidy(at.chunk);
        rest.tidy(0);
        rest
    }
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for OrderedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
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
        IntoIter::new(self.chunks.into_vec())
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
