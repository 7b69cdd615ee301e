//! What shards measured, summed up, and rates between two samples.
//!
//! A sample is taken when somebody asks, never by a clock: who asks nothing pays nothing.

use pelton_metrics::ShardMetrics;
use pelton_shard::ShardStats;
use pelton_shard::broker::{ConsumerStats, SubscriptionStats, TopicStats};

/// A sample older than this makes room for a newer one; rates are since the last but one.
const SAMPLE_NS: u64 = 10_000_000_000;

/// Rates over less than this say nothing.
const RATE_NS_MIN: u64 = 500_000_000;

/// Sums of all shards, and the samples rates are told from.
#[derive(Debug)]
pub(super) struct Collector {
    shards: Vec<Measured>,
    now_ns: u64,
    older: Sample,
    newer: Sample,
}

/// What one shard measured.
#[derive(Debug, Default)]
pub(super) struct Measured {
    /// Since the start.
    pub(super) total: ShardMetrics,
    /// Since the older sample.
    recent: ShardMetrics,
    /// Since the newer sample.
    newest: ShardMetrics,
}

/// Counts at one instant.
#[derive(Debug, Default)]
struct Sample {
    /// 0: none was taken.
    at_ns: u64,
    /// In name order.
    topics: Vec<TopicStats>,
}

impl Collector {
    pub(super) fn new(shards: usize) -> Collector {
        Collector {
            now_ns: 0,
            shards: (0..shards).map(|_| Measured::default()).collect(),
            older: Sample::default(),
            newer: Sample::default(),
        }
    }

    /// Takes what shards measured since they were last asked.
    pub(super) fn take(&mut self, now_ns: u64, all: &[ShardStats]) {
        self.now_ns = now_ns;
        for shard in all {
            let measured = &mut self.shards[shard.shard as usize];
            let Measured {
                total,
                recent,
                newest,
            } = measured;
            [total, recent, newest]
                .into_iter()
                .for_each(|set| set.merge(&shard.metrics));
        }
        if self.newer.at_ns > 0 && self.now_ns < self.newer.at_ns + SAMPLE_NS {
            return;
        }
        for measured in &mut self.shards {
            measured.recent = std::mem::take(&mut measured.newest);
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

    /// Forgets samples by which a rate would not be of lately.
    pub(super) fn forget_old(&mut self, now_ns: u64) {
        for sample in [&mut self.older, &mut self.newer] {
            if now_ns > sample.at_ns + 2 * SAMPLE_NS {
                *sample = Sample::default();
            }
        }
    }

    /// How long after the last [`Collector::take`] there is a sample to tell rates from.
    pub(super) fn wait_ns(&self) -> u64 {
        match self.older.at_ns {
            0 => (self.newer.at_ns + RATE_NS_MIN).saturating_sub(self.now_ns),
            _ => 0,
        }
    }

    /// By shard, since the start.
    pub(super) fn totals(&self) -> impl Iterator<Item = (u32, &ShardMetrics)> {
        (0..).zip(self.shards.iter().map(|measured| &measured.total))
    }

    /// Of one shard, of the last 10 to 20 s if it is asked often.
    pub(super) fn recent(&self, shard: u32) -> &ShardMetrics {
        &self.shards[shard as usize].recent
    }

    /// Messages a second that came into a topic lately; 0 while there is nothing to compare with.
    pub(super) fn rate_in(&self, topic: &TopicStats) -> f64 {
        self.rate_of_topic(topic, |topic| topic.messages)
    }

    /// The same in bytes.
    pub(super) fn bytes_in(&self, topic: &TopicStats) -> f64 {
        self.rate_of_topic(topic, |topic| topic.published_bytes)
    }

    /// How fast a count of a topic rose lately.
    pub(super) fn rate_of_topic(&self, topic: &TopicStats, count: fn(&TopicStats) -> u64) -> f64 {
        self.rate(|sample| sample.topic(&topic.name).map(count), count(topic))
    }

    /// Messages a second that a subscription handed over lately.
    pub(super) fn rate_out(&self, topic: &str, subscription: &SubscriptionStats) -> f64 {
        self.rate_of(topic, subscription, |sub| sub.delivered_messages)
    }

    /// Bytes a second that all subscriptions of a topic handed over lately.
    pub(super) fn bytes_out(&self, topic: &TopicStats) -> f64 {
        let of = |sub| self.rate_of(&topic.name, sub, |sub| sub.delivered_bytes);
        (topic.subscriptions.iter()).fold(0.0, |sum, sub| sum + of(sub))
    }

    /// How fast a count of a subscription rose lately.
    pub(super) fn rate_of(
        &self,
        topic: &str,
        subscription: &SubscriptionStats,
        count: fn(&SubscriptionStats) -> u64,
    ) -> f64 {
        let then = |sample: &Sample| sample.subscription(topic, &subscription.name).map(count);
        self.rate(then, count(subscription))
    }

    /// The same of one of its consumers.
    pub(super) fn rate_of_consumer(
        &self,
        (topic, subscription): (&str, &str),
        consumer: &ConsumerStats,
        count: fn(&ConsumerStats) -> u64,
    ) -> f64 {
        let then = |sample: &Sample| {
            let all = &sample.subscription(topic, subscription)?.consumers;
            let at = all.binary_search_by_key(&consumer.id, |then| then.id);
            Some(count(&all[at.ok()?]))
        };
        self.rate(then, count(consumer))
    }

    /// What is not in a sample was made since.
    fn rate(&self, then: impl Fn(&Sample) -> Option<u64>, now: u64) -> f64 {
        [&self.older, &self.newer]
            .into_iter()
            .filter(|sample| sample.at_ns > 0 && self.now_ns >= sample.at_ns + RATE_NS_MIN)
            .find_map(|sample| {
                let ns = self.now_ns - sample.at_ns;
                // A topic that was deleted and made again counts from 0.
                let more = now.checked_sub(then(sample).unwrap_or(0))?;
                Some(more as f64 * 1e9 / ns as f64)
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
    fn a_sample_of_just_now_behind_an_old_one_is_waited_for() {
        let mut collector = Collector::new(1);
        collector.take(SAMPLE_NS, &shard(1));
        collector.take(4 * SAMPLE_NS, &shard(2));
        assert_eq!(collector.wait_ns(), 0);
        collector.forget_old(4 * SAMPLE_NS);
        assert_eq!(collector.wait_ns(), RATE_NS_MIN);
    }

    #[test]
    fn a_rate_is_over_the_time_between_two_samples_and_totals_hold_everything() {
        let mut collector = Collector::new(1);
        let mut rate = |at_s: u64, messages| {
            let all = shard(messages);
            collector.take(at_s * 1_000_000_000, &all);
            collector.rate_in(&all[0].broker.topics[0])
        };
        assert_eq!(rate(100, 1_000), 0.0, "there is nothing to compare with");
        assert_eq!(rate(102, 1_200), 100.0);
        assert_eq!(rate(110, 3_000), 200.0, "since the sample at 100 s");
        assert_eq!(rate(120, 3_000), 0.0, "since the sample at 110 s");
        assert_eq!(rate(122, 1), 0.0, "it was made again");
        let turns: u64 = collector.totals().map(|(_, all)| all.turn.count()).sum();
        assert_eq!(turns, 5);
        assert_eq!(collector.recent(0).turn.count(), 2);
    }
}
