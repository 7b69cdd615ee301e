//! Access to the contents of entries, from memory or disk.

use std::sync::Arc;

use crate::cache::buffer::EntryBuf;
use crate::entry::TopicSlot;
use crate::event::Fetch;
use crate::log::Log;
use crate::op::SegmentId;
use crate::read::plan::{Demand, is_near};
use crate::topic::TopicState;
use crate::topic::reads::{Place, ReadFailure};

impl Log {
    /// Returns where an entry is. Freezes the open buffer if it holds the entry.
    pub fn locate(&mut self, slot: TopicSlot, ordinal: u64) -> Place<'_> {
        self.topics.locate(slot, ordinal)
    }

    /// Returns up to `max_entries` consecutive ready entries from `ordinal` on, as a buffer, the
    /// first slot in it and a count. Returns `None` if the entry is not ready or not in memory.
    #[inline(always)]
    pub fn run(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        max_entries: u32,
    ) -> Option<(Arc<EntryBuf>, u32, u32)> {
        let ready = self.ready_end(slot);
        if ordinal >= ready || max_entries == 0 {
            return None;
        }
        let buf = self.topics.share(slot, ordinal, max_entries)?;
        let count = (buf.end().min(ready) - ordinal).min(u64::from(max_entries)) as u32;
        Some((Arc::clone(buf.entries()), buf.slot_of(ordinal), count))
    }

    /// Starts reading entries from `ordinal` on: at least `want_entries`, and then up to
    /// `read_ahead_bytes` in all. [`crate::LogEvent::Fetched`] follows for each read. If the
    /// entry's index page is not loaded, only that is read.
    pub fn fetch(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        want_entries: u32,
        read_ahead_bytes: u64,
    ) -> Fetch {
        let demand = Demand {
            entries: want_entries,
            bytes: read_ahead_bytes,
        };
        match &mut self.store {
            Some(store) if self.topics.durability(slot).is_stored() => {
                store.fetch(slot, ordinal, demand, &mut self.topics)
            }
            _ => Fetch::NotNeeded,
        }
    }

    /// Keeps up to `bytes` from `ordinal` on in memory or being read. Unlike [`Log::fetch`], it
    /// continues after the entries that already are, and never waits for a buffer. Returns the end of
    /// those entries.
    pub fn read_ahead(&mut self, slot: TopicSlot, ordinal: u64, bytes: u64) -> u64 {
        match &mut self.store {
            Some(store) => store.read_ahead(slot, ordinal, bytes, &mut self.topics),
            None => ordinal,
        }
    }

    /// Handles [`crate::LogEvent::Room`]: returns how many of `waiting` refused reads can start. If that is
    /// not all, the event follows again.
    ///
    /// A read that somebody has waited for keeps its buffer for a few of these calls, or until one says with
    /// `is_idle` that all readers have run since their reads have ended.
    pub fn read_room(&mut self, waiting: usize, is_idle: bool) -> usize {
        match &mut self.store {
            Some(store) => store.read_room(waiting, is_idle, &mut self.topics),
            None => waiting,
        }
    }

    /// Returns whether two entries are so close on disk that one read is cheaper than two.
    #[must_use]
    pub fn can_merge_reads(&self, slot: TopicSlot, earlier: u64, later: u64) -> bool {
        let Some(index) = self.topics.get(slot).map(TopicState::index) else {
            return false;
        };
        let both = index.get(earlier).zip(index.get(later));
        both.is_some_and(|(from, to)| is_near(from.segment, index.stored_end(earlier, &from), &to))
    }

    /// Returns the bytes from the start of one entry to the end of another, if they are in the same file
    /// and their index pages are loaded.
    #[must_use]
    pub fn stored_span(&self, slot: TopicSlot, first: u64, last: u64) -> Option<u64> {
        let index = self.topics.get(slot)?.index();
        let (from, to) = (index.get(first)?, index.get(last)?);
        let span = index.stored_end(last, &to).checked_sub(from.offset.into());
        span.filter(|_| from.segment == to.segment)
    }

    /// Returns the topic, file and byte offset of the next entry that failed verification. Each
    /// entry is returned once.
    pub fn poll_damage(&mut self) -> Option<(TopicSlot, SegmentId, u32)> {
        self.store.as_mut()?.poll_damage()
    }

    /// Returns the file and byte offset of a written entry. If its index page is damaged or not
    /// loaded, returns those of the page, and true.
    #[must_use]
    pub fn stored_at(&self, slot: TopicSlot, ordinal: u64) -> Option<(SegmentId, u32, bool)> {
        let index = self.topics.get(slot)?.index();
        // No entry starts a file, so the stand-ins for those of a damaged page have offset 0.
        let (file, offset, is_page) = match index.get(ordinal).filter(|it| it.offset != 0) {
            Some(location) => (location.segment, location.offset, false),
            None => {
                let extent = index.extent_from(ordinal)?;
                (extent.file(), extent.region().offset, true)
            }
        };
        Some((self.store.as_ref()?.segments().id(file), offset, is_page))
    }

    /// Returns the bytes of read buffers in use and their limit. While the limit on bytes in flight
    /// is reached, returns those figures instead.
    #[must_use]
    pub fn read_memory(&self) -> (u64, u64) {
        let saturation = self.store.as_ref().and_then(|it| it.fetcher().saturation());
        saturation.unwrap_or_else(|| self.topics.cache().pool().read_memory())
    }

    /// Returns whether the topic has a read in flight.
    #[must_use]
    pub fn is_reading(&self, slot: TopicSlot) -> bool {
        self.reads(slot).0 > 0
    }

    /// Returns the topic's reads in flight, and the total number of entries requested from disk.
    #[must_use]
    pub fn reads(&self, slot: TopicSlot) -> (u32, u64) {
        let reads = self.topics.get(slot).map(TopicState::reads);
        reads.map_or((0, 0), |it| (it.in_flight() as u32, it.requested()))
    }

    /// Handles [`crate::LogEvent::ReadFailed`]. Returns when to call [`Log::retry_read`], in
    /// monotonic nanoseconds.
    pub fn plan_retry(&mut self, slot: TopicSlot, ordinal: u64, now_ns: u64) -> Option<u64> {
        let reads = self.topics.get_mut(slot)?.reads_mut();
        reads.plan_retry(slot, ordinal, now_ns)
    }

    /// Ends an entry's backoff, so that the next [`Log::fetch`] reads it again.
    pub fn retry_read(&mut self, slot: TopicSlot, ordinal: u64) {
        if let Some(topic) = self.topics.get_mut(slot) {
            topic.reads_mut().end_backoff(ordinal);
        }
    }

    /// Returns whether the last read of any of the topic's entries or pages has failed.
    #[must_use]
    pub fn has_read_failure(&self, slot: TopicSlot) -> bool {
        self.topics
            .get(slot)
            .is_some_and(|it| it.reads().has_failure())
    }

    /// Returns the failure of an entry whose last read failed.
    #[must_use]
    pub fn read_failure(&self, slot: TopicSlot, ordinal: u64) -> Option<&ReadFailure> {
        self.topics.get(slot)?.reads().failure(ordinal)
    }
}
