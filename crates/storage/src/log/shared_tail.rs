//! The shared tails of memory topics. While one is open, its topic takes no [`Log::append`].

use std::sync::Arc;

use crate::entry::TopicSlot;
use crate::log::Log;
use crate::shared_tail::{LeaseReader, SharedTail};
use crate::topic::{Settled, TailSize};

impl Log {
    /// Lets the [appenders](crate::Appender) of `tail` add entries to a memory topic, with bodies of
    /// at least `body_bytes`. Returns `false` if those are too large, memory is short, or the topic
    /// has had no append to this log, which would have opened its ledger.
    pub fn open_tail(
        &mut self,
        slot: TopicSlot,
        tail: &Arc<SharedTail>,
        body_bytes: usize,
        now_ns: u64,
    ) -> bool {
        self.topics.open_tail(slot, tail, body_bytes, now_ns)
    }

    /// Makes the entries that were appended to an open tail part of the topic.
    pub fn settle_tail(&mut self, slot: TopicSlot) -> Settled {
        let (state, cache) = self.topics.with_cache(slot);
        state.settle_tail(false, cache)
    }

    /// Ends appends to a tail without waiting for any producer, and settles it. Its read leases
    /// must be revoked.
    pub fn close_tail(&mut self, slot: TopicSlot) -> Settled {
        let (state, cache) = self.topics.with_cache(slot);
        let settled = state.settle_tail(true, cache);
        cache.settle(&mut self.events);
        settled
    }

    /// Offers spare blocks, whose size and number follow the rate. Returns `false` if there is no
    /// memory for any.
    pub fn refill_tail(&mut self, slot: TopicSlot, now_ns: u64) -> bool {
        let (state, cache) = self.topics.with_cache(slot);
        cache.pool_mut().poll_lent();
        cache.settle(&mut self.events);
        state.buffers_mut().refill_tail(now_ns, cache)
    }

    /// Makes the next append to an open tail [tell the shard](crate::Appender::wake). Returns `false`
    /// if the tail has to be settled first.
    #[must_use]
    pub fn watch_tail(&self, slot: TopicSlot) -> bool {
        self.topics
            .get(slot)
            .is_some_and(|it| it.buffers().watch_tail())
    }

    /// Returns whether an open tail has something to settle.
    #[inline]
    #[must_use]
    pub fn has_unsettled_appends(&self, slot: TopicSlot) -> bool {
        (self.topics.get(slot)).is_some_and(|it| it.buffers().has_unsettled_appends())
    }

    /// Returns how much memory an open tail has for its rate.
    #[must_use]
    pub fn tail_size(&self, slot: TopicSlot, now_ns: u64) -> TailSize {
        (self.topics.get(slot)).map_or(TailSize::Least, |it| it.buffers().tail_size(now_ns))
    }

    /// Grants a read lease on the entries from the live `ordinal` on. Returns `None` if some of
    /// them precede the open tail, or it has too many leases. The topic must not be trimmed past
    /// the entries that the lease has taken.
    #[must_use]
    pub fn grant_lease(&self, slot: TopicSlot, ordinal: u64) -> Option<LeaseReader> {
        self.topics.get(slot)?.buffers().grant_lease(ordinal)
    }
}
