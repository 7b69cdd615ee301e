//! The stages of an entry between its arrival and its ack.

use crate::histogram::Histogram;

/// What an entry waits for, at any instant between its arrival and its ack.
///
/// Source: rules D153 and D154.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// For a turn of its shard to take it into the log.
    Received,
    /// For that turn to have appended all that it takes.
    Appended,
    /// To be as durable as its topic promises.
    Durable,
    /// For the next pass of its dispatcher, or for the time at which it is due.
    Planned,
    /// For a read from disk: its own, or that of an entry in front of it.
    Read,
    /// For a consumer that may have it: permits, room, an unacked cap, its key.
    PermitWait,
    /// For tokens of a rate limit.
    LimiterWait,
    /// For the turn that plans it to have put it into the ring, or through the handler.
    HandedOver,
    /// For the ack of the consumer that has it.
    Acked,
}

/// Nanoseconds that one entry spent in each stage, in the order of [`Stage::ALL`].
pub type StageTimes = [u64; Stage::ALL.len()];

impl Stage {
    /// In the order in which an entry goes through them.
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

    /// The name in reports and in the label `stage`.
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
    dispatch: Histogram,
    end_to_end: Histogram,
}

impl Stages {
    /// Empty histograms of `digits` significant digits.
    ///
    /// # Panics
    /// If `digits` is not 1 to 5.
    #[must_use]
    pub fn new(digits: u8) -> Stages {
        Stages {
            each: std::array::from_fn(|_| Histogram::new(digits)),
            dispatch: Histogram::new(digits),
            end_to_end: Histogram::new(digits),
        }
    }

    /// Records an entry that stands for so many samples.
    pub fn record(&mut self, spent_ns: &StageTimes, samples: u64) {
        for (histogram, &ns) in self.each.iter_mut().zip(spent_ns) {
            histogram.record_n(ns, samples);
        }
        let dispatch = &spent_ns[Stage::Planned as usize..=Stage::HandedOver as usize];
        self.dispatch.record_n(dispatch.iter().sum(), samples);
        self.end_to_end.record_n(spent_ns.iter().sum(), samples);
    }

    /// Every stage in order, with its histogram.
    pub fn iter(&self) -> impl Iterator<Item = (Stage, &Histogram)> {
        Stage::ALL.into_iter().zip(&self.each)
    }

    /// Durable to handed over.
    #[must_use]
    pub fn dispatch(&self) -> &Histogram {
        &self.dispatch
    }

    /// Arrival to ack.
    #[must_use]
    pub fn end_to_end(&self) -> &Histogram {
        &self.end_to_end
    }

    /// Adds everything `other` holds.
    pub fn merge(&mut self, other: &Stages) {
        for (mine, theirs) in self.each.iter_mut().zip(&other.each) {
            mine.merge(theirs);
        }
        self.dispatch.merge(&other.dispatch);
        self.end_to_end.merge(&other.end_to_end);
    }

    /// Empties it and keeps its memory.
    pub fn clear(&mut self) {
        self.each.iter_mut().for_each(Histogram::clear);
        self.dispatch.clear();
        self.end_to_end.clear();
    }
}
