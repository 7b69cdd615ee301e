//! Statistics, explanations, load reports and health checks.

use pelton_metrics::ShardMetrics;
use pelton_storage::{Durability, SegmentId};

use super::Broker;
use crate::api::{
    BrokerStats, ConsumerId, Explanation, Forward, Needs, Now, Obstacle, Paged, Reply, RequestId,
    Response, SlowMessage, Stall, TopicId, TopicStats, TopicSummary,
};
use crate::ids::Port;
use crate::sampling::{Sampler, Slowest};
use crate::topic::{HotTopic, Room, Topic, TopicLoad};
use crate::watchdog::{Faults, Watchdog};

impl Broker {
    pub(crate) fn stats(&self) -> BrokerStats {
        self.stats_of(&Vec::from_iter(self.topics.iter()), true)
    }

    pub(super) fn stats_page(&self, after: &str) -> Paged<BrokerStats> {
        let Paged { content, next } = self.detailed_page(after);
        let content = self.stats_of(&content, after.is_empty());
        Paged { content, next }
    }

    /// Returns the topics of a page of statistics or explanations.
    pub(super) fn page_ids(&self, after: &str) -> Vec<TopicId> {
        let page = self.detailed_page(after);
        page.content.iter().map(|it| it.info().id).collect()
    }

    pub(super) fn names_page(&self, after: &str) -> Paged<Vec<String>> {
        let Paged { content, next } = self.topics.page(after, |_| 1);
        let content = content
            .iter()
            .map(|it| it.info().name.to_string())
            .collect();
        Paged { content, next }
    }

    pub(super) fn summaries_page(&self, after: &str) -> Paged<Vec<TopicSummary>> {
        let Paged { content, next } = self.topics.page(after, |_| 1);
        let content = content.iter().map(|it| it.info().summary()).collect();
        Paged { content, next }
    }

    /// Returns a page of topics for a report that also covers their subscriptions and consumers.
    pub(super) fn detailed_page(&self, after: &str) -> Paged<Vec<&Topic>> {
        (self.topics).page(after, |it| 1 + self.subs.count_with_consumers(it.subs()))
    }

    fn stats_of(&self, topics: &[&Topic], is_first_page: bool) -> BrokerStats {
        let (limits, cx) = (&self.rate_limits, &self.cx);
        let (read_bytes, read_bytes_max) = cx.log.read_memory();
        BrokerStats {
            read_bytes,
            read_bytes_max,
            dispatch_rate: limits.engine_rate(),
            tokens: limits.tokens(topics, &self.subs, is_first_page, cx.now),
            topics: topics.iter().map(|it| self.topic_stats(it)).collect(),
        }
    }

    pub(super) fn topic_stats(&self, topic: &Topic) -> TopicStats {
        let subs = topic.subs_in(&self.subs).map(|sub| {
            let throttled = self.rate_limits.throttled(sub.info().id, self.cx.now);
            sub.stats(topic.messages(), throttled, &self.cx)
        });
        topic.stats(subs.collect(), &self.subs, &self.cx)
    }

    pub(super) fn consumer_stats(&mut self, id: ConsumerId) -> Response {
        let sub = self.sub_of(id)?;
        let sub = &self.subs[sub];
        Ok(Some(Reply::ConsumerStats {
            stats: Box::new(self.cx.consumers[Port(id.slot)].stats(self.cx.now)),
            backlog_messages: sub
                .counters()
                .backlog_messages(self.topics[sub.info().topic.id].messages()),
        }))
    }

    /// Explains each subscription, of one topic or of all, that is stalled or has a stalled
    /// consumer. `add_reasons` adds what only the caller knows, and also receives the subscriptions
    /// without a reason so far. Those that still have none afterwards are omitted.
    pub fn explain(
        &mut self,
        only: Option<TopicId>,
        now: Now,
        add_reasons: impl FnOnce(&Broker, &mut [Explanation]),
    ) -> Vec<Explanation> {
        self.cx.now = now;
        match only {
            Some(id) => self.catch_up(id, Needs::Deliveries),
            None => self.catch_up_all(Needs::Deliveries),
        }
        self.rate_limits.apply_pending(&mut self.cx);
        match only {
            Some(id) => self.explain_topics(self.topics.find(id).ok(), add_reasons),
            None => self.explain_topics(self.topics.iter(), add_reasons),
        }
    }

    /// Like [`Broker::explain`], for the next few topics.
    pub fn explain_page(
        &mut self,
        after: &str,
        now: Now,
        add_reasons: impl FnOnce(&Broker, &mut [Explanation]),
    ) -> Paged<Vec<Explanation>> {
        self.cx.now = now;
        self.catch_up_page(after, Needs::Deliveries);
        self.rate_limits.apply_pending(&mut self.cx);
        let Paged { content, next } = self.detailed_page(after);
        let content = self.explain_topics(content, add_reasons);
        Paged { content, next }
    }

    fn explain_topics<'a>(
        &self,
        topics: impl IntoIterator<Item = &'a Topic>,
        add_reasons: impl FnOnce(&Broker, &mut [Explanation]),
    ) -> Vec<Explanation> {
        let now = self.cx.now;
        let mut explanations = Vec::new();
        for topic in topics {
            for sub in topic
                .subs_in(&self.subs)
                .filter(|it| !it.info().is_compaction())
            {
                let rate_limits = self.rate_limits.reasons(sub, &self.cx);
                let mut reasons = sub.reasons(self.unacked_limit.why(), rate_limits, &self.cx);
                reasons.extend(topic.hot_reason(now));
                explanations.push(sub.explanation(reasons));
            }
        }
        add_reasons(self, &mut explanations);
        explanations.retain(|it| !it.reasons.is_empty());
        explanations
    }

    /// Adds what consumers wait for to `explanations`, in place of the reasons that only follow from
    /// it. `cycle_of` returns the topics of the cycle that a consumer is in.
    pub fn explain_stalls(
        &self,
        explanations: &mut [Explanation],
        stall_of: impl Fn(ConsumerId) -> Option<Stall>,
        cycle_of: impl Fn(ConsumerId) -> Option<Vec<String>>,
    ) {
        for explanation in explanations {
            let topic = self.topics.named(&explanation.topic);
            let sub = topic.and_then(|it| it.find_sub(&explanation.subscription, &self.subs));
            for &port in sub.map_or(&[][..], |sub| self.subs[sub].ports()) {
                let consumer = &self.cx.consumers[port];
                let id = consumer.id();
                let mut stall = stall_of(id).or_else(|| self.write_stall(id, &explanation.topic));
                // The producer of a job knows that its entry is held, but not by what.
                if consumer.is_pool()
                    && let Some(Stall::Destination {
                        topic,
                        cause: Some(cause @ Obstacle::Full),
                    }) = &mut stall
                    && let Some((Room::Quota, _)) =
                        self.topics.named(topic).and_then(Topic::shortage)
                {
                    *cause = Obstacle::BacklogQuota;
                }
                // The search for cycles is periodic, so the consumer may have gone on since.
                let cycle = stall.as_ref().and_then(|_| cycle_of(id)).map(Stall::Cycle);
                for stall in stall.into_iter().chain(cycle) {
                    consumer.explain_stall(stall, &mut explanation.reasons, self.cx.now);
                }
            }
        }
    }

    /// Returns what the consumers of each topic forward to, if its sends have found no room for `least_ns`.
    ///
    /// Jobs with a timeout do not stay in a cycle for that long: they become dead letters, which
    /// makes room. So a pool also counts if `has_timed_out_in` says that a job has timed out in a
    /// send to its topic.
    pub fn forwards_of_full_topics(
        &mut self,
        least_ns: u64,
        now: Now,
        stall_of: impl Fn(ConsumerId) -> Option<Stall>,
        has_timed_out_in: impl Fn(ConsumerId, &str) -> bool,
    ) -> Vec<Forward> {
        let shortage = |id| self.topics.get(id).and_then(Topic::shortage);
        (self.cx.scheduler.full_topics).retain(|&id| shortage(id).is_some());
        let is_old = |since_ns: u64| now.mono_ns >= since_ns + least_ns;
        let mut forwards = Vec::new();
        for topic in self
            .cx
            .scheduler
            .full_topics
            .iter()
            .map(|&id| &self.topics[id])
        {
            let source = &topic.info().name;
            let is_stuck = topic.shortage().is_some_and(|it| is_old(it.1));
            // Only the subscriptions that have to make room can be part of a cycle.
            let holders = match topic.shortage() {
                Some((Room::Quota, _)) => Vec::from_iter(topic.at_quota(&self.subs, &self.cx)),
                _ => Vec::from_iter(
                    topic
                        .subs_in(&self.subs)
                        .filter(|it| it.info().durable && !it.is_lossy()),
                ),
            };
            for sub in holders {
                for consumer in sub.ports().iter().map(|&it| &self.cx.consumers[it]) {
                    let id = consumer.id();
                    // While some workers of a pool wait, the others can work off a large backlog.
                    let is_draining = consumer.is_pool() && !is_old(consumer.last_active_ns().1);
                    let destination = if has_timed_out_in(id, source) {
                        source.to_string()
                    } else if is_stuck
                        && !is_draining
                        && let Some(Stall::Destination { topic, .. }) =
                            stall_of(id).or_else(|| self.write_stall(id, source))
                    {
                        topic
                    } else {
                        continue;
                    };
                    forwards.push(Forward {
                        consumer: id,
                        subscription: sub.info().name.to_string(),
                        source: source.to_string(),
                        destination,
                    });
                }
            }
        }
        forwards
    }

    /// Queues the reply to a request that the caller has executed itself.
    pub fn queue_reply(&mut self, id: RequestId, reply: Reply) {
        self.cx.respond(id, Ok(Some(reply)));
    }

    /// Runs the watchdog on some subscriptions. Call it before a tick, about ten times a second
    /// while the shard is awake.
    #[cold]
    pub fn run_watchdog(&mut self, now: Now) {
        self.cx.now = now;
        self.unacked_limit.arm(&mut self.cx);
        self.watchdog
            .run_watchdog(&self.rate_limits, &mut self.subs, &mut self.cx);
    }

    /// Returns `topic/subscription` for a subscription that has entries to deliver, no scheduled
    /// pass and no reason.
    #[must_use]
    pub fn unexplained(&self) -> Option<String> {
        Watchdog::find_stuck(&self.rate_limits, &self.subs, &self.cx)
    }

    /// Returns the defects detected since the last call.
    pub fn take_faults(&mut self) -> Faults {
        self.watchdog.take_faults()
    }

    /// Adds the counters and timings since the last call to `into`.
    pub fn drain_metrics(&mut self, into: &mut ShardMetrics) {
        self.cx.metrics.drain_into(into);
    }

    /// Returns the topic name, file and byte offset of the next entry that failed verification.
    /// Call it after each [`crate::Event::Disk`].
    pub fn poll_damage(&mut self) -> Option<(&str, SegmentId, u32)> {
        let (slot, segment, offset) = self.cx.log.poll_damage()?;
        let topic = self.topics.at_slot(slot);
        Some((
            topic.map_or("", |topic| &topic.info().name),
            segment,
            offset,
        ))
    }

    /// Returns the sampler of latencies.
    #[inline]
    pub fn sampler_mut(&mut self) -> &mut Sampler {
        &mut self.cx.sampler
    }

    /// Records the monotonic time at which this turn's appends, or its deliveries, finished.
    #[cold]
    pub fn record_stage_end(&mut self, at_ns: u64) {
        for id in self.cx.sampler.drain() {
            if let Some(sub) = self.subs.get_mut(id) {
                sub.samples_mut().end_untimed_stages(at_ns);
            }
        }
    }

    /// Returns the slowest recent messages, in no order. They are kept from the first call on.
    pub fn watch_slow_messages(&mut self, now_ns: u64) -> Vec<SlowMessage> {
        let slowest = &mut self.cx.sampler.slowest;
        (slowest.get_or_insert_with(|| Box::new(Slowest::new()))).recent(now_ns)
    }

    /// Returns the load of each topic that was active since the last call, and whether a memory topic
    /// was among them or has messages. Idle topics cost nothing.
    ///
    /// If none was, `closes_idle_memory` makes the memory topics refuse all further entries.
    pub fn take_loads(&mut self, closes_idle_memory: bool) -> (Vec<TopicLoad>, bool) {
        let (scheduler, log) = (&mut self.cx.scheduler, &self.cx.log);
        let (mut loads, mut uses_memory) = (Vec::new(), false);
        for id in std::mem::take(&mut scheduler.active) {
            let Some(topic) = self.topics.get_mut(id) else {
                continue;
            };
            if topic.info().durability == Durability::Memory {
                scheduler.may_hold_messages.insert(id);
                uses_memory = true;
            }
            loads.push(topic.take_load(&self.subs, log));
        }
        while !uses_memory && let Some(&id) = scheduler.may_hold_messages.first() {
            let topic = self.topics.get(id);
            uses_memory = topic.is_some_and(|it| log.backlog_messages(it.info().slot, 0) > 0);
            if !uses_memory {
                scheduler.may_hold_messages.remove(&id);
            }
        }
        if closes_idle_memory && !uses_memory {
            // A topic that got an entry in this turn becomes active only at the next dispatch.
            uses_memory = self.topics.iter().map(|it| it.info()).any(|it| {
                it.durability == Durability::Memory && log.backlog_messages(it.slot, 0) > 0
            });
            if !uses_memory {
                self.producers.close_memory(&mut self.topics);
            }
        }
        (loads, uses_memory)
    }

    /// Adds the time that a consumer's handler spent on the shard's thread to its topic's load.
    /// At that pace, it takes `entries_per_turn` in a short turn.
    pub fn record_handler_time(
        &mut self,
        consumer: ConsumerId,
        took_ns: u64,
        entries_per_turn: u32,
    ) {
        if let Some(consumer) = self.cx.consumers.attached(consumer) {
            consumer.set_handler_entries(entries_per_turn);
            let sub = &self.subs[consumer.sub()];
            self.topics[sub.info().topic.id].add_handler_time(took_ns);
        }
    }

    /// Marks a topic as hot, which appears in its subscriptions' explanations until it expires.
    pub fn set_hot(&mut self, topic: &str, hot: HotTopic) {
        if let Some(topic) = self.topics.named_mut(topic) {
            topic.set_hot(hot);
        }
    }
}
