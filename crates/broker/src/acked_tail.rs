//! Keeps the last acked entries of durable topics that have no retention, so a seek can go back.
//!
//! Topics share segments, so one entry of an idle topic would pin a whole file. A tail is therefore
//! limited to the log's recent segments, and all tails together pin one sealed segment at most.

use std::collections::BTreeSet;

use pelton_storage::RecentSegments;

use crate::Broker;

/// The tails of one shard.
#[derive(Debug, Default)]
pub(crate) struct AckedTails {
    segments: RecentSegments,
    /// Topics to trim again when `segments` changes. A stale index causes a harmless trim.
    topics: BTreeSet<u32>,
}

impl Broker {
    /// Returns the first entry to keep, given that no subscription or policy needs those before `end`.
    pub(crate) fn keep_tail(&mut self, index: u32, end: u64) -> u64 {
        self.refresh_tails();
        self.topic_mut(index).kept.tail_end = end;
        let topic = self.topic_at(index);
        if !topic.durability.is_stored() || topic.policy.retention.keeps() {
            return end;
        }
        let wanted = end.saturating_sub(self.options.acked_tail_entries);
        let wanted = wanted.max(self.log.first(topic.slot))..end;
        let start = self.tails.segments.first_of(&self.log, topic.slot, wanted);
        if start < end {
            self.tails.topics.insert(index);
        }
        start
    }

    /// Schedules every tail for trimming if the log has rolled or the disk has filled up.
    pub(crate) fn refresh_tails(&mut self) {
        if self.tails.segments.refresh(&self.log) {
            for index in std::mem::take(&mut self.tails.topics) {
                self.mark_trim(index);
            }
        }
    }
}
