//! Enforces the backlog quota.
//!
//! The limits apply to the unacked entries of each durable subscription. Each append raises an upper
//! bound, and the exact size is computed only when that bound reaches the limit.
//!
//! After a restart or among delayed entries, the size of a backlog in packs can be an estimate. A
//! size quota finds the exact size before it evicts anything. If waiting sends take the room that a
//! dead letter was waiting for, the letter is stored although it exceeds the quota.

use pelton_storage::{AtomicAck, Durability};

use crate::api::{BacklogPolicy, BacklogQuota, ReceiveFallback};
use crate::context::Ctx;
use crate::scheduler::{Deadline, WallTimer};
use crate::subscription::{Removal, Subscription, Subscriptions};
use crate::topic::Topic;

/// The most entries evicted from one subscription in a turn.
const EVICTED_MAX: u64 = 10_000;
/// The longest interval between checks of an age limit.
const RECHECK_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(in crate::topic) struct Quota {
    /// An upper bound on the backlog.
    bytes: u64,
    /// The backlog is within its age limit until then, unless the wall clock is set back.
    young_until_ms: u64,
    /// True if the last exact check passed and only appends have happened since.
    verified: bool,
    /// An entry whose page the last exact check needed to finish.
    unfinished_at: Option<u64>,
    /// When the oldest entry has to be evicted, or an unfinished check continues.
    deadline: Deadline,
    eviction_queued: bool,
    /// The end of the entries that an eviction has released.
    evicted_end: u64,
}

impl Quota {
    pub(super) fn evicted_end(&self) -> u64 {
        self.evicted_end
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
    #[inline(always)]
    fn has_quota(&self) -> bool {
        self.policy.backlog_quota.is_limited() && self.info.durability != Durability::NonPersistent
    }

    fn evicts(&self) -> bool {
        self.has_quota() && self.policy.evicting_limits().is_limited()
    }

    /// Invalidates the bounds after the limits changed, or the backlog grew without an append.
    pub(crate) fn recheck_quota(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if self.has_quota() {
            // Its credit rests on the bounds.
            self.close_tail(subs, cx);
        }
        self.review_unclaimed(subs, cx);
        self.quota.verified = false;
        self.schedule_eviction(cx);
    }

    /// Returns the Unix millisecond before which no age limit can refuse an entry, or `None` if the
    /// bounds are not up to date.
    pub(in crate::topic) fn quota_time_ms(&self, cx: &Ctx) -> Option<u64> {
        let limits = self.policy.blocking_limits();
        if self.quota.eviction_queued || (limits.is_limited() && !self.quota.verified) {
            return None;
        }
        // An entry that is appended now may be the oldest.
        let old_at_ms = cx.now.wall_ms.saturating_add(limits.age_max_ms());
        match limits.limit_time {
            0.. => Some(old_at_ms.min(self.quota.young_until_ms)).filter(|&it| it > cx.now.wall_ms),
            _ => Some(u64::MAX),
        }
    }

    /// Returns how many bytes can be appended before a backlog, or the unclaimed entries, reach their limit.
    pub(in crate::topic) fn quota_room(&mut self, subs: &Subscriptions, cx: &mut Ctx) -> u64 {
        if self.unclaimed.is_active() {
            return self.unclaimed.room(&self.info, cx);
        }
        let limit = self.policy.backlog_quota.bytes_max();
        if limit == u64::MAX {
            return limit;
        }
        // Appends have only raised the bound. What lies before every floor is certainly acked.
        let floors =
            (self.subs_in(subs).filter(|sub| sub.keeps_backlog())).map(Subscription::floor);
        let unacked = (floors.min()).map_or(0, |floor| cx.log.bytes_from(self.info.slot, floor));
        self.quota.bytes = self.quota.bytes.min(unacked);
        // An entry that waits holds its floor back, so that bound grows although the later entries are
        // acked. The tail would close each time that it reaches the limit.
        let (slot, log) = (self.info.slot, &cx.log);
        let cursors = || self.backlogs(subs, cx).map(Subscription::cursor);
        if self.quota.bytes > limit / 2 && cursors().any(|it| it.is_sparse(slot, log)) {
            let sizes = cursors().map(|it| it.bytes_at_most(slot, log));
            self.quota.bytes = sizes.fold(0, u64::max);
        }
        limit.saturating_sub(self.quota.bytes)
    }

    /// Returns the action to take if the quota does not allow another entry.
    #[inline(always)]
    pub(in crate::topic) fn check_quota(
        &mut self,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> Option<BacklogPolicy> {
        // An append to a poisoned log fails with a more useful error.
        if !self.has_quota() || self.is_stored() && cx.is_poisoned() {
            self.quota.unfinished_at = None;
            return None;
        }
        let known = &self.quota;
        let is_small = known.bytes < self.policy.blocking_limits().bytes_max();
        if known.verified && is_small && cx.now.wall_ms < known.young_until_ms {
            return None;
        }
        self.check_quota_exactly(subs, cx)
    }

    /// Like [`Self::check_quota`], without using the bounds. The size limit takes precedence.
    pub(in crate::topic) fn check_quota_exactly(
        &mut self,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> Option<BacklogPolicy> {
        let limits = self.policy.blocking_limits();
        self.quota.unfinished_at = None;
        if !self.has_quota() || !limits.is_limited() {
            return None;
        }
        let mut unfinished_at = None;
        let (mut bytes, mut old_at_ms, mut is_empty) = (0, u64::MAX, true);
        for sub in self.backlogs(subs, cx) {
            let ((size, unloaded), oldest) =
                (bytes_of(sub, limits, cx), oldest_of(sub, limits, cx));
            (bytes, is_empty) = (size.max(bytes), false);
            old_at_ms = old_at_ms.min(oldest.map_or(u64::MAX, |(at_ms, _)| at_ms));
            unfinished_at = unfinished_at.or(unloaded).or(oldest.err());
        }
        if limits.limit_size >= 0 {
            self.quota.bytes = bytes;
        }
        (self.quota.young_until_ms, self.quota.unfinished_at) = (old_at_ms, unfinished_at);
        let action = if is_empty {
            // However small the limit, an empty backlog accepts one entry.
            None
        } else if self.quota.bytes >= limits.bytes_max() {
            Some(self.policy.backlog_quota.policy)
        } else {
            (cx.now.wall_ms >= old_at_ms).then_some(self.policy.age_quota().policy)
        };
        self.quota.verified = action.is_none() && unfinished_at.is_none();
        action
    }

    /// Returns the subscriptions that count against the quota and have unacked entries.
    fn backlogs<'a>(
        &'a self,
        subs: &'a Subscriptions,
        cx: &Ctx,
    ) -> impl Iterator<Item = &'a Subscription> + use<'a> {
        let end = cx.log.end(self.info.slot);
        self.subs_in(subs)
            .filter(move |sub| sub.keeps_backlog() && sub.floor() < end)
    }

    /// Returns the subscriptions whose backlogs have no room for an atomic write that adds `added` bytes to
    /// this topic.
    ///
    /// The write may ack entries of the same topic. Their subscription must not make it wait for room that
    /// only those acks would make, so they count as done. The age limit does not apply to that subscription,
    /// since the write cannot make its backlog older.
    pub(in crate::topic) fn blocking_write<'a>(
        &'a self,
        added: u64,
        acks: &'a [AtomicAck],
        subs: &'a Subscriptions,
        cx: &'a Ctx,
    ) -> impl Iterator<Item = &'a Subscription> {
        let (limits, slot) = (self.policy.blocking_limits(), self.info.slot);
        self.backlogs(subs, cx).filter(move |sub| {
            let (bytes, _) = bytes_of(sub, limits, cx);
            let freed = (acks.iter())
                .filter(|it| it.slot == slot && it.sub == sub.info().key)
                .map(|it| u64::from(cx.log.bytes(slot, it.ordinal).unwrap_or(0)))
                .reduce(u64::saturating_add);
            match freed {
                // However small the limit, an empty backlog accepts one write.
                Some(freed) => {
                    added > freed && bytes.saturating_sub(freed) >= limits.bytes_max().max(1)
                }
                None => {
                    bytes >= limits.bytes_max()
                        || oldest_of(sub, limits, cx).is_ok_and(|it| it.0 <= cx.now.wall_ms)
                }
            }
        })
    }

    /// Returns the subscriptions whose backlogs have reached the quota.
    pub(crate) fn at_quota<'a>(
        &'a self,
        subs: &'a Subscriptions,
        cx: &'a Ctx,
    ) -> impl Iterator<Item = &'a Subscription> {
        self.blocking_write(0, &[], subs, cx)
    }

    /// Raises the bounds for appended entries, of which the first was published at `since_ms`.
    pub(in crate::topic) fn add_backlog(&mut self, bytes: u64, since_ms: u64, cx: &mut Ctx) {
        self.quota.bytes = self.quota.bytes.saturating_add(bytes);
        let old_at_ms = since_ms.saturating_add(self.policy.blocking_limits().age_max_ms());
        self.quota.young_until_ms = self.quota.young_until_ms.min(old_at_ms);
        if self.quota.unfinished_at.is_some() {
            return self.schedule_eviction(cx);
        }
        if !self.evicts() {
            return;
        }
        let limits = self.policy.evicting_limits();
        let old_at_ms = since_ms.saturating_add(limits.age_max_ms());
        if self.quota.bytes > limits.bytes_max() {
            self.schedule_eviction(cx);
        } else if old_at_ms < self.quota.deadline.at() {
            self.arm_eviction(old_at_ms, cx);
        }
    }

    fn schedule_eviction(&mut self, cx: &mut Ctx) {
        if self.has_quota() {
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

    pub(in crate::topic) fn cancel_eviction(&mut self, cx: &mut Ctx) {
        self.quota.eviction_queued = false;
        self.arm_eviction(u64::MAX, cx);
    }

    pub(in crate::topic) fn on_quota_timer(&mut self, cx: &mut Ctx) {
        self.arm_eviction(u64::MAX, cx);
        self.schedule_eviction(cx);
    }

    /// Evicts, and loads the index pages that the other actions need, so that a producer rarely meets
    /// an estimate.
    pub(in crate::topic) fn evict(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if self.evicts() {
            // A lessee could take an entry that is being evicted.
            self.reclaim_untaken(ReceiveFallback::Limit, subs, cx);
        }
        self.quota.eviction_queued = false;
        if self.evicts() {
            self.shrink_backlogs(subs, cx);
        }
        self.check_quota(subs, cx);
        if !self.has_open_tail() {
            // Until now, the tail could not have got credit.
            self.offer_reserve(cx);
        }
        if let Some(ordinal) = self.quota.unfinished_at {
            if cx.log.require_page(self.info.slot, ordinal) {
                // A merge can load a page without a read.
                self.correct_estimates(subs, &cx.log);
            }
            let at_ms = cx.resume_ms(self.info.slot).min(self.quota.deadline.at());
            self.arm_eviction(at_ms, cx);
        }
    }

    /// Shrinks the backlogs that exceed the quota. Entries that are not yet durable wait for a
    /// later turn.
    fn shrink_backlogs(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        let (mut bytes, mut old_at_ms, mut again) = (0, u64::MAX, false);
        for &id in &self.subs {
            let sub = &mut subs[id];
            if sub.keeps_backlog() {
                let floor = sub.floor();
                let evicted = evict_from(sub, self.policy.evicting_limits(), cx);
                if sub.floor() > floor {
                    self.quota.evicted_end = self.quota.evicted_end.max(sub.floor());
                }
                bytes = evicted.bytes.max(bytes);
                old_at_ms = old_at_ms.min(evicted.old_at_ms);
                again |= evicted.again;
            }
        }
        if self.policy.evicting_limits().limit_size >= 0 {
            self.quota.bytes = bytes;
        }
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

/// Returns the size of the backlog as the cursor does, or 0 if `quota` does not limit the size.
fn bytes_of(sub: &Subscription, quota: BacklogQuota, cx: &Ctx) -> (u64, Option<u64>) {
    match quota.limit_size {
        0.. => sub.cursor().backlog_bytes(sub.info().topic.slot, &cx.log),
        _ => (0, None),
    }
}

/// Returns the earliest time at which a backlog can exceed the age limit and, if that has come, the
/// entry that does. The error is that of [`Subscription::oldest`].
fn oldest_of(sub: &Subscription, quota: BacklogQuota, cx: &Ctx) -> Result<(u64, u64), u64> {
    if quota.limit_time < 0 {
        return Ok((u64::MAX, sub.floor()));
    }
    let old_at_ms = |since_ms: u64| since_ms.saturating_add(quota.age_max_ms());
    let oldest = sub.oldest(|since_ms| old_at_ms(since_ms) <= cx.now.wall_ms, cx)?;
    Ok((old_at_ms(oldest.since_ms), oldest.ordinal))
}

/// Discards the oldest entries of a subscription until its backlog is within `quota`.
fn evict_from(sub: &mut Subscription, quota: BacklogQuota, cx: &mut Ctx) -> Evicted {
    let slot = sub.info().topic.slot;
    // Removals must not follow the record of a pending seek in the log.
    let end = match sub.seeks().is_pending() {
        false => cx.log.ready_end(slot),
        true => 0,
    };
    let (bytes, unloaded) = bytes_of(sub, quota, cx);
    let mut evicted = Evicted {
        bytes,
        // Applies if it waits for a page, or yields to other topics.
        old_at_ms: cx.resume_ms(slot),
        again: false,
    };
    // Nothing is evicted on an estimate.
    if let Some(ordinal) = unloaded {
        if cx.log.require_page(slot, ordinal) {
            sub.correct_estimates(&cx.log);
        }
        return evicted;
    }
    for _ in 0..EVICTED_MAX {
        let victim = match evicted.bytes <= quota.bytes_max() {
            true => oldest_of(sub, quota, cx),
            false => Ok((0, sub.floor())),
        };
        let (old_at_ms, ordinal) = victim.unwrap_or_else(|unfinished_at| (0, unfinished_at));
        if old_at_ms > cx.now.wall_ms {
            evicted.old_at_ms = old_at_ms;
            break;
        }
        if !cx.log.require_page(slot, ordinal) || victim.is_err() {
            break;
        }
        if ordinal >= end {
            (evicted.old_at_ms, evicted.again) = (u64::MAX, true);
            break;
        }
        let bytes = cx.log.bytes(slot, ordinal).unwrap_or(0);
        evicted.bytes = evicted.bytes.saturating_sub(bytes.into());
        sub.discard(ordinal..ordinal + 1, Removal::Evicted, cx);
    }
    evicted
}
