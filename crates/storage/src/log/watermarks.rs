//! Read-only queries about the topics whose tails have a [watermark](crate::Watermark).

use crate::entry::{Ticket, TopicSlot};
use crate::log::Log;
use crate::topic::table::Topics;

/// A view of the topics whose tails have a watermark.
#[derive(Debug)]
pub struct Watermarks<'a> {
    topics: &'a Topics,
}

impl Log {
    /// Returns a view of the topics whose tails have a watermark.
    #[inline(always)]
    #[must_use]
    pub fn watermarks(&self) -> Watermarks<'_> {
        Watermarks {
            topics: &self.topics,
        }
    }
}

impl Watermarks<'_> {
    /// Returns whether [`StoredTails::announce_watermarks`](crate::StoredTails::announce_watermarks) has anything to do.
    #[inline(always)]
    #[must_use]
    pub fn have_advanced(&self) -> bool {
        self.topics.has_advanced()
    }

    /// Returns whether so many entries in one write make a [stream](crate::LogEvent::Stream).
    #[must_use]
    pub fn is_stream(&self, entries: u64) -> bool {
        entries >= self.topics.stream_entries()
    }

    /// Returns the commit of a durable topic's last entry.
    #[must_use]
    pub fn last_ticket(&self, slot: TopicSlot) -> Ticket {
        (self.topics.get(slot)).map_or(Ticket(0), |it| it.batch_slot().ticket())
    }

    /// Returns when the watermark passed an entry that a lessee has taken.
    #[must_use]
    pub fn ready_ns(&self, slot: TopicSlot, ordinal: u64) -> Option<u64> {
        self.topics.get(slot)?.watermarked()?.ready_ns(ordinal)
    }

    /// Returns whether a topic's leases have to end, so that its blocks can be unpinned.
    #[must_use]
    pub fn has_lagging_lessee(&self, slot: TopicSlot) -> bool {
        (self.topics.get(slot)).is_some_and(|it| it.has_lagging_lessee(self.topics.cache()))
    }
}
