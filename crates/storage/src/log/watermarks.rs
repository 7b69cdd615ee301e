//! The shared tails of durable topics that have a [watermark](crate::Watermark).

use crate::entry::{Ticket, TopicSlot};
use crate::log::Log;

impl Log {
    /// Wakes those that wait for the watermarks which have advanced since the last call, or for the blocks that were
    /// linked since then.
    ///
    /// It should follow the submission of the next commit, so that the disk works while those threads run.
    #[inline(always)]
    pub fn announce_watermarks(&mut self, now_ns: u64) {
        if self.topics.has_advanced() {
            self.topics.announce_watermarks(now_ns);
        }
    }

    /// Gives the entries above every watermark an unknown outcome. The tails must be closed.
    pub fn freeze_watermarks(&mut self, cause: &str) {
        let topics = self.topics.iter_from(TopicSlot(0));
        (topics.filter_map(|(.., it)| it.watermarked())).for_each(|it| it.freeze(cause));
    }

    /// Returns whether a refill has found no room only because the disk is behind.
    /// [`LogEvent::Room`](crate::LogEvent::Room) then follows.
    pub fn await_tail_room(&mut self) -> bool {
        self.store.as_mut().is_some_and(|it| it.await_tail_room())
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

    /// Returns whether a topic's leases have to end, so that the cache can evict its blocks.
    #[must_use]
    pub fn has_lagging_lessee(&self, slot: TopicSlot) -> bool {
        self.topics.cache().has_too_many_pinned()
            && (self.topics.get(slot)).is_some_and(|it| it.has_lagging_lessee())
    }

    /// Counts the open tails, and one that `is_opening`, within the bound on unsynced entries. Returns `false`
    /// if that has to wait for a sync.
    pub(super) fn allow_for_tails(&mut self, is_opening: bool) -> bool {
        let has_tails = is_opening || self.topics.cache().pinning_tails() > 0;
        (self.store.as_mut())
            .is_none_or(|it| it.writer_mut().allow_for_tails(has_tails, &self.options))
    }

    /// Adds the last `entries` of a topic, which reconciling has found, to the next commits.
    #[inline(never)]
    pub(super) fn commit_reconciled(&mut self, slot: TopicSlot, entries: u64) {
        let (end, store) = (self.end(slot), self.store.as_mut());
        let writer = store.expect("it is durable").writer_mut();
        writer.append_reconciled(&mut self.topics, slot, end - entries..end);
        self.reserve_for_blocks(slot);
    }
}
