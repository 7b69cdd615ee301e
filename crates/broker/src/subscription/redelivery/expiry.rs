//! Removes entries that are past their TTL or delivery deadline.

use std::ops::Range;

use pelton_metrics::{Counter, Lapse, Warning};
use pelton_storage::{Hints, TopicSlot};

use super::timing::{Lifetime, Timing, Timings, Undeliverable};
use crate::api::{DeadlineAction, Policy};
use crate::context::Ctx;
use crate::dead_letter::DeadReason;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::observe::stats::Removal;
use crate::subscription::{SubInfo, Subscription};

/// The most entries that one sweep removes from a subscription. A later turn continues.
pub(crate) const SWEEP_ENTRIES_MAX: u64 = 10_000;

impl Subscription {
    /// Removes expired entries. `late` lists those past their own deadline. Returns true if there
    /// may be more. Compaction jobs have dealt with the entries before `compacted_end`. Unless
    /// `has_delays` is set, no entry has a delivery time.
    pub(crate) fn sweep(
        &mut self,
        late: &[u64],
        compacted_end: u64,
        has_delays: bool,
        cx: &mut Ctx,
    ) -> bool {
        let more = self.sweep_expired(has_delays, cx) | self.sweep_lag(compacted_end, cx);
        for &ordinal in late {
            self.discard_if_late(ordinal, compacted_end, cx);
        }
        more
    }

    pub(crate) fn restart_sweep(&mut self) {
        self.cursor.sweep_from(self.floor());
    }

    /// Returns the earliest time at which the policy can make an entry undeliverable.
    pub(crate) fn next_sweep_ms(&self, cx: &Ctx) -> u64 {
        let slot = self.slot();
        let life = |ordinal| {
            lifetime(
                cx.log.live_from(slot, ordinal).start,
                &self.policy,
                slot,
                cx,
            )
        };
        let ttl_ms = life(self.floor()).map_or(u64::MAX, |it| it.ttl_ms);
        ttl_ms.min(life(self.cursor.swept()).map_or(u64::MAX, |it| it.lag_ms))
    }

    /// Applies the TTL, also to entries that consumers hold.
    fn sweep_expired(&mut self, has_delays: bool, cx: &mut Ctx) -> bool {
        if self.policy.message_ttl_seconds == 0 {
            return false;
        }
        let floor = self.floor();
        let (end, more) = outlived(floor, |it| it.ttl_ms, &self.policy, self.slot(), cx);
        if end > floor {
            if has_delays {
                self.timings()
                    .warn_of_early_expiry(floor..end, &self.cursor, &self.info, cx);
            }
            self.discard(floor..end, Removal::Expired, cx);
        }
        more
    }

    /// Applies the maximum delivery lag. Held entries are checked if they are returned.
    fn sweep_lag(&mut self, compacted_end: u64, cx: &mut Ctx) -> bool {
        if self.policy.max_delivery_lag_millis == 0 {
            return false;
        }
        let mut next = self.cursor.swept();
        let (end, more) = outlived(next, |it| it.lag_ms, &self.policy, self.slot(), cx);
        while let Some(ordinal) = self.cursor.window().find(next..end, |_| true) {
            self.discard_if_late(ordinal, compacted_end, cx);
            next = ordinal + 1;
        }
        self.cursor.sweep_from(end);
        more
    }

    fn discard_if_late(&mut self, ordinal: u64, compacted_end: u64, cx: &mut Ctx) {
        let waits = matches!(
            self.cursor.state(ordinal),
            State::Unread | State::Replay | State::RedeliveryDelay | State::DeliveryDelay
        );
        if !waits || self.timings().of(ordinal, cx) != Timing::Undeliverable(Undeliverable::Late) {
            return;
        }
        // If an entry left the view before the value that it replaces, that value would be the latest again.
        if self.is_continuous() {
            self.remove_late(ordinal, cx);
        } else if !self.info.is_compaction() || ordinal < compacted_end || ordinal == self.floor() {
            self.discard_undeliverable(ordinal, Undeliverable::Late, cx);
        }
    }

    /// Disposes of an entry that no consumer holds.
    #[cold]
    pub(in crate::subscription) fn discard_undeliverable(
        &mut self,
        ordinal: u64,
        why: Undeliverable,
        cx: &mut Ctx,
    ) {
        match why {
            Undeliverable::Damaged => self.skip_damaged(cx),
            Undeliverable::Expired => {
                self.timings().warn_of_early_expiry(
                    ordinal..ordinal + 1,
                    &self.cursor,
                    &self.info,
                    cx,
                );
                self.discard(ordinal..ordinal + 1, Removal::Expired, cx);
            }
            Undeliverable::OtherKey => self.skip_other_key(ordinal, cx),
            // No consumer has missed it, so it is no dead letter.
            Undeliverable::Late if self.info.is_compaction() => {
                self.discard(ordinal..ordinal + 1, Removal::Late, cx)
            }
            Undeliverable::Late => {
                let is_letter = self.policy.deadline_action == DeadlineAction::DeadLetter
                    && self.keeps_letters();
                count_late(ordinal, is_letter, &self.policy, self.slot(), cx);
                match is_letter {
                    true => self.dead_letter(ordinal, DeadReason::Deadline, cx),
                    false => self.discard(ordinal..ordinal + 1, Removal::Late, cx),
                }
            }
        }
    }

    /// Moves a reader past an entry that it has not asked for, which counts as neither acked nor lost.
    fn skip_other_key(&mut self, ordinal: u64, cx: &mut Ctx) {
        let messages = self
            .cursor
            .unacked_in(ordinal, self.slot(), &cx.log)
            .unwrap_or(0);
        self.stats.count_skipped(messages.into());
        self.samples.remove(&(ordinal..ordinal + 1));
        self.unlist(&cx.log, ordinal, self.cursor.state(ordinal));
        self.cursor.forget(ordinal..ordinal + 1);
        self.after_acks(cx);
    }
}

impl Timings<'_> {
    /// Warns of the undelivered entries among `expired` whose TTL has ended before their delivery time.
    /// Their pages must be loaded.
    ///
    /// The TTL can be set or lowered after a delayed send, so the check of the send does not find them all.
    fn warn_of_early_expiry(
        &self,
        expired: Range<u64>,
        cursor: &Cursor,
        info: &SubInfo,
        cx: &mut Ctx,
    ) {
        if !self.honors_delays || info.is_compaction() {
            return;
        }
        let (slot, mut next, mut early) = (self.slot, expired.start, 0);
        while let ordinal = cx.log.live_from(slot, next).start
            && expired.contains(&ordinal)
        {
            let hints = cx.log.hints(slot, ordinal).unwrap_or_default();
            if hints.deliver_at_ms >= Lifetime::of(&hints, self.policy).ttl_ms
                && let State::Unread | State::DeliveryDelay = cursor.state(ordinal)
            {
                early += 1;
            }
            next = ordinal + 1;
        }
        cx.warn(Warning::ExpiredBeforeDue, early, info.names());
    }
}

/// Returns what the policy allows an entry. This is a lower bound if its page is not loaded, or if it
/// has a delivery time. The topic tracks the deadlines of such entries one by one.
fn lifetime(ordinal: u64, policy: &Policy, slot: TopicSlot, cx: &Ctx) -> Option<Lifetime> {
    let hints = Hints {
        publish_ms: cx.log.aging_since_ms(slot, ordinal, cx.now.wall_ms)?,
        ..Hints::default()
    };
    Some(Lifetime::of(&hints, policy))
}

/// Returns the end of the entries from `from` on whose time has come, and whether there may be
/// more.
fn outlived(
    mut from: u64,
    end_ms: fn(Lifetime) -> u64,
    policy: &Policy,
    slot: TopicSlot,
    cx: &mut Ctx,
) -> (u64, bool) {
    for _ in 0..SWEEP_ENTRIES_MAX {
        from = cx.log.live_from(slot, from).start;
        let life = lifetime(from, policy, slot, cx).filter(|_| from < cx.log.ready_end(slot));
        if life.is_none_or(|life| end_ms(life) > cx.now.wall_ms) {
            return (from, false);
        }
        if !cx.log.require_page(slot, from) {
            break;
        }
        from += 1;
    }
    (from, true)
}

fn count_late(ordinal: u64, is_letter: bool, policy: &Policy, slot: TopicSlot, cx: &mut Ctx) {
    let hints = cx.log.hints(slot, ordinal).unwrap_or_default();
    let at_ms = Lifetime::of(&hints, policy).late_ms;
    if !is_letter {
        cx.metrics.count(match at_ms == hints.deadline_ms {
            true => Counter::LateByMessage,
            false => Counter::LateByPolicy,
        });
    }
    let late_ms = cx.now.wall_ms.saturating_sub(at_ms);
    cx.metrics.lapse_ms(Lapse::DeadlineLate, late_ms);
}
