//! Classifies entries as early, due or undeliverable.
//!
//! Only the log's index is consulted, so the decision costs no permits or reads.

use pelton_flow::expires_ms;
use pelton_storage::{Hints, Log, TopicSlot};

use crate::api::Policy;
use crate::context::Ctx;
use crate::keys::KeyRange;
use crate::subscription::Subscription;
use crate::subscription::dispatch::key_shared::hash_of;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timing {
    Due,
    /// Due at this Unix millisecond.
    NotBefore(u64),
    Undeliverable(Undeliverable),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Undeliverable {
    /// Older than the topic's TTL.
    Expired,
    /// Past its delivery deadline.
    Late,
    Damaged,
    /// Outside the reader's key ranges.
    OtherKey,
}

/// The times at which an entry becomes undeliverable. `u64::MAX` means never.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lifetime {
    pub(crate) ttl_ms: u64,
    /// The deadline from the policy's maximum delivery lag, which counts from the delivery time if
    /// the entry has one. That holds for every type of subscription, since the type can change.
    pub(crate) lag_ms: u64,
    /// The earlier of `lag_ms` and the entry's own deadline.
    pub(crate) late_ms: u64,
}

impl Lifetime {
    #[inline]
    pub(crate) fn of(hints: &Hints, policy: &Policy) -> Self {
        let due_ms = match policy.delayed_delivery_enabled {
            true => hints.publish_ms.max(hints.deliver_at_ms),
            false => hints.publish_ms,
        };
        let ttl_ms = policy.message_ttl_seconds.saturating_mul(1_000);
        Self {
            ttl_ms: expires_ms(hints.publish_ms, ttl_ms, 0),
            lag_ms: expires_ms(due_ms, policy.max_delivery_lag_millis, 0),
            late_ms: expires_ms(due_ms, policy.max_delivery_lag_millis, hints.deadline_ms),
        }
    }

    /// Returns the entry's deadline, unless it has none or it follows from the publish time alone. A
    /// sweep in the order of the topic would miss such a deadline.
    pub(crate) fn own_deadline_ms(hints: &Hints, policy: &Policy) -> Option<u64> {
        match hints.deliver_at_ms > hints.publish_ms {
            true => Some(Self::of(hints, policy).late_ms).filter(|&it| it != u64::MAX),
            false => Some(hints.deadline_ms).filter(|&it| it != 0),
        }
    }

    pub(crate) fn end_ms(self) -> u64 {
        self.ttl_ms.min(self.late_ms)
    }
}

impl Timing {
    #[inline]
    fn of(hints: &Hints, policy: &Policy, now_ms: u64, delays: bool) -> Self {
        let life = Lifetime::of(hints, policy);
        if now_ms >= life.end_ms() {
            Self::Undeliverable(match life.late_ms <= life.ttl_ms {
                true => Undeliverable::Late,
                false => Undeliverable::Expired,
            })
        } else if delays && hints.deliver_at_ms > now_ms {
            Self::NotBefore(hints.deliver_at_ms)
        } else {
            Self::Due
        }
    }
}

impl Subscription {
    /// Sets whether the topic's entries may have delivery times, deadlines or a TTL. The same checks also serve a
    /// reader's key ranges and a compactor, and stay on for those.
    pub(crate) fn set_timed(&mut self, has_times: bool) {
        self.is_timed =
            has_times || self.selector.reader_ranges().is_some() || self.compactor.is_some();
    }

    #[inline]
    pub(in crate::subscription) fn timings(&self) -> Timings<'_> {
        Timings {
            is_timed: self.is_timed,
            honors_delays: self.members.honors_delays(&self.policy),
            slot: self.slot(),
            policy: &self.policy,
            ranges: self.selector.reader_ranges(),
        }
    }
}

/// The settings of a subscription that decide the [`Timing`] of its entries.
#[derive(Clone, Copy, Debug)]
pub(in crate::subscription) struct Timings<'a> {
    is_timed: bool,
    pub(super) honors_delays: bool,
    pub(super) slot: TopicSlot,
    pub(super) policy: &'a Policy,
    /// The keys of a reader that wants only some.
    ranges: Option<&'a [KeyRange]>,
}

impl Timings<'_> {
    #[inline]
    pub(in crate::subscription) fn of(&self, ordinal: u64, cx: &Ctx) -> Timing {
        match self.is_timed {
            true => self.look_up(ordinal, cx),
            false => Timing::Due,
        }
    }

    fn look_up(&self, ordinal: u64, cx: &Ctx) -> Timing {
        // Dispatch loads the page of an entry before it acts on the answer.
        let Some(hints) = cx.log.hints(self.slot, ordinal) else {
            return Timing::Due;
        };
        if self.is_other_key(ordinal, &cx.log) {
            return Timing::Undeliverable(Undeliverable::OtherKey);
        }
        Timing::of(&hints, self.policy, cx.now.wall_ms, self.honors_delays)
    }

    pub(in crate::subscription) fn is_early(&self, ordinal: u64, cx: &Ctx) -> bool {
        matches!(self.of(ordinal, cx), Timing::NotBefore(_))
    }

    /// Returns whether the consumer is a reader whose key ranges exclude the entry.
    #[inline]
    pub(in crate::subscription) fn is_other_key(&self, ordinal: u64, log: &Log) -> bool {
        self.ranges.is_some_and(|ranges| {
            let hash = hash_of(log, self.slot, ordinal);
            !ranges.iter().any(|range| range.contains(hash))
        })
    }

    /// Counts up to `most` consecutive due entries, given that the one at `first` is due.
    #[inline(never)]
    pub(in crate::subscription) fn due_run(&self, first: u64, most: u64, cx: &Ctx) -> u64 {
        let is_due = |at: &u64| self.of(first + at, cx) == Timing::Due;
        1 + (1..most).take_while(is_due).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_limit_applies_and_only_the_lag_counts_from_the_delivery_time() {
        let policy = Policy {
            message_ttl_seconds: 1,
            max_delivery_lag_millis: 500,
            ..Policy::default()
        };
        let timing = |now_ms, deliver_at_ms, deadline_ms, delays| {
            let hints = Hints {
                publish_ms: 1_000,
                deliver_at_ms,
                deadline_ms,
                ..Hints::default()
            };
            Timing::of(&hints, &policy, now_ms, delays)
        };
        assert_eq!(timing(1_499, 0, 0, true), Timing::Due);
        assert_eq!(
            timing(1_500, 0, 0, true),
            Timing::Undeliverable(Undeliverable::Late)
        );
        assert_eq!(
            timing(1_100, 0, 1_100, true),
            Timing::Undeliverable(Undeliverable::Late)
        );
        assert_eq!(timing(1_099, 1_100, 0, true), Timing::NotBefore(1_100));
        assert_eq!(timing(1_100, 1_100, 0, true), Timing::Due);
        assert_eq!(timing(1_099, 1_100, 0, false), Timing::Due);
        assert_eq!(timing(1_599, 1_100, 0, true), Timing::Due);
        assert_eq!(
            timing(1_600, 1_100, 0, true),
            Timing::Undeliverable(Undeliverable::Late)
        );
        assert_eq!(timing(1_999, 9_000, 0, true), Timing::NotBefore(9_000));
        assert_eq!(
            timing(2_000, 9_000, 0, true),
            Timing::Undeliverable(Undeliverable::Expired)
        );
        let policy = Policy {
            max_delivery_lag_millis: 0,
            ..policy.clone()
        };
        let hints = Hints {
            publish_ms: 1_000,
            ..Hints::default()
        };
        assert_eq!(
            Timing::of(&hints, &policy, 2_000, true),
            Timing::Undeliverable(Undeliverable::Expired)
        );
    }
}
