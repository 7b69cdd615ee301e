//! When a topic was created and last written to, and samples of its writes.
//!
//! A durable topic samples one entry of each commit, and a memory topic those that start a latency
//! sample. A sample stands for all entries since the previous one, so no entry costs anything itself.

use pelton_storage::{Durability, Log};

use crate::api::{SeekTo, SubscriptionStats, TopicStats, TopicTimes, WriteCounts};
use crate::context::Ctx;
use crate::sampling::LOOK_INTERVAL_NS;
use crate::subscription::{Start, Subscriptions};
use crate::topic::Topic;
use crate::topic::tail::slot::TailSlot;

/// Removes the pattern that a coarse clock has in its lowest digits.
const SCRAMBLING_PRIME: u64 = 65_521;

#[derive(Debug, Default)]
pub(in crate::topic) struct WriteStats {
    created_ms: u64,
    /// Outlives the last entry, but not the process.
    written_ms: u64,
    counts: Option<Box<WriteCounts>>,
}

impl WriteStats {
    pub(in crate::topic) fn created_ms(&self) -> u64 {
        self.created_ms
    }

    /// Returns the time of the last write in this run.
    pub(in crate::topic) fn written_ms(&self) -> Option<u64> {
        Some(self.written_ms).filter(|&it| it != 0)
    }

    #[inline(always)]
    pub(in crate::topic) fn set_written(&mut self, unix_ms: u64) {
        self.written_ms = unix_ms;
    }
}

impl Topic {
    pub(crate) fn set_created(&mut self, unix_ms: u64) {
        self.write_stats.created_ms = unix_ms;
    }

    /// Samples the entries that have become durable since the last call, and returns their number. `spool_ns` is the
    /// duration of a write, if their senders have written them.
    pub(in crate::topic) fn sample_commit(
        &mut self,
        spool_ns: Option<u64>,
        subs: &mut Subscriptions,
        cx: &Ctx,
    ) -> u64 {
        let (slot, now) = (self.info.slot, cx.now);
        let ready = cx.log.ready_end(slot);
        let written = (self.load.entries_in()).saturating_sub(cx.log.end(slot) - ready);
        let counts = self.write_stats.counts.get_or_insert_default();
        let new = written.saturating_sub(counts.entries).min(ready);
        if new == 0 {
            return 0;
        }
        self.write_stats.written_ms = now.wall_ms;
        // The first entry of a commit has waited longest, so a fixed choice would be biased.
        let meta = |back: u64| cx.log.meta(slot, ready - 1 - back);
        let chosen = meta(now.mono_ns % SCRAMBLING_PRIME % new).or_else(|| meta(0));
        if let Some(entry) = chosen.filter(|it| it.appended_ns > 0) {
            let latency_ns = spool_ns.unwrap_or(now.mono_ns.saturating_sub(entry.appended_ns));
            counts.raise_to(written, entry.payload_bytes(), latency_ns);
        }
        // A subscription gets no pass, and so plans no look, while its only entries are not durable.
        if cx.sampler.slowest.is_some()
            && let Some(first) = meta(new - 1).filter(|it| it.appended_ns > 0)
            && spool_ns.unwrap_or(now.mono_ns.saturating_sub(first.appended_ns)) >= LOOK_INTERVAL_NS
        {
            for &id in &self.subs {
                if subs[id].floor() == ready - new && !subs[id].is_leased() {
                    (subs[id].samples_mut()).add_slow_commit(ready - new, first.appended_ns);
                }
            }
        }
        new
    }

    /// Samples a new entry if the topic is in memory or has an open mapped tail, where a write takes no time.
    pub(in crate::topic) fn sample_append(&mut self, ordinal: u64, log: &Log) {
        let is_mapped = self.has_open_tail() && !self.tail.has_watermark();
        if (self.info.durability == Durability::Memory || is_mapped)
            && let Some(entry) = log.meta(self.info.slot, ordinal)
        {
            let counts = self.write_stats.counts.get_or_insert_default();
            counts.raise_to(self.load.entries_in(), entry.payload_bytes(), 0);
        }
    }

    pub(crate) fn stats(
        &self,
        subscriptions: Vec<SubscriptionStats>,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> TopicStats {
        let (reads, entries_read) = cx.log.reads(self.info.slot);
        let delivered = self.delivered(subs);
        let oldest_id_ms = cx.log.ids(self.info.slot).and_then(|it| it.oldest_ms());
        TopicStats {
            name: self.info.name.to_string(),
            reads,
            entries_read,
            producers: self.access.attached() as usize,
            messages: self.messages(),
            published_bytes: self.load.bytes_in(),
            delivered_messages: delivered.messages,
            delivered_bytes: delivered.bytes,
            entries: cx.log.entries(self.info.slot),
            bytes: cx.log.bytes_from(self.info.slot, 0),
            terminated: self.gate.terminated,
            backlog_bytes_max: u64::try_from(self.policy.backlog_quota.limit_size).ok(),
            oldest_id_age_ms: oldest_id_ms.map(|it| cx.now.wall_ms.saturating_sub(it)),
            writes: self.write_stats.counts.clone(),
            fast_path: self.fast_path(subs, cx),
            subscriptions,
        }
    }

    pub(in crate::topic) fn times(&self, subs: &Subscriptions, log: &Log) -> TopicTimes {
        let last = log.ready_end(self.info.slot).checked_sub(1);
        let published_ms = last.and_then(|it| self.exact_publish_ms(it, log));
        let expired = (self.subs_in(subs)).filter(|sub| sub.counters().expired_ms() > 0);
        let unused = self.subs_in(subs).filter(|sub| sub.ports().is_empty());
        TopicTimes {
            created_ms: self.write_stats.created_ms,
            published_ms: published_ms.unwrap_or(self.write_stats.written_ms),
            expired_ms: expired
                .map(|sub| (sub.info().name.to_string(), sub.counters().expired_ms()))
                .collect(),
            unused_since_ns: unused
                .map(|sub| (sub.info().name.to_string(), sub.counters().no_consumer_ns()))
                .collect(),
        }
    }

    /// Returns when the entry arrived that a seek would reach, if its index page is loaded.
    pub(crate) fn publish_ms(&self, of: &SeekTo, log: &Log) -> Option<u64> {
        let start = Start::resolve(log, self.info.slot, of).ordinal();
        self.exact_publish_ms(log.live_from(self.info.slot, start).start, log)
    }

    fn exact_publish_ms(&self, ordinal: u64, log: &Log) -> Option<u64> {
        Some(log.hints(self.info.slot, ordinal)?.publish_ms)
    }
}
