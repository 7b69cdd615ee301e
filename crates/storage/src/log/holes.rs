//! Plans the removal of entries from the middle of a memory topic.

use std::ops::Range;

use crate::entry::TopicSlot;
use crate::log::Log;

impl Log {
    /// Returns the ordinals from `ordinal` or the next live one to the end of their buffer, unless that
    /// is the open one.
    #[must_use]
    pub fn buffer_from(&self, slot: TopicSlot, ordinal: u64) -> Option<Range<u64>> {
        let topic = self.topics.get(slot)?;
        topic.buffers().run_from(ordinal.max(topic.first()))
    }

    /// Returns the entries to [remove](Log::remove) from the buffer whose live entries start at
    /// `ordinal`, so that only `kept` stay. Returns none unless that frees half of its memory.
    ///
    /// Every read lease must be beyond the end of the buffer.
    #[must_use]
    pub fn plan_holes(
        &self,
        slot: TopicSlot,
        ordinal: u64,
        kept: &[Range<u64>],
    ) -> Vec<Range<u64>> {
        debug_assert!(!self.topics.durability(slot).is_stored());
        let topic = self.topics.get(slot);
        topic.map_or_else(Vec::new, |it| it.buffers().plan_holes(ordinal, kept))
    }

    /// Returns the ordinal from which a topic of any durability has no holes.
    #[must_use]
    pub fn holes_end(&self, slot: TopicSlot) -> u64 {
        let in_memory = self.topics.get(slot).map(|it| it.buffers().holes_end());
        self.unpacked_start(slot).max(in_memory.unwrap_or(0))
    }

    /// Returns the holes of a memory topic from `ordinal` on. It takes time for each buffer among them.
    pub(super) fn memory_holes(
        &self,
        slot: TopicSlot,
        ordinal: u64,
    ) -> impl Iterator<Item = Range<u64>> {
        let topic = self.topics.get(slot).into_iter();
        topic.flat_map(move |it| it.buffers().holes(ordinal.max(it.first())))
    }
}
