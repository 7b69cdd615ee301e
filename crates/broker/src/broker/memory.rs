//! Estimates memory, and explains why sends wait for it, for a quota or for the disk.

use std::cell::LazyCell;

use pelton_storage::{ClockStep, MemoryUse, SentIds};

use super::Broker;
use crate::api::{Explanation, MemoryPart, Now, Paged, Reason, TopicId, TopicMemory, Why};
use crate::subscription::Subscription;
use crate::topic::{Room, Topic};

/// The measured memory of the small allocations around a topic and a subscription in use: names, rows
/// of tables, records, cursors and latency samples.
const TOPIC_EXTRA_BYTES: usize = 1_024;
const SUBSCRIPTION_EXTRA_BYTES: usize = 2_560;

/// Sends to a topic that wait for room in the queues of producers.
#[derive(Clone, Copy, Debug)]
pub struct QueueWait<'a> {
    /// When the oldest of them began to wait, in monotonic nanoseconds.
    pub since_ns: u64,
    /// The bytes in all queues of the shard, and their limit.
    pub memory: (u64, u64),
    /// The topic with the most of them.
    pub held_by: &'a str,
}

impl Broker {
    /// Returns the name of a topic.
    #[must_use]
    pub fn topic_name(&self, id: TopicId) -> Option<&str> {
        Some(&self.topics.find(id).ok()?.info().name)
    }

    /// Returns a topic's place in the [log](Broker::log).
    #[must_use]
    pub fn topic_slot(&self, id: TopicId) -> Option<pelton_storage::TopicSlot> {
        Some(self.topics.get(id)?.info().slot)
    }

    /// Returns whether only lossy subscriptions keep the entries of a topic.
    #[must_use]
    pub fn is_feed(&self, topic: &str) -> bool {
        (self.topics.named(topic)).is_some_and(|it| it.is_feed(&self.subs))
    }

    /// Returns the memory of the log. It still includes the `tracked_index` and `untouched_backlog` of
    /// each [page](Broker::memory_page), which a report subtracts.
    pub fn log_memory(&mut self) -> MemoryUse {
        self.cx.log.reclaim_deliveries();
        let mut memory = self.cx.log.resident_memory();
        // These belong to no topic, and are kept for reuse like the log's empty buffers.
        memory.free += self.cx.sampler.list_bytes() as u64;
        memory
    }

    /// Estimates the memory of the next few topics, whose names follow `after`. The first page includes the
    /// vacant slots for subscriptions.
    #[must_use]
    pub fn memory_page(&self, after: &str) -> Paged<TopicMemory> {
        let Paged { content, next } = self.detailed_page(after);
        let (mut sum, log) = (TopicMemory::default(), &self.cx.log);
        if after.is_empty() {
            sum.state = self.subs.vacant_bytes() as u64;
        }
        for topic in content {
            let slot = topic.info().slot;
            let mut state = size_of::<Topic>() + TOPIC_EXTRA_BYTES + log.state_bytes(slot);
            let mut records = 0;
            for sub in topic.subs_in(&self.subs) {
                state += size_of::<Subscription>() + SUBSCRIPTION_EXTRA_BYTES;
                state += sub.key_table_bytes() + self.subs.histogram_bytes(sub.info().id);
                records = records.max(sub.usage().record_bytes());
                sum.tracking += sub.usage().bytes(log) + sub.overrides().bytes();
            }
            sum.state += state as u64;
            sum.tracking += log.ids(slot).map_or(0, SentIds::bytes);
            sum.tracked_index += records;
            sum.untouched_backlog += log.untouched_bytes(slot);
        }
        Paged { content: sum, next }
    }

    /// Applies the `steps` of the wall clock, and frees the capacity that bursts have left in some topics and
    /// subscriptions. Call it about ten times a second while the shard is awake, at the start of a turn.
    #[cold]
    pub fn run_upkeep(&mut self, now: Now, steps: impl Iterator<Item = ClockStep>) {
        self.cx.now = now;
        self.cx.change_ids(|room, at| room.follow(steps, at));
        (self.shrinker).run(&mut self.topics, &mut self.subs, &mut self.cx);
    }

    /// Adds why the sends of each topic wait, if they do. Call it from `add_reasons` of [`Broker::explain`].
    pub fn explain_sends<'a>(
        &self,
        explanations: &mut [Explanation],
        queue_wait: impl Fn(&str) -> Option<QueueWait<'a>>,
    ) {
        let (log, now) = (&self.cx.log, self.cx.now);
        let largest = LazyCell::new(|| self.largest_backlog());
        for explanation in explanations {
            let topic = self.topics.named(&explanation.topic);
            let shortage = topic.and_then(Topic::shortage);
            let backlog = shortage
                .filter(|it| it.0 != Room::Quota)
                .map(|(_, since_ns)| {
                    let why = MemoryPart::Backlog.full(log.backlog_memory(), largest.clone());
                    now.reason(since_ns, why)
                });
            let queues = queue_wait(&explanation.topic).map(|wait| {
                let held_by = (Some(wait.held_by.to_owned()), None);
                now.reason(wait.since_ns, MemoryPart::Queues.full(wait.memory, held_by))
            });
            let disk = log
                .disk_wait()
                .filter(|_| topic.is_some_and(Topic::is_stored));
            let disk = disk.map(|(since_ns, unsynced_bytes)| {
                now.reason(since_ns, Why::DiskBehind { unsynced_bytes })
            });
            // A subscription is only caught up because the sends wait.
            let follows =
                |it: &Reason| it.consumer.is_some() || matches!(it.why, Why::CaughtUp { .. });
            let reasons = &mut explanation.reasons;
            let at = reasons.iter().position(follows).unwrap_or(reasons.len());
            reasons.splice(at..at, backlog.into_iter().chain(disk).chain(queues));
            if let Some((topic, (Room::Quota, since_ns))) = topic.zip(shortage)
                && (topic.at_quota(&self.subs, &self.cx))
                    .any(|it| *it.info().name == explanation.subscription)
            {
                // Why the subscription does not make room comes first.
                let at = reasons.iter().position(|it| it.consumer.is_some());
                reasons.insert(
                    at.unwrap_or(reasons.len()),
                    now.reason(since_ns, Why::BacklogQuota),
                );
            }
        }
    }

    /// Returns the names of the memory topic with the largest backlog and of its slowest
    /// subscription.
    fn largest_backlog(&self) -> (Option<String>, Option<String>) {
        let in_memory = self.topics.iter().filter(|it| !it.is_stored());
        let topic = in_memory.max_by_key(|it| self.cx.log.memory_bytes_of(it.info().slot));
        let subs = topic.into_iter().flat_map(|it| it.subs_in(&self.subs));
        let keeping = subs.filter_map(|sub| Some((sub.kept_from()?, &sub.info().name)));
        (
            topic.map(|it| it.info().name.to_string()),
            keeping.min().map(|(_, name)| name.to_string()),
        )
    }
}
