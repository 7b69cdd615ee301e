//! Typed indices, and a map for indices that are assigned elsewhere.

use std::marker::PhantomData;
use std::ops::{Index, IndexMut, Range};

use pelton_ordered::OrderedMap;
use pelton_storage::TopicSlot;

use crate::api::{ProducerId, TopicId};

/// Identifies a subscription for as long as it is on this shard.
///
/// Timers, queues and requests in flight can outlive it, and its place in the slab is reused. The
/// generation makes such an id resolve to nothing, and not to the next subscription in that place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SubId {
    pub(crate) index: u32,
    pub(crate) generation: u32,
}

/// The slab key of a rate limit that may span shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LimitId(pub(crate) usize);

impl LimitId {
    pub(crate) const ENGINE: Self = Self(0);
}

/// An id that is small enough to index a vector.
pub(crate) trait DenseId: Copy {
    fn index(self) -> usize;
}

impl DenseId for SubId {
    #[inline]
    fn index(self) -> usize {
        self.index as usize
    }
}

impl DenseId for TopicId {
    #[inline]
    fn index(self) -> usize {
        self.0 as usize
    }
}

impl DenseId for TopicSlot {
    #[inline]
    fn index(self) -> usize {
        self.0 as usize
    }
}

/// The port slot of a consumer, assigned by the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Port(pub(crate) u32);

impl DenseId for Port {
    #[inline]
    fn index(self) -> usize {
        self.0 as usize
    }
}

/// Indexes by port slot alone. The caller compares the serial.
impl DenseId for ProducerId {
    #[inline]
    fn index(self) -> usize {
        self.slot as usize
    }
}

/// A map from dense ids to values. Unlike a slab, it lets the caller choose the keys.
#[derive(Debug)]
pub(crate) struct IdMap<K, V> {
    values: Vec<Option<V>>,
    key: PhantomData<K>,
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self {
            values: Vec::new(),
            key: PhantomData,
        }
    }
}

impl<K: DenseId, V> IdMap<K, V> {
    #[inline(always)]
    pub(crate) fn get(&self, id: K) -> Option<&V> {
        self.values.get(id.index())?.as_ref()
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, id: K) -> Option<&mut V> {
        self.values.get_mut(id.index())?.as_mut()
    }

    /// Returns the slot of `id`, growing the map if necessary.
    pub(crate) fn entry(&mut self, id: K) -> &mut Option<V> {
        if self.values.len() <= id.index() {
            self.values.resize_with(id.index() + 1, || None);
        }
        &mut self.values[id.index()]
    }

    pub(crate) fn insert(&mut self, id: K, value: V) -> &mut V {
        self.entry(id).insert(value)
    }

    pub(crate) fn remove(&mut self, id: K) -> Option<V> {
        self.values.get_mut(id.index())?.take()
    }

    /// Returns one past the highest index ever used.
    pub(crate) fn end(&self) -> usize {
        self.values.len()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.values.iter().flatten()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.values.iter_mut().flatten()
    }
}

impl<K: DenseId, V> Index<K> for IdMap<K, V> {
    type Output = V;
    #[inline(always)]
    fn index(&self, id: K) -> &V {
        self.get(id).expect("stale id")
    }
}

impl<K: DenseId, V> IndexMut<K> for IdMap<K, V> {
    #[inline(always)]
    fn index_mut(&mut self, id: K) -> &mut V {
        self.get_mut(id).expect("stale id")
    }
}

/// Returns whether a map has any of these ordinals.
#[inline(never)]
pub(crate) fn has_key_in<T>(map: &OrderedMap<u64, T>, ordinals: &Range<u64>) -> bool {
    // Most runs are newer than every key, which is much cheaper to see than a search.
    let reaches = map
        .last_key_value()
        .is_some_and(|it| *it.0 >= ordinals.start);
    reaches && (map.range(ordinals.start..).next()).is_some_and(|it| *it.0 < ordinals.end)
}
