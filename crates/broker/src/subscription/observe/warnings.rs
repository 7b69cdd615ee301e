//! Detects redelivery loops and ignored delivery times.

use std::ops::Range;

use pelton_metrics::Warning;

use crate::api::Policy;
use crate::context::Ctx;
use crate::subscription::info::SubInfo;
use crate::subscription::members::Members;
use crate::warning::Warner;

/// An entry is in a loop after this many returns, each within [`LOOP_GAP_NS`] of the last. A client
/// that waits before it nacks is slower than that.
const LOOP_RETURNS: u32 = 10;
const LOOP_GAP_NS: u64 = 100_000_000;

/// Watches one returned entry at a time, until it stops returning. An entry in a loop returns so
/// often that it is soon the one.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    watched: u64,
    returns: u32,
    watched_until_ns: u64,
    redelivery_loop: Warner,
    delay_ignored: Warner,
}

impl Warnings {
    /// Records that an entry has returned and is redelivered without a delay.
    pub(crate) fn watch_redelivery(
        &mut self,
        ordinal: u64,
        messages: u32,
        info: &SubInfo,
        cx: &mut Ctx,
    ) {
        let now_ns = cx.now.mono_ns;
        if now_ns >= self.watched_until_ns {
            (self.watched, self.returns) = (ordinal, 0);
        }
        if ordinal == self.watched {
            self.returns = self.returns.saturating_add(1);
            self.watched_until_ns = now_ns.saturating_add(LOOP_GAP_NS);
        }
        if self.returns >= LOOP_RETURNS {
            let names = (&*info.topic.name, Some(&*info.name));
            let warner = &mut self.redelivery_loop;
            warner.warn(Warning::RedeliveryLoop, messages.into(), names, cx);
        }
    }

    /// Counts the entries of a delivery that are early because of the subscription's type.
    #[inline(never)]
    pub(crate) fn check_delays(
        &mut self,
        delivered: Range<u64>,
        info: &SubInfo,
        members: &Members,
        policy: &Policy,
        cx: &mut Ctx,
    ) {
        if members.reorders().delays || !policy.delayed_delivery_enabled {
            return;
        }
        let (log, slot, now_ms) = (&cx.log, info.topic.slot, cx.now.wall_ms);
        let is_early = |&ordinal: &u64| {
            let hints = log.hints(slot, ordinal);
            hints.is_some_and(|it| it.deliver_at_ms > now_ms)
        };
        let early = delivered.filter(is_early);
        let messages = early.filter_map(|ordinal| log.messages(slot, ordinal));
        if let messages @ 1.. = messages.map(u64::from).sum() {
            let names = (&*info.topic.name, Some(&*info.name));
            let warner = &mut self.delay_ignored;
            warner.warn(Warning::DelayIgnored, messages, names, cx);
        }
    }
}
