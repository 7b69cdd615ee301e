//! Slot numbers of producers and consumers.
//!
//! Slots are unique across the engine, so a port keeps its slot, and its id stays valid, when its
//! topic moves. That rules out a per-shard `Slab`, which cannot insert at a given key.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::port::PORTS_MAX;

/// Slots reserved at a time: one word of ready bits.
const WORD: u32 = 64;

/// The source of unused slots. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotAllocator(Arc<AtomicU32>);

/// One shard's ports by slot. Each slot is occupied or free in at most one table of the engine.
#[derive(Debug)]
pub(super) struct SlotTable<T> {
    ports: Vec<Option<T>>,
    free: Vec<u32>,
    allocator: SlotAllocator,
}

impl<T> SlotTable<T> {
    pub(super) fn new(allocator: SlotAllocator) -> SlotTable<T> {
        SlotTable {
            ports: Vec::new(),
            free: Vec::new(),
            allocator,
        }
    }

    /// Reserves a slot, or returns `None` once the engine has used [`PORTS_MAX`].
    pub(super) fn allocate(&mut self) -> Option<u32> {
        if self.free.is_empty() {
            let next = |first: u32| (first < PORTS_MAX as u32).then_some(first + WORD);
            let order = Ordering::Relaxed;
            let first = self.allocator.0.try_update(order, order, next).ok()?;
            self.free.extend((first..first + WORD).rev());
        }
        self.free.pop()
    }

    /// Occupies a slot that was allocated here or released by another table.
    pub(super) fn insert(&mut self, slot: u32, port: T) {
        let index = slot as usize;
        if self.ports.len() <= index {
            self.ports.resize_with(index + 1, || None);
        }
        self.ports[index] = Some(port);
    }

    /// Removes a port and frees its slot for reuse by this table.
    pub(super) fn remove(&mut self, slot: u32) -> Option<T> {
        self.release(slot).inspect(|_| self.free.push(slot))
    }

    /// Removes a port that takes its slot to another table.
    pub(super) fn release(&mut self, slot: u32) -> Option<T> {
        self.ports.get_mut(slot as usize)?.take()
    }

    #[inline]
    pub(super) fn get(&self, slot: u32) -> Option<&T> {
        self.ports.get(slot as usize)?.as_ref()
    }

    #[inline]
    pub(super) fn get_mut(&mut self, slot: u32) -> Option<&mut T> {
        self.ports.get_mut(slot as usize)?.as_mut()
    }

    /// Returns one past the highest slot ever occupied.
    pub(super) fn bound(&self) -> usize {
        self.ports.len()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.ports.iter().flatten()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut T)> {
        (0..)
            .zip(&mut self.ports)
            .filter_map(|(slot, port)| Some((slot, port.as_mut()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_unique_across_shards_and_bounded() {
        let allocator = SlotAllocator::default();
        let mut shards = [(); 3].map(|()| SlotTable::new(allocator.clone()));
        assert_eq!(
            (shards[0].allocate(), shards[1].allocate()),
            (Some(0), Some(64))
        );
        let mut taken = vec![0, 64];
        while let Some(slot) = shards[taken.len() % 3].allocate() {
            taken.push(slot);
        }
        taken.sort_unstable();
        assert!(taken.windows(2).all(|pair| pair[0] < pair[1]));
        assert!(taken.len() > PORTS_MAX - 3 * WORD as usize && taken.len() <= PORTS_MAX);
        shards[2].insert(5, ());
        shards[2].remove(5);
        assert_eq!(shards[2].allocate(), Some(5));
    }
}
