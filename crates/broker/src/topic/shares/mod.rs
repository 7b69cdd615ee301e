//! Decides who gets memory once the backlog of a shard's memory topics is full.
//!
//! Until then every topic takes what it needs, and nothing here runs. The memory is of three kinds, which
//! differ in what can free it:
//!
//! | Kind | Freed by | When the backlog is full |
//! |---|---|---|
//! | Lossless backlogs | Acks | Their topics wait |
//! | [Lossy backlogs](lossy) | Dropping entries | They are cut to their share, which they can always have |
//! | [Compacted views](views) | Tombstones, and sweeps of superseded values | New keys are refused at a bound |
//!
//! No kind waits for another that the program could not free. Where the other kinds hold the memory, an
//! entry therefore *overdraws* the limit, as does one for which an ack waits. All of those share one
//! [overdraft](pelton_storage::Shortage::overdraft), which lies inside the shard's memory limit.

mod lossy;
pub(super) mod state;
mod views;

use pelton_metrics::Warning;
use pelton_storage::{BacklogLimit, Log, NewEntry, SharedMemoryLimit, TopicSlot};

use self::lossy::LossyBacklog;
use super::{Room, Topic, Topics};
use crate::api::{Chunk, TopicId};
use crate::context::Ctx;
use crate::subscription::{Subscription, Subscriptions};

/// The admission decision for an entry that the log has refused for lack of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It may overdraw the limit.
    Passes,
    Waits(Room),
    /// It would take a compacted view beyond its bound.
    ViewFull,
}

/// No entry takes less than this in a buffer, beside its payload.
const ENTRY_BYTES: u64 = 32;

/// What waits for an entry to be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Only its producer.
    Send,
    /// The ack of another topic's entry, as with a stage's output or a dead letter.
    Output,
    /// The ack of a job, whose workers also serve the entry's topic.
    FollowUp,
    /// The ack of a job, for which the workers of the entry's topic can wait in turn.
    Cycle,
}

impl Origin {
    pub(super) fn is_follow_up(self) -> bool {
        matches!(self, Origin::FollowUp | Origin::Cycle)
    }
}

/// The backlog's memory by kind, in bytes. What is dropped already and only awaits the next trim is left out.
struct Census {
    /// The present limit, which falls while deliveries hold memory, and [`Log::backlog_max`]. Only
    /// waits depend on the first. What is dropped or refused follows the second.
    limit: BacklogLimit,
    stated: BacklogLimit,
    /// See [`pelton_storage::Shortage::accepted_limit`].
    accepted: BacklogLimit,
    overdraft: SharedMemoryLimit,
    lossless: u64,
    /// Trimmed entries that consumers still hold.
    lent: u64,
    /// Entries that wait for their first subscriber.
    unclaimed: u64,
    lossy: Vec<LossyBacklog>,
    /// The memory of the views, and the part of it that their values would need.
    views: u64,
    values: u64,
    view_topics: Vec<TopicId>,
}

impl Census {
    fn lossy_bytes(&self) -> u64 {
        self.lossy.iter().map(LossyBacklog::bytes).sum()
    }

    /// Returns the memory that counts and that the shard cannot drop.
    fn kept_bytes(&self) -> u64 {
        self.lossless + self.views + (self.lent + self.unclaimed).min(self.limit.unackable_max())
    }

    /// Returns whether a buffer of `bytes` fits the limit itself, once lossy backlogs have `freed` some.
    fn has_room(&self, held: u64, bytes: u64, freed: u64) -> bool {
        let used = self.kept_bytes() + self.lossy_bytes() - freed;
        self.limit.shared().has_room(used, held, bytes)
    }

    /// Returns whether the overdraft has room for a lossless backlog that has `held` to take `bytes`. Any topic may
    /// have one entry. Lossy backlogs do not count, because they [give way](Census::lossy_share).
    fn may_overdraw(&self, held: u64, bytes: u64) -> bool {
        held == 0 || self.overdraft.has_room(self.kept_bytes(), held, bytes)
    }

    /// Returns what the lossy backlogs may have together.
    fn lossy_share(&self) -> u64 {
        let left = self.overdraft.bytes.saturating_sub(self.kept_bytes());
        self.stated.lossy_share().min(left)
    }

    /// Returns whether a lossless backlog that has `held` may take a buffer of `bytes`.
    fn admits_lossless(&self, entry: &NewEntry<'_>, held: u64, bytes: u64) -> bool {
        // No consumer can ack the first chunks of a message, so the others must not wait for memory that
        // no ack frees either.
        if let Some(Chunk { id: 1.., .. }) = Chunk::read(entry.properties) {
            return self.limit.shared().has_room(self.lossless, held, bytes);
        }
        // Lossy backlogs overdraw to get their share. That must not use up the headroom, or one full
        // queue would stop the topics that take its replies.
        let others = self.lent + self.unclaimed + self.views;
        let room = self.limit.open().saturating_sub(self.lossless + others);
        let unackable = others + self.lossy_bytes().min(room);
        let used = self.lossless + unackable.min(self.limit.unackable_max());
        self.limit.shared().has_room(used, held, bytes) && self.may_overdraw(held, bytes)
    }

    /// Returns whether a follow-up of `bytes` for a job's own workers may be added to a topic that holds `unneeded`
    /// memory.
    ///
    /// That memory, and what is lent, may be freed only after the jobs that wait for their follow-ups
    /// have ended. So it counts only in the overdraft.
    fn admits_follow_up(&self, unneeded: u64, bytes: u64) -> bool {
        let unackable =
            (self.unclaimed + self.views + self.lossy_bytes()).min(self.limit.unackable_max());
        let needed = self.lossless.saturating_sub(unneeded);
        needed + unackable + bytes <= self.accepted.follow_ups()
    }
}

/// Returns whether a topic holds about as much as the headroom would ever let it have, or more.
pub(super) fn has_long_backlog(slot: TopicSlot, log: &Log) -> bool {
    log.memory_bytes_of(slot) > log.backlog_max().headroom() / 8
}

impl Topics {
    /// Frees what memory it can for an entry of the memory topic `id`, and decides what becomes of that.
    ///
    /// If the entries whose acks wait for this one fill the backlog, holding it would be a deadlock. So an
    /// output may exceed the limit by one entry if its destination has nothing left to ack. The topic of
    /// a follow-up is never empty, so that uses the overdraft instead.
    #[cold]
    pub(super) fn make_room(
        &mut self,
        id: TopicId,
        entry: &NewEntry<'_>,
        origin: Origin,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Verdict {
        let is_output = origin == Origin::Output;
        if is_output && self[id].is_empty(&cx.log) {
            return Verdict::Passes;
        }
        let (bytes, is_feed) = (
            pelton_storage::buffer_bytes(entry.payload_bytes()),
            self[id].is_feed(subs),
        );
        if is_feed && let Some(left) = self.shares.lossy_room.checked_sub(bytes) {
            self.shares.lossy_room = left;
            return Verdict::Passes;
        }
        let needs_census =
            |cx: &Ctx| !cx.scheduler.share_holders.is_empty() || origin.is_follow_up();
        // A topic with a long backlog waits for its own acks. The spare blocks of the streams beside it would gain
        // it little, and one of those may be the stage that drains it.
        let spares_streams = has_long_backlog(self[id].info.slot, &cx.log) && !needs_census(cx);
        self.close_tails(spares_streams, subs, cx);
        self.reclaim_memory(subs, cx);
        self.request_sweeps(id, subs, cx);
        let has_share = |topic: &Topic| topic.has_share(subs);
        (cx.scheduler.share_holders).retain(|&id| self.get(id).is_some_and(has_share));
        if !needs_census(cx) {
            return Verdict::Waits(Room::Memory);
        }

        let census = self.cut_lossy_backlogs(id, bytes, subs, cx);
        self.sweep_views(&census, subs, cx);
        let used = census.lossy_bytes() + if is_feed { bytes } else { 0 };
        self.shares.lossy_room = census.lossy_share().saturating_sub(used);
        let topic = &self[id];
        let is_lossless = topic.subs_in(subs).any(|it| it.is_lossless()) || !topic.has_share(subs);
        let held = topic.lossless_bytes(subs, &cx.log);
        // A topic with a view or a lossy subscription is not empty even when all is acked.
        let is_drained = topic.has_share(subs)
            && topic.lossless_start(subs, &cx.log) == cx.log.end(topic.info.slot);
        let is_admitted = census.admits_lossless(entry, held, bytes)
            || match origin {
                Origin::Send => false,
                Origin::Output => is_drained,
                // Plain sends to the other topics of the cycle can fill the headroom, but not the overdraft.
                Origin::Cycle => census.may_overdraw(held, bytes),
                Origin::FollowUp => {
                    let lossless = topic.subs_in(subs).filter(|it| it.is_lossless());
                    let (slot, log) = (topic.info.slot, &cx.log);
                    let needed = lossless.map(|it| {
                        let entries = it.cursor().backlog_entries(log.end(slot), u64::MAX);
                        it.cursor().backlog_bytes(slot, log).0 + ENTRY_BYTES * entries
                    });
                    let unneeded = held.saturating_sub(needed.max().unwrap_or(held));
                    census.admits_follow_up(unneeded, bytes) && census.may_overdraw(held, bytes)
                }
            };
        if is_lossless && !is_admitted {
            Verdict::Waits(Room::Memory)
        } else if census.view_topics.contains(&id) {
            self.admit_to_view(id, (entry, is_output), census, subs, cx)
        } else {
            Verdict::Passes
        }
    }

    /// Reports a refusal, which a program that drops its receipts would not notice.
    pub(super) fn warn_of_full_view(&mut self, id: TopicId, messages: u32, cx: &mut Ctx) {
        let name = self[id].info.name.clone();
        (self.shares.view_full).warn(Warning::ViewFull, messages.into(), (&name, None), cx);
    }

    /// Counts the memory for an entry of the topic `waiting`. [`Topics::close_tails`] must precede it.
    fn census(&self, waiting: TopicId, subs: &Subscriptions, cx: &Ctx) -> Census {
        let (log, (used, limit)) = (&cx.log, cx.log.backlog_memory());
        let (lent, _) = log.delivery_memory(self[waiting].info.slot);
        let unclaimed = log.unclaimed_bytes();
        let mut census = Census {
            limit: BacklogLimit(limit),
            stated: log.backlog_max(),
            accepted: log.shortage().accepted_limit(),
            overdraft: log.shortage().overdraft(),
            lossless: used.saturating_sub(lent + unclaimed),
            lent,
            unclaimed,
            lossy: Vec::new(),
            views: 0,
            values: 0,
            view_topics: Vec::new(),
        };
        let holders = &cx.scheduler.share_holders;
        let to_trim = (cx.scheduler.to_trim.iter()).filter(|it| !holders.contains(it));
        for topic in to_trim.filter_map(|&id| self.get(id)) {
            if topic.retained.is_reclaimed() {
                let retained = topic.memory_bytes_between(0, topic.lossless_start(subs, log), log);
                census.lossless = census.lossless.saturating_sub(retained);
            }
        }
        for topic in holders.iter().map(|&id| &self[id]) {
            let rest = log.memory_bytes_of(topic.info.slot) - topic.lossless_bytes(subs, log);
            census.lossless = census.lossless.saturating_sub(rest);
            if let Some(view) = topic.continuous_view(subs, log) {
                census.views += rest;
                census.values += subs[view].value_bytes(log);
                census.view_topics.push(topic.info.id);
            } else {
                let is_replaced = topic.info.id == waiting && topic.is_feed(subs);
                (census.lossy).extend(LossyBacklog::of(topic, is_replaced, subs, log));
            }
        }
        census
    }
}

impl Topic {
    /// Returns whether it is a memory topic with a lossy subscription or a continuous view.
    fn has_share(&self, subs: &Subscriptions) -> bool {
        !self.is_stored() && (self.subs_in(subs)).any(|it| it.is_lossy() || it.is_continuous())
    }

    /// Returns whether only lossy subscriptions keep its entries.
    pub(crate) fn is_feed(&self, subs: &Subscriptions) -> bool {
        self.subs_in(subs).any(Subscription::is_lossy)
            && !(self.subs_in(subs)).any(|it| it.is_lossless() || it.is_continuous())
    }

    /// Returns the first entry that is unclaimed or that a lossless subscription keeps, or the end.
    fn lossless_start(&self, subs: &Subscriptions, log: &Log) -> u64 {
        let lossless = self.subs_in(subs).filter(|it| it.is_lossless());
        let end = log.end(self.info.slot).min(self.unclaimed.kept_from());
        (lossless.filter_map(Subscription::kept_from)).fold(end, u64::min)
    }

    fn lossless_bytes(&self, subs: &Subscriptions, log: &Log) -> u64 {
        match self.has_share(subs) {
            true => log.memory_bytes_from(self.info.slot, self.lossless_start(subs, log)),
            false => log.memory_bytes_of(self.info.slot),
        }
    }

    /// Returns the memory that is freed if the topic starts at `end` instead of `start`.
    fn memory_bytes_between(&self, start: u64, end: u64, log: &Log) -> u64 {
        let from = |ordinal| log.memory_bytes_from(self.info.slot, ordinal);
        from(start).saturating_sub(from(end))
    }
}
