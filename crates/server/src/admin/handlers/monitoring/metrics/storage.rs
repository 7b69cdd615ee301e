//! Pulsar's series about storage.
//!
//! Each of its buckets is a family of its own, with the entries of one minute that lie between the
//! bucket's bounds. To keep the page small, a topic lists only the series that are not 0.
//!
//! The names start with `pulsar_`:
//!
//! - `entry_size_*`, `storage_write_latency_*`: Entries per minute at the current rate, by size and
//!   by milliseconds from append to durability. Buckets are not cumulative.
//! - `storage_write_rate`, `storage_read_latency_count`: Entries written per second, and read from
//!   disk per minute.
//!
//! A topic has the series `entry_size_*`, `storage_write_latency_*`, `storage_write_rate` and
//! `storage_read_latency_count` only while they are not 0. The buckets are estimates: in each
//! commit, one entry of the topic is measured and stands for all its entries in that commit. A
//! memory topic uses the latency samples instead, so its counts can lag. With 10,000 topics of one
//! subscription each, these series are 5 kB of a 120 MB page while the topics are idle, and add 5.9
//! MB when each has had a message since the last scrape.

use pelton_control::report::{Collector, Measured, Timing};
use pelton_metrics::{Histogram, Kind, Page, SHARD_DIGITS};
use pelton_shard::ShardStats;

use super::Label;

/// The period that Pulsar's buckets cover, and by which its dashboards divide.
const PERIOD_SECONDS: f64 = 60.0;

/// The quantity that a metric family reports.
#[derive(Clone, Copy)]
pub(super) enum Figure {
    /// A bucket of entry sizes.
    Size(usize),
    /// A bucket of write latencies.
    Latency(usize),
    WriteRate,
    Writes,
    Reads,
}

pub(super) const FAMILIES: [(&str, Figure); 23] = [
    ("pulsar_entry_size_le_128", Figure::Size(0)),
    ("pulsar_entry_size_le_512", Figure::Size(1)),
    ("pulsar_entry_size_le_1_kb", Figure::Size(2)),
    ("pulsar_entry_size_le_2_kb", Figure::Size(3)),
    ("pulsar_entry_size_le_4_kb", Figure::Size(4)),
    ("pulsar_entry_size_le_16_kb", Figure::Size(5)),
    ("pulsar_entry_size_le_100_kb", Figure::Size(6)),
    ("pulsar_entry_size_le_1_mb", Figure::Size(7)),
    // Pulsar has the first name, and its dashboards ask for the second.
    ("pulsar_entry_size_le_overflow", Figure::Size(8)),
    ("pulsar_entry_size_overflow", Figure::Size(8)),
    ("pulsar_storage_write_latency_le_0_5", Figure::Latency(0)),
    ("pulsar_storage_write_latency_le_1", Figure::Latency(1)),
    ("pulsar_storage_write_latency_le_5", Figure::Latency(2)),
    ("pulsar_storage_write_latency_le_10", Figure::Latency(3)),
    ("pulsar_storage_write_latency_le_20", Figure::Latency(4)),
    ("pulsar_storage_write_latency_le_50", Figure::Latency(5)),
    ("pulsar_storage_write_latency_le_100", Figure::Latency(6)),
    ("pulsar_storage_write_latency_le_200", Figure::Latency(7)),
    ("pulsar_storage_write_latency_le_1000", Figure::Latency(8)),
    ("pulsar_storage_write_latency_overflow", Figure::Latency(9)),
    ("pulsar_storage_write_latency_count", Figure::Writes),
    ("pulsar_storage_read_latency_count", Figure::Reads),
    ("pulsar_storage_write_rate", Figure::WriteRate),
];

impl Figure {
    pub(super) fn help(self) -> &'static str {
        match self {
            Figure::Size(_) => "Entries per minute in this bucket of sizes; sampled.",
            Figure::Latency(_) => "Entries per minute in this bucket of milliseconds; sampled.",
            Figure::WriteRate => "Entries written per second.",
            Figure::Writes => "Entries written per minute.",
            Figure::Reads => "Entries read from disk per minute.",
        }
    }

    pub(super) fn of(self, topic: &Measured) -> f64 {
        let rate = match self {
            Figure::Size(bucket) => topic.write_rate(|it| it.by_size[bucket]),
            Figure::Latency(bucket) => topic.write_rate(|it| it.by_latency[bucket]),
            Figure::WriteRate => return topic.write_rate(|it| it.entries),
            Figure::Writes => topic.write_rate(|it| it.entries),
            Figure::Reads => topic.rate(|it| it.entries_read),
        };
        rate * PERIOD_SECONDS
    }
}

/// Writes the quantiles of the recent samples of all shards, which are NaN without any.
pub(super) fn publish_latency(
    page: &mut Page,
    cluster: Label<'_>,
    shards: &[ShardStats],
    collector: &Collector,
) {
    let mut all = Histogram::new(SHARD_DIGITS);
    for shard in shards {
        all.merge(&collector.recent(shard, Timing::Publish));
    }
    let help = "Milliseconds from an entry's arrival until it is durable; sampled at its ack.";
    page.family("pulsar_broker_publish_latency", Kind::Gauge, help);
    for quantile in [0.0, 0.5, 0.95, 0.99, 0.999, 0.9999, 1.0_f64] {
        let ms = match all.count() {
            0 => f64::NAN,
            _ => all.as_hdr().value_at_quantile(quantile) as f64 / 1e6,
        };
        page.decimal(&[cluster, ("quantile", &format!("{quantile:?}"))], ms);
    }
}
