//! A topic's statistics together with the earlier samples that give its rates.

use std::rc::Rc;

use pelton_ordered::CompactSort;
use pelton_shard::broker::{ConsumerStats, SubscriptionStats, TopicStats, WriteCounts};

/// The shortest interval that gives a meaningful rate.
pub const RATE_NS_MIN: u64 = 500_000_000;

/// A topic's statistics at one instant. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    at_ns: u64,
    /// Subscriptions are sorted by name, and consumers by id.
    stats: Rc<TopicStats>,
}

impl Sample {
    pub(super) fn new(at_ns: u64, mut stats: TopicStats) -> Sample {
        stats
            .subscriptions
            .compact_sort_by(|a, b| a.name.cmp(&b.name));
        for sub in &mut stats.subscriptions {
            sub.consumers.compact_sort_by_key(|consumer| consumer.id);
            // No rate needs the histograms, which are large.
            sub.latency = None;
        }
        Sample {
            at_ns,
            stats: Rc::new(stats),
        }
    }

    pub(super) fn at_ns(&self) -> u64 {
        self.at_ns
    }

    fn subscription(&self, name: &str) -> Option<&SubscriptionStats> {
        let all = &self.stats.subscriptions;
        let at = all.binary_search_by(|sub| (*sub.name).cmp(name));
        Some(&all[at.ok()?])
    }
}

/// A topic's current statistics and rates. A rate is 0 without an earlier sample.
#[derive(Debug)]
pub struct Measured {
    shard: u32,
    now_ns: u64,
    stats: TopicStats,
    /// The older one first.
    earlier: [Option<Sample>; 2],
}

impl Measured {
    pub(super) fn new(
        shard: u32,
        now_ns: u64,
        stats: TopicStats,
        earlier: [Option<Sample>; 2],
    ) -> Measured {
        Measured {
            shard,
            now_ns,
            stats,
            earlier,
        }
    }

    /// Returns the topic's shard.
    pub fn shard(&self) -> u32 {
        self.shard
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> &TopicStats {
        &self.stats
    }

    /// Returns how much later the topic must be measured again to have rates.
    pub fn wait_ns(&self) -> u64 {
        let oldest = self.earlier.iter().flatten().next();
        (oldest.map_or(self.now_ns, Sample::at_ns) + RATE_NS_MIN).saturating_sub(self.now_ns)
    }

    /// Returns the messages published per second.
    pub fn rate_in(&self) -> f64 {
        self.rate(|topic| topic.messages)
    }

    /// Returns the bytes published per second.
    pub fn bytes_in(&self) -> f64 {
        self.rate(|topic| topic.published_bytes)
    }

    /// Returns the messages that all subscriptions delivered per second.
    pub fn rate_out(&self) -> f64 {
        self.rate_of_all(|sub| sub.delivered_messages)
    }

    /// Returns the bytes that all subscriptions delivered per second.
    pub fn bytes_out(&self) -> f64 {
        self.rate_of_all(|sub| sub.delivered_bytes)
    }

    /// Returns the increase per second of a topic's counter.
    pub fn rate(&self, count: fn(&TopicStats) -> u64) -> f64 {
        self.increase(|sample| Some(count(&sample.stats)), count(self.stats()))
    }

    /// Returns the increase per second of a count of written entries.
    pub fn write_rate(&self, count: impl Fn(&WriteCounts) -> u64) -> f64 {
        let now = self.stats.writes.as_deref().map_or(0, &count);
        self.increase(|sample| sample.stats.writes.as_deref().map(&count), now)
    }

    /// Returns the increase per second of a subscription's counter.
    pub fn rate_of(&self, sub: &SubscriptionStats, count: fn(&SubscriptionStats) -> u64) -> f64 {
        self.increase(
            |sample| sample.subscription(&sub.name).map(count),
            count(sub),
        )
    }

    /// Returns the increase per second of a consumer's counter.
    pub fn rate_of_consumer(
        &self,
        sub: &SubscriptionStats,
        consumer: &ConsumerStats,
        count: fn(&ConsumerStats) -> u64,
    ) -> f64 {
        let previous = |sample: &Sample| {
            let all = &sample.subscription(&sub.name)?.consumers;
            let at = all.binary_search_by_key(&consumer.id, |previous| previous.id);
            Some(count(&all[at.ok()?]))
        };
        self.increase(previous, count(consumer))
    }

    /// `Iterator::sum` would return -0 without subscriptions.
    fn rate_of_all(&self, count: fn(&SubscriptionStats) -> u64) -> f64 {
        let subs = self.stats().subscriptions.iter();
        subs.fold(0.0, |sum, sub| sum + self.rate_of(sub, count))
    }

    /// A counter that a sample lacks was created after it, and so started at 0.
    fn increase(&self, previous: impl Fn(&Sample) -> Option<u64>, now: u64) -> f64 {
        let now_ns = self.now_ns;
        (self.earlier.iter().flatten())
            .filter(|sample| now_ns >= sample.at_ns + RATE_NS_MIN)
            .find_map(|sample| {
                // A topic that was deleted and recreated counts from 0.
                let increase = now.checked_sub(previous(sample).unwrap_or(0))?;
                Some(increase as f64 * 1e9 / (now_ns - sample.at_ns) as f64)
            })
            .unwrap_or(0.0)
    }
}
