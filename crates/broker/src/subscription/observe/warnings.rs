//! Detects redelivery loops and ignored delivery times.

use std::ops::Range;

use pelton_metrics::Warning;

use crate::context::Ctx;
use crate::subscription::Subscription;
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

impl Subscription {
    /// Records that an entry has returned and is redelivered without a delay.
    pub(in crate::subscription) fn watch_redelivery(
        &mut self,
        ordinal: u64,
        messages: u32,
        cx: &mut Ctx,
    ) {
        let (state, now_ns) = (&mut self.warnings, cx.now.mono_ns);
        if now_ns >= state.watched_until_ns {
            (state.watched, state.returns) = (ordinal, 0);
        }
        if ordinal == state.watched {
            state.returns = state.returns.saturating_add(1);
            state.watched_until_ns = now_ns.saturating_add(LOOP_GAP_NS);
        }
        if state.returns >= LOOP_RETURNS {
            let names = (&*self.info.topic.name, Some(&*self.info.name));
            let warner = &mut state.redelivery_loop;
            warner.warn(Warning::RedeliveryLoop, messages.into(), names, cx);
        }
    }

    /// Counts the entries of a delivery that are early because of the subscription's type.
    #[inline(never)]
    pub(in crate::subscription) fn check_delays(&mut self, delivered: Range<u64>, cx: &mut Ctx) {
        if self.dispatcher.reorders.delays || !self.policy.delayed_delivery_enabled {
            return;
        }
        let (log, slot, now_ms) = (&cx.log, self.slot(), cx.now.wall_ms);
        let is_early = |&ordinal: &u64| {
            let hints = log.hints(slot, ordinal);
            hints.is_some_and(|it| it.deliver_at_ms > now_ms)
        };
        let early = delivered.filter(is_early);
        let messages = early.filter_map(|ordinal| log.messages(slot, ordinal));
        if let messages @ 1.. = messages.map(u64::from).sum() {
            let names = (&*self.info.topic.name, Some(&*self.info.name));
            let warner = &mut self.warnings.delay_ignored;
            warner.warn(Warning::DelayIgnored, messages, names, cx);
        }
    }
}
