//! Unacked-message caps, holds and pausing.
//!
//! Caps are checked with every delivery. Holds come from limits that are checked periodically: the
//! number of ack ranges, the engine's unacked messages and their memory. A reader that must not skip
//! entries is held at a gap. A blocked subscription reads no new entries, but still redelivers.

use super::key_shared::hash_of;
use crate::api::{CapScope, Now, Pause, PausedBy, Policy, Reason, SubscriptionKind, Why};
use crate::consumer::{Cap, Consumer, Consumers};
use crate::context::Ctx;
use crate::ids::Port;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::deliveries::{ALL, Exit};
use crate::subscription::members::Members;

/// Decides whether the subscription and its consumers are blocked. `unacked` and `uncapped` are
/// sums over all its consumers.
#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    unacked: u64,
    /// Held chunks that count towards no cap, and are not in `unacked`.
    uncapped: u64,
    /// True at the cap or under a hold.
    blocked: bool,
    consumer_cap: Cap,
    cap: Cap,
    holds: Holds,
    /// Consumers that were unblocked and have yet to be woken.
    unblocked: Vec<Port>,
    /// True if something was unblocked since the last wake-up.
    needs_pass: bool,
    paused_ns: Option<u64>,
    /// The end of the operator's pause, as from [`Pause::end_ms`].
    own_pause_end_ms: u64,
}

/// The start time of each active hold.
#[derive(Clone, Copy, Debug, Default)]
struct Holds {
    ranges_ns: Option<u64>,
    engine_ns: Option<u64>,
    /// The unacked messages at which the engine's hold ends.
    engine_resume_at: u64,
    memory_ns: Option<u64>,
    gap_ns: Option<u64>,
    /// Whether the cap was reached when the holds last changed.
    was_at_cap: bool,
}

impl Holds {
    fn any(&self) -> bool {
        self.ranges_ns.is_some()
            || self.engine_ns.is_some()
            || self.memory_ns.is_some()
            || self.gap_ns.is_some()
    }
}

impl Backpressure {
    pub(crate) fn blocked(&self) -> bool {
        self.blocked
    }

    pub(crate) fn consumer_cap(&self) -> &Cap {
        &self.consumer_cap
    }

    /// Exclusive and Failover subscriptions have no caps.
    fn set_caps(&mut self, kind: SubscriptionKind, policy: &Policy) {
        let cap = |limit| match kind.is_single() {
            true => Cap::default(),
            false => Cap::new(limit, policy.max_unacked_messages_unblock_ratio),
        };
        self.consumer_cap = cap(policy.max_unacked_messages_per_consumer);
        self.cap = cap(policy.max_unacked_messages_per_subscription);
        self.change_holds(|_| {});
    }

    /// Returns how many more messages a consumer with this many unacked ones may receive.
    #[inline]
    pub(crate) fn headroom(&self, consumer_unacked: u64) -> i64 {
        let own = self.consumer_cap.headroom(consumer_unacked);
        i64::try_from(own.min(self.cap.headroom(self.unacked))).unwrap_or(i64::MAX)
    }

    /// Like [`Backpressure::headroom`], for the consumer's own cap alone.
    pub(crate) fn own_headroom(&self, consumer_unacked: u64) -> i64 {
        i64::try_from(self.consumer_cap.headroom(consumer_unacked)).unwrap_or(i64::MAX)
    }

    pub(crate) fn total_headroom(&self) -> i64 {
        i64::try_from(self.cap.headroom(self.unacked)).unwrap_or(i64::MAX)
    }

    /// Returns whether even redeliveries have to wait.
    #[inline(always)]
    pub(crate) fn is_full(&self) -> bool {
        self.blocked && self.headroom(0) <= 0
    }

    pub(crate) fn is_at_cap(&self) -> bool {
        let was_at_cap = if self.holds.any() {
            self.holds.was_at_cap
        } else {
            self.blocked
        };
        self.cap.is_reached(was_at_cap, self.unacked)
    }

    pub(crate) fn has_too_many_ranges(&self) -> bool {
        self.holds.ranges_ns.is_some()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused_ns.is_some()
    }

    pub(crate) fn own_pause(&self) -> Pause {
        Pause::ending_at(self.own_pause_end_ms)
    }

    /// Starts or ends a hold.
    ///
    /// A hold sets the same `blocked` flag as the cap, and latches the cap so that acks do not
    /// clear it. Dispatch therefore tests one flag for both. Since that flag no longer tells
    /// whether the cap itself is reached, `was_at_cap` keeps that for the end of the hold.
    fn change_holds(&mut self, change: impl FnOnce(&mut Holds)) {
        self.holds.was_at_cap = self.is_at_cap();
        change(&mut self.holds);
        self.blocked = self.holds.was_at_cap || self.holds.any();
        self.cap.latch(self.holds.any());
    }

    #[inline(always)]
    pub(crate) fn add(&mut self, consumer: &mut Consumer, messages: u64) {
        consumer.add_unacked(messages, &self.consumer_cap);
        self.unacked += messages;
        self.blocked = self.cap.blocks(self.blocked, self.unacked);
    }

    pub(crate) fn add_uncapped(&mut self, consumer: &mut Consumer) {
        consumer.add_uncapped();
        self.uncapped += 1;
    }

    /// Turns an uncapped chunk into an ordinary message that is about to be removed.
    pub(crate) fn recap(&mut self, consumer: &mut Consumer) {
        consumer.recap();
        (self.uncapped, self.unacked) = (self.uncapped - 1, self.unacked + 1);
    }

    #[inline(always)]
    fn remove(&mut self, consumer: &mut Consumer, messages: u64) {
        self.unacked -= messages;
        if self.blocked {
            self.blocked = self.cap.blocks(true, self.unacked);
            self.needs_pass = true;
        }
        if consumer.remove_unacked(messages, &self.consumer_cap) {
            self.unblocked.push(consumer.port());
            self.needs_pass = true;
        }
    }

    /// Accounts for messages that a consumer no longer holds, if they are neither chunks nor
    /// counted under their keys.
    #[inline(always)]
    pub(crate) fn release(
        &mut self,
        holder: &mut Consumer,
        messages: u64,
        selector: &mut Selector,
    ) {
        self.remove(holder, messages);
        if let Selector::Failover(election) = selector {
            // A new active consumer may be waiting for this one to finish.
            election.report_unacked(holder.port().0, holder.unacked());
            self.needs_pass |= holder.unacked() == 0;
        }
    }

    /// Lifts the caps that are not reached now: the subscription's, and that of this consumer.
    pub(crate) fn forget_peak(&mut self, consumer: &mut Consumer) {
        consumer.forget_peak(&self.consumer_cap);
        self.holds.was_at_cap = self.cap.is_reached(false, self.unacked);
        self.blocked = self.holds.was_at_cap || self.holds.any();
    }

    /// Notes that entries waiting behind a removed one may now be deliverable.
    pub(crate) fn request_pass(&mut self) {
        self.needs_pass = true;
    }

    pub(crate) fn clear_wakeups(&mut self) {
        self.needs_pass = false;
        self.unblocked.clear();
    }

    pub(crate) fn pause_reason(&self, now: Now) -> Option<Reason> {
        let why = match self.own_pause() {
            Pause::Off => Why::Paused {
                by: PausedBy::Policy,
            },
            Pause::UntilMs(until_unix_ms) => Why::PausedUntil {
                until_unix_ms,
                left_ms: until_unix_ms.saturating_sub(now.wall_ms),
            },
            _ => Why::Paused {
                by: PausedBy::Operator,
            },
        };
        Some(now.reason(self.paused_ns?, why))
    }

    #[inline]
    pub(crate) fn unacked(&self) -> u64 {
        self.unacked.wrapping_add(self.uncapped)
    }

    fn capped_unacked(&self) -> u64 {
        self.unacked
    }

    /// Sets the caps of the subscription and of its consumers.
    pub(crate) fn apply_caps(
        &mut self,
        members: &Members,
        policy: &Policy,
        consumers: &mut Consumers,
    ) {
        self.set_caps(members.kind(), policy);
        for &port in members.ports() {
            consumers[port].apply_cap(&self.consumer_cap);
        }
    }

    #[inline(always)]
    fn needs_pass(&self) -> bool {
        self.needs_pass
    }

    fn clear_needs_pass(&mut self) {
        self.needs_pass = false;
    }

    fn pop_unblocked(&mut self) -> Option<Port> {
        self.unblocked.pop()
    }

    /// Starts a hold at `since_ns`, or ends it. Returns whether that is a change.
    fn set_hold(
        &mut self,
        hold: fn(&mut Holds) -> &mut Option<u64>,
        since_ns: Option<u64>,
    ) -> bool {
        let is_change = since_ns.is_some() != hold(&mut self.holds).is_some();
        if is_change {
            self.change_holds(|holds| *hold(holds) = since_ns);
        }
        is_change
    }

    fn set_ranges_hold(&mut self, held: bool, now_ns: u64) -> bool {
        self.set_hold(|it| &mut it.ranges_ns, held.then_some(now_ns))
    }

    pub(crate) fn has_engine_hold(&self) -> bool {
        self.holds.engine_ns.is_some()
    }

    fn set_engine_hold(&mut self, resume_at: Option<u64>, now_ns: u64) -> bool {
        self.holds.engine_resume_at = resume_at.unwrap_or(0);
        self.set_hold(|it| &mut it.engine_ns, resume_at.map(|_| now_ns))
    }

    pub(crate) fn has_memory_hold(&self) -> bool {
        self.holds.memory_ns.is_some()
    }

    pub(crate) fn memory_hold_ns(&self) -> Option<u64> {
        self.holds.memory_ns
    }

    pub(super) fn set_memory_hold(&mut self, held: bool, now_ns: u64) -> bool {
        self.set_hold(|it| &mut it.memory_ns, held.then_some(now_ns))
    }

    pub(crate) fn set_gap_hold(&mut self, held: bool, now_ns: u64) -> bool {
        self.set_hold(|it| &mut it.gap_ns, held.then_some(now_ns))
    }

    fn set_own_pause(&mut self, pause: Pause, now_ms: u64) {
        self.own_pause_end_ms = pause.end_ms(now_ms);
    }

    fn update_pause(&mut self, policy: &Policy, now_ns: u64) {
        let paused = self.own_pause_end_ms > 0 || policy.dispatch_paused;
        self.paused_ns = paused.then(|| self.paused_ns.unwrap_or(now_ns));
    }

    /// `engine_cap`, `ranges` and `memory` describe the limits behind the holds. `sent_ns` is the time of
    /// the last delivery.
    pub(crate) fn reasons(
        &self,
        engine_cap: Option<Why>,
        ranges: Why,
        memory: Why,
        sent_ns: u64,
        now: Now,
    ) -> impl Iterator<Item = Reason> {
        let cap = self.cap.why(CapScope::Subscription, self.unacked);
        let active = [
            self.holds.gap_ns.zip(Some(Why::Gap)),
            self.is_at_cap().then_some((sent_ns, cap)),
            self.holds.engine_ns.zip(engine_cap),
            self.holds.ranges_ns.zip(Some(ranges)),
            self.holds.memory_ns.zip(Some(memory)),
        ];
        active
            .into_iter()
            .flatten()
            .map(move |(since_ns, why)| now.reason(since_ns, why))
    }
}

impl Subscription {
    /// Returns the unacked messages that count towards the engine's limit. A pool's offers do not, or its
    /// window alone could reach that.
    pub(crate) fn capped_unacked(&self) -> u64 {
        if self.members.kind().is_single() {
            0
        } else {
            (self.pools).without_offers(self.backpressure.capped_unacked())
        }
    }

    /// Accounts for messages that the consumer at `port` no longer holds. Follow with
    /// [`Self::wake_unblocked`].
    #[inline(always)]
    pub(in crate::subscription) fn release_held(
        &mut self,
        port: Port,
        ordinal: u64,
        messages: u64,
        cx: &mut Ctx,
    ) {
        let holder = &mut cx.consumers[port];
        if !self.per_entry.chunks.is_empty() {
            (self.per_entry.chunks).release(
                ordinal,
                holder,
                &mut self.selector,
                &mut self.backpressure,
            );
        }
        self.backpressure
            .release(holder, messages, &mut self.selector);
        if let Selector::KeyShared(order) = &mut self.selector {
            let hash = hash_of(&cx.log, self.info.topic.slot, ordinal);
            if order.release(hash, messages).is_some() {
                self.drains.finish(hash);
                self.backpressure.request_pass();
            }
        } else if let Selector::KeyedPool(pool) = &mut self.selector {
            pool.queues.release(ordinal, messages);
            if pool.needs_pass() {
                self.backpressure.request_pass();
            }
        }
    }

    /// Schedules a pass if acks or returns have unblocked anything.
    #[inline(always)]
    pub(in crate::subscription) fn wake_unblocked(&mut self, cx: &mut Ctx) {
        if self.backpressure.needs_pass() {
            self.wake_unblocked_slow(cx);
        }
    }

    #[inline(never)]
    fn wake_unblocked_slow(&mut self, cx: &mut Ctx) {
        self.backpressure.clear_needs_pass();
        self.drains.count_finished(cx);
        if self.backpressure.has_too_many_ranges() {
            self.check_ack_ranges(cx);
        }
        // The engine's next count can be a second away.
        if self.backpressure.has_engine_hold()
            && self.capped_unacked() <= self.backpressure.holds.engine_resume_at
        {
            self.set_engine_hold(None, cx);
        }
        while let Some(port) = self.backpressure.pop_unblocked() {
            self.wake_consumer(port, cx);
        }
        self.schedule(cx);
    }

    /// Starts or ends the hold for too many ack ranges.
    #[cold]
    pub(crate) fn check_ack_ranges(&mut self, cx: &mut Ctx) {
        let limit = self.policy.managed_ledger_max_unacked_ranges_to_persist;
        let copied = self.compacted.as_ref().map_or(0, |it| it.ranges());
        let exempt = copied + self.per_entry.chunks.ack_gaps();
        // Unread holes are delivered first, since nothing else would fill them.
        let full = limit > 0
            && self.cursor.ack_ranges() >= limit.saturating_add(exempt)
            && !self.cursor.has_unread_holes();
        if self.backpressure.set_ranges_hold(full, cx.now.mono_ns) {
            self.schedule(cx);
        }
    }

    /// Holds the subscription until it has at most `resume_at` unacked messages, or ends that hold.
    pub(crate) fn set_engine_hold(&mut self, resume_at: Option<u64>, cx: &mut Ctx) {
        if self.backpressure.set_engine_hold(resume_at, cx.now.mono_ns) {
            self.schedule(cx);
        }
    }

    pub(crate) fn set_paused(&mut self, pause: Pause, cx: &mut Ctx) {
        self.backpressure.set_own_pause(pause, cx.now.wall_ms);
        self.update_pause(cx);
        self.arm_timer(cx);
    }

    /// Applies the pause state and wakes every consumer. Acks, timers and elections continue during
    /// a pause.
    pub(crate) fn update_pause(&mut self, cx: &mut Ctx) {
        self.backpressure.update_pause(&self.policy, cx.now.mono_ns);
        if self.backpressure.is_paused() {
            self.take_back(ALL, None, Exit::Stay, cx);
        }
        for &port in self.ports() {
            cx.consumers[port].set_paused(self.backpressure.is_paused());
        }
        self.wake_consumers(cx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_caps(kind: SubscriptionKind, policy: &Policy) -> Backpressure {
        let mut state = Backpressure::default();
        state.set_caps(kind, policy);
        state
    }

    #[test]
    fn blocks_at_the_limit_and_resumes_at_half() {
        let policy = Policy {
            max_unacked_messages_per_consumer: 50,
            max_unacked_messages_per_subscription: 0,
            ..Policy::default()
        };
        let mut caps = with_caps(SubscriptionKind::Shared, &policy);
        let states = [49, 50, 72, 36, 26, 25, 49]
            .iter()
            .scan(false, |blocked, &unacked| {
                *blocked = caps.consumer_cap.blocks(*blocked, unacked);
                Some(*blocked)
            });
        let expected = [false, true, true, true, true, false, false];
        assert!(states.eq(expected));
        caps.unacked = 1 << 60;
        assert_eq!(caps.headroom(48), 2);
        caps.unacked = 72;
        assert_eq!(caps.headroom(72), 0);
        assert!(!caps.cap.blocks(false, u64::MAX - 1));
    }

    #[test]
    fn a_limit_of_one_allows_one_message_at_a_time() {
        let policy = Policy {
            max_unacked_messages_per_consumer: 1,
            ..Policy::default()
        };
        let caps = with_caps(SubscriptionKind::Shared, &policy);
        assert!(caps.consumer_cap.blocks(false, 1));
        assert!(!caps.consumer_cap.blocks(true, 0));
        let single = with_caps(SubscriptionKind::Exclusive, &policy);
        assert!(!single.consumer_cap.blocks(false, 1 << 50));
    }

    #[test]
    fn acks_do_not_lift_a_hold() {
        let mut state = with_caps(SubscriptionKind::Shared, &Policy::default());
        state.change_holds(|holds| holds.engine_ns = Some(1));
        assert!(state.cap.blocks(state.blocked, 0) && !state.is_at_cap());
        state.change_holds(|holds| holds.engine_ns = None);
        assert!(!state.blocked);
    }
}
