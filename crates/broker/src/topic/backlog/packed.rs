//! Decides which of a topic's packed entries and index pages are still needed.

use std::ops::Range;

use pelton_storage::{AckedExtent, Fetch, Log, Removal};

use crate::context::Ctx;
use crate::subscription::{Subscription, Subscriptions};
use crate::topic::Topic;

impl Topic {
    /// Returns whether the index page of these entries must stay in memory.
    pub(crate) fn uses_page(&self, ordinals: &Range<u64>, subs: &Subscriptions) -> bool {
        self.subs_in(subs)
            .any(|sub| sub.uses_page(ordinals.clone()))
    }

    /// Returns those of these entries whose index records must stay in memory.
    pub(crate) fn pinned(&self, ordinals: &Range<u64>, subs: &Subscriptions) -> Vec<Range<u64>> {
        let cursors = self.subs_in(subs).map(Subscription::cursor);
        cursors.flat_map(|it| it.pinned(ordinals.clone())).collect()
    }

    /// Returns whether the acked entries of an extent may be removed at Unix millisecond `now_ms`.
    pub(crate) fn releases(&self, extent: &AckedExtent, subs: &Subscriptions, now_ms: u64) -> bool {
        let retention = self.policy.retention;
        let is_retained = retention.keeps()
            && extent.max_ms >= retention.oldest_ms(now_ms)
            && extent.later_bytes < retention.bytes_max();
        // The log's cursor has moved already, but the seek can still fail.
        !is_retained && !self.has_pending_seek(subs)
    }

    /// Updates the backlogs after index pages were loaded.
    pub(crate) fn correct_estimates(&self, subs: &mut Subscriptions, log: &Log) {
        self.subs
            .iter()
            .for_each(|&id| subs[id].correct_estimates(log));
    }

    /// Limits a trim to the entries whose messages have been counted exactly. Reading the page of the
    /// next schedules another trim.
    #[inline(never)]
    pub(super) fn keep_estimated(
        &self,
        before: u64,
        subs: &mut Subscriptions,
        log: &mut Log,
    ) -> u64 {
        let slot = self.info.slot;
        if self.subs_in(subs).all(|it| it.estimates().is_empty()) || log.has_read_failure(slot) {
            return before;
        }
        self.correct_estimates(subs, log);
        let first = self
            .subs_in(subs)
            .filter_map(|it| it.estimates().first())
            .min();
        let is_read = |&at: &u64| {
            at < before
                && matches!(
                    log.load_page(slot, log.live_from(slot, at).start, true),
                    Fetch::Started | Fetch::AlreadyReading
                )
        };
        first.filter(is_read).unwrap_or(before)
    }

    /// Removes entries that every durable subscription has acked.
    pub(crate) fn remove(&mut self, removal: &Removal, subs: &mut Subscriptions, cx: &mut Ctx) {
        // A merge can load a page without a read.
        self.correct_estimates(subs, &cx.log);
        self.skip_holes(&removal.ordinals, subs, cx);
        if let Some(last) = removal.ordinals.last() {
            let last_ms = cx.log.publish_ms(removal.slot, last.end - 1);
            let collected = (last.end, last_ms.unwrap_or(u64::MAX));
            self.retained.collected = self.retained.collected.max(collected);
        }
        cx.log.remove(removal);
    }

    /// Moves the non-durable subscriptions past entries that are about to become holes.
    pub(super) fn skip_holes(&self, holes: &[Range<u64>], subs: &mut Subscriptions, cx: &mut Ctx) {
        for &id in &self.subs {
            if !subs[id].info().durable {
                (holes.iter()).for_each(|it| self.overtake(id, it.clone(), subs, cx));
                self.notify_if_ended(&subs[id], cx);
            }
        }
    }
}
