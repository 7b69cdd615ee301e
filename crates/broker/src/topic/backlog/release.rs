//! Avoids trims that would release nothing. A trim visits every subscription, which is quadratic if
//! many of them take turns.

use crate::context::Ctx;
use crate::subscription::Subscriptions;
use crate::topic::Topic;

/// With up to this many subscriptions, a trim is too cheap to avoid.
const FEW_SUBS: usize = 16;

impl Topic {
    /// Schedules a trim after a subscription has released entries, unless another holds the oldest.
    #[inline(always)]
    pub(crate) fn on_released(&mut self, subs: &Subscriptions, cx: &mut Ctx) {
        if self.subs.len() <= FEW_SUBS || !self.is_held(subs, cx) {
            self.schedule_trim(cx);
        }
    }

    #[cold]
    fn is_held(&mut self, subs: &Subscriptions, cx: &Ctx) -> bool {
        // Many subscriptions can release the oldest entry in one turn. Until the trim, each would
        // search all others for a holder in vain.
        if self.retained.is_trim_queued() {
            return false;
        }
        // A limit on the retained size can release entries although no cursor does, and so can any reader
        // of unclaimed ones.
        if self.policy.retention.keeps() || self.unclaimed.is_active() {
            return false;
        }
        let oldest = cx
            .log
            .first(self.info.slot)
            .max(self.retained.recently_acked_end());
        let (start, count) = (self.holder as usize, self.subs.len());
        let holder = (start..start + count).map(|it| it % count).find(|&index| {
            let sub = &subs[self.subs[index]];
            sub.info().durable && sub.floor() <= oldest
        });
        self.holder = holder.unwrap_or(0) as u32;
        holder.is_some()
    }
}
