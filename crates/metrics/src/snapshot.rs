//! The metrics of one shard as a mergeable snapshot.

use std::collections::BTreeMap;

use crate::{counter::Counters, histogram::Histogram, stage::Stages};

/// Digits of a shard's histograms: 1 % error at 30 KiB each. Three digits take 216 KiB each, and four
/// of those leave little of a core's L2.
pub const SHARD_DIGITS: u8 = 2;

/// The timed, infrequent dispatch events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lapse {
    /// Time from a delayed entry's due time until it became deliverable.
    DelayedLate,
    /// Time from an entry's deadline until it was discarded.
    DeadlineLate,
    /// Time from a key's reassignment until its new owner could receive it.
    KeyDrain,
    /// From a change of the active consumer until the new one could start.
    FailoverGap,
}

impl Lapse {
    /// In the order of [`ShardMetrics::lapses`].
    pub const ALL: [Lapse; 4] = [
        Lapse::DelayedLate,
        Lapse::DeadlineLate,
        Lapse::KeyDrain,
        Lapse::FailoverGap,
    ];
}

/// The metrics of one shard. Plain fields without atomics: the shard is the only writer.
///
/// A set covers a period: the engine's lifetime, or the time since statistics were last requested.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ShardMetrics {
    /// Duration of a busy turn, in nanoseconds.
    pub turn: Histogram,
    /// Submission to completion of a disk sync, in nanoseconds.
    pub sync: Histogram,
    /// Submission to completion of a disk read, in nanoseconds.
    pub read: Histogram,
    /// Time an item waited in the control lane, in nanoseconds.
    pub control_wait: Histogram,
    /// Time an entry waited in its producer's ring, in nanoseconds. Only the first entry of each
    /// turn is sampled, to avoid per-entry cost.
    pub data_wait: Histogram,
    /// Time a close, or another request that comes after the data of its source, waited for that data
    /// and in its lane, in nanoseconds.
    pub fenced_wait: Histogram,
    /// Time per stage from arrival to ack. Each sample counts as the messages that it stands for.
    pub stages: Stages,
    /// Time a topic was paused while leaving this shard, in nanoseconds.
    pub move_pause: Histogram,
    /// Entries delivered per non-empty dispatch pass.
    pub plan_entries: Histogram,
    /// By [`Lapse`], in nanoseconds.
    pub lapses: [Histogram; Lapse::ALL.len()],
    /// How often each topic was found too hot for any move to help, by name.
    pub hot_topics: BTreeMap<String, u64>,
    /// The counters.
    pub counters: Counters,
}

impl ShardMetrics {
    /// Creates an empty set; allocates about 700 KiB, recording a time allocates nothing more.
    #[must_use]
    pub fn new() -> ShardMetrics {
        let empty = || Histogram::new(SHARD_DIGITS);
        ShardMetrics {
            turn: empty(),
            sync: empty(),
            read: empty(),
            control_wait: empty(),
            data_wait: empty(),
            fenced_wait: empty(),
            move_pause: empty(),
            plan_entries: empty(),
            lapses: Lapse::ALL.map(|_| empty()),
            hot_topics: BTreeMap::new(),
            stages: Stages::new(SHARD_DIGITS),
            counters: Counters::new(),
        }
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &ShardMetrics) {
        for (mine, theirs) in self.histograms_mut().zip(other.histograms()) {
            mine.merge(theirs);
        }
        self.stages.merge(&other.stages);
        for (topic, times) in &other.hot_topics {
            *self.hot_topics.entry(topic.clone()).or_default() += times;
        }
        self.counters.merge(&other.counters);
    }

    /// Returns what was recorded since `earlier`, a snapshot of the same totals.
    #[must_use]
    pub fn since(&self, earlier: &ShardMetrics) -> ShardMetrics {
        let mut between = self.clone();
        for (mine, theirs) in between.histograms_mut().zip(earlier.histograms()) {
            *mine = mine.since(theirs);
        }
        between.stages = self.stages.since(&earlier.stages);
        between.hot_topics.retain(|topic, times| {
            *times = times.saturating_sub(earlier.hot_topics.get(topic).map_or(0, |it| *it));
            *times > 0
        });
        between.counters = self.counters.since(&earlier.counters);
        between
    }

    /// Removes all samples, keeping the histogram memory.
    pub fn clear(&mut self) {
        self.histograms_mut().for_each(Histogram::clear);
        self.stages.clear();
        self.hot_topics.clear();
        self.counters = Counters::new();
    }

    fn histograms(&self) -> impl Iterator<Item = &Histogram> {
        let ShardMetrics {
            turn,
            sync,
            read,
            control_wait,
            data_wait,
            fenced_wait,
            move_pause,
            plan_entries,
            lapses,
            hot_topics: _,
            stages: _,
            counters: _,
        } = self;
        [
            turn,
            sync,
            read,
            control_wait,
            data_wait,
            fenced_wait,
            move_pause,
            plan_entries,
        ]
        .into_iter()
        .chain(lapses)
    }

    fn histograms_mut(&mut self) -> impl Iterator<Item = &mut Histogram> {
        let ShardMetrics {
            turn,
            sync,
            read,
            control_wait,
            data_wait,
            fenced_wait,
            move_pause,
            plan_entries,
            lapses,
            hot_topics: _,
            stages: _,
            counters: _,
        } = self;
        [
            turn,
            sync,
            read,
            control_wait,
            data_wait,
            fenced_wait,
            move_pause,
            plan_entries,
        ]
        .into_iter()
        .chain(lapses)
    }
}

impl Default for ShardMetrics {
    fn default() -> ShardMetrics {
        ShardMetrics::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Counter;

    /// Returns a set whose every part holds `value`.
    fn filled(value: u64) -> ShardMetrics {
        let mut set = ShardMetrics::new();
        set.histograms_mut()
            .for_each(|histogram| histogram.record(value));
        Counter::ALL
            .iter()
            .for_each(|&counter| set.counters.add(counter, value));
        set
    }

    #[test]
    fn merging_two_shards_adds_every_part_of_both() {
        let mut merged = filled(10);
        merged.merge(&filled(30));
        assert!(
            merged
                .histograms()
                .all(|h| h.count() == 2 && h.sum_ns() == 40)
        );
        assert!(merged.counters.iter().all(|(_, value)| value == 40));
    }

    #[test]
    fn the_difference_of_two_totals_covers_every_part() {
        let mut earlier = filled(10);
        earlier.hot_topics = BTreeMap::from([("a".into(), 1), ("b".into(), 1)]);
        earlier.stages.record(&[1; 9], 1);
        let mut later = earlier.clone();
        later.merge(&filled(30));
        later.hot_topics.insert("b".into(), 3);
        later.stages.record(&[2; 9], 1);
        let between = later.since(&earlier);
        assert!(between.histograms().all(|h| h.sum_ns() == 30));
        assert!(between.counters.iter().all(|(_, value)| value == 30));
        assert_eq!(between.hot_topics, BTreeMap::from([("b".into(), 2)]));
        assert_eq!(between.stages.end_to_end().sum_ns(), 18);
    }

    #[test]
    fn an_exchanged_set_starts_empty_and_the_collector_loses_nothing() {
        let (mut active, mut spare, mut total) = (
            ShardMetrics::new(),
            ShardMetrics::new(),
            ShardMetrics::new(),
        );
        for round in 1..=3 {
            active.merge(&filled(round));
            std::mem::swap(&mut active, &mut spare);
            total.merge(&spare);
            spare.clear();
            assert!(
                active
                    .histograms()
                    .all(|h| h.count() == 0 && h.sum_ns() == 0)
            );
            assert!(active.counters.iter().all(|(_, value)| value == 0));
        }
        assert!(
            total
                .histograms()
                .all(|h| h.count() == 3 && h.sum_ns() == 6)
        );
        assert!(total.counters.iter().all(|(_, value)| value == 6));
    }
}
