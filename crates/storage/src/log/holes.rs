//! Removes entries from the middle of a memory topic, and frees their memory.

use std::ops::Range;

use crate::entry::TopicSlot;
use crate::log::Log;
use crate::topic::{Condensation, Kept};

impl Log {
    /// Returns the ordinals from `ordinal` or the next live one to the end of their buffer, unless that
    /// is the open one.
    pub(super) fn buffer_from(&self, slot: TopicSlot, ordinal: u64) -> Option<Range<u64>> {
        let topic = self.topics.get(slot)?;
        topic.buffers().run_from(ordinal.max(topic.first()))
    }

    /// Returns the live entries of the buffer that holds `ordinal` or the next live entry, unless that is
    /// the open one. There are several runs only if it is condensed.
    #[must_use]
    pub fn runs_of_buffer(&self, slot: TopicSlot, ordinal: u64) -> Vec<Range<u64>> {
        let topic = self.topics.get(slot);
        topic.map_or_else(Vec::new, |it| {
            it.buffers().runs_of_buffer(ordinal.max(it.first()))
        })
    }

    /// Adds the buffer with these [`runs`](Log::runs_of_buffer) to `plan`, if keeping only the entries in
    /// `kept` frees at least its memory divided by `gain_divisor`. Buffers must be added in their order.
    ///
    /// Every read lease must be beyond the end of the buffer.
    pub fn plan_condensing(
        &self,
        slot: TopicSlot,
        runs: &[Range<u64>],
        kept: Kept,
        gain_divisor: u64,
        plan: &mut Condensation,
    ) {
        debug_assert!(!self.topics.durability(slot).is_stored());
        if let Some(topic) = self.topics.get(slot) {
            (topic.buffers()).plan_condensing(
                runs,
                kept,
                (gain_divisor, self.topics.cache()),
                plan,
            );
        }
    }

    /// Replaces the planned buffers of a memory topic by copies of the entries that stay.
    pub fn condense(&mut self, slot: TopicSlot, plan: &Condensation) {
        let (topic, cache) = self.topics.with_cache(slot);
        topic.condense(plan, cache);
        cache.refund_recycled(&mut self.events);
    }

    /// Returns the highest ordinal of a batch that was [thinned](crate::Thinned).
    #[must_use]
    pub fn last_thinned(&self, slot: TopicSlot) -> Option<u64> {
        self.topics.get(slot)?.buffers().last_thinned()
    }

    /// Freezes a topic's open buffer, so that it can be condensed and the next entry needs room of its own.
    pub fn end_buffer(&mut self, slot: TopicSlot) {
        if let Some(last) = self.end(slot).checked_sub(1) {
            self.topics.share(slot, last, 0);
        }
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
