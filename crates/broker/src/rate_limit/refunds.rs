//! Returns the tokens of jobs that a pool was offered and never started.

use super::RateLimits;
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::Pools;

impl RateLimits {
    /// Applies a subscription's refunds, and keeps its buckets ready for further ones. The caller
    /// then wakes their waiters.
    ///
    /// Taking an entry back schedules a pass, and so no refund waits longer than a turn for this.
    #[inline(always)]
    pub(super) fn apply_refunds(&mut self, id: SubId, pools: &mut Pools, cx: &mut Ctx) {
        if pools.may_refund() {
            self.refund_pools(id, pools, cx);
        }
    }

    #[inline(never)]
    fn refund_pools(&mut self, id: SubId, pools: &mut Pools, cx: &mut Ctx) {
        let now_ns = cx.now.mono_ns;
        let refunds = pools.take_refunds();
        let Some(limit) = self.subs.get_mut(id) else {
            return;
        };
        // These are charged even while a shared limit applies in their place.
        for local in [&mut self.topics[limit.topic].local, &mut limit.local] {
            local.scope.allow_refunds(now_ns);
            refunds
                .iter()
                .for_each(|&it| local.scope.refund(now_ns, it));
        }
        for shared in self.shared_ids(id).into_iter().flatten() {
            self.shared.refund(shared, &refunds, cx);
        }
    }
}
