//! The entries of a map, in a list of sorted chunks that are split and joined as needed.

use std::borrow::Borrow;
use std::mem;
use std::ops::Bound;

/// The most entries in one chunk. An insertion or a removal moves up to this many.
pub(crate) const CHUNK_ENTRIES_MAX: usize = 128;

/// Two neighbours are joined once they have no more entries than this together. The gap to
/// [`CHUNK_ENTRIES_MAX`] keeps a chunk from being split and joined in turns.
pub(crate) const JOINED_ENTRIES_MAX: usize = 96;

/// The entries that move to a new last chunk. With none, a highest key that is inserted and removed
/// in turns would add and drop that chunk each time.
pub(crate) const MOVED_TO_LAST: usize = 8;

/// A map that shrinks keeps an allocation for this many entries, so that one which often holds a
/// few entries does not allocate each time.
pub(crate) const KEPT_CAPACITY_MAX: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Chunks<K, V> {
    /// A chunk is empty only if it is the only one. The list has no spare capacity, because most
    /// maps have at most one chunk, and every topic has many maps.
    pub(crate) list: Box<[Vec<(K, V)>]>,
    pub(crate) len: usize,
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

impl<K, V> Chunks<K, V> {
    pub(crate) fn new() -> Self {
        Chunks {
            list: Box::new([]),
            len: 0,
        }
    }

    /// The closure is a trait object, so that this is compiled once for each type of map.
    #[inline(never)]
    pub(crate) fn retain_by(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        for chunk in &mut self.list {
            let before = chunk.len();
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len -= before - chunk.len();
        }
        // Joining changes only the places from `chunk` on, so the pass goes backwards.
        for chunk in (0..self.list.len()).rev() {
            self.tidy(chunk);
        }
    }

    /// Adds or removes chunks.
    fn edit_chunks<T>(&mut self, edit: impl FnOnce(&mut Vec<Vec<(K, V)>>) -> T) -> T {
        let mut chunks = mem::take(&mut self.list).into_vec();
        let result = edit(&mut chunks);
        self.list = chunks.into_boxed_slice();
        result
    }

    /// Returns the gap after the last entry.
    pub(crate) fn end(&self) -> Place {
        Place {
            chunk: self.list.len().saturating_sub(1),
            index: self.list.last().map_or(0, Vec::len),
        }
    }

    #[inline(never)]
    pub(crate) fn insert_at(&mut self, mut at: Place, entry: (K, V)) -> &mut V {
        if (self.list.get(at.chunk)).is_none_or(|it| it.len() == CHUNK_ENTRIES_MAX) {
            at = self.add_chunk(at);
        }
        self.len += 1;
        let chunk = &mut self.list[at.chunk];
        chunk.insert(at.index, entry);
        &mut chunk[at.index].1
    }

    /// Makes room at a place whose chunk is full or missing, and returns where that place is now.
    #[cold]
    fn add_chunk(&mut self, at: Place) -> Place {
        let (chunk, kept) = match self.list.len() {
            0 => (0, 0),
            // Most keys are counters. For an entry that follows all others, the chunk stays nearly
            // full, because splitting it in the middle would leave every chunk half empty.
            _ if at == self.end() => (at.chunk + 1, CHUNK_ENTRIES_MAX - MOVED_TO_LAST),
            _ => (at.chunk + 1, CHUNK_ENTRIES_MAX / 2),
        };
        let rest = match self.list.get_mut(at.chunk) {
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
        let chunk = &mut self.list[at.chunk];
        let entry = chunk.remove(at.index);
        self.len -= 1;
        if chunk.capacity() > KEPT_CAPACITY_MAX || self.list.len() > 1 {
            self.tidy(at.chunk);
        }
        entry
    }

    /// Frees memory after a chunk has lost entries: drops it if it is empty, or joins it with a
    /// neighbour if both are small. The only chunk of a map is made smaller instead.
    #[inline(never)]
    fn tidy(&mut self, chunk: usize) {
        let len = self.list[chunk].len();
        if self.list.len() == 1 {
            if len < self.list[0].capacity() / 4 {
                self.list[0].shrink_to(KEPT_CAPACITY_MAX.max(2 * len));
            }
            return;
        }
        let fits = |other: &Vec<(K, V)>| len + other.len() <= JOINED_ENTRIES_MAX;
        let removed = if len == 0 || chunk > 0 && fits(&self.list[chunk - 1]) {
            chunk
        } else if self.list.get(chunk + 1).is_some_and(fits) {
            chunk + 1
        } else {
            return;
        };
        let mut entries = self.edit_chunks(|chunks| chunks.remove(removed));
        if len > 0 {
            self.list[removed - 1].append(&mut entries);
        }
    }
}

impl<K: Ord, V> Chunks<K, V> {
    /// Returns the place of `key`, or as an error the place where it would be inserted.
    pub(crate) fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Place, Place>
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
        let chunk = self.list[1..].partition_point(|it| it[0].0.borrow() <= key);
        match self.list[chunk].binary_search_by(|it| it.0.borrow().cmp(key)) {
            Ok(index) => Ok(Place { chunk, index }),
            Err(index) => Err(Place { chunk, index }),
        }
    }

    /// Returns the gaps before and after the entries within these bounds.
    #[inline(never)]
    pub(crate) fn span<Q: Ord + ?Sized>(&self, start: Bound<&Q>, end: Bound<&Q>) -> (Place, Place)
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

    /// Moves the entries from `key` on to a new list.
    #[inline(never)]
    pub(crate) fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        if self.len == 0 {
            return Self::new();
        }
        let at = self.find(key).unwrap_or_else(|gap| gap);
        let mut chunks = self.edit_chunks(|chunks| chunks.split_off(at.chunk + 1));
        chunks.insert(0, self.list[at.chunk].split_off(at.index));
        let len = chunks.iter().map(Vec::len).sum();
        let mut rest = Chunks {
            list: chunks.into_boxed_slice(),
            len,
        };
        self.len -= len;
        self.tidy(at.chunk);
        rest.tidy(0);
        rest
    }
}
