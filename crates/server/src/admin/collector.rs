//! Accumulates shard metrics, and keeps the samples that rates are computed from.
//!
//! Samples are taken on request and not on a timer, so an unobserved server pays nothing. Each topic
//! has its own, so that a request for one topic need not visit the others.

use std::collections::BTreeMap;

use pelton_metrics::ShardMetrics;
use pelton_shard::ShardStats;
use pelton_shard::broker::TopicStats;

use super::measured::{Measured, Sample};

/// The minimum time between samples. Rates are measured from the second newest one.
const SAMPLE_NS: u64 = 10_000_000_000;

/// The accumulated metrics of each shard, and the two newest samples of each topic.
#[derive(Debug)]
pub(super) struct Collector {
    shards: Vec<Accumulated>,
    topics: BTreeMap<String, History>,
    /// When all topics were last recorded. A topic without a history was created since.
    scanned_ns: Option<u64>,
    pruned_ns: u64,
}

/// The metrics of one shard over three periods.
#[derive(Debug, Default)]
struct Accumulated {
    /// Since the start.
    total: ShardMetrics,
    /// Since the previous period began.
    recent: ShardMetrics,
    /// Since `began_ns`.
    newest: ShardMetrics,
    began_ns: Option<u64>,
}

#[derive(Debug)]
struct History {
    /// The older and the newer sample.
    samples: [Option<Sample>; 2],
    /// Whether the topic existed at [`Collector::scanned_ns`].
    was_scanned: bool,
}

impl Collector {
    pub(super) fn new(shards: usize) -> Collector {
        Collector {
            shards: (0..shards).map(|_| Accumulated::default()).collect(),
            topics: BTreeMap::new(),
            scanned_ns: None,
            pruned_ns: 0,
        }
    }

    /// Adds the metrics that a shard gathered since the previous call.
    pub(super) fn record_shard(&mut self, now_ns: u64, stats: &ShardStats) {
        let shard = &mut self.shards[stats.shard as usize];
        for set in [&mut shard.total, &mut shard.recent, &mut shard.newest] {
            set.merge(&stats.metrics);
        }
        if shard.began_ns.is_none_or(|ns| now_ns >= ns + SAMPLE_NS) {
            shard.recent = std::mem::take(&mut shard.newest);
            shard.began_ns = Some(now_ns);
        }
    }

    /// Records every topic with its shard, and forgets those that no longer exist.
    pub(super) fn record_all(
        &mut self,
        now_ns: u64,
        topics: impl Iterator<Item = (u32, TopicStats)>,
    ) -> Vec<Measured> {
        for history in self.topics.values_mut() {
            history.was_scanned = false;
        }
        let measure = |(shard, stats): (u32, TopicStats)| {
            let history = self.history(&stats.name);
            history.was_scanned = true;
            history.measure(now_ns, shard, stats)
        };
        let measured = topics.map(measure).collect();
        self.topics.retain(|_, history| history.was_scanned);
        self.scanned_ns = Some(now_ns);
        measured
    }

    /// Records one topic, after discarding its samples that are too old for a current rate.
    pub(super) fn record_topic(&mut self, now_ns: u64, shard: u32, stats: TopicStats) -> Measured {
        let is_stale = |sample: &Sample| now_ns > sample.at_ns() + 2 * SAMPLE_NS;
        // If nothing ever scans all topics, this is what forgets the deleted ones.
        if now_ns >= self.pruned_ns + SAMPLE_NS {
            self.pruned_ns = now_ns;
            self.topics
                .retain(|_, it| it.was_scanned || !it.samples.iter().flatten().all(is_stale));
        }
        let history = self.history(&stats.name);
        for sample in &mut history.samples {
            sample.take_if(|sample| is_stale(sample));
        }
        history.measure(now_ns, shard, stats)
    }

    /// Returns each shard's metrics since startup.
    pub(super) fn totals(&self) -> impl Iterator<Item = (u32, &ShardMetrics)> {
        (0..).zip(self.shards.iter().map(|metrics| &metrics.total))
    }

    /// Returns a shard's metrics of the last 10 to 20 s, provided that it is polled often.
    pub(super) fn recent(&self, shard: u32) -> &ShardMetrics {
        &self.shards[shard as usize].recent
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
    /// Keeps `stats` as a sample if one is due.
    fn measure(&mut self, now_ns: u64, shard: u32, stats: TopicStats) -> Measured {
        let [older, newer] = &mut self.samples;
        if newer
            .as_ref()
            .is_none_or(|it| now_ns >= it.at_ns() + SAMPLE_NS)
        {
            *older = newer.replace(Sample::new(now_ns, stats.clone()));
        }
        Measured::new(shard, now_ns, stats, self.samples.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn topic(name: &str, messages: u64) -> TopicStats {
        TopicStats {
            name: name.into(),
            messages,
            ..TopicStats::default()
        }
    }

    #[test]
    fn rates_wait_for_a_sample_that_is_neither_stale_nor_too_new() {
        let mut collector = Collector::new(1);
        let mut wait_ns = |at_ns| collector.record_topic(at_ns, 0, topic("t", 1)).wait_ns();
        assert_eq!(wait_ns(SAMPLE_NS), SECOND / 2);
        assert_eq!(wait_ns(SAMPLE_NS + SECOND), 0);
        assert_eq!(wait_ns(2 * SAMPLE_NS), 0);
        assert_eq!(wait_ns(5 * SAMPLE_NS), SECOND / 2);
    }

    #[test]
    fn rates_span_two_samples_and_totals_span_all() {
        let mut collector = Collector::new(1);
        let mut rate = |at_s: u64, messages| {
            let mut metrics = Box::new(ShardMetrics::new());
            metrics.turn.record(messages);
            let shard = ShardStats {
                shard: 0,
                broker: pelton_shard::broker::BrokerStats::default(),
                metrics,
                long_turns: Vec::new(),
                lanes: pelton_shard::LaneLevels::default(),
                notes: Vec::new(),
            };
            collector.record_shard(at_s * SECOND, &shard);
            let topics = [(0, topic("t", messages))].into_iter();
            collector.record_all(at_s * SECOND, topics)[0].rate_in()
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

    #[test]
    fn new_topics_count_from_the_last_scan_and_deleted_ones_are_forgotten() {
        let mut collector = Collector::new(1);
        collector.record_all(100 * SECOND, [(0, topic("old", 5))].into_iter());
        let new = collector.record_topic(102 * SECOND, 0, topic("new", 50));
        assert_eq!(new.rate_in(), 25.0);
        collector.record_topic(200 * SECOND, 0, topic("other", 0));
        assert_eq!(Vec::from_iter(collector.topics.keys()), ["old", "other"]);
        collector.record_all(201 * SECOND, [(0, topic("other", 0))].into_iter());
        assert_eq!(Vec::from_iter(collector.topics.keys()), ["other"]);
    }
}
