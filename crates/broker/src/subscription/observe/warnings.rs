//! Detects the likely mistakes in the use of a subscription.

use std::ops::Range;

use pelton_metrics::Warning;
use pelton_ordered::OrderedMap;
use pelton_storage::Durability;

use crate::api::{Policy, SubscribeOption, Subscriber, Support};
use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::cursor::window::{State, Window};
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
    /// Few subscriptions ever need one.
    warners: Option<Box<Warners>>,
}

#[derive(Debug, Default)]
struct Warners {
    redelivery_loop: Warner,
    delay_ignored: Warner,
    stale_ack: Warner,
    options: OrderedMap<SubscribeOption, Warner>,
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
            let names = info.names();
            let warner = &mut self.warners.get_or_insert_default().redelivery_loop;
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
            let names = info.names();
            let warner = &mut self.warners.get_or_insert_default().delay_ignored;
            warner.warn(Warning::DelayIgnored, messages, names, cx);
        }
    }

    pub(crate) fn warn_of_option(&mut self, option: SubscribeOption, info: &SubInfo, cx: &mut Ctx) {
        let warner = self.warners.get_or_insert_default().options.entry(option);
        let names = info.names();
        warner.or_default().warn_of_option(option, names, cx);
    }
}

/// The checks that depend on the subscription's consumers.
impl Warnings {
    /// Warns if an option that has just been used has no effect on the consumer at `port`.
    pub(crate) fn check_option(
        &mut self,
        option: SubscribeOption,
        port: Port,
        info: &SubInfo,
        members: &Members,
        cx: &mut Ctx,
    ) {
        let subscriber = Subscriber {
            kind: members.kind(),
            is_durable: info.durable,
            has_backlog: info.topic.durability != Durability::NonPersistent,
            is_handler: !cx.consumers[port].is_handle(),
            is_stage: false,
            is_pool: cx.consumers[port].is_pool(),
            rewinds: !members.reorders().nacks,
        };
        if option.support(subscriber) == Support::Warned {
            self.warn_of_option(option, info, cx);
        }
    }

    /// Checks the policies that concern a nack by the consumer at `port`.
    pub(crate) fn check_nack_policies(
        &mut self,
        policy: &Policy,
        port: Port,
        info: &SubInfo,
        members: &Members,
        cx: &mut Ctx,
    ) {
        if policy.limits_attempts() {
            self.check_option(SubscribeOption::AttemptLimits, port, info, members, cx);
        }
        if policy.redelivery_backoff.initial_ms > 0 {
            self.check_option(SubscribeOption::PolicyBackoff, port, info, members, cx);
        }
    }

    /// Counts the entries among `acked` that the consumer at `port` no longer holds. Others are acked
    /// together with their outputs, which the next attempt at these would have stored.
    #[cold]
    pub(crate) fn check_plain_acks(
        &mut self,
        port: Port,
        acked: Range<u64>,
        window: &Window,
        info: &SubInfo,
        cx: &mut Ctx,
    ) {
        let is_stale =
            |it: &State| *it != State::Held(port) && *it != State::Acked && !it.is_leaving();
        if let stale @ 1.. = acked.map(|it| window.get(it)).filter(is_stale).count() {
            let warner = &mut self.warners.get_or_insert_default().stale_ack;
            warner.warn(Warning::StaleAck, stale as u64, info.names(), cx);
        }
    }
}

/// Counts the messages of a memory topic's `backlog` that the consumers will never get, because of a
/// shutdown.
pub(crate) fn warn_of_discarded_backlog(
    backlog: u64,
    members: &Members,
    info: &SubInfo,
    cx: &mut Ctx,
) {
    if info.topic.durability == Durability::Memory {
        let held = members.attached(cx).map(|it| it.unacked()).sum();
        let messages = backlog.saturating_sub(held);
        Warner::default().warn(Warning::BacklogDiscarded, messages, info.names(), cx);
    }
}
