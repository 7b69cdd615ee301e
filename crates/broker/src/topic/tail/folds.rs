//! Folds: commits the entries that their senders have written to spools.
//!
//! Nobody waits for those entries, so they are committed only when a spool needs its space back, or with the acks. By
//! then a consumer that keeps up has acked most of them, and the log skips those.

use std::ops::Bound;

use super::slot::{Tail, TailSlot};
use crate::context::Ctx;
use crate::subscription::Subscriptions;
use crate::topic::Topics;

impl Topics {
    /// Folds if a sender has filled half of a spool.
    #[inline]
    pub(crate) fn fold_if_requested(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if cx.log.spooling().take_fold_request() {
            // Any tail can have entries in that half, whether or not its sender has notified the shard yet.
            self.reconcile_watermarked(|_| true, subs, cx);
            cx.log.spooling().fold();
        }
    }

    /// Reconciles the tails that expect the periodic fold. If that finds nothing new in one, its next write to a spool and
    /// its next ack notify the shard.
    pub(crate) fn reconcile_for_fold(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        let expects_fold = |tail: &mut Option<Box<Tail>>| {
            (tail.opened_mut()).is_some_and(|it| std::mem::take(&mut it.expects_fold))
        };
        self.reconcile_watermarked(expects_fold, subs, cx);
    }

    fn reconcile_watermarked(
        &mut self,
        is_chosen: fn(&mut Option<Box<Tail>>) -> bool,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let mut next = cx.scheduler.tails.watermarked.first().copied();
        while let Some(id) = next {
            if is_chosen(&mut self[id].tail) {
                self[id].reconcile_tail(subs, cx);
            }
            let later = (Bound::Excluded(id), Bound::Unbounded);
            next = cx.scheduler.tails.watermarked.range(later).next().copied();
        }
    }
}
