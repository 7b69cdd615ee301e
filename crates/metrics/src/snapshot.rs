//! Everything one shard measures, as one value that can be exchanged, merged and read.

use std::collections::BTreeMap;

use crate::{counter::Counters, histogram::Histogram, stage::Stages};

/// Digits of a shard's histograms: 1 % error at 30 KiB each. Three digits take 216 KiB each, and four
/// of those leave little of a core's L2.
pub const SHARD_DIGITS: u8 = 2;

/// What dispatch times of rare events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lapse {
    /// From when a delayed entry was due until it was owed.
    DelayedLate,
    /// From an entry's deadline until it was done away with.
    DeadlineLate,
    /// From when a held key got another owner until that could have it.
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

/// What one shard measures. Plain fields without atomics: the shard is the only writer.
///
/// On a request the shard exchanges its active set with an empty spare ([`std::mem::swap`]) and sends
/// the filled one to the collector, which merges, clears and returns it. So an exchanged set holds
/// what happened since the exchange before; the collector's sum of all holds what happened since start.
#[derive(Clone, Debug)]
pub struct ShardMetrics {
    /// Length of a turn that did something, in nanoseconds.
    pub turn: Histogram,
    /// Submission to completion of a disk sync, in nanoseconds.
    pub sync: Histogram,
    /// Submission to completion of a disk read, in nanoseconds.
    pub read: Histogram,
    /// Time an item waited in the control lane, in nanoseconds.
    pub control_wait: Histogram,
    /// Time an entry waited in the ring of its producer, in nanoseconds: the first one of each turn, so
    /// that an entry costs nothing for it.
    pub data_wait: Histogram,
    /// Time a close, or another request that comes after the data of its source, waited for that data
    /// and in its lane, in nanoseconds.
    pub fenced_wait: Histogram,
    /// Where the time of entries went, from arrival to ack: of one entry a millisecond, at most.
    pub stages: Stages,
    /// Time for which a topic that was to leave this shard stood still, in nanoseconds.
    pub move_pause: Histogram,
    /// Entries that one pass handed over, of passes that handed over any.
    pub plan_entries: Histogram,
    /// By [`Lapse`], in nanoseconds.
    pub lapses: [Histogram; Lapse::ALL.len()],
    /// How often each topic was found too hot for any move to help, by name.
    pub hot_topics: BTreeMap<String, u64>,
    /// The counters.
    pub counters: Counters,
}

impl ShardMetrics {
    /// An empty set; allocates about 700 KiB, recording a time allocates nothing more.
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

    /// Adds everything `other` holds: of the same shard later, or of another shard.
    pub fn merge(&mut self, other: &ShardMetrics) {
        for (mine, theirs) in self.plain_mut().zip(other.plain()) {
            mine.merge(theirs);
        }
        self.stages.merge(&other.stages);
        for (topic, times) in &other.hot_topics {
            *self.hot_topics.entry(topic.clone()).or_default() += times;
        }
        self.counters.merge(&other.counters);
    }

    /// Empties it and keeps its memory.
    pub fn clear(&mut self) {
        self.plain_mut().for_each(Histogram::clear);
        self.stages.clear();
        self.hot_topics.clear();
        self.counters = Counters::new();
    }

    fn plain(&self) -> impl Iterator<Item = &Histogram> {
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

    fn plain_mut(&mut self) -> impl Iterator<Item = &mut Histogram> {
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

    /// A set whose every part holds `value`.
    fn filled(value: u64) -> ShardMetrics {
        let mut set = ShardMetrics::new();
        set.plain_mut()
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
        assert!(merged.plain().all(|h| h.count() == 2 && h.sum_ns() == 40));
        assert!(merged.counters.iter().all(|(_, value)| value == 40));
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
            assert!(active.plain().all(|h| h.count() == 0 && h.sum_ns() == 0));
            assert!(active.counters.iter().all(|(_, value)| value == 0));
        }
        assert!(total.plain().all(|h| h.count() == 3 && h.sum_ns() == 6));
        assert!(total.counters.iter().all(|(_, value)| value == 6));
    }
}
