//! A hash map for the keys of a view.
//!
//! It grows by one bucket at a time (linear hashing), so it never pauses to rehash. The hash has no secret,
//! because a run must be repeatable. So a producer can choose keys that collide, and those that find their
//! bucket full go to an ordered map.

use std::hash::{DefaultHasher, Hasher};

use pelton_ordered::OrderedMap;

const BUCKET_ENTRIES_MAX: usize = 8;
/// The entries lie in blocks of this many, so that growth moves none.
const BLOCK_ENTRIES: usize = 256;
/// The longest key that needs no allocation.
const SHORT_BYTES_MAX: usize = 22;

/// Ends the list of a bucket.
const END: u32 = u32::MAX;
/// The `next` of an entry that is in no bucket.
const CROWDED_OUT: u32 = u32::MAX - 1;

#[derive(Debug)]
enum Key {
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Box<[u8]>),
}

impl Key {
    fn new(bytes: &[u8]) -> Key {
        let mut short = [0; SHORT_BYTES_MAX];
        let Some(used) = short.get_mut(..bytes.len()) else {
            return Key::Long(bytes.into());
        };
        used.copy_from_slice(bytes);
        Key::Short(bytes.len() as u8, short)
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Key::Short(len, bytes) => &bytes[..usize::from(*len)],
            Key::Long(bytes) => bytes,
        }
    }
}

#[derive(Debug)]
struct Entry<V> {
    hash: u32,
    /// The index of the next entry of its bucket.
    next: u32,
    key: Key,
    value: V,
}

/// The entries have the indexes below [`KeyMap::len`], in no particular order.
#[derive(Debug)]
pub(super) struct KeyMap<V> {
    /// None is empty.
    blocks: Vec<Vec<Entry<V>>>,
    /// The index of the first entry of each bucket. There are at least as many buckets as entries.
    buckets: Vec<u32>,
    crowded_out: OrderedMap<Box<[u8]>, u32>,
    hash_of: fn(&[u8]) -> u32,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        KeyMap {
            blocks: Vec::new(),
            buckets: Vec::new(),
            crowded_out: OrderedMap::new(),
            hash_of: |key| {
                let mut hasher = DefaultHasher::new();
                hasher.write(key);
                hasher.finish() as u32
            },
        }
    }
}

impl<V: Copy> KeyMap<V> {
    pub(super) fn len(&self) -> usize {
        (self.blocks.last()).map_or(0, |it| (self.blocks.len() - 1) * BLOCK_ENTRIES + it.len())
    }

    /// Returns its memory, without the allocations of long keys.
    pub(super) fn memory_bytes(&self) -> usize {
        self.len() * size_of::<Entry<V>>() + self.buckets.capacity() * size_of::<u32>()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<V> {
        let index = self.find(key, (self.hash_of)(key))?;
        Some(self.entry(index).value)
    }

    /// Returns the value that the key had.
    pub(super) fn insert(&mut self, key: &[u8], value: V) -> Option<V> {
        let hash = (self.hash_of)(key);
        if let Some(index) = self.find(key, hash) {
            return Some(std::mem::replace(&mut self.entry_mut(index).value, value));
        }
        let index = self.len();
        assert!(index < CROWDED_OUT as usize, "no memory holds so many keys");
        if index == self.buckets.len() {
            self.add_bucket();
        }
        let bucket = self.bucket_of(hash);
        let next = if self.indexes_in(bucket).count() < BUCKET_ENTRIES_MAX {
            std::mem::replace(&mut self.buckets[bucket], index as u32)
        } else {
            self.crowded_out.insert(key.into(), index as u32);
            CROWDED_OUT
        };
        if index.is_multiple_of(BLOCK_ENTRIES) {
            self.blocks.push(Vec::new());
        }
        let key = Key::new(key);
        self.blocks[index / BLOCK_ENTRIES].push(Entry {
            hash,
            next,
            key,
            value,
        });
        None
    }

    pub(super) fn value_at(&self, index: usize) -> V {
        self.entry(index as u32).value
    }

    /// Removes an entry, whose index the last one takes.
    pub(super) fn swap_remove(&mut self, index: usize) {
        let (index, last) = (index as u32, self.len() as u32 - 1);
        self.relink(index, self.entry(index).next);
        if index < last {
            self.relink(last, index);
        }
        let moved = self.blocks.last_mut().and_then(Vec::pop);
        self.blocks.pop_if(|it| it.is_empty());
        if let Some(moved) = moved.filter(|_| index < last) {
            *self.entry_mut(index) = moved;
        }
        if last == 0 {
            self.buckets = Vec::new();
        }
    }

    /// Makes whatever leads to the entry at `index` lead `to` another, or to nothing.
    fn relink(&mut self, index: u32, to: u32) {
        let entry = &self.blocks[index as usize / BLOCK_ENTRIES][index as usize % BLOCK_ENTRIES];
        if entry.next == CROWDED_OUT {
            match to {
                CROWDED_OUT => self.crowded_out.remove(entry.key.bytes()),
                _ => self.crowded_out.insert(entry.key.bytes().into(), to),
            };
            return;
        }
        let bucket = self.bucket_of(entry.hash);
        let before = self.indexes_in(bucket).take_while(|&it| it != index).last();
        match before {
            Some(before) => self.entry_mut(before).next = to,
            None => self.buckets[bucket] = to,
        }
    }

    fn find(&self, key: &[u8], hash: u32) -> Option<u32> {
        if self.buckets.is_empty() {
            return None;
        }
        let has_key = |&index: &u32| {
            let entry = self.entry(index);
            entry.hash == hash && entry.key.bytes() == key
        };
        let found = self.indexes_in(self.bucket_of(hash)).find(has_key);
        found.or_else(|| self.crowded_out.get(key).copied())
    }

    /// A bucket that has not been split yet also has the hashes of its future twin.
    fn bucket_of(&self, hash: u32) -> usize {
        let mask = self.buckets.len().next_power_of_two() - 1;
        match hash as usize & mask {
            bucket if bucket < self.buckets.len() => bucket,
            twin => twin & (mask >> 1),
        }
    }

    /// Splits the next bucket in turn.
    fn add_bucket(&mut self) {
        let new = self.buckets.len();
        self.buckets.push(END);
        let old = new - new.checked_ilog2().map_or(0, |it| 1 << it);
        let mut index = std::mem::replace(&mut self.buckets[old], END);
        while index != END {
            let bucket = self.bucket_of(self.entry(index).hash);
            let next = std::mem::replace(&mut self.buckets[bucket], index);
            index = std::mem::replace(&mut self.entry_mut(index).next, next);
        }
    }

    fn indexes_in(&self, bucket: usize) -> impl Iterator<Item = u32> {
        let listed = |index| (index != END).then_some(index);
        std::iter::successors(listed(self.buckets[bucket]), move |&it| {
            listed(self.entry(it).next)
        })
    }

    fn entry(&self, index: u32) -> &Entry<V> {
        &self.blocks[index as usize / BLOCK_ENTRIES][index as usize % BLOCK_ENTRIES]
    }

    fn entry_mut(&mut self, index: u32) -> &mut Entry<V> {
        &mut self.blocks[index as usize / BLOCK_ENTRIES][index as usize % BLOCK_ENTRIES]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Returns a key of 2 to 40 bytes.
    fn key(number: u16) -> Vec<u8> {
        number.to_le_bytes().repeat(1 + usize::from(number % 20))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn it_behaves_like_a_btree_map_however_keys_collide(
            do_collide: bool,
            steps in prop::collection::vec((0..3_u8, 0..900_u16), 1..1_500),
        ) {
            let (mut map, mut model) = (KeyMap::default(), BTreeMap::new());
            if do_collide {
                map.hash_of = |key| u32::from(key[0] % 7) << 3;
            }
            for (step, (kind, number)) in steps.into_iter().enumerate() {
                if kind > 0 {
                    let value = (number, step);
                    assert_eq!(map.insert(&key(number), value), model.insert(number, value));
                } else if let Some(index) = usize::from(number).checked_rem(map.len()) {
                    let value = map.value_at(index);
                    assert_eq!(model.remove(&value.0), Some(value));
                    map.swap_remove(index);
                }
                assert_eq!(map.len(), model.len());
            }
            assert!((0..900).all(|it| map.get(&key(it)) == model.get(&it).copied()));
            let lengths = (0..map.buckets.len()).map(|it| map.indexes_in(it).count());
            assert!(lengths.max() <= Some(BUCKET_ENTRIES_MAX));
        }
    }

    #[test]
    fn a_search_looks_at_fewer_than_two_entries_on_average() {
        let mut map = KeyMap::default();
        (0..20_000).for_each(|it| _ = map.insert(&key(it), ()));
        let lengths = (0..map.buckets.len()).map(|it| map.indexes_in(it).count());
        let looks: usize = lengths.map(|it| it * (it + 1) / 2).sum();
        assert!(
            looks < 2 * map.len() && map.crowded_out.len() < 20,
            "{looks}"
        );
    }
}
