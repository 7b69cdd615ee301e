//! The open producers or consumers of a connection.
//!
//! A client can have thousands on one connection, so a turn polls only those that may have work.

use std::collections::BTreeMap;
use std::task::Waker;

use pelton_shard::Sleepers;
use slab::Slab;

/// A map whose values sleep while they are idle. Mutable access wakes a value, as does its waker.
pub(super) struct Endpoints<K, V> {
    indexes: BTreeMap<K, usize>,
    slots: Slab<(K, V)>,
    /// One past the highest index that has been used.
    end: usize,
    sleepers: Sleepers,
}

impl<K: Copy + Ord, V> Endpoints<K, V> {
    pub(super) fn new() -> Self {
        Endpoints {
            indexes: BTreeMap::new(),
            slots: Slab::new(),
            end: 0,
            sleepers: Sleepers::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The key must not be in use.
    pub(super) fn insert(&mut self, key: K, value: V) {
        let index = self.slots.insert((key, value));
        let replaced = self.indexes.insert(key, index);
        debug_assert!(replaced.is_none());
        self.end = self.end.max(index + 1);
        self.sleepers.wake(index);
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        Some(self.slots.remove(self.indexes.remove(key)?).1)
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = (K, V)> {
        self.indexes.clear();
        self.slots.drain()
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        Some(&self.slots[*self.indexes.get(key)?].1)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let index = *self.indexes.get(key)?;
        self.sleepers.wake(index);
        Some(&mut self.slots[index].1)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.slots.iter().map(|(_, (key, value))| (*key, value))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        self.sleepers.wake_all();
        self.slots.iter_mut().map(|(_, (key, value))| (*key, value))
    }

    /// Calls `poll` on the values that are awake. It returns `true` to stay awake, and must otherwise
    /// have registered its waker, which wakes `task`.
    #[inline]
    pub(super) fn poll(&mut self, task: &Waker, mut poll: impl FnMut(K, &mut V, &Waker) -> bool) {
        self.sleepers.register(task);
        let mut index = self.sleepers.next_awake(0);
        while index < self.end {
            let waker = self.sleepers.sleep(index, task);
            if self
                .slots
                .get_mut(index)
                .is_some_and(|(key, value)| poll(*key, value, waker))
            {
                self.sleepers.wake(index);
            }
            index = self.sleepers.next_awake(index + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_values_are_skipped_until_they_are_woken_or_changed() {
        let mut all = Endpoints::new();
        (0..200).for_each(|key| all.insert(key, None));
        let polled = |all: &mut Endpoints<u32, Option<Waker>>| {
            let mut keys = Vec::new();
            all.poll(Waker::noop(), |key, value, waker| {
                *value = Some(waker.clone());
                keys.extend(Some(key).filter(|&key| key >= 8));
                key == 63
            });
            keys
        };
        assert_eq!(polled(&mut all).len(), 192);
        all.remove(&199);
        assert_eq!(polled(&mut all), [63]);
        all.get(&64).unwrap().as_ref().unwrap().wake_by_ref();
        all.get_mut(&192);
        all.insert(500, None);
        assert_eq!(polled(&mut all), [63, 64, 192, 500]);
        assert_eq!(polled(&mut all), [63]);
        assert_eq!(all.iter_mut().count(), 200);
        assert_eq!(polled(&mut all).len(), 192);
    }
}
