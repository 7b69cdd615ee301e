//! Folds: commits the entries that their senders have written to spools.
//!
//! Nobody waits for those entries, so they are committed only when a spool needs its space back, or with the acks. By
//! then a consumer that keeps up has acked most of them, and the log skips those.

use super::Broker;

impl Broker {
    /// Folds if a sender has filled half of a spool.
    #[inline]
    pub(super) fn fold_if_requested(&mut self) {
        if self.cx.log.spooling().take_fold_request() {
            // Any tail can have entries in that half, whether or not its sender has notified the shard yet.
            self.for_each_tail(|it| &it.watermarked, Broker::reconcile_topic);
            self.cx.log.spooling().fold();
        }
    }

    /// Folds, and stores the acks that consumers have counted without a notice.
    pub(super) fn fold_periodically(&mut self) {
        self.cx.scheduler.tails.is_fold_due = false;
        self.for_each_tail(
            |it| &it.watermarked,
            |broker, id| broker.topics[id].reconcile_for_fold(&mut broker.subs, &mut broker.cx),
        );
        self.record_acks();
        self.cx.log.spooling().fold();
        // Some of them may be as old as the ack delay.
        self.cx.log.spooling().sync_acks();
    }
}
