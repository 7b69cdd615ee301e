//! Trims the entries that every durable subscription has acked, that are not [unclaimed](super::unclaimed)
//! and that retention does not keep.
//!
//! A durable topic without retention keeps an *acked tail*, so that a seek can go back a little.
//! Topics share segments, and an entry that outlives its segment has to be copied. Acked tails are
//! therefore limited to the log's recent segments, and together keep at most one sealed segment.

use std::ops::Range;

use pelton_ordered::OrderedSet;
use pelton_storage::{Durability, Log, RecentSegments, TopicSlot};

use crate::api::{Options, Retention, TopicId};
use crate::context::Ctx;
use crate::ids::{IdMap, SubId};
use crate::scheduler::{Deadline, WallTimer};
use crate::subscription::Subscriptions;
use crate::topic::Topic;

/// The entries of an acked tail that stay cached. More would evict the backlog of other topics, and
/// make appends cycle through memory that the CPU has not cached.
const CACHED_TAIL_ENTRIES: u64 = 1_000;

/// The trimming state of one topic.
#[derive(Debug, Default)]
pub(in crate::topic) struct Retained {
    trim_queued: bool,
    /// When the oldest retained entry becomes too old.
    deadline: Deadline,
    /// True if the next trim ignores retention because memory is short.
    reclaim: bool,
    /// The start of a subscription whose record is being written, if it must not be trimmed.
    pinned: Option<u64>,
    /// Entries before this ordinal exist only as the acked tail.
    recently_acked_end: u64,
    /// The end of the entries that this run has released, and a Unix millisecond after which none of them
    /// was published.
    released: (u64, u64),
    /// The end of the entries that the collector has removed in this run, and the publish time of the last one.
    /// An earlier entry with a later time is from before a backward step of the clock, and so is at least as old.
    pub(super) collected: (u64, u64),
}

impl Retained {
    /// Keeps the entries from `ordinal` on until [`Topic::unpin`].
    pub(super) fn pin(&mut self, ordinal: u64) {
        self.pinned = Some(ordinal);
    }

    pub(super) fn pinned(&self) -> Option<u64> {
        self.pinned
    }

    /// Returns an upper bound of the publish times of the entries that were trimmed.
    pub(super) fn released_ms(&self) -> u64 {
        match self.released {
            (0, _) => u64::MAX,
            (_, ms) => ms,
        }
    }

    #[inline(always)]
    fn release(&mut self, end: u64, until_ms: u64) {
        if end > self.released.0 {
            self.released = (end, until_ms);
        }
    }

    pub(super) fn is_trim_queued(&self) -> bool {
        self.trim_queued
    }

    /// Returns whether the next trim gives up the retained entries.
    pub(in crate::topic) fn is_reclaimed(&self) -> bool {
        self.reclaim
    }

    pub(in crate::topic) fn recently_acked_end(&self) -> u64 {
        self.recently_acked_end
    }
}

/// Lets the log skip the entries of a mapped tail or of spools that are acked but not written yet, if all subscriptions keep up.
#[inline(never)]
fn skip_acked(slot: TopicSlot, ids: &[SubId], subs: &Subscriptions, log: &mut Log) {
    // A subscription that seeks or keeps a compacted view has no lease.
    let acked = ids.iter().map(|&id| &subs[id]).map(|it| {
        let keeps_up = it.is_leased() && it.info().durable && it.estimates().is_empty();
        it.kept_from().filter(|_| keeps_up)
    });
    if let Some(end) = acked.min().flatten() {
        log.stored_tails().skip(slot, end);
    }
}

/// The entries of a range that are within limits of age and size.
struct Within {
    first: u64,
    /// When to look again, in Unix milliseconds.
    due_ms: u64,
    /// The publish time of the last entry before `first`, if it was in the range and is no hole.
    last_ms: Option<u64>,
}

impl Within {
    /// The size counts up to the end of the topic. Linear in the entries that are beyond the limits.
    fn find(
        slot: TopicSlot,
        Range { start, end }: Range<u64>,
        (age_max_ms, bytes_max): (u64, u64),
        cx: &mut Ctx,
    ) -> Within {
        let (now_ms, mut first, mut due_ms) = (cx.now.wall_ms, start, u64::MAX);
        // The ordinal after the last entry that is beyond the limits, and the publish time of that entry.
        let mut passed = None;
        let mut bytes = match bytes_max {
            u64::MAX => 0,
            _ => cx.log.bytes_from(slot, first),
        };
        while let ordinal = cx.log.live_from(slot, first).start
            && let Some(publish_ms) =
                (cx.log.aging_since_ms(slot, ordinal, now_ms)).filter(|_| ordinal < end)
        {
            first = ordinal;
            if publish_ms >= now_ms.saturating_sub(age_max_ms) && bytes <= bytes_max {
                // It exceeds the maximum age one millisecond after reaching it.
                due_ms = publish_ms.saturating_add(age_max_ms).saturating_add(1);
                break;
            }
            if !cx.log.require_page(slot, first) {
                due_ms = cx.resume_ms(slot);
                break;
            }
            bytes = bytes.saturating_sub(cx.log.bytes(slot, first).unwrap_or(0).into());
            first += 1;
            passed = Some((first, publish_ms));
        }
        first = first.max(cx.log.live_from(slot, first).start.min(end));
        Within {
            first,
            due_ms,
            last_ms: passed.filter(|it| it.0 == first).map(|it| it.1),
        }
    }
}

/// The trimming state that the topics of a shard share.
#[derive(Debug)]
pub(in crate::topic) struct Trimmer {
    read_retention: Retention,
    reread_ms: u64,
    /// Whether sends are refused for lack of space on the disk.
    is_disk_short: bool,
    tail_entries: u64,
    segments: RecentSegments,
    /// Topics to trim again when `segments` changes. A stale id causes a harmless trim.
    with_tail: OrderedSet<TopicId>,
    /// `with_tail` before that change. Each would otherwise keep room for a whole tail's index.
    to_shrink: OrderedSet<TopicId>,
    /// In-memory topics that may be retaining acked entries.
    in_memory: OrderedSet<TopicId>,
}

impl Trimmer {
    pub(in crate::topic) fn new(options: &Options) -> Self {
        Self {
            read_retention: options.read_retention,
            reread_ms: options.reread_ms,
            is_disk_short: false,
            tail_entries: options.acked_tail_entries,
            segments: RecentSegments::default(),
            with_tail: OrderedSet::new(),
            to_shrink: OrderedSet::new(),
            in_memory: OrderedSet::new(),
        }
    }

    #[inline]
    pub(in crate::topic) fn keeps_tails(&self) -> bool {
        self.tail_entries > 0
    }

    #[inline(always)]
    pub(in crate::topic) fn trim(
        &mut self,
        topic: &mut Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        topic.retained.trim_queued = false;
        if topic.is_stored() && topic.has_open_tail() {
            let is_kept = self.keeps_tails()
                || topic.policy.retention.keeps()
                || (topic.retained.pinned, topic.exported_to()) != (None, u64::MAX);
            if !is_kept {
                skip_acked(topic.info.slot, &topic.subs, subs, &mut cx.log);
            }
        }
        // The log would defer a trim beyond the written entries, and by then a seek, a reader or a move may need them.
        let written = cx.log.written_end(topic.info.slot);
        let (mut lowest, mut has_lagging) = (written, false);
        if let Some(pinned) = topic.retained.pinned {
            lowest = lowest.min(pinned);
        }
        for sub in topic.subs_in(subs) {
            has_lagging |= !sub.info().durable || !sub.estimates().is_empty();
            lowest = lowest.min(sub.kept_from().unwrap_or(written));
        }
        if topic.policy.retention.keeps() || topic.unclaimed.is_active() {
            lowest = self.first_kept(topic, lowest, subs, cx);
        }
        topic.retained.release(lowest, cx.now.wall_ms);
        if self.keeps_tails() {
            lowest = self.keep_tail(topic, lowest, cx);
        }
        if has_lagging {
            topic.advance_readers(lowest, subs, cx);
            lowest = topic.keep_estimated(lowest, subs, &mut cx.log);
        }
        cx.log
            .trim(topic.info.slot, lowest.min(topic.exported_to()));
        if let Some(expiry) = topic.expiry.as_mut().filter(|it| it.activity.is_active()) {
            expiry.retire_if_unused((&topic.info, &topic.policy), &topic.subs, subs, cx);
        }
    }

    /// Returns the topic's retention, or the engine's if no subscription keeps its entries.
    fn retention_of(&self, topic: &Topic) -> Option<Retention> {
        let retention = match topic.unclaimed.is_active() {
            true => self.read_retention,
            false => topic.policy.retention,
        };
        retention.keeps().then_some(retention)
    }

    /// Returns the first entry that is unclaimed or retained, of those before `acked_to`.
    #[cold]
    fn first_kept(
        &mut self,
        topic: &mut Topic,
        mut acked_to: u64,
        subs: &Subscriptions,
        cx: &mut Ctx,
    ) -> u64 {
        let (slot, mut due_ms) = (topic.info.slot, u64::MAX);
        let mut first = cx.log.first(slot);
        if topic.unclaimed.is_active() {
            topic.unclaimed.follow(&topic.subs, subs);
            let ttl_ms = topic.policy.message_ttl_seconds.saturating_mul(1_000);
            if let Some(age_max_ms) = ttl_ms.checked_sub(1) {
                let kept = topic.unclaimed.discarded_end().max(first)..cx.log.written_end(slot);
                let alive = Within::find(slot, kept, (age_max_ms, u64::MAX), cx);
                topic.unclaimed.discard(alive.first);
                due_ms = alive.due_ms;
            }
            topic.unclaimed.recharge(&topic.info, cx);
            acked_to = acked_to.min(topic.unclaimed.kept_from().max(first));
            // Without a retention policy, `keep_tail` manages the acked tail.
            first = first.max(topic.retained.recently_acked_end.min(acked_to));
        }
        let mut kept = acked_to;
        let is_reclaimed = std::mem::take(&mut topic.retained.reclaim);
        if topic.unclaimed.is_active() {
            let needs_room = is_reclaimed || (self.is_disk_short && topic.is_stored());
            let keep_ms = if needs_room { 0 } else { self.reread_ms };
            let (from, until_ms) =
                (topic.unclaimed).readable_from(cx.log.end(slot), keep_ms, cx.now.wall_ms);
            (kept, due_ms) = (kept.min(from.max(first)), due_ms.min(until_ms));
        }
        if let Some(retention) = self.retention_of(topic).filter(|_| !is_reclaimed) {
            let limits = (retention.age_max_ms(), retention.bytes_max());
            let retained = Within::find(slot, first..acked_to, limits, cx);
            (kept, due_ms) = (kept.min(retained.first), due_ms.min(retained.due_ms));
            (topic.retained).release(kept, retained.last_ms.unwrap_or(cx.now.wall_ms));
        }
        let timer = WallTimer::Retention(topic.info.id);
        (cx.scheduler.wall_timers).set(timer, &mut topic.retained.deadline, due_ms);
        if kept < acked_to && topic.info.durability == Durability::Memory {
            self.in_memory.insert(topic.info.id);
        }
        kept
    }

    /// Returns the first entry to keep, given that no subscription or policy needs those before
    /// `end`.
    #[inline(never)]
    fn keep_tail(&mut self, topic: &mut Topic, end: u64, cx: &mut Ctx) -> u64 {
        topic.retained.recently_acked_end = end;
        if !topic.info.durability.is_stored() || topic.policy.retention.keeps() {
            return end;
        }
        let wanted = end.saturating_sub(self.tail_entries);
        let wanted = wanted.max(cx.log.first(topic.info.slot))..end;
        let start = self.segments.first_of(&cx.log, topic.info.slot, wanted);
        if start < end {
            self.with_tail.insert(topic.info.id);
            let cached_from = end.saturating_sub(CACHED_TAIL_ENTRIES);
            cx.log.evict_below(topic.info.slot, cached_from);
        }
        start
    }

    /// Schedules every acked tail for trimming if the log has rolled or the disk has filled up.
    #[inline(never)]
    pub(in crate::topic) fn refresh_tails(
        &mut self,
        topics: &mut IdMap<TopicId, Box<Topic>>,
        cx: &mut Ctx,
    ) {
        if self.segments.refresh(&cx.log) {
            for &id in &self.to_shrink {
                if let Some(topic) = topics.get_mut(id) {
                    cx.log.shrink(topic.info.slot);
                }
            }
            self.to_shrink = std::mem::take(&mut self.with_tail);
            for &id in &self.to_shrink {
                if let Some(topic) = topics.get_mut(id) {
                    topic.schedule_trim(cx);
                }
            }
        }
    }

    pub(in crate::topic) fn reclaim_memory(
        &mut self,
        topics: &mut IdMap<TopicId, Box<Topic>>,
        subs: &Subscriptions,
        cx: &mut Ctx,
    ) {
        for id in std::mem::take(&mut self.in_memory) {
            let topic = &mut topics[id];
            if topic.is_within_reserve(subs, &cx.log) {
                // Its entries would free nothing for other topics.
                self.in_memory.insert(id);
            } else if topic.unclaimed.is_active() || topic.policy.retention.keeps() {
                topic.retained.reclaim = true;
                topic.schedule_trim(cx);
            }
        }
    }

    /// While the disk is short of space, stored topics keep nothing to be read again.
    pub(in crate::topic) fn set_disk_short(&mut self, is_short: bool) {
        self.is_disk_short = is_short;
    }

    pub(in crate::topic) fn remove(&mut self, topic: &mut Topic, cx: &mut Ctx) {
        self.in_memory.remove(&topic.info.id);
        topic.retained.trim_queued = false;
        let timer = WallTimer::Retention(topic.info.id);
        cx.scheduler
            .wall_timers
            .cancel(timer, &mut topic.retained.deadline);
    }
}

impl Topic {
    #[inline(always)]
    pub(crate) fn schedule_trim(&mut self, cx: &mut Ctx) {
        cx.scheduler
            .to_trim
            .push(self.info.id, &mut self.retained.trim_queued);
    }

    pub(crate) fn unpin(&mut self, cx: &mut Ctx) {
        if self.retained.pinned.take().is_some() {
            self.schedule_trim(cx);
        }
    }

    pub(in crate::topic) fn on_retention_timer(&mut self, cx: &mut Ctx) {
        let timer = WallTimer::Retention(self.info.id);
        (cx.scheduler.wall_timers).cancel(timer, &mut self.retained.deadline);
        self.schedule_trim(cx);
        self.offer_reserve(cx);
    }

    /// Moves non-durable subscriptions past the entries that are being trimmed.
    #[inline(never)]
    fn advance_readers(&self, to: u64, subs: &mut Subscriptions, cx: &mut Ctx) {
        for &id in &self.subs {
            if subs[id].floor() < to {
                self.overtake(id, 0..to, subs, cx);
                self.notify_if_ended(&subs[id], cx);
            }
        }
    }
}
