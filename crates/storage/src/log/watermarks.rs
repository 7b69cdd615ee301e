//! Read-only queries about the topics whose tails have a [watermark](crate::Watermark).

use crate::entry::TopicSlot;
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

    /// Returns whether the log is writing entries of a topic that have no receipts. [`crate::LogEvent::Ready`] then follows,
    /// unless the tail is reconciled before that.
    #[must_use]
    pub fn is_writing(&self, slot: TopicSlot) -> bool {
        self.topics.get(slot).is_some_and(|it| {
            it.ready() < it.end() && it.watermarked().is_none_or(|it| !it.is_left_to_senders)
        })
    }

    /// Returns how long the last write of a topic's entries to a spool took.
    #[must_use]
    pub fn spool_write_ns(&self, slot: TopicSlot) -> Option<u64> {
        Some(
            self.topics
                .get(slot)?
                .watermarked()?
                .used_spooler()?
                .took_ns(),
        )
    }

    /// Returns when the watermark passed an entry that a lessee has taken, and that was appended at `appended_ns`.
    #[must_use]
    pub fn ready_ns(&self, slot: TopicSlot, ordinal: u64, appended_ns: u64) -> Option<u64> {
        (self.topics.get(slot)?.watermarked()?).ready_ns(ordinal, appended_ns)
    }

    /// Returns whether a topic's leases have to end, so that its blocks can be unpinned.
    #[must_use]
    pub fn has_lagging_lessee(&self, slot: TopicSlot) -> bool {
        (self.topics.get(slot)).is_some_and(|it| it.has_lagging_lessee(self.topics.cache()))
    }
}
