//! The histograms, totals and times that a topic's statistics are made from.

use std::collections::BTreeMap;

use pelton_metrics::{Histogram, SHARD_DIGITS, Stage, StageTimes};

/// The inclusive upper bounds of all but the last of [`WriteCounts::by_size`].
#[rustfmt::skip]
const SIZE_BOUNDS: [u32; 8] = [128, 512, 1 << 10, 2 << 10, 4 << 10, 16 << 10, 100 << 10, 1 << 20];
/// Likewise for [`WriteCounts::by_latency`].
#[rustfmt::skip]
const LATENCY_BOUNDS_US: [u64; 9] = [500, 1_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 1_000_000];

/// The sampled latencies of one subscription's messages.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SubscriptionLatency {
    /// From the arrival to the ack.
    pub end_to_end: Histogram,
    /// From the arrival to the delivery, which is all stages before [`Stage::Acked`].
    pub delivery: Histogram,
    /// From the delivery to the ack.
    pub ack: Histogram,
}

impl SubscriptionLatency {
    pub(crate) fn new() -> SubscriptionLatency {
        let [end_to_end, delivery, ack] = [SHARD_DIGITS; 3].map(Histogram::new);
        SubscriptionLatency {
            end_to_end,
            delivery,
            ack,
        }
    }

    pub(crate) fn record(&mut self, spent_ns: &StageTimes, samples: u64) {
        let (all_ns, ack_ns) = (
            spent_ns.iter().sum::<u64>(),
            spent_ns[Stage::Acked as usize],
        );
        self.end_to_end.record_n(all_ns, samples);
        self.delivery.record_n(all_ns - ack_ns, samples);
        self.ack.record_n(ack_ns, samples);
    }

    fn all(&self) -> [&pelton_metrics::hdrhistogram::Histogram<u64>; 3] {
        [&self.end_to_end, &self.delivery, &self.ack].map(Histogram::as_hdr)
    }

    pub(crate) fn bytes(&self) -> usize {
        let buckets = self.all().into_iter().map(|it| it.distinct_values());
        size_of::<Self>() + buckets.sum::<usize>() * size_of::<u64>()
    }
}

impl PartialEq for SubscriptionLatency {
    fn eq(&self, other: &Self) -> bool {
        self.all() == other.all()
    }
}

impl Eq for SubscriptionLatency {}

/// The entries written since the engine was opened. Samples divide them among Pulsar's buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteCounts {
    /// The sum of either array.
    pub entries: u64,
    /// By the size of their properties and body: up to 128 and 512 bytes, 1, 2, 4, 16 and 100 KiB, 1 MiB, and more.
    pub by_size: [u64; SIZE_BOUNDS.len() + 1],
    /// By the time from their append until they were durable: up to 0.5, 1, 5, 10, 20, 50, 100, 200 and
    /// 1,000 ms, and more.
    pub by_latency: [u64; LATENCY_BOUNDS_US.len() + 1],
}

impl WriteCounts {
    /// Raises the total to `entries`, and counts the new ones as if each were like this sample.
    pub(crate) fn raise_to(&mut self, entries: u64, bytes: u32, latency_ns: u64) {
        let new = entries.saturating_sub(self.entries);
        self.entries += new;
        self.by_size[SIZE_BOUNDS.partition_point(|&it| it < bytes)] += new;
        self.by_latency[LATENCY_BOUNDS_US.partition_point(|&us| us * 1_000 < latency_ns)] += new;
    }
}

/// The times of a topic. Those in Unix milliseconds are 0 if they are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicTimes {
    /// When the topic was created.
    pub created_ms: u64,
    /// When its last entry arrived. After a restart, that may take a [`crate::TopicOp::PublishTime`].
    pub published_ms: u64,
    /// When messages last expired since the engine was opened, by subscription.
    pub expired_ms: BTreeMap<String, u64>,
    /// For each subscription without a consumer, when the last one left, or else when the
    /// subscription was created or restored. The time is monotonic, so it is the same in every
    /// reply.
    pub unused_since_ns: BTreeMap<String, u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_counts_the_entries_since_the_last_under_inclusive_bounds() {
        let mut counts = WriteCounts::default();
        counts.raise_to(3, 128, 500_000);
        counts.raise_to(4, 129, 500_001);
        counts.raise_to(6, u32::MAX, u64::MAX);
        assert_eq!(counts.by_size, [3, 1, 0, 0, 0, 0, 0, 0, 2]);
        assert_eq!(counts.by_latency, [3, 1, 0, 0, 0, 0, 0, 0, 0, 2]);
    }
}
