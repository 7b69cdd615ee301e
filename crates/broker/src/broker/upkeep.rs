//! Tells the log what its collector and its index cache must keep, and what its topics are.

use std::ops::Range;

use pelton_storage::{AckedExtent, Readers, TopicSlot};

use super::Broker;
use crate::metadata::Metadata;
use crate::scan::Scans;
use crate::subscription::Subscriptions;
use crate::topic::{Topic, Topics};

struct Needs<'a> {
    topics: &'a Topics,
    subs: &'a Subscriptions,
    metadata: &'a Metadata,
    scans: &'a Scans,
    now_ms: u64,
}

impl Needs<'_> {
    /// Returns the topic, unless it is moving or has a request that relies on what it has loaded.
    fn undisturbed(&self, slot: TopicSlot) -> Option<&Topic> {
        let topic = self.topics.of_slot(slot)?;
        let info = topic.info();
        (!self.metadata.is_busy(&info.name) && !self.scans.is_scanning(info.id)).then_some(topic)
    }
}

impl Readers for Needs<'_> {
    fn use_page(&self, slot: TopicSlot, ordinals: Range<u64>) -> bool {
        self.undisturbed(slot)
            .is_none_or(|topic| topic.uses_page(&ordinals, self.subs))
    }

    fn pinned(&self, slot: TopicSlot, ordinals: Range<u64>) -> Vec<Range<u64>> {
        let topic = self.topics.of_slot(slot);
        topic.map_or_else(Vec::new, |it| it.pinned(&ordinals, self.subs))
    }

    fn release(&self, extent: &AckedExtent) -> bool {
        self.undisturbed(extent.slot)
            .is_some_and(|topic| topic.releases(extent, self.subs, self.now_ms))
    }

    fn keeps_ledger_ends(&self, slot: TopicSlot) -> bool {
        (self.topics.of_slot(slot)).is_some_and(|it| it.reports_gaps(self.subs))
    }
}

impl Broker {
    /// Runs one step of collection and eviction. The turn's acks must be in the log.
    #[cold]
    pub(super) fn maintain_log(&mut self) {
        // A step may pack entries and unload their index records. A pass loads those again before it
        // delivers, but a lessee would take the entries without them.
        if self.cx.log.stored_tails().any_is_open() {
            self.for_each_stored_tail(Topic::reclaim_written);
            self.record_acks();
        }
        let needs = Needs {
            topics: &self.topics,
            subs: &self.subs,
            metadata: &self.metadata,
            scans: &self.scans,
            now_ms: self.cx.now.wall_ms,
        };
        if let Some(removal) = self.cx.log.maintain(self.cx.now.mono_ns, &needs) {
            let topic = self
                .topics
                .at_slot(removal.slot)
                .expect("the topic released them");
            topic.remove(&removal, &mut self.subs, &mut self.cx);
        }
    }

    /// Copies a durable topic's metadata record to the log, from which repair can restore it.
    pub(super) fn describe(&mut self, name: &str) {
        if let Some(topic) = self.topics.named(name).filter(|it| it.is_stored()) {
            let record = topic.record(self.options.shard, &self.subs);
            self.cx
                .log
                .describe(topic.info().slot, &record.encode_short());
        }
    }
}
