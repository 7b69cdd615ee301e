//! Enforces the backlog quota.
//!
//! A topic's backlog is that of its slowest durable subscription. Each append raises an upper
//! bound, and the exact size is computed only when that bound reaches the limit.

use pelton_storage::Durability;

use super::Topic;
use crate::api::{BacklogPolicy, BacklogQuota};
use crate::context::Ctx;
use crate::scheduler::{Deadline, WallTimer};
use crate::subscription::{Removal, Subscription, Subscriptions};

/// The most entries evicted from one subscription in a turn.
const EVICTED_MAX: u64 = 10_000;
/// The longest interval between checks of an age limit.
const RECHECK_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Quota {
    /// An upper bound on the backlog.
    bytes: u64,
    /// The backlog is within its age limit until then, unless the wall clock is set back.
    young_until_ms: u64,
    /// True if the last exact check passed and only appends have happened since.
    verified: bool,
    /// When the oldest entry has to be evicted.
    deadline: Deadline,
    eviction_queued: bool,
    /// An age limit with its own action, which replaces the age limit of the policy.
    age_override: Option<BacklogQuota>,
}

impl Quota {
    pub(super) fn age_override(&self) -> Option<BacklogQuota> {
        self.age_override
    }
}

/// The backlog of a subscription after an eviction.
#[derive(Clone, Copy, Debug)]
struct Evicted {
    bytes: u64,
    /// When its oldest entry exceeds the age limit.
    old_at_ms: u64,
    /// True if it is still too large.
    again: bool,
}

impl Topic {
    fn has_quota(&self) -> bool {
        self.policy.backlog_quota.is_limited() && self.info.durability != Durability::NonPersistent
    }

    fn age_quota(&self) -> BacklogQuota {
        self.quota.age_override.unwrap_or(self.policy.backlog_quota)
    }

    /// Returns the size and age limits whose action is selected. The others are unlimited.
    fn limits_where(&self, selects: impl Fn(BacklogPolicy) -> bool) -> BacklogQuota {
        let (size, age) = (self.policy.backlog_quota, self.age_quota());
        let limit = |action, limit| if selects(action) { limit } else { -1 };
        BacklogQuota {
            limit_size: limit(size.policy, size.limit_size),
            limit_time: limit(age.policy, age.limit_time),
            ..size
        }
    }

    fn evicting_limits(&self) -> BacklogQuota {
        self.limits_where(|action| action == BacklogPolicy::ConsumerBacklogEviction)
    }

    fn blocking_limits(&self) -> BacklogQuota {
        self.limits_where(|action| action != BacklogPolicy::ConsumerBacklogEviction)
    }

    fn evicts(&self) -> bool {
        self.has_quota() && self.evicting_limits().is_limited()
    }

    pub(crate) fn set_age_quota(&mut self, quota: Option<BacklogQuota>, cx: &mut Ctx) {
        self.quota.age_override = quota;
        self.recheck_quota(cx);
    }

    /// Invalidates the bounds after the limits changed, or the backlog grew without an append.
    pub(super) fn recheck_quota(&mut self, cx: &mut Ctx) {
        self.quota.verified = false;
        self.schedule_eviction(cx);
    }

    /// Returns the action to take if the quota does not allow another entry.
    pub(super) fn check_quota(&mut self, subs: &Subscriptions, cx: &Ctx) -> Option<BacklogPolicy> {
        if self.is_stored() && cx.is_poisoned() {
            // The append fails with a more useful error.
            return None;
        }
        let known = &self.quota;
        let is_small = known.bytes < self.blocking_limits().bytes_max();
        if known.verified && is_small && cx.now.wall_ms < known.young_until_ms {
            return None;
        }
        self.check_quota_exactly(subs, cx)
    }

    /// Like [`Self::check_quota`], without using the bounds. The size limit takes precedence.
    pub(super) fn check_quota_exactly(
        &mut self,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> Option<BacklogPolicy> {
        let limits = self.blocking_limits();
        if !self.has_quota() || !limits.is_limited() {
            return None;
        }
        let end = cx.log.end(self.info.slot);
        let durable = self.subs_in(subs).filter(|sub| has_backlog(sub));
        let floor = durable.map(Subscription::floor).min().unwrap_or(end);
        let oldest_ms = cx
            .log
            .publish_ms(self.info.slot, floor)
            .unwrap_or(cx.now.wall_ms);
        self.quota.young_until_ms = oldest_ms.saturating_add(limits.age_max_ms());
        self.quota.bytes = cx.log.bytes_from(self.info.slot, floor);
        let action = if floor >= end {
            // However small the limit, an empty backlog accepts one entry.
            None
        } else if self.quota.bytes >= limits.bytes_max() {
            Some(self.policy.backlog_quota.policy)
        } else {
            (cx.now.wall_ms >= self.quota.young_until_ms).then_some(self.age_quota().policy)
        };
        self.quota.verified = action.is_none();
        action
    }

    /// Raises the bounds for an appended entry.
    pub(super) fn add_backlog(&mut self, bytes: usize, cx: &mut Ctx) {
        let now_ms = cx.now.wall_ms;
        self.quota.bytes = self.quota.bytes.saturating_add(bytes as u64);
        let old_at_ms = now_ms.saturating_add(self.blocking_limits().age_max_ms());
        self.quota.young_until_ms = self.quota.young_until_ms.min(old_at_ms);
        if !self.evicts() {
            return;
        }
        let limits = self.evicting_limits();
        let old_at_ms = now_ms.saturating_add(limits.age_max_ms());
        if self.quota.bytes > limits.bytes_max() {
            self.schedule_eviction(cx);
        } else if old_at_ms < self.quota.deadline.at() {
            self.arm_eviction(old_at_ms, cx);
        }
    }

    fn schedule_eviction(&mut self, cx: &mut Ctx) {
        if self.evicts() {
            cx.scheduler
                .to_evict
                .push(self.info.id, &mut self.quota.eviction_queued);
        }
    }

    fn arm_eviction(&mut self, at_ms: u64, cx: &mut Ctx) {
        let timer = WallTimer::Quota(self.info.id);
        cx.scheduler
            .wall_timers
            .set(timer, &mut self.quota.deadline, at_ms);
    }

    pub(super) fn cancel_eviction(&mut self, cx: &mut Ctx) {
        self.quota.eviction_queued = false;
        self.arm_eviction(u64::MAX, cx);
    }

    pub(super) fn on_quota_timer(&mut self, cx: &mut Ctx) {
        self.quota.deadline.clear();
        self.schedule_eviction(cx);
    }

    /// Shrinks the backlogs that exceed the quota. Entries that are not yet durable wait for a
    /// later turn.
    pub(super) fn evict(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.quota.eviction_queued = false;
        if !self.evicts() {
            return;
        }
        let (mut bytes, mut old_at_ms, mut again) = (0, u64::MAX, false);
        for &id in &self.subs {
            let sub = &mut subs[id];
            if has_backlog(sub) {
                let evicted = evict_from(sub, self.evicting_limits(), cx);
                bytes = evicted.bytes.max(bytes);
                old_at_ms = old_at_ms.min(evicted.old_at_ms);
                again |= evicted.again;
            }
        }
        self.quota.bytes = bytes;
        if old_at_ms != u64::MAX {
            // If the wall clock was set back, the second entry may be older than the first.
            old_at_ms = old_at_ms.min(cx.now.wall_ms + RECHECK_MS);
        }
        self.arm_eviction(old_at_ms, cx);
        if again {
            self.schedule_eviction(cx);
        }
    }
}

/// The compacted view is never consumed, so it would exceed any quota for good.
fn has_backlog(sub: &Subscription) -> bool {
    sub.info().durable && !sub.is_compaction()
}

/// Discards the oldest entries of a subscription until its backlog is within `quota`.
fn evict_from(sub: &mut Subscription, quota: BacklogQuota, cx: &mut Ctx) -> Evicted {
    let (slot, floor) = (sub.info().topic.slot, sub.floor());
    // Removals must not follow the record of a pending seek in the log.
    let end = match sub.is_seeking() {
        false => cx.log.ready_end(slot),
        true => floor,
    };
    let mut evicted = Evicted {
        bytes: cx.log.bytes_from(slot, floor),
        old_at_ms: u64::MAX,
        again: false,
    };
    let (mut to, mut entries) = (floor, 0);
    while let Some(publish_ms) = cx.log.publish_ms(slot, to) {
        let old_at_ms = publish_ms.saturating_add(quota.age_max_ms());
        if evicted.bytes <= quota.bytes_max() && old_at_ms > cx.now.wall_ms {
            evicted.old_at_ms = old_at_ms;
            break;
        }
        if entries == EVICTED_MAX || !cx.log.require_page(slot, to) {
            evicted.old_at_ms = cx.resume_ms(slot); // Yield to other topics.
            break;
        }
        if to >= end {
            evicted.again = true;
            break;
        }
        evicted.bytes -= u64::from(cx.log.bytes(slot, to).unwrap_or(0));
        (to, entries) = (cx.log.live_from(slot, to + 1).start, entries + 1);
    }
    if to > floor {
        sub.discard(floor..to, Removal::Evicted, cx);
    }
    evicted
}
