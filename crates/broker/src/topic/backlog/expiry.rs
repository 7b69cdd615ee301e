//! Schedules the sweep for entries past their TTL or deadline.
//!
//! Dispatch never delivers such entries. The sweep covers those that dispatch does not reach:
//! entries that wait for permits and, for the TTL, entries that consumers hold.
//!
//! A topic pays for these checks only while it has such entries; see [`Activity`].

use std::ops::Range;

use pelton_ordered::OrderedSet;
use pelton_storage::{Durability, Hints, Log, Position, TopicSlot};

use super::activity::Activity;
use crate::api::{Policy, ReceiveFallback, TopicId};
use crate::context::Ctx;
use crate::ids::SubId;
use crate::scheduler::{Deadline, DueQueue, WallTimer};
use crate::subscription::{Lifetime, SWEEP_ENTRIES_MAX, Subscriptions, TopicInfo};
use crate::topic::Topic;

/// The minimum interval between sweeps of a topic.
const SWEEP_MS: u64 = 1_000;
/// The deadlines of trimmed entries are pruned once there are this many too many.
const DEADLINES_SPARE: u64 = 1_024;
/// Beyond this many deadlines, only the earliest of each [`RANGE_ENTRIES`] is kept in memory.
const DEADLINES_MAX: u64 = if cfg!(test) { 64 } else { 8_192 };
const RANGE_ENTRIES: u64 = 1_024;

/// The sweep timer, set for the first entry that can expire but never before `not_before_ms`.
#[derive(Debug, Default)]
pub(in crate::topic) struct Expiry {
    pub(in crate::topic) activity: Activity,
    /// Entries that have a [deadline of their own](Lifetime::own_deadline_ms).
    deadlines: DueQueue,
    /// Ranges of entries that are not in `deadlines` yet: their earliest deadline, start and end.
    ranges: OrderedSet<(u64, u64, u64)>,
    /// The range of the latest entry that did not fit.
    last_range: (u64, u64, u64),
    /// The number of ranges that the last pruning left.
    pruned_ranges: usize,
    /// No entry has a later delivery time.
    scheduled_until_ms: u64,
    /// The end of the last compaction job. Later entries stay in its view despite their deadlines.
    compacted_end: u64,
    next_sweep: Deadline,
    not_before_ms: u64,
}

fn limits_age(policy: &Policy) -> bool {
    policy.message_ttl_seconds > 0 || policy.max_delivery_lag_millis > 0
}

fn has_live(ordinals: Range<u64>, slot: TopicSlot, log: &Log) -> bool {
    let first = ordinals.start.max(log.first(slot));
    log.live_from(slot, first).start < ordinals.end
}

impl Expiry {
    /// Notes that entries before the ordinal `end` have times, and makes the subscriptions check them.
    fn activate(&mut self, end: u64, ids: &[SubId], subs: &mut Subscriptions, cx: &Ctx) {
        if self.activity.on_timed(end, cx.now.mono_ns) {
            ids.iter().for_each(|&id| subs[id].set_timed(true));
        }
    }

    /// Ends the checks of a topic's subscriptions, if all have acked its last entry with times.
    #[inline(never)]
    pub(super) fn retire_if_unused(
        &mut self,
        (topic, policy): (&TopicInfo, &Policy),
        ids: &[SubId],
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let timed_end = self.activity.timed_end();
        if !limits_age(policy)
            && ids.iter().all(|&id| subs[id].floor() >= timed_end)
            && (self.activity).try_retire(cx.log.end(topic.slot), cx.now.mono_ns)
        {
            self.arm(topic.id, u64::MAX, cx);
            *self = Expiry {
                activity: self.activity,
                compacted_end: self.compacted_end,
                ..Expiry::default()
            };
            ids.iter().for_each(|&id| subs[id].set_timed(false));
        }
    }

    fn arm(&mut self, topic: TopicId, at_ms: u64, cx: &mut Ctx) {
        let (timer, at_ms) = (WallTimer::Expiry(topic), at_ms.max(self.not_before_ms));
        cx.scheduler
            .wall_timers
            .set(timer, &mut self.next_sweep, at_ms);
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        let packed = self.ranges.first().map(|&(due_ms, ..)| due_ms);
        packed.into_iter().chain(self.deadlines.next_due()).min()
    }

    /// Records the times of an entry.
    fn track(&mut self, ordinal: u64, hints: &Hints, policy: &Policy, slot: TopicSlot, log: &Log) {
        self.scheduled_until_ms = self.scheduled_until_ms.max(hints.deliver_at_ms);
        if let Some(due_ms) = Lifetime::own_deadline_ms(hints, policy) {
            self.add(ordinal, due_ms, slot, log);
        }
    }

    /// Adds the deadline of a new entry, and prunes those of removed ones.
    fn add(&mut self, ordinal: u64, due_ms: u64, slot: TopicSlot, log: &Log) {
        // Counting the holes of a memory topic takes time, so they count as entries here.
        let entries = match log.holes_end(slot) > log.unpacked_start(slot) {
            true => log.end(slot) - log.first(slot),
            false => log.entries(slot),
        };
        if self.deadlines.len() > 2 * entries + DEADLINES_SPARE {
            self.deadlines.retain(|at| has_live(at..at + 1, slot, log));
        }
        if self.deadlines.len() < DEADLINES_MAX {
            return self.deadlines.arm(due_ms, ordinal);
        }
        self.add_range(ordinal..ordinal + 1, due_ms, slot, log);
    }

    /// Adds at most [`RANGE_ENTRIES`] new entries, none of which has a deadline before `due_ms`.
    fn add_range(&mut self, new: Range<u64>, due_ms: u64, slot: TopicSlot, log: &Log) {
        let (earliest_ms, start, _) = self.last_range;
        let continues = start <= new.start && new.end <= start + RANGE_ENTRIES;
        if continues && self.ranges.remove(&self.last_range) {
            self.last_range = (earliest_ms.min(due_ms), start, new.end);
        } else {
            self.last_range = (due_ms, new.start, new.end);
            if self.ranges.len() > 2 * self.pruned_ranges {
                (self.ranges).retain(|&(_, start, end)| has_live(start..end, slot, log));
                self.pruned_ranges = self.ranges.len();
            }
        }
        self.ranges.insert(self.last_range);
    }

    /// Reads the deadlines of some ranges, of which one has passed. Returns true if there
    /// may be more.
    fn unpack(&mut self, slot: TopicSlot, policy: &Policy, now_ms: u64, log: &mut Log) -> bool {
        // One sweep has to be able to take all that are due.
        let mut budget = SWEEP_ENTRIES_MAX - RANGE_ENTRIES;
        while let Some(&(due_ms, start, end)) = self.ranges.first().filter(|it| it.0 <= now_ms) {
            let run = log.live_from(slot, start);
            if budget == 0 || run.start < end && !log.require_page(slot, run.start) {
                return true;
            }
            self.ranges.pop_first();
            let mut later_ms = u64::MAX;
            for ordinal in run.start..run.end.min(end) {
                let hints = log.hints(slot, ordinal);
                match hints.and_then(|it| Lifetime::own_deadline_ms(&it, policy)) {
                    None => {}
                    Some(at_ms) if at_ms > now_ms && self.deadlines.len() >= DEADLINES_MAX => {
                        later_ms = later_ms.min(at_ms)
                    }
                    Some(at_ms) => self.deadlines.arm(at_ms, ordinal),
                }
                budget = budget.saturating_sub(1);
            }
            if later_ms != u64::MAX {
                self.ranges.insert((later_ms, run.start, run.end.min(end)));
            }
            if !run.is_empty() && run.end < end {
                self.ranges.insert((due_ms, run.end, end));
            }
        }
        false
    }

    /// Removes the entries past their own deadline, except for those that are not yet durable.
    /// Also returns whether there may be more.
    fn take_late(
        &mut self,
        slot: TopicSlot,
        policy: &Policy,
        now_ms: u64,
        log: &mut Log,
    ) -> (Vec<u64>, bool) {
        let mut more = self.unpack(slot, policy, now_ms, log);
        let (mut late, mut not_ready) = (Vec::new(), Vec::new());
        while (late.len() as u64) < SWEEP_ENTRIES_MAX
            && let Some(due_ms) = self.deadlines.next_due()
            && let Some(ordinal) = self.deadlines.pop_due(now_ms)
        {
            if !log.require_page(slot, ordinal) {
                not_ready.push((due_ms, ordinal));
                more = true;
                break;
            }
            match ordinal < log.ready_end(slot) {
                true => late.push(ordinal),
                false => not_ready.push((due_ms, ordinal)),
            }
        }
        for (due_ms, ordinal) in not_ready {
            self.deadlines.arm(due_ms, ordinal);
        }
        more |= late.len() as u64 == SWEEP_ENTRIES_MAX;
        (late, more)
    }
}

/// The place of a topic's [`Expiry`], which is empty until it first needs one.
pub(in crate::topic) trait ExpirySlot {
    /// Returns whether new entries have to be registered even if they have no times of their own.
    fn is_active(&self) -> bool;
}

impl ExpirySlot for Option<Box<Expiry>> {
    #[inline(always)]
    fn is_active(&self) -> bool {
        self.as_ref().is_some_and(|it| it.activity.is_active())
    }
}

impl Topic {
    /// Registers the times of an appended entry.
    #[cold]
    pub(in crate::topic) fn track_expiry(
        &mut self,
        ordinal: u64,
        hints: &Hints,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        if self.info.durability == Durability::NonPersistent {
            if hints.deliver_at_ms | hints.deadline_ms != 0 {
                let text = "ignores the delivery times and deadlines of messages, because it is \
                            non-persistent; use a memory topic";
                cx.warn_of_option(text, (&self.info.name, None));
            }
            return;
        }
        let expiry = self.expiry.get_or_insert_default();
        if hints.deliver_at_ms | hints.deadline_ms != 0 {
            expiry.activate(ordinal + 1, &self.subs, subs, cx);
            expiry.track(ordinal, hints, &self.policy, self.info.slot, &cx.log);
        }
        let end_ms = Lifetime::of(hints, &self.policy).end_ms();
        if end_ms < expiry.next_sweep.at() {
            expiry.arm(self.info.id, end_ms, cx);
        }
    }

    /// Registers entries that were appended to the shared tail. `hints` has the publish time of the
    /// first and the earliest deadline of any. The sweep reads their own deadlines only if they are
    /// still there by then.
    pub(in crate::topic) fn track_reconciled(
        &mut self,
        ordinals: Range<u64>,
        hints: &Hints,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let Some(expiry) = &mut self.expiry else {
            return;
        };
        if hints.deadline_ms != 0 {
            expiry.activate(ordinals.end, &self.subs, subs, cx);
        }
        let starts = ordinals.clone().step_by(RANGE_ENTRIES as usize);
        for start in starts.filter(|_| hints.deadline_ms != 0) {
            let range = start..ordinals.end.min(start + RANGE_ENTRIES);
            expiry.add_range(range, hints.deadline_ms, self.info.slot, &cx.log);
        }
        let end_ms = Lifetime::of(hints, &self.policy).end_ms();
        if end_ms < expiry.next_sweep.at() {
            expiry.arm(self.info.id, end_ms, cx);
        }
    }

    /// Rebuilds the deadlines from the log's index and restarts the sweep.
    pub(in crate::topic) fn rebuild_expiry(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if self.info.durability == Durability::NonPersistent {
            return;
        }
        let timed = cx.log.timed(self.info.slot);
        let packed = Vec::from_iter(cx.log.timed_extents(self.info.slot));
        let is_unused = timed.is_empty() && packed.is_empty() && !limits_age(&self.policy);
        if is_unused && !self.expiry.is_active() {
            return;
        }
        let expiry = self.expiry.get_or_insert_default();
        let ends = (timed.iter().map(|it| it.0 + 1)).chain(packed.iter().map(|it| it.0.end));
        expiry.activity.restart(ends.max().unwrap_or(0));
        // The delivery times of packed entries are unknown until their index page is read.
        expiry.scheduled_until_ms = if packed.is_empty() { 0 } else { u64::MAX };
        let earliest_lag_ms = |ordinal| {
            let ordinal = cx.log.live_from(self.info.slot, ordinal).start;
            let hints = Hints {
                publish_ms: cx.log.publish_ms(self.info.slot, ordinal).unwrap_or(0),
                ..Hints::default()
            };
            Lifetime::of(&hints, &self.policy).lag_ms
        };
        expiry.ranges = (packed.into_iter())
            .map(|(it, due_ms)| (due_ms.min(earliest_lag_ms(it.start)), it.start, it.end))
            .filter(|&(due_ms, ..)| due_ms != u64::MAX)
            .collect();
        expiry.deadlines = DueQueue::default();
        for (ordinal, hints) in timed {
            expiry.track(ordinal, &hints, &self.policy, self.info.slot, &cx.log);
        }
        for &id in &self.subs {
            subs[id].set_timed(true);
            subs[id].restart_sweep();
        }
        self.arm_next_sweep(subs, cx);
    }

    /// Lets the entries up to `horizon` leave the view at their deadlines, also those that the sweep has
    /// passed over.
    pub(crate) fn on_compacted(
        &mut self,
        horizon: Position,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        if let Some(expiry) = &mut self.expiry {
            expiry.compacted_end = cx.log.ordinal_after(self.info.slot, horizon);
            self.rebuild_expiry(subs, cx);
        }
    }

    pub(in crate::topic) fn sweep(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        let now_ms = cx.now.wall_ms;
        let is_seeking = self.has_pending_seek(subs);
        let expiry = self.expiry.as_mut().expect("the sweep timer was set");
        expiry.arm(self.info.id, u64::MAX, cx);
        expiry.not_before_ms = now_ms + SWEEP_MS;
        // A lessee whose clock is a moment behind could take an entry that the sweep removes.
        self.reclaim_untaken(ReceiveFallback::Limit, subs, cx);
        let expiry = self.expiry.as_mut().expect("it was above");
        // Removals must not follow the record of a pending seek in the log.
        if is_seeking {
            return expiry.arm(self.info.id, now_ms, cx);
        }
        let (late, mut more) = expiry.take_late(self.info.slot, &self.policy, now_ms, &mut cx.log);
        let has_delays = expiry.scheduled_until_ms > 0;
        for &id in &self.subs {
            more |= subs[id].sweep(&late, expiry.compacted_end, has_delays, cx);
        }
        if more {
            // Yield to other topics.
            expiry.not_before_ms = cx.resume_ms(self.info.slot);
            return expiry.arm(self.info.id, now_ms, cx);
        }
        self.arm_next_sweep(subs, cx);
    }

    pub(in crate::topic) fn arm_next_sweep(&mut self, subs: &Subscriptions, cx: &mut Ctx) {
        if let Some(expiry) = self.expiry.as_mut().filter(|it| it.activity.is_active()) {
            let by_policy = self.subs.iter().map(|&id| subs[id].next_sweep_ms(cx));
            let at_ms = by_policy.chain(expiry.next_deadline_ms()).min();
            expiry.arm(self.info.id, at_ms.unwrap_or(u64::MAX), cx);
        }
    }

    pub(in crate::topic) fn cancel_sweep(&mut self, cx: &mut Ctx) {
        if let Some(expiry) = &mut self.expiry {
            expiry.arm(self.info.id, u64::MAX, cx);
        }
    }

    /// Ends the pause between sweeps, which would otherwise last until the clock has caught up.
    pub(in crate::topic) fn on_clock_set_back(&mut self, subs: &Subscriptions, cx: &mut Ctx) {
        if let Some(expiry) = &mut self.expiry {
            expiry.not_before_ms = 0;
        }
        self.arm_next_sweep(subs, cx);
    }

    /// Returns an upper bound of the entries' delivery times.
    pub(crate) fn scheduled_until_ms(&self) -> u64 {
        self.expiry.as_ref().map_or(0, |it| it.scheduled_until_ms)
    }

    pub(in crate::topic) fn last_sweep_ms(&self) -> u64 {
        let expiry = self.expiry.as_ref();
        expiry.map_or(0, |it| it.not_before_ms.saturating_sub(SWEEP_MS))
    }
}
