//! The engine-wide limit on unacked messages.
//!
//! Shards count periodically and exchange their totals, so the limit costs nothing per message.

use pelton_ordered::OrderedMap;

use crate::api::{CapScope, Effect, LimitMessage, Options, Why};
use crate::context::Ctx;
use crate::scheduler::Timer;
use crate::subscription::{Subscription, Subscriptions};
use crate::topic::Topic;

/// The interval between counts while the total is changing.
const COUNT_INTERVAL_NS: u64 = 1_000_000_000;
/// At the limit, subscriptions with more than this share of it are held
/// (`maxUnackedMessagesPerSubscriptionOnBrokerBlocked`).
const HELD_ABOVE: f64 = 0.16;

#[derive(Debug, Default)]
pub(crate) struct UnackedLimit {
    shard: u32,
    shards: u32,
    /// 0 means unlimited.
    limit: u64,
    by_shard: OrderedMap<u32, i64>,
    /// Unacked messages that migrated away, minus those that arrived. They stay in their original
    /// shard's total: shards count at different times, and would otherwise miss or double them.
    migrated: i64,
    /// True from reaching the limit until the total falls below half of it.
    full: bool,
    armed: bool,
}

/// The unacked messages with which a topic has left its shard. The next shard cannot count them
/// itself, because workers may take a pool's offers meanwhile.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Migrated(i64);

impl UnackedLimit {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            shard: options.shard,
            shards: options.shards,
            limit: options.max_unacked_messages,
            ..Self::default()
        }
    }

    fn total(&self) -> u64 {
        self.by_shard.values().sum::<i64>().max(0).cast_unsigned()
    }

    /// Schedules a count, since this shard's total may change.
    #[inline(always)]
    pub(crate) fn arm(&mut self, cx: &mut Ctx) {
        if self.limit > 0 && !self.armed {
            self.armed = true;
            cx.scheduler
                .timers
                .insert(Timer::CountUnacked, cx.now.mono_ns + COUNT_INTERVAL_NS);
        }
    }

    pub(crate) fn set_limit(&mut self, messages: u64, subs: &mut Subscriptions, cx: &mut Ctx) {
        (self.limit, self.full) = (messages, false);
        self.count(subs, cx);
    }

    pub(crate) fn on_timer(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.armed = false;
        self.count(subs, cx);
    }

    /// Reports a departing topic's messages now, before its next shard reports their acks.
    pub(crate) fn on_leaving(
        &mut self,
        topic: &Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Migrated {
        if self.limit > 0 {
            self.count(subs, cx);
        }
        // Also without a limit, since one may be set during the migration.
        let unacked = sum_unacked(topic.subs_in(subs));
        self.migrated += unacked;
        Migrated(unacked)
    }

    pub(crate) fn on_arrived(
        &mut self,
        Migrated(unacked): Migrated,
        topic: &Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.migrated -= unacked;
        if self.limit == 0 {
            // The limit may have been removed during the migration. No count would then end its
            // holds.
            for &id in topic.subs() {
                subs[id].set_engine_hold(None, cx);
            }
        }
        self.arm(cx);
    }

    /// Counts, and broadcasts the total if it changed. Otherwise the shard may sleep.
    fn count(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        let unacked = match self.limit {
            // Without a limit, no later count would correct the total.
            0 => 0,
            _ => sum_unacked(subs.iter()) + self.migrated,
        };
        if self.by_shard.get(&self.shard).copied().unwrap_or(0) != unacked {
            for to in (0..self.shards).filter(|&to| to != self.shard) {
                let message = LimitMessage::Unacked(unacked);
                cx.effects.push_back(Effect::Limit { to, message });
            }
            self.arm(cx);
        }
        self.update(self.shard, unacked, subs, cx);
    }

    /// Records a shard's total. A hold ends when the engine is below half of its limit, or the
    /// subscription below half of its share.
    pub(crate) fn update(
        &mut self,
        shard: u32,
        unacked: i64,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.by_shard.insert(shard, unacked);
        let threshold = if self.full {
            self.limit.div_ceil(2)
        } else {
            self.limit
        };
        self.full = self.limit > 0 && self.total() >= threshold;
        let share = (self.limit as f64 * HELD_ABOVE) as u64;
        for sub in subs.iter_mut() {
            let allowed = if sub.backpressure().has_engine_hold() {
                share / 2
            } else {
                share
            };
            let is_held = self.full && sub.capped_unacked() > allowed;
            sub.set_engine_hold(is_held.then_some(share / 2), cx);
        }
        if self.full {
            // Held subscriptions do not wake the shard.
            self.arm(cx);
        }
    }

    pub(crate) fn why(&self) -> Why {
        Why::UnackedCap {
            scope: CapScope::Broker,
            unacked: self.total(),
            limit: self.limit,
            resume_at: self.limit.saturating_sub(1) / 2,
        }
    }
}

fn sum_unacked<'a>(subs: impl Iterator<Item = &'a Subscription>) -> i64 {
    subs.map(Subscription::capped_unacked)
        .sum::<u64>()
        .cast_signed()
}
