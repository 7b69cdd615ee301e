//! Gives topics their [reserves](crate::cache::reserve).

use crate::cache::Home;
use crate::cache::reserve::{RESERVE_STEP_BYTES, ReserveBlocks};
use crate::entry::TopicSlot;
use crate::log::Log;

/// The most that mapped tails can reserve together. Each block that is offered needs space in the log, of
/// which some has to be left for the other tails.
const MAPPED_BYTES_MAX: u64 = 2 << 20;

impl Log {
    /// Returns the size of a topic's reserve, or 0. A topic that has one cannot move to another log.
    #[must_use]
    pub fn reserve_bytes(&self, slot: TopicSlot) -> u64 {
        self.topics.cache().reserves().bytes_of(slot)
    }

    /// Returns the largest reserve that a topic can have now.
    #[must_use]
    pub fn reserve_bytes_max(&self, slot: TopicSlot) -> u64 {
        let cache = self.topics.cache();
        let room = match self.home(slot) {
            Home::Memory => cache.reserve_room(),
            Home::Disk => {
                MAPPED_BYTES_MAX.min(self.options.segment_bytes / 4)
                    - cache.reserves().total_bytes(Home::Disk)
            }
        };
        self.reserve_bytes(slot) + room / RESERVE_STEP_BYTES * RESERVE_STEP_BYTES
    }

    /// Adds `bytes` to the reserve of a topic whose tail is closed, within [`Log::reserve_bytes_max`]. For
    /// a memory topic, `blocks` must [fit](ReserveBlocks::fit) them.
    pub fn grow_reserve(&mut self, slot: TopicSlot, bytes: u64, blocks: ReserveBlocks) {
        let home = self.home(slot);
        (self.topics.cache_mut()).grow_reserve(slot, home, bytes, blocks);
        if home == Home::Memory {
            // With a ledger, the tail can open before the topic's first entry.
            self.topics.with_ledger(slot);
        }
    }

    /// Like [`Log::memory_bytes_of`], including the part of the topic's reserve that its entries occupy.
    #[must_use]
    pub fn occupied_bytes(&self, slot: TopicSlot) -> u64 {
        self.memory_bytes_of(slot) + self.topics.cache().reserves().used_bytes_of(slot)
    }
}
