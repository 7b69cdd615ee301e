//! The stages of an entry between its arrival and its ack.

use crate::histogram::Histogram;

/// A stage of an entry between arrival and ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Waiting for the shard to pick it up.
    Received,
    /// Waiting for the turn's appends to finish.
    Appended,
    /// Waiting to reach the topic's durability level.
    Durable,
    /// Waiting for the next dispatch pass, or for the end of its backoff.
    Planned,
    /// Waiting for a disk read of this or an earlier entry.
    Read,
    /// Waiting for an eligible consumer: a free worker, permits, ring space, the unacked limit or its key.
    PermitWait,
    /// Waiting for rate limit tokens.
    LimiterWait,
    /// Being written to the consumer's ring or passed to its handler.
    HandedOver,
    /// Waiting for the consumer's ack.
    Acked,
}

/// Nanoseconds that one entry spent in each stage, in the order of [`Stage::ALL`].
pub type StageTimes = [u64; Stage::ALL.len()];

impl Stage {
    /// All stages, in chronological order.
    pub const ALL: [Stage; 9] = [
        Stage::Received,
        Stage::Appended,
        Stage::Durable,
        Stage::Planned,
        Stage::Read,
        Stage::PermitWait,
        Stage::LimiterWait,
        Stage::HandedOver,
        Stage::Acked,
    ];

    /// Returns the name in reports and in the label `stage`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Stage::Received => "received",
            Stage::Appended => "appended",
            Stage::Durable => "durable",
            Stage::Planned => "planned",
            Stage::Read => "read",
            Stage::PermitWait => "permit_wait",
            Stage::LimiterWait => "limiter_wait",
            Stage::HandedOver => "handed_over",
            Stage::Acked => "acked",
        }
    }
}

/// A histogram for each stage and one for all of them together, in nanoseconds. The sums of the
/// stages add up to the sum of the whole, exactly.
#[derive(Clone, Debug)]
pub struct Stages {
    each: [Histogram; Stage::ALL.len()],
    publish: Histogram,
    dispatch: Histogram,
    end_to_end: Histogram,
}

impl Stages {
    /// Creates empty histograms of `digits` significant digits.
    ///
    /// # Panics
    /// If `digits` is not 1 to 5.
    #[must_use]
    pub fn new(digits: u8) -> Stages {
        Stages {
            each: std::array::from_fn(|_| Histogram::new(digits)),
            publish: Histogram::new(digits),
            dispatch: Histogram::new(digits),
            end_to_end: Histogram::new(digits),
        }
    }

    /// Records one entry's stage times with a weight of `samples`.
    pub fn record(&mut self, spent_ns: &StageTimes, samples: u64) {
        let mut recorder = StageRecorder::default();
        recorder.record(self, spent_ns, samples);
        recorder.flush(self);
    }

    /// Returns every stage in order, with its histogram.
    pub fn iter(&self) -> impl Iterator<Item = (Stage, &Histogram)> {
        Stage::ALL.into_iter().zip(&self.each)
    }

    /// Returns the histogram of the time from arrival to durability.
    #[must_use]
    pub fn publish(&self) -> &Histogram {
        &self.publish
    }

    /// Returns the histogram of the time from durability to delivery.
    #[must_use]
    pub fn dispatch(&self) -> &Histogram {
        &self.dispatch
    }

    /// Returns the histogram of the time from arrival to ack.
    #[must_use]
    pub fn end_to_end(&self) -> &Histogram {
        &self.end_to_end
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Stages) {
        for (mine, theirs) in self.each.iter_mut().zip(&other.each) {
            mine.merge(theirs);
        }
        self.publish.merge(&other.publish);
        self.dispatch.merge(&other.dispatch);
        self.end_to_end.merge(&other.end_to_end);
    }

    /// Applies [`Histogram::since`] to every histogram.
    pub(crate) fn since(&self, earlier: &Stages) -> Stages {
        Stages {
            each: std::array::from_fn(|stage| self.each[stage].since(&earlier.each[stage])),
            publish: self.publish.since(&earlier.publish),
            dispatch: self.dispatch.since(&earlier.dispatch),
            end_to_end: self.end_to_end.since(&earlier.end_to_end),
        }
    }

    /// Removes all samples, keeping the histogram memory.
    pub fn clear(&mut self) {
        self.each.iter_mut().for_each(Histogram::clear);
        self.publish.clear();
        self.dispatch.clear();
        self.end_to_end.clear();
    }
}

/// Records stage times, but only counts the zeros until it is flushed. Most stages of most entries take
/// no time. Not part of the public API.
#[derive(Debug, Default)]
pub struct StageRecorder {
    zeros: [u64; Stage::ALL.len()],
    publish_zeros: u64,
}

impl StageRecorder {
    /// Like [`Stages::record`]. `into` is incomplete until the next flush.
    pub fn record(&mut self, into: &mut Stages, spent_ns: &StageTimes, samples: u64) {
        let record = |histogram: &mut Histogram, zeros: &mut u64, ns| match ns {
            0 => *zeros = zeros.wrapping_add(samples),
            _ => histogram.record_n(ns, samples),
        };
        for ((histogram, zeros), &ns) in into.each.iter_mut().zip(&mut self.zeros).zip(spent_ns) {
            record(histogram, zeros, ns);
        }
        let publish = &spent_ns[..=Stage::Durable as usize];
        record(
            &mut into.publish,
            &mut self.publish_zeros,
            publish.iter().sum(),
        );
        let dispatch = &spent_ns[Stage::Planned as usize..=Stage::HandedOver as usize];
        into.dispatch.record_n(dispatch.iter().sum(), samples);
        into.end_to_end.record_n(spent_ns.iter().sum(), samples);
    }

    /// Adds the zeros to `into`.
    pub fn flush(&mut self, into: &mut Stages) {
        let taken = std::mem::take(self);
        let each = into.each.iter_mut().zip(taken.zeros);
        for (histogram, zeros) in each.chain([(&mut into.publish, taken.publish_zeros)]) {
            if zeros > 0 {
                histogram.record_n(0, zeros);
            }
        }
    }
}
