//! Collects the acks of a busy pool in batches.
//!
//! The first ack after each collection notifies the shard. Without a read lease, a pool of short jobs
//! would thus cause a turn for almost every job, which takes CPU time from its workers. While the shard
//! leaves acks in the counter, later ones join them without a notification. So if notifications come
//! quickly and no job waits for an ack, the shard collects them a moment later, or before a request.
//!
//! Without this, the scene `keyed.keys_4` is slower.

use crate::api::SubscriptionKind;
use crate::context::Ctx;
use crate::ids::Port;
use crate::scheduler::Timer;
use crate::subscription::Subscriptions;
use crate::topic::Topics;

/// Acks are deferred only if their notification follows the last one, or a batch, this closely.
const QUICK_NS: u64 = 100_000;
const DELAY_NS: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct DeferredAcks {
    is_enabled: bool,
    /// The pools whose notifications have not been answered.
    ports: Vec<Port>,
    quick_until_ns: u64,
}

impl DeferredAcks {
    pub(crate) fn enable(&mut self) {
        self.is_enabled = true;
    }

    /// Handles the notification of a consumer. Returns whether its acks are left for later.
    #[inline(always)]
    pub(crate) fn defer(&mut self, port: Port, subs: &Subscriptions, cx: &mut Ctx) -> bool {
        self.is_enabled
            && cx.consumers.get(port).is_some_and(|it| it.is_pool())
            && self.defer_pool(port, subs, cx)
    }

    #[inline(never)]
    fn defer_pool(&mut self, port: Port, subs: &Subscriptions, cx: &mut Ctx) -> bool {
        let now_ns = cx.now.mono_ns;
        let sub = &subs[cx.consumers[port].sub()];
        let is_plain = sub.members().kind() == SubscriptionKind::Shared && sub.ports().len() == 1;
        let needs_acks = sub.is_leased() || sub.is_lossy() || sub.backpressure().blocked();
        let is_deferred = is_plain
            && !needs_acks
            && sub.pools().are_busy()
            && now_ns < std::mem::replace(&mut self.quick_until_ns, now_ns + QUICK_NS);
        if is_deferred {
            if self.ports.is_empty() {
                cx.scheduler
                    .timers
                    .insert(Timer::DeferredAcks, now_ns + DELAY_NS);
            }
            self.ports.push(port);
        }
        is_deferred
    }

    /// Applies the acks that were left for later.
    pub(crate) fn collect(&mut self, topics: &mut Topics, subs: &mut Subscriptions, cx: &mut Ctx) {
        while let Some(port) = self.ports.pop() {
            self.quick_until_ns = cx.now.mono_ns + QUICK_NS;
            match cx.consumers.get(port).map(|it| &subs[it.sub()]) {
                // The pool has got a lease meanwhile, whose takes must be counted before its acks.
                Some(sub) if sub.is_leased() => {
                    topics[sub.info().topic.id].reconcile_tail(subs, cx)
                }
                _ => subs.collect_earlier_acks(port, cx),
            }
        }
    }
}
