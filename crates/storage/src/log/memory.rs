//! The memory that entries take, and the decisions that depend on it.

use crate::cache::Home;
use crate::cache::limits::{LARGE_BYTES, MemoryLimits, MemoryUse, StateBytes};
use crate::cache::shortage::Shortage;
use crate::entry::TopicSlot;
use crate::log::Log;
use crate::topic::reads::Place;

/// The free blocks with which a prepared log starts, if its budget allows.
const PREPARED_BLOCK_BYTES: u64 = 4 << 20;

/// Follow-ups share a buffer of this size, so that few of them cause a count of the backlog.
const FOLLOW_UP_BUFFER_BYTES: usize = 32 << 10;

impl Log {
    /// Applies the limits of a memory budget.
    pub fn set_memory_limits(&mut self, limits: &MemoryLimits) {
        let cache = self.topics.cache_mut();
        cache.set_limits(limits);
        if self.options.prepare {
            (cache.pool_mut()).prepare_blocks((limits.free_bytes / 4).min(PREPARED_BLOCK_BYTES));
        }
    }

    /// Returns [`crate::Options::tracking_bytes`] and [`crate::Options::id_bytes`].
    #[must_use]
    pub fn state_limits(&self) -> StateBytes {
        StateBytes {
            tracking: self.options.tracking_bytes,
            ids: self.options.id_bytes,
        }
    }

    /// Keeps the backlog and deliveries out of the memory that tracking and ids need. Returns how much each of
    /// those two may have now.
    pub fn set_state_needs(&mut self, needs: StateBytes) -> StateBytes {
        self.topics.cache_mut().set_state_needs(needs)
    }

    /// Recycles all buffers that deliveries have dropped. A turn checks only a few, so an idle log
    /// keeps counting the rest.
    pub fn reclaim_deliveries(&mut self) {
        let cache = self.topics.cache_mut();
        cache.pool_mut().recycle_oldest(usize::MAX);
        cache.refund_recycled(&mut self.events);
    }

    /// Evicts a durable topic's entries below `before` from the tail cache.
    #[inline]
    pub fn evict_below(&mut self, slot: TopicSlot, before: u64) {
        self.topics.evict_below(slot, before);
    }

    /// Frees the capacity that trimmed entries have left in a topic's lists.
    pub fn shrink(&mut self, slot: TopicSlot) {
        if let Some(topic) = self.topics.get_mut(slot) {
            topic.shrink();
        }
    }

    /// Returns the memory of entries by use.
    #[must_use]
    pub fn memory_use(&self) -> MemoryUse {
        let store = self.store.as_deref();
        MemoryUse {
            writes: store.map_or(0, |it| it.writer().waiting_bytes()),
            index: store.map_or(0, |it| it.stats().index_bytes + it.collector_bytes()),
            ..self.topics.cache().memory_use()
        }
    }

    /// Like [`Log::memory_use`], without the parts of free blocks that were never written, and with the
    /// buffers of commits. The backlog still includes [those of each topic](Log::untouched_bytes).
    #[must_use]
    pub fn resident_memory(&self) -> MemoryUse {
        let mut memory = self.memory_use();
        memory.free -= self.topics.cache().untouched_free_bytes();
        if let Some(store) = &self.store {
            memory.free += store.writer().buffer_bytes();
            memory.writes += store.writer().small_buffer_bytes();
        }
        memory
    }

    /// Returns the memory of a topic's state that [`Log::memory_use`] does not include.
    #[must_use]
    pub fn state_bytes(&self, slot: TopicSlot) -> usize {
        self.topics.get(slot).map_or(0, |it| it.fixed_bytes())
    }

    /// Returns the part of a topic's backlog that was never written.
    ///
    /// After a burst, a shared tail has large spare blocks that it may never use. They count in full
    /// against the limits, but take no physical memory yet.
    #[must_use]
    pub fn untouched_bytes(&self, slot: TopicSlot) -> u64 {
        (self.topics.get(slot)).map_or(0, |it| it.buffers().untouched_bytes())
    }

    /// Returns the bytes of the memory topics' backlog, and its limit.
    #[must_use]
    pub fn backlog_memory(&self) -> (u64, u64) {
        self.topics.cache().backlog_memory()
    }

    /// Returns the part of that backlog which waits for a first subscriber.
    #[must_use]
    pub fn unclaimed_bytes(&self) -> u64 {
        self.topics.cache().unclaimed_bytes()
    }

    /// Changes what one topic adds to that part from `old` bytes to `new`.
    pub fn replace_unclaimed(&mut self, old: u64, new: u64) {
        self.topics.cache_mut().replace_unclaimed(old, new);
    }

    /// Returns the limit of that backlog for decisions that drop or refuse entries. Unlike the one for waits, it
    /// does not fall while deliveries hold memory, and never below what the backlog has.
    #[must_use]
    pub fn backlog_max(&self) -> crate::BacklogLimit {
        self.topics.cache().backlog_max()
    }

    /// Returns the part of the backlog that a memory topic's entries from `ordinal` on keep in use.
    /// Each buffer with such an entry counts with its whole size.
    #[must_use]
    pub fn memory_bytes_from(&self, slot: TopicSlot, ordinal: u64) -> u64 {
        (self.topics.get(slot)).map_or(0, |it| it.backlog_charge_from(ordinal))
    }

    /// Makes room in a memory topic for an entry of `bytes`, regardless of the backlog's limit. Call it
    /// only after an append of that entry was refused for lack of memory.
    ///
    /// Follow-ups share that buffer. Once it is full or read, they take only the memory that they need.
    pub fn overdraw(&mut self, slot: TopicSlot, bytes: usize, is_follow_up: bool) {
        debug_assert!(!self.topics.durability(slot).is_stored());
        if is_follow_up {
            self.topics
                .overdraw(slot, bytes.max(FOLLOW_UP_BUFFER_BYTES));
            self.topics.with_cache(slot).0.buffers_mut().tighten_open();
        } else {
            self.topics.overdraw(slot, bytes);
        }
    }

    /// Returns the bytes that only deliveries hold, and their limit. Durable topics share one limit
    /// and memory topics another, and this is the one that applies to the topic.
    #[must_use]
    pub fn delivery_memory(&self, slot: TopicSlot) -> (u64, u64) {
        self.topics.cache().delivery_memory(self.home(slot))
    }

    pub(super) fn home(&self, slot: TopicSlot) -> Home {
        match self.topics.durability(slot).is_stored() {
            true => Home::Disk,
            false => Home::Memory,
        }
    }

    /// Returns whether [`Log::delivery_memory`] is above its limit for some topics.
    #[must_use]
    #[inline(always)]
    pub fn is_short_for_deliveries(&self) -> bool {
        let cache = self.topics.cache();
        cache.may_be_short_for_deliveries() && cache.is_short_for_deliveries()
    }

    /// Returns whether an entry may be delivered although
    /// [memory is short](Log::is_short_for_deliveries). A small one always may. No event follows a
    /// refusal, because consumers drop their buffers without telling the log.
    pub fn admit_delivery(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        may_use_headroom: bool,
    ) -> bool {
        let bytes = match self.topics.locate(slot, ordinal) {
            Place::Memory(buffer, _) => buffer.capacity(),
            _ => self.bytes(slot, ordinal).unwrap_or(0) as usize,
        };
        let (home, cache) = (self.home(slot), self.topics.cache_mut());
        bytes <= LARGE_BYTES || cache.admit_large_delivery(home, may_use_headroom)
    }

    /// Returns the rules that apply while memory is short.
    #[must_use]
    pub fn shortage(&self) -> Shortage<'_> {
        Shortage(self.topics.cache())
    }
}
