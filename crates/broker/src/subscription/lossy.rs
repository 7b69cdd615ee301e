//! Lossy subscriptions, which drop their oldest entries instead of holding up producers.
//!
//! Entries are dropped before each pass. Under a read lease there are no passes, so the limit is checked
//! whenever the topic is reconciled, and a consumer that has fallen behind loses its lease.
//!
//! A consumer may have prefetched entries that are dropped. It is told so, skips them and counts them as
//! missed itself, because only it knows which of them the application has received.

use pelton_storage::Log;

use super::cursor::window::State;
use super::{Pass, Removal, SWEEP_ENTRIES_MAX, Subscription};
use crate::api::KeepNewest;
use crate::context::Ctx;

const PREFETCH_BYTES_MAX: u64 = 1 << 20;

impl Subscription {
    #[inline(always)]
    pub(crate) fn is_lossy(&self) -> bool {
        self.keep_newest.is_some()
    }

    /// Returns whether only its acks free its entries. That includes a view that the server's jobs
    /// compact.
    pub(crate) fn is_lossless(&self) -> bool {
        self.info.durable && !self.is_lossy() && !self.is_continuous()
    }

    /// Returns whether the backlog waits for consumers, and so counts against a quota.
    ///
    /// The compacted view is never consumed, so it would exceed any quota for good. A lossy
    /// subscription has its own limit, and must not hold up producers.
    pub(crate) fn keeps_backlog(&self) -> bool {
        self.info.durable && !self.is_lossy() && !self.info.is_compaction()
    }

    pub(crate) fn keep_newest(&self) -> KeepNewest {
        self.keep_newest
            .as_deref()
            .copied()
            .unwrap_or(KeepNewest::ALL)
    }

    pub(crate) fn set_keep_newest(&mut self, limit: KeepNewest, cx: &mut Ctx) {
        self.keep_newest = limit.if_lossy().map(Box::new);
        if self.is_lossy() {
            self.per_entry.deliveries.watch_runs();
        }
        self.register_share(cx);
        self.schedule(cx);
    }

    /// Lets the shard find a lossy subscription or a continuous view when it runs out of memory.
    pub(super) fn register_share(&self, cx: &mut Ctx) {
        if self.is_lossy() || self.is_continuous() {
            cx.scheduler.share_holders.insert(self.info.topic.id);
        }
    }

    /// Returns whether the entries after `ordinal` fill the limit, so that it is not among the newest.
    fn is_displaced(&self, ordinal: u64, log: &Log) -> bool {
        let (slot, limit, end) = (self.slot(), self.keep_newest(), log.ready_end(self.slot()));
        // The log still has superseded entries among the values of a compacted view. They must not
        // displace those values, so only the entries after the view count.
        let next = (ordinal + 1).max(self.compacted.as_ref().map_or(0, |it| it.end()));
        let bytes = || {
            log.bytes_from(slot, next)
                .saturating_sub(log.bytes_from(slot, end))
        };
        next < end
            && (log.messages_in(slot, next..end) >= limit.messages
                || (limit.bytes < u64::MAX && bytes() >= limit.bytes))
    }

    /// Returns whether there are entries to drop.
    #[inline(always)]
    pub(super) fn lags(&self, log: &Log) -> bool {
        self.is_lossy() && self.is_displaced(self.floor(), log)
    }

    /// Returns how many bytes a consumer gets before it must show that it still receives. Dropping does
    /// not free the entries in its queue, so a window of large ones could fill the shard's memory.
    pub(super) fn prefetch_bytes_max(&self, log: &Log) -> u64 {
        match self.is_lossy() {
            true => (log.delivery_memory(self.slot()).1 / 32).clamp(1, PREFETCH_BYTES_MAX),
            false => u64::MAX,
        }
    }

    /// Drops the entries before the newest ones, and limits the size of the pass.
    #[inline(never)]
    pub(super) fn prepare_lossy_pass(&mut self, pass: &mut Pass, cx: &mut Ctx) {
        pass.limit_bytes(self.prefetch_bytes_max(&cx.log));
        if !self.lags(&cx.log) {
            return;
        }
        let (mut displaced, mut kept) = (self.floor(), cx.log.ready_end(self.slot()));
        while displaced + 1 < kept {
            let middle = displaced.midpoint(kept);
            match self.is_displaced(middle, &cx.log) {
                true => displaced = middle,
                false => kept = middle,
            }
        }
        self.drop_before(kept, cx);
    }

    /// Drops the entries before `end`. A long run of delivered ones can take several calls.
    pub(crate) fn drop_before(&mut self, end: u64, cx: &mut Ctx) {
        // What a consumer has acked meanwhile must not count as dropped.
        for index in 0..self.ports().len() {
            self.collect_acks(self.ports()[index], cx);
        }
        // A stalled subscription drops as many entries as are sent. Those of which nothing is known
        // yet go at once, and only the others one by one.
        let (slot, floor) = (self.slot(), self.floor());
        let known_end = match self.cursor.has_partial() || !self.per_entry.history.is_empty() {
            true => end,
            false => self
                .cursor
                .window()
                .end()
                .max(cx.log.unpacked_start(slot))
                .min(end),
        };
        let known = floor..known_end.min(floor + SWEEP_ENTRIES_MAX);
        if !known.is_empty() {
            let mut next = floor;
            while let Some(ordinal) = self.cursor.first_active(next..known.end) {
                next = ordinal + 1;
                // A pool has no queue, and `discard` takes back its offers.
                if let State::Held(port) = self.cursor.state(ordinal)
                    && !cx.consumers[port].is_pool()
                {
                    // More entries would only wait in its queue, and keep their memory.
                    cx.effects.extend(cx.consumers[port].await_demand());
                    cx.consumers[port].account().notices().drop_before(next);
                }
            }
            self.discard(known, Removal::Evicted, cx);
        }
        if (known_end..end).contains(&self.floor()) {
            let unread = self.floor()..end;
            let messages = cx.log.messages_in(slot, unread.clone());
            self.samples.remove(&unread);
            self.cursor.ack_unread(unread);
            if let Some(pool) = self.selector.keyed_pool_mut() {
                pool.queues.begin_trim();
            }
            self.stats.count_skipped(messages);
            self.stats.count_removed(Removal::Evicted, messages);
            self.missed.add(messages);
            self.after_acks(cx);
        }
    }
}
