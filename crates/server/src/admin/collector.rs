//! Accumulates shard metrics and computes rates between samples.
//!
//! Samples are taken on request and not on a timer, so an unobserved server pays nothing.

use pelton_metrics::ShardMetrics;
use pelton_shard::ShardStats;
use pelton_shard::broker::{ConsumerStats, SubscriptionStats, TopicStats};

/// The minimum time between samples. Rates are measured from the second newest one.
const SAMPLE_NS: u64 = 10_000_000_000;

/// The shortest interval that gives a meaningful rate.
const RATE_NS_MIN: u64 = 500_000_000;

/// The accumulated metrics of each shard, and the two newest samples of topic counters.
#[derive(Debug)]
pub(super) struct Collector {
    shards: Vec<Accumulated>,
    now_ns: u64,
    older: Sample,
    newer: Sample,
}

/// The metrics of one shard over three periods.
#[derive(Debug, Default)]
struct Accumulated {
    /// Since the start.
    total: ShardMetrics,
    /// Since the older sample.
    recent: ShardMetrics,
    /// Since the newer sample.
    newest: ShardMetrics,
}

/// Counter values at one instant.
#[derive(Debug, Default)]
struct Sample {
    /// 0 if no sample has been taken.
    at_ns: u64,
    /// Sorted by name, with consumers sorted by id.
    topics: Vec<TopicStats>,
}

impl Collector {
    pub(super) fn new(shards: usize) -> Collector {
        Collector {
            now_ns: 0,
            shards: (0..shards).map(|_| Accumulated::default()).collect(),
            older: Sample::default(),
            newer: Sample::default(),
        }
    }

    /// Adds the metrics that shards gathered since the previous call, and takes a sample if one is
    /// due.
    pub(super) fn record(&mut self, now_ns: u64, all: &[ShardStats]) {
        self.now_ns = now_ns;
        for shard in all {
            let metrics = &mut self.shards[shard.shard as usize];
            let Accumulated {
                total,
                recent,
                newest,
            } = metrics;
            [total, recent, newest]
                .into_iter()
                .for_each(|set| set.merge(&shard.metrics));
        }
        if self.newer.at_ns > 0 && self.now_ns < self.newer.at_ns + SAMPLE_NS {
            return;
        }
        for metrics in &mut self.shards {
            metrics.recent = std::mem::take(&mut metrics.newest);
        }
        let shards = all.iter().flat_map(|shard| &shard.broker.topics);
        let mut topics: Vec<TopicStats> = shards.cloned().collect();
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        for sub in topics.iter_mut().flat_map(|topic| &mut topic.subscriptions) {
            sub.consumers.sort_unstable_by_key(|consumer| consumer.id);
        }
        let at_ns = self.now_ns;
        let newer = Sample { at_ns, topics };
        self.older = std::mem::replace(&mut self.newer, newer);
    }

    /// Discards samples that are too old for a current rate.
    pub(super) fn discard_stale(&mut self, now_ns: u64) {
        for sample in [&mut self.older, &mut self.newer] {
            if now_ns > sample.at_ns + 2 * SAMPLE_NS {
                *sample = Sample::default();
            }
        }
    }

    /// Returns how long after the last [`Collector::record`] rates become available.
    pub(super) fn wait_ns(&self) -> u64 {
        match self.older.at_ns {
            0 => (self.newer.at_ns + RATE_NS_MIN).saturating_sub(self.now_ns),
            _ => 0,
        }
    }

    /// Returns each shard's metrics since startup.
    pub(super) fn totals(&self) -> impl Iterator<Item = (u32, &ShardMetrics)> {
        (0..).zip(self.shards.iter().map(|metrics| &metrics.total))
    }

    /// Returns a shard's metrics of the last 10 to 20 s, provided that it is polled often.
    pub(super) fn recent(&self, shard: u32) -> &ShardMetrics {
        &self.shards[shard as usize].recent
    }

    /// Returns the messages published per second, or 0 without an earlier sample.
    pub(super) fn rate_in(&self, topic: &TopicStats) -> f64 {
        self.rate_of_topic(topic, |topic| topic.messages)
    }

    /// Returns the bytes published per second.
    pub(super) fn bytes_in(&self, topic: &TopicStats) -> f64 {
        self.rate_of_topic(topic, |topic| topic.published_bytes)
    }

    /// Returns the increase per second of a topic's counter.
    pub(super) fn rate_of_topic(&self, topic: &TopicStats, count: fn(&TopicStats) -> u64) -> f64 {
        self.rate(|sample| sample.topic(&topic.name).map(count), count(topic))
    }

    /// Returns the messages that a subscription delivered per second.
    pub(super) fn rate_out(&self, topic: &str, subscription: &SubscriptionStats) -> f64 {
        self.rate_of(topic, subscription, |sub| sub.delivered_messages)
    }

    /// Returns the bytes that all subscriptions of a topic delivered per second.
    pub(super) fn bytes_out(&self, topic: &TopicStats) -> f64 {
        let of = |sub| self.rate_of(&topic.name, sub, |sub| sub.delivered_bytes);
        (topic.subscriptions.iter()).fold(0.0, |sum, sub| sum + of(sub))
    }

    /// Returns the increase per second of a subscription's counter.
    pub(super) fn rate_of(
        &self,
        topic: &str,
        subscription: &SubscriptionStats,
        count: fn(&SubscriptionStats) -> u64,
    ) -> f64 {
        let previous = |sample: &Sample| sample.subscription(topic, &subscription.name).map(count);
        self.rate(previous, count(subscription))
    }

    /// Returns the increase per second of a consumer's counter.
    pub(super) fn rate_of_consumer(
        &self,
        (topic, subscription): (&str, &str),
        consumer: &ConsumerStats,
        count: fn(&ConsumerStats) -> u64,
    ) -> f64 {
        let previous = |sample: &Sample| {
            let all = &sample.subscription(topic, subscription)?.consumers;
            let at = all.binary_search_by_key(&consumer.id, |previous| previous.id);
            Some(count(&all[at.ok()?]))
        };
        self.rate(previous, count(consumer))
    }

    /// A counter that a sample lacks was created after it, and so started at 0.
    fn rate(&self, previous: impl Fn(&Sample) -> Option<u64>, now: u64) -> f64 {
        [&self.older, &self.newer]
            .into_iter()
            .filter(|sample| sample.at_ns > 0 && self.now_ns >= sample.at_ns + RATE_NS_MIN)
            .find_map(|sample| {
                let ns = self.now_ns - sample.at_ns;
                // A topic that was deleted and recreated counts from 0.
                let increase = now.checked_sub(previous(sample).unwrap_or(0))?;
                Some(increase as f64 * 1e9 / ns as f64)
            })
            .unwrap_or(0.0)
    }
}

impl Sample {
    fn subscription(&self, topic: &str, name: &str) -> Option<&SubscriptionStats> {
        let mut all = self.topic(topic)?.subscriptions.iter();
        all.find(|sub| sub.name == name)
    }

    fn topic(&self, name: &str) -> Option<&TopicStats> {
        let at = self
            .topics
            .binary_search_by(|topic| (*topic.name).cmp(name));
        Some(&self.topics[at.ok()?])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(messages: u64) -> Vec<ShardStats> {
        let mut metrics = Box::new(ShardMetrics::new());
        metrics.turn.record(messages);
        let topic = TopicStats {
            name: "t".into(),
            messages,
            ..TopicStats::default()
        };
        vec![ShardStats {
            shard: 0,
            broker: pelton_shard::broker::BrokerStats {
                topics: vec![topic],
                ..Default::default()
            },
            metrics,
            long_turns: Vec::new(),
            lanes: pelton_shard::LaneLevels::default(),
            notes: Vec::new(),
        }]
    }

    #[test]
    fn rates_wait_for_a_sample_that_is_neither_stale_nor_too_new() {
        let mut collector = Collector::new(1);
        collector.record(SAMPLE_NS, &shard(1));
        collector.record(4 * SAMPLE_NS, &shard(2));
        assert_eq!(collector.wait_ns(), 0);
        collector.discard_stale(4 * SAMPLE_NS);
        assert_eq!(collector.wait_ns(), RATE_NS_MIN);
    }

    #[test]
    fn rates_span_two_samples_and_totals_span_all() {
        let mut collector = Collector::new(1);
        let mut rate = |at_s: u64, messages| {
            let all = shard(messages);
            collector.record(at_s * 1_000_000_000, &all);
            collector.rate_in(&all[0].broker.topics[0])
        };
        assert_eq!(rate(100, 1_000), 0.0, "there is nothing to compare with");
        assert_eq!(rate(102, 1_200), 100.0);
        assert_eq!(rate(110, 3_000), 200.0, "since the sample at 100 s");
        assert_eq!(rate(120, 3_000), 0.0, "since the sample at 110 s");
        assert_eq!(rate(122, 1), 0.0, "it was recreated");
        let turns: u64 = collector.totals().map(|(_, all)| all.turn.count()).sum();
        assert_eq!(turns, 5);
        assert_eq!(collector.recent(0).turn.count(), 2);
    }
}
