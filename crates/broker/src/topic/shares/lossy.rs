//! Cuts the lossy backlogs of a shard to their share.
//!
//! Older entries go first. A topic's newest entry goes only if the newest ones alone exceed the share: it is
//! the one that a feed's consumers need most, and they learn of missed entries only with a later one.

use std::cmp::Reverse;

use pelton_metrics::Warning;
use pelton_ordered::CompactSort;
use pelton_storage::{Condensation, Kept, Log, condensed_bytes};

use super::Census;
use crate::api::TopicId;
use crate::context::Ctx;
use crate::subscription::Subscriptions;
use crate::topic::{Topic, Topics};

/// A backlog of up to this size, or of one entry, is condensed. So it counts with its own size, and not
/// with the buffer that it shares with a burst.
const CONDENSED_BYTES_MAX: u64 = 64 << 10;

/// It is left as it is unless that frees this part of a buffer.
const GAIN_DIVISOR: u64 = 4;

/// The entries of one topic that only lossy subscriptions keep.
pub(super) struct LossyBacklog {
    topic: TopicId,
    start: u64,
    /// The end of the older entries.
    older_end: u64,
    older_bytes: u64,
    /// 0 if a lossless subscription keeps the topic's newest entry.
    newest_bytes: u64,
    /// Whether it counts for less than its buffers, which therefore have to be condensed.
    is_loose: bool,
}

impl LossyBacklog {
    /// Returns `None` if the topic has no such entries. With `is_replaced`, the topic is about to get a
    /// newer entry, so all of them are older ones.
    pub(super) fn of(
        topic: &Topic,
        is_replaced: bool,
        subs: &Subscriptions,
        log: &Log,
    ) -> Option<LossyBacklog> {
        let (slot, end) = (topic.info.slot, topic.lossless_start(subs, log));
        let lossy = topic.subs_in(subs).filter(|it| it.is_lossy());
        let start = lossy.map(|it| it.floor()).min().filter(|&it| it < end)?;
        let buffers = topic.memory_bytes_between(start, end, log);
        let size_from = |from| condensed_bytes(end - from, log.bytes_from(slot, from));
        let has_newest = end == log.end(slot);
        let may_be_small = has_newest && condensed_bytes(end - start, 0) <= CONDENSED_BYTES_MAX;
        let size = may_be_small.then(|| size_from(start));
        let size = size.filter(|&it| it <= CONDENSED_BYTES_MAX || start + 1 == end);
        let bytes = size.map_or(buffers, |it| it.min(buffers));
        let older_end = end - u64::from(has_newest && !is_replaced);
        let newest_bytes = size_from(older_end).min(bytes) * (end - older_end);
        Some(LossyBacklog {
            topic: topic.info.id,
            start,
            older_end,
            older_bytes: bytes - newest_bytes,
            newest_bytes,
            is_loose: buffers > 0 && bytes + buffers / GAIN_DIVISOR <= buffers,
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.older_bytes + self.newest_bytes
    }
}

impl Topics {
    /// Drops entries until the lossy backlogs fit their share, or the topic `waiting` has room for a
    /// buffer of `bytes`. Returns the census after that.
    pub(super) fn cut_lossy_backlogs(
        &mut self,
        waiting: TopicId,
        bytes: u64,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Census {
        let held = cx.log.memory_bytes_of(self[waiting].info.slot);
        let mut census = self.census(waiting, subs, cx);
        let is_enough = |census: &Census, freed| {
            census.lossy_bytes() - freed <= census.lossy_share()
                || census.has_room(held, bytes, freed)
        };
        while !is_enough(&census, 0) {
            let has_dropped = match census.lossy.iter().map(|it| it.older_bytes).max() {
                Some(largest @ 1..) => self.halve_above(largest / 2, &census, subs, cx),
                _ => {
                    census
                        .lossy
                        .compact_sort_by_key(|it| Reverse(it.newest_bytes));
                    let mut freed = 0;
                    for backlog in &census.lossy {
                        self.drop_newest(backlog, subs, cx);
                        freed += backlog.newest_bytes;
                        if is_enough(&census, freed) {
                            break;
                        }
                    }
                    false
                }
            };
            census = self.census(waiting, subs, cx);
            if !has_dropped {
                break;
            }
        }
        for backlog in census.lossy.iter().filter(|it| it.is_loose) {
            self[backlog.topic].condense_from(backlog.start, &mut cx.log);
        }
        census
    }

    /// Halves the backlogs whose older entries take more than `bytes`. Smaller ones belong to consumers
    /// that keep up better. Returns whether any has become shorter.
    fn halve_above(
        &self,
        bytes: u64,
        census: &Census,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> bool {
        let mut has_dropped = false;
        for backlog in census.lossy.iter().filter(|it| it.older_bytes > bytes) {
            let middle = backlog.start.midpoint(backlog.older_end + 1);
            has_dropped |= self[backlog.topic].drop_lossy_before(middle, subs, cx);
        }
        has_dropped
    }

    fn drop_newest(&mut self, backlog: &LossyBacklog, subs: &mut Subscriptions, cx: &mut Ctx) {
        let topic = &self[backlog.topic];
        if backlog.newest_bytes > 0 && topic.drop_lossy_before(backlog.older_end + 1, subs, cx) {
            let name = topic.info.name.clone();
            (self.shares.newest_dropped).warn(Warning::NewestDropped, 1, (&name, None), cx);
        }
    }
}

impl Topic {
    /// Makes the lossy subscriptions drop their entries before `end`. Returns whether any has.
    pub(super) fn drop_lossy_before(
        &self,
        end: u64,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> bool {
        let mut has_dropped = false;
        for &id in &self.subs {
            let floor = subs[id].floor();
            if subs[id].is_lossy() && floor < end {
                subs[id].drop_before(end, cx);
                has_dropped |= subs[id].floor() > floor;
            }
        }
        has_dropped
    }

    /// Condenses the buffers from the entry `start` on, once the earlier entries are trimmed.
    fn condense_from(&self, start: u64, log: &mut Log) {
        let (slot, mut plan, mut next) = (self.info.slot, Condensation::default(), start);
        if log.first(slot) < start {
            return;
        }
        log.end_buffer(slot);
        while let runs = log.runs_of_buffer(slot, next)
            && let Some(last) = runs.last()
        {
            next = last.end;
            let kept = Kept {
                runs: runs.clone(),
                ..Kept::default()
            };
            log.plan_condensing(slot, &runs, kept, GAIN_DIVISOR, &mut plan);
        }
        log.condense(slot, &plan);
    }
}
