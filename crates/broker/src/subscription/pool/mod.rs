//! Pools: consumers whose entries go to whichever of their workers is free.
//!
//! A pass treats a pool like any consumer. It debits permits and tokens, and marks the entries as held. But
//! the runs are only *offered*, and an entry is received when a worker *takes* it. An entry that no
//! worker has taken can still be [recalled](Subscription::take_back), which refunds its tokens.
//!
//! A pool that is the only consumer of a Shared subscription can also hold a read lease. Its workers then
//! take entries straight from the shared tail, and the subscription learns of that when it is reconciled.
//!
//! [`Pool`] has the state of one pool. This file connects it to the other parts of the subscription.

mod assembly;
pub(super) mod charges;
mod hang;
mod keyless;
mod queue;
mod reminder;
mod state;
mod ticks;

use std::ops::Range;

use pelton_flow::{Allowance, Limits, Refund};
use pelton_metrics::Warning;

use self::charges::Unstarted;
use self::queue::Amount;
use self::state::Pool;
use super::wakeup::Wakeup;
use super::{ALL, Exit, Lifetime, Pass, SubInfo, Subscription};
use crate::api::{Chunk, Effect, Interruption, NewPool, Offer, PoolWorkers, Reason, Run};
use crate::context::Ctx;
use crate::ids::{Port, SubId};
use crate::selector::Selector;
use crate::warning::Warner;

/// Tokens are spent when an entry is offered, so workers that have paused could start all offers at once.
/// Under a rate limit, only this long a stretch of the rate is therefore on offer.
const OFFERED_NS: u64 = 20_000_000;
/// With this many messages on offer, the workers of a pool are busy for a while.
const BUSY_OFFERS: u64 = 256;

/// The pools among a subscription's consumers. There is usually at most one.
#[derive(Debug)]
pub(crate) struct Pools {
    all: Vec<Pool>,
    /// The limit on the untaken offers of each pool, derived from the rate limits.
    by_rate: Amount,
    /// Refunds of tokens that the rate limits have not applied yet.
    refunds: Vec<Refund>,
}

impl Default for Pools {
    fn default() -> Pools {
        Pools {
            all: Vec::new(),
            refunds: Vec::new(),
            by_rate: Amount {
                messages: u64::MAX,
                bytes: u64::MAX,
            },
        }
    }
}

impl Pools {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the pool of a subscription that has, or may get, a lease. That is its only consumer.
    #[inline]
    pub(super) fn lessee(&mut self) -> Option<&mut Pool> {
        self.all.first_mut()
    }

    /// Returns whether a rate limit applies at present.
    pub(super) fn has_rate(&self) -> bool {
        self.by_rate.messages.min(self.by_rate.bytes) < u64::MAX
    }

    pub(crate) fn are_busy(&self) -> bool {
        self.all.iter().all(|it| it.last_offered() >= BUSY_OFFERS)
    }

    pub(super) fn are_ready_for_lease(&self) -> bool {
        self.all.iter().all(Pool::is_ready_for_lease)
    }

    pub(super) fn add(&mut self, new: NewPool, port: Port, cx: &Ctx) {
        self.all.reserve_exact(1);
        self.all.push(Pool::new(new, &cx.consumers[port]));
    }

    pub(super) fn remove(&mut self, port: Port) {
        self.all.retain(|it| it.port() != port);
    }

    pub(super) fn get_mut(&mut self, port: Port) -> Option<&mut Pool> {
        self.all.iter_mut().find(|it| it.port() == port)
    }

    /// Frees the offers that have been taken, and with them their blocks.
    #[inline(never)]
    pub(super) fn observe(&mut self, cx: &mut Ctx) {
        self.all.iter_mut().for_each(|it| it.observe(cx));
    }

    /// Returns the messages on offer that no worker has taken.
    pub(crate) fn untaken(&self) -> u64 {
        self.all.iter().map(Pool::untaken).sum()
    }

    /// Returns the port, the workers and the untaken messages of each pool.
    pub(super) fn each(&self) -> impl Iterator<Item = (Port, &dyn PoolWorkers, u64)> {
        (self.all.iter()).map(|it| (it.port(), it.workers(), it.untaken()))
    }

    pub(super) fn is_on_offer(&self, ordinal: u64) -> bool {
        self.all.iter().any(|it| it.is_on_offer(ordinal))
    }

    /// See [`PoolWorkers::interrupt`].
    pub(super) fn interrupt(&mut self, ordinals: Range<u64>, why: Interruption, cx: &Ctx) -> bool {
        let mut has_any = false;
        for pool in &mut self.all {
            let consumer = &cx.consumers[pool.port()];
            has_any |= pool.interrupt(ordinals.clone(), why, consumer, cx.now.mono_ns);
        }
        has_any
    }

    /// Interrupts jobs that have not ended, and so may hang. Their entries must still be held.
    pub(super) fn abort(
        &mut self,
        ordinals: Range<u64>,
        why: Interruption,
        selector: &mut Selector,
        cx: &Ctx,
    ) {
        if self.interrupt(ordinals, why, cx) {
            self.report_overruns(selector, cx);
        }
    }

    /// Tells a keyed pool which of its jobs still run, although they were taken from their threads.
    pub(super) fn report_overruns(&self, selector: &mut Selector, cx: &Ctx) {
        if let Some(keyed) = selector.keyed_pool_mut() {
            let jobs = self.all.iter().flat_map(|it| it.workers().overruns());
            let timeouts = self
                .all
                .iter()
                .map(|it| cx.consumers[it.port()].ack_timeout_ns());
            (keyed.queues).set_overruns(jobs, timeouts.flatten().max(), cx.now.mono_ns);
        }
    }

    /// Returns whether the consumer at `port` is a pool that [runs jobs](NewPool::runs_jobs).
    pub(super) fn runs_jobs(&self, port: Port) -> bool {
        (self.all.iter()).any(|it| it.port() == port && it.runs_jobs())
    }

    /// Handles a notification by the workers or the producers of the pool at `port`.
    pub(super) fn on_notified(&mut self, port: Port, cx: &Ctx) {
        if let Some(pool) = self.get_mut(port) {
            pool.on_notified(&cx.consumers[port], cx.now.mono_ns);
        }
    }

    /// Makes the subscription's timer fire no later than the next tick.
    pub(super) fn advance_timer(&self, id: SubId, wakeup: &mut Wakeup, cx: &mut Ctx) {
        if let Some(tick_ns) = self.next_tick_ns() {
            wakeup.advance_timer(id, tick_ns, &mut cx.scheduler);
        }
    }

    /// Returns how many more workers wait than there are pools.
    pub(super) fn extra_waiters(&self) -> u64 {
        self.all
            .iter()
            .map(|it| u64::from(it.workers().waiting().saturating_sub(1)))
            .sum()
    }

    pub(super) fn next_tick_ns(&self) -> Option<u64> {
        self.all.iter().filter_map(Pool::next_tick_ns).min()
    }

    /// Runs the ticks that are due, and passes the takes whose ack timeouts start to `start`.
    /// Warns if all workers of a pool hang.
    pub(super) fn tick(
        &mut self,
        info: &SubInfo,
        cx: &mut Ctx,
        mut start: impl FnMut(Port, (Range<u64>, u64), u64),
    ) {
        for pool in &mut self.all {
            let port = pool.port();
            pool.tick(cx, |taken, due_ns| start(port, taken, due_ns));
            if pool.check_workers(&cx.consumers[port], cx.now.mono_ns) {
                // The check itself repeats only once a minute.
                Warner::default().warn(Warning::WorkersHung, 1, info.names(), cx);
            }
        }
    }

    /// Publishes what the pools of the subscription `id` have been given. Returns whether one has
    /// room for more, so that another pass is due.
    #[inline(never)]
    #[must_use]
    pub(super) fn publish(&mut self, id: SubId, wakeup: &mut Wakeup, cx: &mut Ctx) -> bool {
        let mut has_room = false;
        for pool in &mut self.all {
            pool.publish(cx);
            has_room |= !pool.watch(&cx.consumers[pool.port()]);
        }
        self.advance_timer(id, wakeup, cx);
        has_room
    }

    /// Removes the untaken offers among `ordinals` from one pool, or from all. Unless it returns
    /// `None`, the other offers have to be [published](Pools::publish) again.
    pub(super) fn withdraw(
        &mut self,
        ordinals: &Range<u64>,
        holder: Option<Port>,
        cx: &mut Ctx,
    ) -> Option<Vec<(Port, Offer)>> {
        let mut offers: Option<Vec<_>> = None;
        for pool in &mut self.all {
            let port = pool.port();
            if holder.is_none_or(|it| it == port)
                && let (removed, true) = pool.withdraw(ordinals, cx)
            {
                let removed = removed.into_iter().map(|it| (port, it));
                offers.get_or_insert_default().extend(removed);
            }
        }
        offers
    }

    /// Refunds the tokens of an entry that returns from the consumer at `port`, if that is a pool.
    /// The shard does not know which entries any other consumer has started.
    pub(super) fn refund(&mut self, port: Port, ordinal: u64, unstarted: Unstarted) {
        let pool = self.get_mut(port);
        let Some(refund) = pool.and_then(|it| it.charges().take(ordinal, unstarted)) else {
            return;
        };
        match self.refunds.last_mut() {
            Some(last) if last.charged_ns == refund.charged_ns => {
                last.tokens = [0, 1].map(|unit| last.tokens[unit] + refund.tokens[unit]);
            }
            _ => self.refunds.push(refund),
        }
    }

    /// Returns whether there are refunds, or a pool that can cause them.
    #[inline(always)]
    pub(crate) fn may_refund(&self) -> bool {
        !self.all.is_empty() || !self.refunds.is_empty()
    }

    pub(crate) fn take_refunds(&mut self) -> Vec<Refund> {
        std::mem::take(&mut self.refunds)
    }

    pub(super) fn explain(&self, reasons: &mut Vec<Reason>, cx: &Ctx) {
        self.all
            .iter()
            .for_each(|it| it.explain(&cx.consumers[it.port()], reasons, cx.now));
    }

    /// Returns how many of a subscription's `unacked` messages are not merely on offer. No worker
    /// has seen the offers, so recalling them causes no redelivery.
    pub(crate) fn without_offers(&self, unacked: u64) -> u64 {
        unacked.saturating_sub(self.untaken())
    }
}

impl Subscription {
    /// Gives the pools permits for what their workers have taken.
    #[inline(never)]
    pub(super) fn begin_pool_pass(&mut self, pass: &mut Pass, cx: &mut Ctx) {
        self.pools.observe(cx);
        self.limit_pools(cx);
        for pool in &mut self.pools.all {
            let consumer = &mut cx.consumers[pool.port()];
            pass.limit_bytes(pool.grant(consumer));
            if cx.log.is_short_for_deliveries() {
                pool.ask_for_sleepers(consumer);
            }
            if consumer.is_eligible() {
                consumer.unpark(cx.now.mono_ns);
                self.selector.list(pool.port(), consumer);
                self.per_entry
                    .chunks
                    .unpark_first(pool.port(), &mut self.replay);
            }
        }
    }

    /// Queues a run of this many `bytes` for the pool at `port`. Under a rate limit, `allowance` has
    /// paid for it.
    #[inline(never)]
    pub(super) fn offer_to_pool(
        &mut self,
        port: Port,
        mut run: Run,
        bytes: u64,
        chunk: Option<Chunk>,
        allowance: Option<&Allowance>,
        cx: &mut Ctx,
    ) {
        // A delivery reports at most this many missed messages, and the next one the rest.
        let excess = run.missed.saturating_sub(u32::MAX.into());
        self.missed.add(excess);
        run.missed -= excess;
        cx.effects.push_back(Effect::Dispatched {
            entries: run.count,
            messages: run.messages,
            was_cached: !run.block.was_read(),
        });
        let chunk = chunk.and_then(|it| {
            Some((
                self.per_entry.chunks.message_of(run.first_ordinal)?,
                it.is_last(),
            ))
        });
        let expiry_of = |ordinal| {
            let hints = cx.log.hints(self.info.topic.slot, ordinal);
            hints.map_or(u64::MAX, |it| Lifetime::of(&it, &self.policy).end_ms())
        };
        let used_attempts = self.per_entry.history.used_attempts(run.first_ordinal);
        let pool = self.pools.get_mut(port).expect("the consumer is a pool");
        if let Some(allowance) = allowance {
            let ordinals = run.first_ordinal..run.first_ordinal + u64::from(run.count);
            let held = cx.consumers[port].unacked();
            pool.charges()
                .add(ordinals, allowance, held, cx.now.mono_ns);
        }
        let expiry_of = self.is_timed.then_some(expiry_of);
        pool.push(
            (run, bytes),
            used_attempts,
            (chunk, &|message| self.per_entry.chunks.has_last(message)),
            expiry_of,
            &cx.consumers[port],
            cx.now.mono_ns,
        );
    }

    /// Sets the strictest of the rate limits that apply.
    pub(crate) fn set_pool_rate(&mut self, limits: Limits, cx: &mut Ctx) {
        let [messages, bytes] = [limits.messages, limits.bytes]
            .map(|it| it.map_or(u64::MAX, |it| it.tokens_in(OFFERED_NS).max(1)));
        self.pools.by_rate = Amount { messages, bytes };
        if !self.pools.is_empty() {
            self.limit_pools(cx);
            self.schedule(cx);
        }
    }

    /// Lets no further entry start, because the engine shuts down.
    pub(crate) fn stop_pools(&mut self, cx: &mut Ctx) {
        self.pools.all.iter().for_each(|it| it.workers().stop());
        self.limit_pools(cx);
    }

    fn limit_pools(&mut self, cx: &mut Ctx) {
        for index in 0..self.pools.all.len() {
            let Pools { all, by_rate, .. } = &mut self.pools;
            let (port, is_stopped) = (all[index].port(), all[index].workers().is_stopped());
            if all[index].set_limit(*by_rate) {
                self.take_back(ALL, Some(port), Exit::Stay, cx);
            }
            // It stays attached until its last job has ended, and must not keep its keys that long.
            if let Some(keyed) = self.selector.keyed_pool_mut().filter(|_| is_stopped) {
                keyed.queues.leave(port.0);
            }
        }
    }
}
