//! Rounds at a fixed rate.

use crate::bench::rounds::ROUNDS;
use crate::workload::schedule::{Pace, Schedule};

/// The fewest samples that have a p99.
const SAMPLES_MIN: u64 = 1_000;

/// Time between creating a schedule and its first send.
const LEAD_NS: u64 = 1_000_000;

/// The plan of a paced run.
#[derive(Debug)]
pub(crate) struct Paced {
    pace: Pace,
    rounds: u64,
    /// Entries in each round.
    entries: u64,
    round_ns: u64,
}

impl Paced {
    /// Divides `seconds` into as many rounds as have a p99 each, from 1 to [`ROUNDS`].
    pub(crate) fn new(messages_per_s: u64, batch: u64, seconds: f64) -> Paced {
        let entries = (seconds * messages_per_s as f64 / batch as f64).ceil() as u64;
        let rounds = (entries / SAMPLES_MIN).clamp(1, ROUNDS);
        Paced {
            pace: Pace::Rate {
                messages_per_s,
                batch,
            },
            rounds,
            entries: entries / rounds,
            round_ns: (seconds * 1e9) as u64 / rounds,
        }
    }

    pub(crate) fn rounds(&self) -> u64 {
        self.rounds
    }

    /// Returns the length of a round whose sends took `took_ns`. A complete round lasts beyond its
    /// last send, or a low rate would appear to be exceeded.
    pub(crate) fn round_ns(&self, took_ns: u64, stopped: bool) -> u64 {
        if stopped {
            took_ns
        } else {
            took_ns.max(self.round_ns)
        }
    }

    /// Returns the schedule of one round, starting just after `now_ns`.
    pub(crate) fn schedule(&self, now_ns: u64) -> Schedule {
        Schedule::new(self.pace.clone(), now_ns + LEAD_NS).at_most(self.entries)
    }

    /// Returns when a round that began at `now_ns` gives up on the rest of its schedule, which it
    /// has only if the rate is too high.
    pub(crate) fn end_ns(&self, now_ns: u64) -> u64 {
        now_ns + LEAD_NS + self.round_ns + self.round_ns / 4
    }
}
