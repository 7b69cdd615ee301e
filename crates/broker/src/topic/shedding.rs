//! Makes room in the backlog that the memory topics of a shard share.
//!
//! The backlog of a lossy subscription can take the memory that another topic needs, so a publish that
//! lacks memory considers the lossy subscriptions of all memory topics. Their older entries go first.
//! A topic's newest entry goes only if that is not enough: it is the one that a feed's consumers need
//! most, and they learn of missed entries only with a later one.

use std::cmp::Reverse;

use pelton_storage::{Log, PlannedTrim};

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
    /// The end of the entries that may be dropped. It is the topic's end, unless a lossless subscription
    /// keeps earlier entries or a compacted view keeps the newest one.
    end: u64,
    /// What dropping all of them frees in addition to `older_bytes`.
    newest_bytes: u64,
    /// Whether a consumer holds the buffer of the newest entry, so that dropping it frees nothing yet.
    is_prefetched: bool,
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
        // Newest entries are dropped in this order. The largest go first, so that few feeds lose theirs, and
        // prefetched ones last, because their consumers keep them in memory.
        backlogs.sort_by_key(|it| (it.is_prefetched, Reverse(it.newest_bytes)));

        let (held, (_, limit)) = (self.ackable_bytes(entry, &cx.log), cx.log.backlog_memory());
        let older: u64 = backlogs.iter().map(|it| it.older_bytes).sum();
        if let Some(count) = self.count_to_empty(entry, &backlogs, subs, cx) {
            backlogs.drain(..count).for_each(|it| it.drop_all(subs, cx));
        } else if older < (held / HELD_DIVISOR).max(limit / LIMIT_DIVISOR) {
            // A topic that fills the memory itself would take whatever is freed and then wait again, and
            // every retry would halve the lossy backlogs until consumers that keep up miss messages too. So
            // other topics lose nothing if their backlogs are small, or small beside the waiting topic.
            //
            // The waiting topic's own lossy backlog always gives way. While another topic is full, only
            // topics that hold very little may append (`SharedLimit::has_room`), so even a small backlog
            // could stop its producers for good.
            backlogs.retain(|it| it.topic.info.id == entry.topic);
        }

        // Only the largest are halved. Smaller ones belong to consumers that keep up better.
        let largest = backlogs.iter().map(|it| it.older_bytes).max().unwrap_or(0);
        for backlog in &backlogs {
            backlog.halve_above(largest / 2, subs, cx);
        }
    }

    /// Returns the memory that the consumers of the waiting topic can free. They cannot ack the earlier
    /// chunks of the waiting message, which are normally the topic's last entries. The values of a compacted
    /// view are included, although no ack frees them.
    fn ackable_bytes(&self, entry: WaitingEntry, log: &Log) -> u64 {
        let slot = self[entry.topic].info.slot;
        let chunks = entry.chunk.map_or(0, |it| it.id.into());
        let unfinished = log.memory_bytes_from(slot, log.end(slot).saturating_sub(chunks));
        log.memory_bytes_of(slot).saturating_sub(unfinished)
    }

    /// Decides whether other topics must make room for the entry, if need be with their newest entries. If
    /// so, returns how many of the first `backlogs` lose those, which is 0 if the older ones are enough.
    /// With `None`, other topics keep their newest entry, and the caller decides whether they lose older ones.
    fn count_to_empty(
        &self,
        entry: WaitingEntry,
        backlogs: &[LossyBacklog],
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> Option<usize> {
        let (log, waiting) = (&cx.log, &self[entry.topic]);
        let fits = |trim| log.has_backlog_room_after(waiting.info.slot, entry.bytes, trim);
        let own = backlogs.iter().find(|it| it.topic.info.id == entry.topic);
        let own = own.map_or(0, |it| it.older_bytes);
        let mut trim = PlannedTrim {
            freed: own + self.untrimmed_bytes(subs, cx),
            own: own + waiting.untrimmed_bytes(subs, log),
            lent: 0,
        };
        // The topic's own lossy backlog and the pending trims make enough room.
        if fits(trim) {
            return None;
        }

        let older = backlogs.iter().map(|it| it.older_bytes).sum::<u64>() - own;
        let [newest, prefetched] = [false, true].map(|is_prefetched| {
            let backlogs = backlogs
                .iter()
                .filter(|it| it.is_prefetched == is_prefetched);
            backlogs.map(|it| it.newest_bytes).sum::<u64>()
        });
        let lossy = older + newest + prefetched;
        let ((used, limit), (lent, _)) =
            (log.backlog_memory(), log.delivery_memory(waiting.info.slot));
        let lossless = used.saturating_sub(lent + trim.freed + lossy);

        // If feeds always gave way, a full topic would empty them all. If they never did, many feeds would
        // leave no room for any other backlog. So they give way while they can free more memory than the
        // lossless backlogs have. They also do for a topic without a lossless backlog, because none of its
        // consumers could end its wait. A compacted view counts as such a backlog, so that a growing view
        // cannot empty every feed.
        //
        // Feeds that together hold very little never give way, because something else then fills the memory.
        let can_wait = self.ackable_bytes(entry, log) > trim.own;
        if lossy < limit / LIMIT_DIVISOR || (can_wait && older + newest <= lossless) {
            return None;
        }

        // The older entries count as freed, because the retries go on halving them.
        trim.freed += older;
        let mut count = 0;
        while !fits(trim) {
            // If the entry does not fit without any of them, they are not what it waits for.
            let backlog = backlogs.get(count)?;
            if !backlog.is_prefetched {
                trim.freed += backlog.newest_bytes;
            } else if can_wait {
                // Dropped entries that consumers still hold stop counting only beyond three quarters of
                // the limit. A little room then costs most feeds their value, so this is the last resort.
                return None;
            } else {
                trim.lent += backlog.newest_bytes;
            }
            count += 1;
        }
        Some(count)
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
        // A compacted view is a subscription too, but needs only the last value of each key. Counting it
        // here would protect all the superseded entries after its oldest value.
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
        let newest_bytes = topic.memory_bytes_between(older_end, end, log);
        // Dropping the newest entry frees nothing if a compacted view keeps it, not even for its own topic.
        // `newest_bytes` still includes its buffer, and so is an upper bound: the superseded entries in that
        // buffer are freed only once the topic has a later one.
        let last_in_view = topic
            .view(subs)
            .and_then(|it| it.as_view().last_kept(ready_end));
        let end = if last_in_view == Some(ready_end - 1) {
            end.min(ready_end - 1)
        } else {
            end
        };
        (start < end).then(|| LossyBacklog {
            topic,
            older_end,
            older_bytes: topic.memory_bytes_between(start, older_end, log),
            end,
            newest_bytes,
            is_prefetched: log.is_buffer_in_use(topic.info.slot, older_end),
        })
    }

    /// Halves the backlog of each lossy subscription whose older entries take more than `bytes`.
    fn halve_above(&self, bytes: u64, subs: &mut Subscriptions, cx: &mut Ctx) {
        for &id in &self.topic.subs {
            let sub = &mut subs[id];
            let older = (self.topic).memory_bytes_between(sub.floor(), self.older_end, &cx.log);
            if sub.is_lossy() && older > bytes {
                sub.shed_backlog(self.older_end.min(self.end), cx);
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
