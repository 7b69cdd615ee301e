//! Makes room in the backlog that the memory topics of a shard share.
//!
//! A lossy subscription must not hold up a producer. Its backlog can take the memory that another topic
//! needs, so a publish that lacks memory considers the lossy subscriptions of all memory topics.

use super::{Topic, Topics};
use crate::api::TopicId;
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::Subscriptions;

/// Lossy backlogs that add up to less than this part of the limit are not what fills the memory.
const LIMIT_DIVISOR: u64 = 64;
/// Nor are they if they have less than this part of the memory of the topic that waits. So a topic can
/// take four fifths of the memory from them.
const HELD_DIVISOR: u64 = 4;

/// The entries that only lossy subscriptions keep, from the oldest of one such subscription on.
struct LossyBacklog {
    topic: TopicId,
    sub: SubId,
    /// The first ordinal that stays. Dropping entries that a lossless subscription keeps would free
    /// nothing.
    end: u64,
    /// The most memory that dropping them can free. It counts whole buffers, as the limit does, so it
    /// can be many times the size of the payloads.
    bytes: u64,
}

/// Returns the memory that the backlogs keep. Those of one topic must be adjacent. They hold the same
/// entries, so only the largest of them counts.
fn total_bytes(backlogs: &[LossyBacklog]) -> u64 {
    let topics = backlogs.chunk_by(|a, b| a.topic == b.topic);
    (topics.filter_map(|all| all.iter().map(|it| it.bytes).max())).sum()
}

impl Topics {
    /// Frees memory after the memory topic `starved` could not take an entry. The caller retries later.
    #[cold]
    pub(super) fn make_room(&mut self, starved: TopicId, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.close_tails(subs, cx);
        self.shed_lossy_backlogs(starved, subs, cx);
        self.reclaim_memory(subs, cx);
    }

    /// Halves the largest lossy backlogs. Smaller ones belong to consumers that keep up better.
    fn shed_lossy_backlogs(&self, starved: TopicId, subs: &mut Subscriptions, cx: &mut Ctx) {
        let has_lossy = |topic: &Topic| topic.subs_in(subs).any(|it| it.is_lossy());
        (cx.scheduler.lossy_topics).retain(|&id| self.get(id).is_some_and(has_lossy));
        let topics = cx.scheduler.lossy_topics.iter().map(|&id| &self[id]);
        let topics = topics.filter(|it| !it.is_stored() && !it.is_frozen());

        // A feed's newest entry is the one that its consumers need most, and they learn of missed
        // entries only with a later one. So it is dropped only for the topic's next entry, or for a
        // topic that holds nothing, and therefore cannot get room from its own consumers.
        let held = cx.log.memory_bytes_of(self[starved].info.slot);
        let backlogs = topics.flat_map(|topic| {
            let keeps_newest = topic.info.id != starved && held > 0;
            topic.lossy_backlogs(keeps_newest, subs, cx)
        });
        let mut backlogs = Vec::from_iter(backlogs);

        // A topic that fills the memory itself would take whatever is freed and then wait again, and
        // every retry would halve the lossy backlogs until consumers that keep up miss messages too. So
        // other topics lose nothing if their backlogs are small, or small beside the starved topic.
        //
        // The starved topic's own lossy backlog always gives way. While another topic is full, only
        // topics that hold very little may append (`SharedLimit::has_room`), so even a small backlog
        // could stop its producers for good.
        let (_, limit) = cx.log.backlog_memory();
        if total_bytes(&backlogs) < (held / HELD_DIVISOR).max(limit / LIMIT_DIVISOR) {
            backlogs.retain(|it| it.topic == starved);
        }
        let largest = backlogs.iter().map(|it| it.bytes).max().unwrap_or(0);
        for backlog in backlogs.iter().filter(|it| it.bytes > largest / 2) {
            subs[backlog.sub].shed_backlog(backlog.end, cx);
        }
    }
}

impl Topic {
    fn lossy_backlogs(
        &self,
        keeps_newest: bool,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> impl Iterator<Item = LossyBacklog> {
        let slot = self.info.slot;
        let lossless =
            (self.subs_in(subs)).filter(|it| !it.is_lossy() && !it.info().is_compaction());
        let end = cx.log.ready_end(slot).saturating_sub(keeps_newest.into());
        let end = (lossless.filter_map(|it| it.kept_from())).fold(end, u64::min);
        let kept_bytes = cx.log.memory_bytes_from(slot, end);
        let lossy = (self.subs_in(subs)).filter(move |it| it.is_lossy() && it.floor() < end);
        lossy.map(move |sub| LossyBacklog {
            topic: self.info.id,
            sub: sub.info().id,
            end,
            bytes: (cx.log.memory_bytes_from(slot, sub.floor())).saturating_sub(kept_bytes),
        })
    }
}
