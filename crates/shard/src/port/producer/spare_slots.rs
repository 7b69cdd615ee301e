//! Passes the small buffers that the rings of a shard's producers leave behind on to other rings.
//!
//! A ring grows slowly, so that a burst leaves little memory with an idle producer. A stream to thousands of topics is
//! a burst for each of them, again and again. Without this, each of its messages would allocate a slot and a body on
//! one thread, to be freed on another.

use pelton_rings::{Depot, SlotBuffer};

use super::publish::Publish;
use super::slot_memory::SLOT_BYTES;
use crate::port::memory::{Budget, BufferPool, Pooled};

/// A ring that needs a larger buffer is busy enough to keep it.
const SLOTS_MAX: usize = 64;

impl Pooled for SlotBuffer<Publish> {
    fn bytes(&self) -> usize {
        self.slots() * SLOT_BYTES as usize
    }

    fn wipe(&mut self) {
        self.for_each(Publish::wipe);
    }
}

#[derive(Debug)]
pub(crate) struct SpareSlots {
    pool: BufferPool<SlotBuffer<Publish>>,
    bytes_max: u64,
}

impl SpareSlots {
    pub(crate) fn new(budget: &Budget) -> SpareSlots {
        let bytes_max = budget.spare_slot_bytes;
        SpareSlots {
            pool: BufferPool::new(bytes_max),
            bytes_max,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.pool.bytes()
    }

    pub(crate) fn clear(&self) {
        self.pool.trim(0);
    }
}

impl Depot<SlotBuffer<Publish>> for SpareSlots {
    fn take(&self, len: usize) -> Option<SlotBuffer<Publish>> {
        // Buffers of sizes that no ring wants any more must leave room for the others.
        (self.pool).try_take(len * SLOT_BYTES as usize, self.bytes_max / 2)
    }

    fn put(&self, buffer: SlotBuffer<Publish>) {
        if buffer.slots() <= SLOTS_MAX {
            self.pool.put(buffer);
        }
    }
}
