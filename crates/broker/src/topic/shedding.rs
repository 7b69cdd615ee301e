//! Makes room in the backlog that the memory topics of a shard share.
//!
//! The backlog of a lossy subscription can take the memory that another topic needs, so a publish that
//! lacks memory considers the lossy subscriptions of all memory topics. Their older entries go first.
//! A topic's newest entry goes only if that is not enough: it is the one that a feed's consumers need
//! most, and they learn of missed entries only with a later one.

use std::cmp::Reverse;

use pelton_storage::Log;

use super::{Topic, Topics};
use crate::api::{Chunk, TopicId};
use crate::context::Ctx;
use crate::subscription::Subscriptions;

/// Lossy backlogs that add up to less than this part of the limit are not what fills the memory.
const LIMIT_DIVISOR: u64 = 64;
/// Nor are older entries that have less than this part of the memory of the topic that waits.
const HELD_DIVISOR: u64 = 4;

/// An entry that a memory topic has refused for lack of memory.
#[derive(Clone, Copy)]
pub(super) struct WaitingEntry {
    pub(super) topic: TopicId,
    /// The size of its properties and body.
    pub(super) bytes: usize,
    pub(super) chunk: Option<Chunk>,
}

/// The entries of one topic that only lossy subscriptions keep.
///
/// The sizes are the most memory that dropping entries can free. They count whole buffers, as the limit
/// does, so they can be many times the size of the payloads.
struct LossyBacklog<'a> {
    topic: &'a Topic,
    /// The end of the older entries, which are dropped first.
    older_end: u64,
    older_bytes: u64,
    /// The end of all of them. Dropping entries that a lossless subscription keeps would free nothing.
    end: u64,
    /// What dropping all of them frees in addition to `older_bytes`.
    newest_bytes: u64,
}

impl Topics {
    /// Frees memory for an entry. The caller retries later.
    #[cold]
    pub(super) fn make_room(
        &mut self,
        entry: WaitingEntry,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.close_tails(subs, cx);
        self.reclaim_memory(subs, cx);
        let has_lossy = |topic: &Topic| topic.subs_in(subs).any(|it| it.is_lossy());
        (cx.scheduler.lossy_topics).retain(|&id| self.get(id).is_some_and(has_lossy));
        if !cx.scheduler.lossy_topics.is_empty() {
            self.shed_lossy_backlogs(entry, subs, cx);
        }
    }

    fn shed_lossy_backlogs(&self, entry: WaitingEntry, subs: &mut Subscriptions, cx: &mut Ctx) {
        let topics = cx.scheduler.lossy_topics.iter().map(|&id| &self[id]);
        let topics = topics.filter(|it| it.can_free_memory());
        let backlogs = topics.filter_map(|it| LossyBacklog::new(it, entry, subs, &cx.log));
        let mut backlogs = Vec::from_iter(backlogs);

        // A topic that fills the memory itself would take whatever is freed and then wait again, and
        // every retry would halve the lossy backlogs until consumers that keep up miss messages too. So
        // other topics are not halved if their backlogs are small, or small beside the waiting topic.
        //
        // The waiting topic's own lossy backlog always gives way. While another topic is full, only
        // topics that hold very little may append (`SharedLimit::has_room`), so even a small backlog
        // could stop its producers for good.
        let (held, (_, limit)) = (self.ackable_bytes(entry, &cx.log), cx.log.backlog_memory());
        let older: u64 = backlogs.iter().map(|it| it.older_bytes).sum();
        if older < (held / HELD_DIVISOR).max(limit / LIMIT_DIVISOR) {
            let others = (backlogs.iter_mut()).filter(|it| it.topic.info.id != entry.topic);
            others.for_each(LossyBacklog::spare_older);
        }

        // Only the largest are halved. Smaller ones belong to consumers that keep up better.
        let largest = backlogs.iter().map(|it| it.older_bytes).max().unwrap_or(0);
        backlogs.sort_by_key(|it| Reverse(it.newest_bytes));
        let (emptied, rest) = backlogs.split_at(self.count_to_empty(entry, &backlogs, subs, cx));
        for backlog in emptied {
            backlog.drop_all(subs, cx);
        }
        for backlog in rest.iter().filter(|it| it.older_bytes > largest / 2) {
            backlog.halve_above(largest / 2, subs, cx);
        }
    }

    /// Returns the memory that the consumers of the waiting topic can free. They cannot ack the earlier
    /// chunks of the waiting message, which are normally the topic's last entries.
    fn ackable_bytes(&self, entry: WaitingEntry, log: &Log) -> u64 {
        let slot = self[entry.topic].info.slot;
        let chunks = entry.chunk.map_or(0, |it| it.id.into());
        let unfinished = log.memory_bytes_from(slot, log.end(slot).saturating_sub(chunks));
        log.memory_bytes_of(slot).saturating_sub(unfinished)
    }

    /// Returns how many of the first `backlogs` must lose their newest entry too.
    fn count_to_empty(
        &self,
        entry: WaitingEntry,
        backlogs: &[LossyBacklog],
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> usize {
        let (log, slot) = (&cx.log, self[entry.topic].info.slot);
        // The older entries count as freed, because the retries go on halving them.
        let older: u64 = backlogs.iter().map(|it| it.older_bytes).sum();
        let freed = older + self.untrimmed_bytes(subs, cx);
        let own = backlogs.iter().find(|it| it.topic.info.id == entry.topic);
        let own = own.map_or(0, |it| it.older_bytes) + self[entry.topic].untrimmed_bytes(subs, log);
        let newest: u64 = backlogs.iter().map(|it| it.newest_bytes).sum();
        let ((used, limit), (delivered, _)) = (log.backlog_memory(), log.delivery_memory(slot));
        let lossless = used.saturating_sub(delivered + freed + newest);

        // Without a bound on one side, a full topic would empty every feed. Without one on the other,
        // many feeds would leave no room for any other backlog. So whichever has more memory gives way.
        // But a topic whose consumers have nothing to free could wait for good, so it always gets room.
        let can_wait = self.ackable_bytes(entry, log) > own;
        if newest < limit / LIMIT_DIVISOR || (can_wait && newest <= lossless) {
            return 0;
        }
        // If the entry would not even fit without all the newest ones, they are not what it waits for.
        let sums = backlogs.iter().scan(freed, |sum, backlog| {
            *sum += backlog.newest_bytes;
            Some(*sum)
        });
        let fits = |freed| log.would_have_backlog_room(slot, entry.bytes, freed, own);
        [freed].into_iter().chain(sums).position(fits).unwrap_or(0)
    }

    /// Returns the memory that [`Topics::make_room`] has given up, but that is freed only by the next trim.
    /// Several entries can be refused before then, and each would otherwise empty another feed.
    fn untrimmed_bytes(&self, subs: &Subscriptions, cx: &Ctx) -> u64 {
        let lossy = &cx.scheduler.lossy_topics;
        let reclaimed = cx.scheduler.to_trim.iter().filter(|id| !lossy.contains(id));
        let topics = lossy.iter().chain(reclaimed).filter_map(|&id| self.get(id));
        let topics = topics.filter(|it| it.can_free_memory());
        topics.map(|it| it.untrimmed_bytes(subs, &cx.log)).sum()
    }
}

impl<'a> LossyBacklog<'a> {
    /// Returns `None` if the topic has no such entries.
    fn new(topic: &'a Topic, entry: WaitingEntry, subs: &Subscriptions, log: &Log) -> Option<Self> {
        let ready_end = log.ready_end(topic.info.slot);
        let lossless =
            (topic.subs_in(subs)).filter(|it| !it.is_lossy() && !it.info().is_compaction());
        let end = (lossless.filter_map(|it| it.kept_from())).fold(ready_end, u64::min);
        let lossy = topic.subs_in(subs).filter(|it| it.is_lossy());
        let start = lossy.map(|it| it.floor()).min().filter(|&it| it < end)?;
        // In its own topic, the waiting entry is the newest one.
        let older_end = if topic.info.id == entry.topic {
            end
        } else {
            end.min(ready_end - 1)
        };
        Some(LossyBacklog {
            topic,
            older_end,
            older_bytes: topic.memory_bytes_between(start, older_end, log),
            end,
            newest_bytes: topic.memory_bytes_between(older_end, end, log),
        })
    }

    /// Keeps the older entries for as long as the newest one.
    fn spare_older(&mut self) {
        self.newest_bytes += std::mem::take(&mut self.older_bytes);
    }

    /// Halves the backlog of each lossy subscription whose older entries take more than `bytes`.
    fn halve_above(&self, bytes: u64, subs: &mut Subscriptions, cx: &mut Ctx) {
        for &id in &self.topic.subs {
            let sub = &mut subs[id];
            let older = (self.topic).memory_bytes_between(sub.floor(), self.older_end, &cx.log);
            if sub.is_lossy() && older > bytes {
                sub.shed_backlog(self.older_end, cx);
            }
        }
    }

    fn drop_all(&self, subs: &mut Subscriptions, cx: &mut Ctx) {
        for &id in &self.topic.subs {
            if subs[id].is_lossy() && subs[id].floor() < self.end {
                subs[id].drop_before(self.end, cx);
            }
        }
    }
}

impl Topic {
    fn can_free_memory(&self) -> bool {
        !self.is_stored() && !self.is_frozen()
    }

    /// Returns the memory of the entries that no subscription keeps.
    fn untrimmed_bytes(&self, subs: &Subscriptions, log: &Log) -> u64 {
        let kept = self.subs_in(subs).filter_map(|it| it.kept_from());
        let kept = kept.fold(log.ready_end(self.info.slot), u64::min);
        self.memory_bytes_between(log.first(self.info.slot), kept, log)
    }

    /// Returns the memory that is freed if the topic starts at `end` instead of `start`.
    fn memory_bytes_between(&self, start: u64, end: u64, log: &Log) -> u64 {
        let from = |ordinal| log.memory_bytes_from(self.info.slot, ordinal);
        from(start).saturating_sub(from(end))
    }
}
