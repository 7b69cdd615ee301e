//! The shared tails of topics. While one is open, its topic takes no [`Log::append`].

use std::sync::Arc;

use pelton_flow::LeaseRules;

use crate::entry::TopicSlot;
use crate::log::Log;
use crate::shared_tail::{LeaseReader, SharedTail};
use crate::topic::{Opening, Reconciled, TailRun, TailSize, TailView};

impl Log {
    /// Lets the [appenders](crate::Appender) of `tail` add entries to a topic. For a durable one, it
    /// must have a watermark or be [mapped](Log::prepare_mapped_tail). Returns `false` if their bodies are too large,
    /// memory or room is short, or the topic has had no append to this log, which would have opened
    /// its ledger.
    pub fn open_tail(
        &mut self,
        slot: TopicSlot,
        tail: &Arc<SharedTail>,
        opening: Opening,
        now_ns: u64,
    ) -> bool {
        if tail.has_watermark() && self.has_ledger(slot) {
            if !self.stored_tails().allow_for_tails(true) {
                return false;
            }
            let topic = (self.topics.key(slot), self.topics.durability(slot));
            let folds = self.store.as_mut().and_then(|it| it.folds_mut());
            (self.topics.get_or_default(slot)).share_watermark(tail, topic, folds);
        }
        let opening = Opening {
            room_bytes: opening.room_bytes.min(self.stored_tails().tail_room(slot)),
            ..opening
        };
        let is_open = self.topics.open_tail(slot, tail, opening, now_ns);
        self.stored_tails().reserve_for_blocks(slot);
        self.stored_tails().allow_for_tails(false);
        is_open
    }

    /// Returns whether the topic has the open ledger that [`Log::open_tail`] needs.
    #[must_use]
    pub fn has_ledger(&self, slot: TopicSlot) -> bool {
        self.topics.get(slot).is_some_and(|it| it.has_ledger())
    }

    /// Makes the entries that were appended to an open tail part of the topic.
    pub fn reconcile_tail(&mut self, slot: TopicSlot) -> Reconciled {
        self.reconcile(slot, false)
    }

    #[inline(always)]
    fn reconcile(&mut self, slot: TopicSlot, closes: bool) -> Reconciled {
        let (state, cache) = self.topics.with_cache(slot);
        let mut reconciled = state.reconcile_tail(closes, cache);
        if state.stored_tail().is_some() {
            let outside = (self.stored_tails()).commit_reconciled(slot, &mut reconciled);
            self.last_outside = self.last_outside.max(outside);
        }
        reconciled
    }

    /// Ends appends to a tail without waiting for any producer, and reconciles it. Its read leases
    /// must be revoked.
    pub fn close_tail(&mut self, slot: TopicSlot) -> Reconciled {
        // The shard would not learn of a later receipt, and so could answer a request as if there had been none.
        (self.topics.get(slot).and_then(|it| it.watermarked())).inspect(|it| it.set_open(false));
        let reconciled = self.reconcile(slot, true);
        self.stored_tails().allow_for_tails(false);
        self.topics.cache_mut().refund_recycled(&mut self.events);
        reconciled
    }

    /// Offers spare blocks, whose size and number follow the rate. Producers can append at most
    /// `room_bytes` beyond what is reconciled. Returns `false` if there is no memory or room for a
    /// spare.
    pub fn refill_tail(&mut self, slot: TopicSlot, room_bytes: u64, now_ns: u64) -> bool {
        let room_bytes = room_bytes.min(self.stored_tails().tail_room(slot));
        let (state, cache) = self.topics.with_cache(slot);
        cache.pool_mut().poll_lent();
        cache.refund_recycled(&mut self.events);
        let has_spare = (state.buffers_mut()).refill_tail(room_bytes, now_ns, cache);
        if state.buffers_mut().take_awaited() {
            self.topics.announce_later(slot);
        }
        self.stored_tails().reserve_for_blocks(slot);
        has_spare
    }

    /// Like [`Log::run`], for reconciled entries of a tail that a lessee needs.
    #[must_use]
    #[inline]
    pub fn tail_run(&self, slot: TopicSlot, ordinal: u64, max_entries: u32) -> Option<TailRun> {
        self.topics
            .get(slot)?
            .buffers()
            .tail_run(ordinal, max_entries)
    }

    /// Makes the next append to an open tail [tell the shard](crate::Appender::wake). Returns `false`
    /// if the tail has to be reconciled first.
    #[must_use]
    pub fn watch_tail(&self, slot: TopicSlot) -> bool {
        self.topics
            .get(slot)
            .is_some_and(|it| it.buffers().watch_tail())
    }

    /// Returns whether an open tail has something to reconcile.
    #[inline]
    #[must_use]
    pub fn has_unreconciled_appends(&self, slot: TopicSlot) -> bool {
        (self.topics.get(slot)).is_some_and(|it| it.buffers().has_unreconciled_appends())
    }

    /// Returns how much memory an open tail has for its rate.
    #[must_use]
    pub fn tail_size(&self, slot: TopicSlot, now_ns: u64) -> TailSize {
        (self.topics.get(slot)).map_or(TailSize::Least, |it| it.buffers().tail_size(now_ns))
    }

    /// Returns the state of a topic's tail, if that is open.
    #[must_use]
    #[inline(always)]
    pub fn tail_view(&self, slot: TopicSlot) -> Option<TailView> {
        self.topics.get(slot)?.buffers().tail_view()
    }

    /// Returns the number of read leases that a topic's tail can still grant.
    #[must_use]
    pub fn free_leases(&self, slot: TopicSlot) -> usize {
        (self.topics.get(slot)).map_or(0, |it| it.buffers().free_leases())
    }

    /// Grants a read lease on the entries from the live `ordinal` on. The topic must not be trimmed
    /// past the lease's cursor, except within the tail's current block.
    ///
    /// # Panics
    /// If `ordinal` precedes the open tail, or no lease is [free](Log::free_leases).
    #[must_use]
    pub fn grant_lease(&mut self, slot: TopicSlot, ordinal: u64, rules: LeaseRules) -> LeaseReader {
        let topic = self.topics.get_or_default(slot);
        if let Some(tail) = topic.stored_tail_mut() {
            tail.leased_from = tail.leased_from.min(ordinal);
        }
        topic.buffers().grant_lease(ordinal, rules)
    }
}
