//! Keeps and bounds *unclaimed* entries: those that nobody has passed, on a topic that has neither a
//! retention nor a subscription that keeps a backlog.
//!
//! They wait for the first subscriber, which may never come. No ack would then end a wait for room, so
//! at the bound the topic refuses sends.

use std::ops::Range;

use pelton_storage::{Durability, Log};

use crate::api::Policy;
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::{Subscriptions, TopicInfo};
use crate::topic::Topics;

/// The unclaimed entries of one topic.
#[derive(Debug, Default)]
pub(crate) struct Unclaimed {
    /// False while a subscription or a retention decides what the topic keeps.
    is_active: bool,
    /// Earlier entries were passed or have expired. After a restart, all that are left count again.
    start: u64,
    /// Its part of the shard's memory for unclaimed entries.
    charged: u64,
    /// The size of a stored topic's entries takes a scan to find. So these are counts of
    /// [appended](Log::appended) bytes: the earliest at which the bound can be reached, and the one
    /// at which to scan again.
    full_at: u64,
    recount_at: u64,
    /// Most topics never have a reader that passes unclaimed entries.
    passed: Option<Box<Passed>>,
    /// Earlier entries have expired, or were the backlog of a subscription that is deleted.
    discarded_end: u64,
}

/// The passed entries that can still be read again.
///
/// They go once a reader gets further in a topic that has grown. A live feed therefore keeps only its last
/// few entries, and its memory is reused while the CPU has it cached.
#[derive(Debug, Default)]
struct Passed {
    ordinals: Range<u64>,
    /// The end of the topic when `ordinals` last grew.
    topic_end: u64,
    /// The Unix millisecond at which they go in any case.
    until_ms: u64,
}

impl Unclaimed {
    pub(in crate::topic) fn new(durability: Durability) -> Self {
        Self {
            is_active: durability != Durability::NonPersistent,
            ..Self::default()
        }
    }

    #[inline(always)]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Returns the first ordinal that has to be kept, or `u64::MAX`.
    pub(in crate::topic) fn kept_from(&self) -> u64 {
        if self.is_active { self.start } else { u64::MAX }
    }

    /// Follows a change of the topic's policy or subscriptions.
    pub(in crate::topic) fn review(
        &mut self,
        (topic, policy): (&TopicInfo, &Policy),
        has_keeper: bool,
        cx: &mut Ctx,
    ) {
        self.is_active = topic.durability != Durability::NonPersistent
            && !policy.retention.keeps()
            && !has_keeper;
        self.recharge(topic, cx);
    }

    /// Releases the entries before the ordinal `end`.
    pub(in crate::topic) fn pass(&mut self, end: u64) {
        self.start = self.start.max(end);
    }

    /// Releases what the subscriptions `ids` have passed.
    pub(in crate::topic) fn follow(&mut self, ids: &[SubId], subs: &Subscriptions) {
        ids.iter().for_each(|&id| self.pass(subs[id].passed_end()));
    }

    /// Like [`Unclaimed::pass`], for entries that must not be read again.
    pub(in crate::topic) fn discard(&mut self, end: u64) {
        self.pass(end);
        self.discarded_end = self.discarded_end.max(end);
    }

    /// Returns the first entry that is unclaimed or can be read again, and the Unix millisecond at which
    /// that changes. Passed entries are kept for `keep_ms`.
    pub(in crate::topic) fn readable_from(
        &mut self,
        topic_end: u64,
        keep_ms: u64,
        now_ms: u64,
    ) -> (u64, u64) {
        if self.start == self.discarded_end {
            return (self.start, u64::MAX);
        }
        let passed = self.passed.get_or_insert_default();
        if self.start > passed.ordinals.end {
            if std::mem::replace(&mut passed.topic_end, topic_end) < topic_end {
                passed.ordinals.start = passed.ordinals.end;
            }
            passed.ordinals.end = self.start;
            // It is rounded, so that a live feed seldom moves its timer.
            passed.until_ms = (now_ms + keep_ms).next_multiple_of(1_000);
        }
        if keep_ms == 0 || now_ms >= passed.until_ms {
            passed.ordinals.start = self.start;
        }
        match passed.ordinals.start.max(self.discarded_end) {
            first if first < self.start => (first, passed.until_ms),
            _ => (self.start, u64::MAX),
        }
    }

    /// Returns the first entry that has neither expired nor been discarded.
    pub(in crate::topic) fn discarded_end(&self) -> u64 {
        self.discarded_end
    }

    /// Updates the topic's part of the shard's memory for unclaimed entries.
    pub(in crate::topic) fn recharge(&mut self, topic: &TopicInfo, cx: &mut Ctx) {
        let bytes = match self.is_active && topic.durability == Durability::Memory {
            true => (cx.log).memory_bytes_from(topic.slot, self.first(topic, &cx.log)),
            false => 0,
        };
        self.charge(bytes, cx);
    }

    fn charge(&mut self, bytes: u64, cx: &mut Ctx) {
        let old = std::mem::replace(&mut self.charged, bytes);
        cx.log.replace_unclaimed(old, bytes);
    }

    /// Forgets what depends on the shard, for a topic that leaves it.
    pub(in crate::topic) fn leave_shard(&mut self, cx: &mut Ctx) {
        self.charge(0, cx);
        self.recount_at = 0;
    }

    /// Returns whether the topic may take an entry of `bytes`.
    #[inline(always)]
    pub(crate) fn has_room(&mut self, topic: &TopicInfo, bytes: usize, cx: &mut Ctx) -> bool {
        self.room(topic, cx) > bytes as u64 || self.fits_at_bound(topic, bytes, cx)
    }

    /// Returns how many bytes may be appended without a check of each entry.
    #[inline(always)]
    pub(in crate::topic) fn room(&mut self, topic: &TopicInfo, cx: &mut Ctx) -> u64 {
        match self.is_active {
            true => self.count_room(topic, cx),
            false => u64::MAX,
        }
    }

    #[cold]
    fn count_room(&mut self, topic: &TopicInfo, cx: &mut Ctx) -> u64 {
        if topic.durability == Durability::Memory {
            self.recharge(topic, cx);
            let share = cx.log.backlog_max().unclaimed();
            return (share.bytes - share.headroom).saturating_sub(cx.log.unclaimed_bytes());
        }
        let (_, appended) = cx.log.appended(topic.slot);
        if appended >= self.recount_at {
            let kept = cx.log.bytes_from(topic.slot, self.first(topic, &cx.log));
            let room = cx.unclaimed_bytes_max.saturating_sub(kept);
            (self.full_at, self.recount_at) = (appended + room, appended + room / 2);
        }
        self.full_at - appended
    }

    /// One entry may cross the bound of a stored topic. Memory topics that hold little may use headroom,
    /// so that one which nobody reads does not stop those that have readers.
    #[cold]
    fn fits_at_bound(&mut self, topic: &TopicInfo, bytes: usize, cx: &mut Ctx) -> bool {
        if topic.durability != Durability::Memory {
            return self.count_room(topic, cx) > 0;
        }
        let share = cx.log.backlog_max().unclaimed();
        share.has_room(cx.log.unclaimed_bytes(), self.charged, bytes as u64)
    }

    pub(in crate::topic) fn first(&self, topic: &TopicInfo, log: &Log) -> u64 {
        self.start.max(log.first(topic.slot))
    }
}

impl Topics {
    /// Counts the unclaimed messages of memory topics, which a shutdown discards.
    pub(crate) fn unclaimed_in_memory(&self, subs: &Subscriptions, log: &Log) -> u64 {
        let in_memory = (self.iter()).filter(|it| it.info.durability == Durability::Memory);
        let counts = in_memory.filter(|it| it.unclaimed.is_active).map(|it| {
            let passed = it.subs_in(subs).map(|sub| sub.passed_end());
            let first = passed.fold(it.unclaimed.first(&it.info, log), u64::max);
            log.backlog_messages(it.info.slot, first)
        });
        counts.sum()
    }
}
