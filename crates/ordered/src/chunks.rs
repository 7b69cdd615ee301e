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

/// The entries of this many chunks can be counted in a `u32`.
const CHUNKS_MAX: usize = u32::MAX as usize / CHUNK_ENTRIES_MAX;

#[derive(Clone, Debug)]
pub(crate) struct Chunks<K, V> {
    /// The chunks in use, and then the *spares*, which are empty. A chunk in use is empty only if it
    /// is the only one. The list has no further capacity and the counts are narrow, because most
    /// maps have at most one chunk, and every topic has many maps.
    pub(crate) list: Box<[Vec<(K, V)>]>,
    used: u32,
    pub(crate) len: u32,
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
            used: 0,
            len: 0,
        }
    }

    /// Returns the number of chunks in use.
    pub(crate) fn used(&self) -> usize {
        self.used as usize
    }

    /// Returns the last chunk in use.
    pub(crate) fn last(&self) -> Option<&Vec<(K, V)>> {
        self.list.get(self.used().wrapping_sub(1))
    }

    /// The closure is a trait object, so that this is compiled once for each type of map.
    #[inline(never)]
    pub(crate) fn retain_by(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        for chunk in &mut self.list {
            let before = chunk.len();
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len -= (before - chunk.len()) as u32;
        }
        // Joining changes only the places from `chunk` on, so the pass goes backwards.
        for chunk in (0..self.used()).rev() {
            self.tidy(chunk, false);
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
            chunk: self.used().saturating_sub(1),
            index: self.last().map_or(0, Vec::len),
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
        let used = self.used();
        assert!(used < CHUNKS_MAX, "a map has too many entries");
        let (chunk, kept) = match used {
            0 => (0, 0),
            // Most keys are counters. For an entry that follows all others, the chunk stays nearly
            // full, because splitting it in the middle would leave every chunk half empty.
            _ if at == self.end() => (at.chunk + 1, CHUNK_ENTRIES_MAX - MOVED_TO_LAST),
            _ => (at.chunk + 1, CHUNK_ENTRIES_MAX / 2),
        };
        self.edit_chunks(|chunks| {
            let spare = (chunks.len() > used).then(|| chunks.pop()).flatten();
            let mut rest = spare.unwrap_or_default();
            if let Some(full) = chunks.get_mut(at.chunk) {
                rest.extend(full.drain(kept..));
            }
            chunks.reserve_exact(1);
            chunks.insert(chunk, rest);
        });
        self.used += 1;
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
        if chunk.capacity() > KEPT_CAPACITY_MAX || self.used > 1 {
            self.tidy(at.chunk, false);
        }
        entry
    }

    /// Like [`Chunks::remove_at`], but a chunk that is no longer needed becomes a spare.
    pub(crate) fn remove_keeping_room(&mut self, at: Place) -> (K, V) {
        let entry = self.list[at.chunk].remove(at.index);
        self.len -= 1;
        if self.used > 1 {
            self.tidy(at.chunk, true);
        }
        entry
    }

    /// Frees the chunks without entries, if they are far more than `expected` entries need.
    pub(crate) fn shrink(&mut self, expected: usize) {
        let needed = if self.len == 0 { 0 } else { self.used() };
        if (self.list.len() - needed) * (CHUNK_ENTRIES_MAX / 4) > expected {
            self.edit_chunks(|chunks| chunks.truncate(needed));
            self.used = needed as u32;
        }
    }

    /// Frees memory after a chunk has lost entries: drops it if it is empty, or joins it with a
    /// neighbour if both are small. The only chunk of a map is made smaller instead.
    #[inline(never)]
    fn tidy(&mut self, chunk: usize, keeps_spare: bool) {
        let len = self.list[chunk].len();
        if self.used == 1 {
            if len < self.list[0].capacity() / 4 {
                self.list[0].shrink_to(KEPT_CAPACITY_MAX.max(2 * len));
            }
            return;
        }
        let fits = |other: &Vec<(K, V)>| len + other.len() <= JOINED_ENTRIES_MAX;
        let removed = if len == 0 || chunk > 0 && fits(&self.list[chunk - 1]) {
            chunk
        } else if chunk + 1 < self.used() && fits(&self.list[chunk + 1]) {
            chunk + 1
        } else {
            return;
        };
        self.used -= 1;
        self.edit_chunks(|chunks| {
            let mut entries = chunks.remove(removed);
            if len > 0 {
                chunks[removed - 1].append(&mut entries);
            }
            if keeps_spare {
                chunks.push(entries);
            }
        });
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
        let chunk = self.list[1..self.used()].partition_point(|it| it[0].0.borrow() <= key);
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
        let len = chunks.iter().map(Vec::len).sum::<usize>() as u32;
        let mut rest = Chunks {
            list: chunks.into_boxed_slice(),
            used: self.used - at.chunk as u32,
            len,
        };
        self.len -= len;
        self.used = at.chunk as u32 + 1;
        self.tidy(at.chunk, false);
        rest.tidy(0, false);
        rest
    }
}
