//! Keeps the samples that rates and recent latencies are computed from.
//!
//! Samples are taken on request and not on a timer, so an unobserved engine pays nothing. Each topic
//! has its own, so that a request for one topic need not visit the others.

use pelton_ordered::OrderedMap;
use pelton_shard::ShardStats;
use pelton_shard::broker::TopicStats;
use pelton_shard::metrics::{Histogram, ShardMetrics, Summary};

use super::latencies::Latencies;
use super::measured::{Measured, Sample};

/// The minimum time between samples. Rates are measured from the second newest one.
const SAMPLE_NS: u64 = 10_000_000_000;

/// The histograms of a shard whose recent part is reported. Copying all of them would cost several times
/// as much.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "they are named after the histograms")]
pub enum Timing {
    Turn,
    Sync,
    Read,
    ControlWait,
    DataWait,
    Publish,
    EndToEnd,
}

impl Timing {
    fn all_of(metrics: &ShardMetrics) -> [&Histogram; 7] {
        [
            &metrics.turn,
            &metrics.sync,
            &metrics.read,
            &metrics.control_wait,
            &metrics.data_wait,
            metrics.stages.publish(),
            metrics.stages.end_to_end(),
        ]
    }
}

/// The two newest samples of each shard and topic.
#[derive(Debug, Default)]
pub struct Collector {
    shards: OrderedMap<u32, ShardHistory>,
    topics: OrderedMap<String, History>,
    latencies: Latencies,
    /// When all topics were last recorded. A topic without a history was created since.
    scanned_ns: Option<u64>,
    pruned_ns: u64,
}

/// Samples of a shard's totals.
#[derive(Debug, Default)]
struct ShardHistory {
    /// By [`Timing`], or empty.
    older: Vec<Histogram>,
    newer: Vec<Histogram>,
    newer_ns: Option<u64>,
}

#[derive(Debug)]
struct History {
    /// The older and the newer sample.
    samples: [Option<Sample>; 2],
    /// Whether the topic existed at [`Collector::scanned_ns`].
    was_scanned: bool,
}

impl Collector {
    /// Keeps a shard's totals as a sample if one is due.
    pub fn record_shard(&mut self, now_ns: u64, stats: &ShardStats) {
        let shard = self.shards.entry(stats.shard).or_default();
        if shard.newer_ns.is_none_or(|ns| now_ns >= ns + SAMPLE_NS) {
            let sample = Timing::all_of(&stats.metrics).map(Histogram::clone);
            shard.older = std::mem::replace(&mut shard.newer, sample.into());
            shard.newer_ns = Some(now_ns);
        }
    }

    /// Records every topic with its shard, and forgets those that no longer exist.
    pub fn record_all(
        &mut self,
        now_ns: u64,
        topics: impl Iterator<Item = (u32, TopicStats)>,
    ) -> Vec<Measured> {
        for history in self.topics.values_mut() {
            history.was_scanned = false;
        }
        let measure = |(shard, topic): (u32, TopicStats)| {
            let history = self.history(&topic.name);
            history.was_scanned = true;
            history.measure(now_ns, shard, topic)
        };
        let measured = Vec::from_iter(topics.map(measure));
        self.record_latencies(now_ns, measured.iter().map(Measured::stats));
        self.topics.retain(|_, history| history.was_scanned);
        self.scanned_ns = Some(now_ns);
        measured
    }

    /// Records the histograms of the subscriptions of every topic, for the overview.
    pub(crate) fn record_latencies<'a>(
        &mut self,
        now_ns: u64,
        topics: impl Iterator<Item = &'a TopicStats>,
    ) {
        self.latencies.record(now_ns, SAMPLE_NS, topics);
    }

    /// Like [`Collector::recent`], for the time from arrival to ack of a subscription with
    /// histograms.
    pub(super) fn recent_latency(&self, topic: &str, subscription: &str) -> Option<Summary> {
        self.latencies.recent(topic, subscription)
    }

    /// Records one topic, after discarding its samples that are too old for a current rate.
    pub fn record_topic(&mut self, now_ns: u64, shard: u32, topic: TopicStats) -> Measured {
        let is_stale = |sample: &Sample| now_ns > sample.at_ns() + 2 * SAMPLE_NS;
        // If nothing ever scans all topics, this is what forgets the deleted ones.
        if now_ns >= self.pruned_ns + SAMPLE_NS {
            self.pruned_ns = now_ns;
            self.topics
                .retain(|_, it| it.was_scanned || !it.samples.iter().flatten().all(is_stale));
        }
        let history = self.history(&topic.name);
        for sample in &mut history.samples {
            sample.take_if(|sample| is_stale(sample));
        }
        history.measure(now_ns, shard, topic)
    }

    /// Returns the last 10 to 20 s of a shard's histogram, provided that it is polled often.
    pub fn recent(&self, stats: &ShardStats, timing: Timing) -> Histogram {
        let total = Timing::all_of(&stats.metrics)[timing as usize];
        let shard = self.shards.get(&stats.shard);
        match shard.and_then(|it| it.older.get(timing as usize)) {
            Some(older) => total.since(older),
            None => total.clone(),
        }
    }

    fn history(&mut self, topic: &str) -> &mut History {
        let empty = |at_ns| Sample::new(at_ns, TopicStats::default());
        let new = || History {
            samples: [None, self.scanned_ns.map(empty)],
            was_scanned: false,
        };
        self.topics.entry(topic.to_owned()).or_insert_with(new)
    }
}

impl History {
    /// Keeps the topic's statistics as a sample if one is due.
    fn measure(&mut self, now_ns: u64, shard: u32, topic: TopicStats) -> Measured {
        let [older, newer] = &mut self.samples;
        if newer
            .as_ref()
            .is_none_or(|it| now_ns >= it.at_ns() + SAMPLE_NS)
        {
            *older = newer.replace(Sample::new(now_ns, topic.clone()));
        }
        Measured::new(shard, now_ns, topic, self.samples.clone())
    }
}

#[cfg(test)]
mod tests {
    use pelton_shard::broker::update;

    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn topic(name: &str, messages: u64) -> TopicStats {
        update!(TopicStats {
            name: name.into(),
            messages,
            ..TopicStats::default()
        })
    }

    #[test]
    fn rates_wait_for_a_sample_that_is_neither_stale_nor_too_new() {
        let mut collector = Collector::default();
        let mut wait_ns = |at_ns| collector.record_topic(at_ns, 0, topic("t", 1)).wait_ns();
        assert_eq!(wait_ns(SAMPLE_NS), SECOND / 2);
        assert_eq!(wait_ns(SAMPLE_NS + SECOND), 0);
        assert_eq!(wait_ns(2 * SAMPLE_NS), 0);
        assert_eq!(wait_ns(5 * SAMPLE_NS), SECOND / 2);
    }

    #[test]
    fn rates_and_recent_latencies_span_two_samples() {
        let mut collector = Collector::default();
        let (mut metrics, mut recent_turns) = (Box::new(ShardMetrics::new()), Vec::new());
        let mut rate = |at_s: u64, messages| {
            metrics.turn.record(messages);
            let shard = ShardStats {
                shard: 0,
                broker: pelton_shard::broker::BrokerStats::default(),
                metrics: metrics.clone(),
                long_turns: Vec::new(),
                lanes: pelton_shard::LaneLevels::default(),
                notes: Vec::new(),
            };
            collector.record_shard(at_s * SECOND, &shard);
            recent_turns.push(collector.recent(&shard, Timing::Turn).count());
            let topics = [(0, topic("t", messages))].into_iter();
            collector.record_all(at_s * SECOND, topics)[0].rate_in()
        };
        assert_eq!(rate(100, 1_000), 0.0, "there is nothing to compare with");
        assert_eq!(rate(102, 1_200), 100.0);
        assert_eq!(rate(110, 3_000), 200.0, "since the sample at 100 s");
        assert_eq!(rate(120, 3_000), 0.0, "since the sample at 110 s");
        assert_eq!(rate(122, 1), 0.0, "it was recreated");
        assert_eq!(recent_turns, [1, 2, 2, 1, 2]);
    }

    #[test]
    fn new_topics_count_from_the_last_scan_and_deleted_ones_are_forgotten() {
        let mut collector = Collector::default();
        collector.record_all(100 * SECOND, [(0, topic("old", 5))].into_iter());
        let new = collector.record_topic(102 * SECOND, 0, topic("new", 50));
        assert_eq!(new.rate_in(), 25.0);
        collector.record_topic(200 * SECOND, 0, topic("other", 0));
        assert_eq!(Vec::from_iter(collector.topics.keys()), ["old", "other"]);
        collector.record_all(201 * SECOND, [(0, topic("other", 0))].into_iter());
        assert_eq!(Vec::from_iter(collector.topics.keys()), ["other"]);
    }
}
