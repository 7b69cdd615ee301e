//! Access to one entry of a map after a single lookup.

use crate::chunks::{Chunks, Place};

/// The result of [`OrderedMap::entry`](crate::OrderedMap::entry).
#[derive(Debug)]
pub enum Entry<'a, K, V> {
    /// The map lacks the key.
    Vacant(VacantEntry<'a, K, V>),
    /// The map has the key.
    Occupied(OccupiedEntry<'a, K, V>),
}

impl<'a, K, V> Entry<'a, K, V> {
    /// Returns the value, after inserting `value` if the map lacks the key.
    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with_key(|_| value)
    }

    /// Returns the value, after inserting the result of `make` if the map lacks the key.
    pub fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        self.or_insert_with_key(|_| make())
    }

    /// Like [`Entry::or_insert_with`], and passes the key to `make`.
    pub fn or_insert_with_key(self, make: impl FnOnce(&K) -> V) -> &'a mut V {
        match self {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let value = make(&entry.key);
                entry.insert(value)
            }
        }
    }

    /// Returns the value, after inserting the default if the map lacks the key.
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

/// A key that a map lacks, with the place where it belongs.
#[derive(Debug)]
pub struct VacantEntry<'a, K, V> {
    chunks: &'a mut Chunks<K, V>,
    at: Place,
    key: K,
}

impl<'a, K, V> VacantEntry<'a, K, V> {
    pub(crate) fn new(chunks: &'a mut Chunks<K, V>, at: Place, key: K) -> Self {
        VacantEntry { chunks, at, key }
    }

    /// Inserts the key with `value`.
    pub fn insert(self, value: V) -> &'a mut V {
        self.chunks.insert_at(self.at, (self.key, value))
    }
}

/// An entry that a map has.
#[derive(Debug)]
pub struct OccupiedEntry<'a, K, V> {
    chunks: &'a mut Chunks<K, V>,
    at: Place,
}

impl<'a, K, V> OccupiedEntry<'a, K, V> {
    pub(crate) fn new(chunks: &'a mut Chunks<K, V>, at: Place) -> Self {
        OccupiedEntry { chunks, at }
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &K {
        &self.chunks.list[self.at.chunk][self.at.index].0
    }

    /// Returns the value.
    #[must_use]
    pub fn get(&self) -> &V {
        &self.chunks.list[self.at.chunk][self.at.index].1
    }

    /// Returns the value, to be changed.
    pub fn get_mut(&mut self) -> &mut V {
        &mut self.chunks.list[self.at.chunk][self.at.index].1
    }

    /// Like [`OccupiedEntry::get_mut`], for as long as the map is borrowed.
    #[must_use]
    pub fn into_mut(self) -> &'a mut V {
        &mut self.chunks.list[self.at.chunk][self.at.index].1
    }

    /// Removes the entry, and returns its value.
    pub fn remove(self) -> V {
        self.remove_entry().1
    }

    /// Removes the entry, and returns its key and value.
    pub fn remove_entry(self) -> (K, V) {
        self.chunks.remove_at(self.at)
    }
}
