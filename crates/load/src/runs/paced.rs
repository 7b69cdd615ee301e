//! Rounds at a fixed rate, each paired with the raw limit on the same schedule.

use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::bench::rounds::{ROUNDS, Sample};
use crate::report::Part;
use crate::report::compare::{Comparison, Figure, Round};
use crate::workload::schedule::{Pace, Schedule};

/// The fewest samples that have a p99.
const SAMPLES_MIN: u64 = 1_000;

/// Time between creating a schedule and its first send, in which a baseline starts its thread.
const LEAD_NS: u64 = 1_000_000;

/// The compared percentiles, in ten-thousandths.
const PERCENTILES: [u16; 3] = [5_000, 9_000, 9_900];

/// The JSON keys and labels of the ratios at p50, p90 and p99.
type Names = [(&'static str, &'static str); 3];

/// The raw limit of a paced run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// Two threads that pass each entry there and back; compared with deliveries.
    Echo,
    /// A group commit of whatever is due; compared with receipts.
    GroupCommit,
    /// A write and an fdatasync for each message; compared with receipts.
    Commit,
}

impl Limit {
    fn names(self) -> Names {
        match self {
            Limit::Echo => [
                ("p50_vs_paced", "p50"),
                ("p90_vs_paced", "p90"),
                ("p99_vs_paced", "p99"),
            ],
            Limit::GroupCommit | Limit::Commit => [
                ("receipt_p50_vs_paced", "receipt p50"),
                ("receipt_p90_vs_paced", "receipt p90"),
                ("receipt_p99_vs_paced", "receipt p99"),
            ],
        }
    }

    fn description(self) -> &'static str {
        match self {
            Limit::Echo => "an echo thread, paced alike",
            Limit::GroupCommit => "a raw group commit, paced alike",
            Limit::Commit => "a raw write + fdatasync, paced alike",
        }
    }
}

/// The plan and the results of a paced run.
#[derive(Debug)]
pub(crate) struct Paced {
    limit: Limit,
    pace: Pace,
    rounds: u64,
    /// Entries in each round.
    entries: u64,
    round_ns: u64,
    raw: Histogram,
}

impl Paced {
    /// Divides `seconds` into as many rounds as have a p99 each, from 1 to [`ROUNDS`].
    pub(crate) fn new(limit: Limit, messages_per_s: u64, batch: u64, seconds: f64) -> Paced {
        let entries = (seconds * messages_per_s as f64 / batch as f64).ceil() as u64;
        let rounds = (entries / SAMPLES_MIN).clamp(1, ROUNDS);
        Paced {
            limit,
            pace: Pace::Rate {
                messages_per_s,
                batch,
            },
            rounds,
            entries: entries / rounds,
            round_ns: (seconds * 1e9) as u64 / rounds,
            raw: Histogram::unbounded(DIGITS),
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

    /// Compares a round with the raw limit at each of [`PERCENTILES`].
    pub(crate) fn compare(&mut self, measured: &Histogram, raw: &Histogram) -> [Option<Sample>; 3] {
        self.raw.merge(raw);
        PERCENTILES.map(|percentile| {
            Some(Sample {
                measured: measured.quantile(percentile)? as f64,
                baseline: raw.quantile(percentile)? as f64,
            })
        })
    }

    /// Adds the ratios and the raw limit's latencies to `part`.
    pub(crate) fn report(self, part: &mut Part, rounds: &[Vec<Round>; 3]) {
        let against = self.limit.description();
        let [p50, p90, p99] = rounds;
        let [(name, what), tails @ ..] = self.limit.names();
        let median = Comparison::from_rounds(name, what, against, Figure::LatencyNs, p50);
        part.comparisons.extend(median);
        for ((name, what), rounds) in tails.into_iter().zip([p90, p99]) {
            part.comparisons
                .extend(Comparison::from_tails(name, what, against, rounds));
        }
        if p99.is_empty() {
            part.notes.push(format!(
                "a p99 ratio needs {SAMPLES_MIN} sends in a round; raise --duration or --rate"
            ));
        }
        part.others.push(("paced raw limit", self.raw));
    }
}
