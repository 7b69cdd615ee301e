//! Collection, and the index pages of packs.
//!
//! The record of a packed entry is in memory only while its page is loaded. Without the page,
//! [`Log::messages`], [`Log::bytes`] and [`Log::hints`] return `None` unless the entry is
//! [pinned](Readers::pinned), and sums that start within the page are estimates.

use std::ops::Range;

use crate::collect::Readers;
use crate::collect::sweep::Removal;
use crate::entry::TopicSlot;
use crate::event::Fetch;
use crate::log::Log;
use crate::segment::margin::MarginLoan;

impl Log {
    /// Returns whether [`Log::maintain`] has work. [`Log::next_deadline`] covers it.
    #[inline(always)]
    #[must_use]
    pub fn is_maintenance_due(&self, now_ns: u64) -> bool {
        (self.store.as_ref()).is_some_and(|store| store.is_maintenance_due(now_ns))
    }

    /// Does a bounded amount of collection and eviction. The caller must pass a removal to
    /// [`Log::remove`] before anything changes a cursor.
    pub fn maintain(&mut self, now_ns: u64, readers: &impl Readers) -> Option<Removal> {
        (self.store.as_mut()?).maintain(now_ns, &mut self.topics, readers)
    }

    /// Lets appends grow the files into the disk's margin while the result lives. Returns `None` if they can already.
    #[must_use]
    pub fn lend_margin(&self) -> Option<MarginLoan> {
        self.store.as_ref()?.lend_margin()
    }

    /// Turns entries of a durable topic into holes.
    pub fn remove(&mut self, removal: &Removal) {
        if let (Some(topic), Some(store)) = (self.topics.get_mut(removal.slot), &mut self.store) {
            let (index, _) = topic.index_mut();
            index.remove(&removal.ordinals, store.segments_mut());
        }
    }

    /// Returns the ordinal from which the index has no holes and every record is in memory.
    #[inline(always)]
    #[must_use]
    pub fn unpacked_start(&self, slot: TopicSlot) -> u64 {
        self.topics
            .get(slot)
            .map_or(0, |it| it.index().tail().first())
    }

    /// Returns the ordinals of the page that has to be loaded for a live entry, if any.
    #[inline]
    #[must_use]
    pub fn unloaded(&self, slot: TopicSlot, ordinal: u64) -> Option<Range<u64>> {
        Some(self.topics.index(slot)?.unloaded(ordinal)?.ordinals())
    }

    /// Returns whether all that may open this log and its metadata are newer than version 0.7.0.
    #[must_use]
    pub fn writes_format_6(&self) -> bool {
        self.options.format_gate.allows(6)
    }

    /// Returns the ordinals of each page of a pack that is loaded.
    pub fn loaded_pages(&self, slot: TopicSlot) -> impl Iterator<Item = Range<u64>> {
        let extents = self
            .topics
            .index(slot)
            .into_iter()
            .flat_map(|it| it.loaded_from(0));
        extents.map(|it| it.ordinals())
    }

    /// Starts loading the page of an entry and, with `ahead`, some after it.
    /// [`crate::LogEvent::Fetched`] follows.
    pub fn load_page(&mut self, slot: TopicSlot, ordinal: u64, ahead: bool) -> Fetch {
        match &mut self.store {
            Some(store) => store.load_page(slot, ordinal, ahead, &mut self.topics),
            None => Fetch::NotNeeded,
        }
    }

    /// Returns whether an entry needs no page to be loaded. If it does, starts loading it.
    pub fn require_page(&mut self, slot: TopicSlot, ordinal: u64) -> bool {
        let is_missing = self.unloaded(slot, ordinal).is_some();
        if is_missing {
            self.load_page(slot, ordinal, true);
        }
        !is_missing
    }

    /// Returns whether the count of messages from `ordinal` on is exact.
    #[must_use]
    pub fn is_exact_from(&self, slot: TopicSlot, ordinal: u64) -> bool {
        let next = self
            .topics
            .index(slot)
            .and_then(|it| it.extent_from(ordinal));
        next.is_none_or(|it| it.is_countable() || ordinal <= it.first())
    }

    /// Returns the number of live entries.
    #[must_use]
    pub fn entries(&self, slot: TopicSlot) -> u64 {
        let holes = self
            .topics
            .index(slot)
            .map_or(0, |it| it.count_holes(self.first(slot)));
        let in_memory = self.memory_holes(slot, 0).map(|it| it.end - it.start);
        self.end(slot) - self.first(slot) - holes - in_memory.sum::<u64>()
    }

    /// Returns the last live entry before `ordinal`, which must not be beyond the end.
    #[must_use]
    pub fn live_before(&self, slot: TopicSlot, ordinal: u64) -> Option<u64> {
        match ordinal > self.holes_end(slot).max(self.first(slot)) {
            true => Some(ordinal - 1),
            false if self.topics.durability(slot).is_stored() => {
                self.topics.index(slot)?.last_before(ordinal)
            }
            false => (self.topics.get(slot)?.buffers().last_before(ordinal))
                .filter(|&it| it >= self.first(slot)),
        }
    }

    /// Returns the first ordinal from `ordinal` on that is not a hole, and the end of the entries
    /// that follow it on the same page without a hole.
    #[must_use]
    pub fn live_from(&self, slot: TopicSlot, ordinal: u64) -> Range<u64> {
        match self
            .topics
            .index(slot)
            .filter(|it| ordinal < it.tail().first())
        {
            Some(index) => index.run_from(ordinal),
            None if ordinal < self.holes_end(slot) => {
                (self.buffer_from(slot, ordinal)).unwrap_or(self.first(slot)..self.end(slot))
            }
            None => ordinal..self.end(slot).max(ordinal),
        }
    }

    /// Returns the holes from `ordinal` on, in order.
    pub fn holes(&self, slot: TopicSlot, ordinal: u64) -> impl Iterator<Item = Range<u64>> {
        let index = self
            .topics
            .index(slot)
            .filter(|it| it.count_holes(self.first(slot)) > 0);
        let packed = index.into_iter().flat_map(move |it| it.holes(ordinal));
        packed.chain(self.memory_holes(slot, ordinal))
    }

    /// Returns the extents that have entries with a delivery time or deadline, each as its ordinals
    /// and its earliest deadline or `u64::MAX`.
    pub fn timed_extents(&self, slot: TopicSlot) -> impl Iterator<Item = (Range<u64>, u64)> {
        let extents = self
            .topics
            .index(slot)
            .into_iter()
            .flat_map(|it| it.extents_from(0));
        let timed = extents.filter(|it| it.times().is_timed);
        timed.map(|it| (it.ordinals(), it.times().deadline_ms))
    }

    /// Advances `ordinal` over the extents whose producers published everything before `since_ms`.
    #[must_use]
    pub fn skip_produced_before(&self, slot: TopicSlot, ordinal: u64, since_ms: u64) -> u64 {
        let extents = self
            .topics
            .index(slot)
            .into_iter()
            .flat_map(|it| it.extents_from(ordinal));
        let older = extents.take_while(|it| it.times().produced_ms < since_ms);
        self.live_from(slot, older.last().map_or(ordinal, |it| it.end()))
            .start
    }
}
