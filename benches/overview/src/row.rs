//! A row, which is one queue under one load, and what its rounds measure.

use std::fmt;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use pelton_metrics::Histogram;

use crate::Result;
use crate::setup::Setup;
use pelton_measure::DIGITS;
use pelton_measure::compare::Figure;

/// The names of the readings that tables look up.
pub const RATE: &str = "rate";
/// The rate of the stream that warmed the queue up.
pub(crate) const FIRST_RATE: &str = "first rate";
/// The CPU time of the whole process for a message.
pub const CPU: &str = "CPU each";
/// The same for a stream that follows paced messages.
pub const STREAM_CPU: &str = "stream CPU";
/// The names of the readings of [`Round::with_percentiles`].
pub const PERCENTILES: [&str; 5] = ["p50", "p99", "p99.9", "p99.99", "max"];

type RunRound<'a> = dyn Fn(&Setup) -> Result<Round> + 'a;

/// One queue under one load.
pub struct Row<'a> {
    pub(crate) name: String,
    /// Whether it takes part in the first round only.
    pub runs_once: bool,
    pub(crate) round: Box<RunRound<'a>>,
}

impl<'a> Row<'a> {
    /// Creates a row from a function that runs and verifies one round.
    pub fn new(name: impl Into<String>, round: impl Fn(&Setup) -> Result<Round> + 'a) -> Row<'a> {
        Row {
            name: name.into(),
            runs_once: false,
            round: Box::new(round),
        }
    }
}

impl fmt::Debug for Row<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// One figure of one round.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// A word or two for the table.
    pub(crate) what: &'static str,
    pub(crate) figure: Figure,
    pub(crate) value: f64,
}

impl Reading {
    pub(crate) fn new(what: &'static str, figure: Figure, value: f64) -> Reading {
        Reading {
            what,
            figure,
            value,
        }
    }

    /// Returns a time in nanoseconds.
    #[must_use]
    pub fn time(what: &'static str, ns: f64) -> Reading {
        Reading::new(what, Figure::LatencyNs, ns)
    }

    /// Returns the reading [`RATE`].
    #[must_use]
    pub fn rate(per_s: f64) -> Reading {
        Reading::new(RATE, Figure::MessagesPerSecond, per_s)
    }
}

/// Counts the CPU time of the whole process, including threads that end meanwhile.
#[derive(Clone, Copy, Debug)]
pub struct CpuMeter {
    start_ns: i64,
}

impl CpuMeter {
    /// Starts counting.
    #[must_use]
    pub fn start() -> CpuMeter {
        let usage = getrusage(UsageWho::RUSAGE_SELF).expect("the arguments are valid");
        let start_ns = (usage.user_time() + usage.system_time()).num_nanoseconds();
        CpuMeter { start_ns }
    }

    /// Returns the reading [`CPU`] for `messages` since the start.
    #[must_use]
    pub fn each(self, messages: u64) -> Reading {
        let used_ns = CpuMeter::start().start_ns - self.start_ns;
        Reading::time(CPU, used_ns as f64 / messages as f64)
    }
}

/// The measurements of one round of a row.
#[derive(Default)]
pub struct Round {
    pub(crate) readings: Vec<Reading>,
    /// The latency of each timed message.
    pub(crate) waits: Option<Histogram>,
    /// The share of all CPUs that went to other processes or was stolen. The runner sets it.
    pub others: f64,
}

impl fmt::Debug for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.readings.fmt(f)
    }
}

impl Round {
    /// Creates a round with these readings.
    pub fn new(readings: impl IntoIterator<Item = Reading>) -> Round {
        Round {
            readings: Vec::from_iter(readings),
            ..Round::default()
        }
    }

    /// Creates a round from latencies that were timed elsewhere, each with its count.
    pub fn of_samples(samples: impl Iterator<Item = (u64, u64)>) -> Round {
        let mut waits = Histogram::unbounded(DIGITS);
        samples.for_each(|(ns, count)| waits.record_n(ns, count));
        Round::latency(waits, [])
    }

    /// Puts the p50 and the p99 of `waits` after `first`, each if there are enough samples for it.
    pub(crate) fn latency(waits: Histogram, first: impl IntoIterator<Item = Reading>) -> Round {
        let percentiles = PERCENTILES.into_iter().zip([5_000, 9_900]);
        let percentiles = percentiles
            .filter_map(|(what, at)| Some(Reading::time(what, waits.quantile(at)? as f64)));
        let round = Round::new(first.into_iter().chain(percentiles));
        Round {
            waits: Some(waits),
            ..round
        }
    }

    /// Sets the p50, p99, p99.9, p99.99 and maximum of the latency.
    #[must_use]
    pub fn with_percentiles(mut self, ns: [u64; 5]) -> Round {
        self.readings.retain(|it| !PERCENTILES.contains(&it.what));
        let readings = PERCENTILES.into_iter().zip(ns);
        self.readings
            .extend(readings.map(|(what, ns)| Reading::time(what, ns as f64)));
        self
    }

    /// Adds the readings of a stream that followed.
    #[must_use]
    pub fn with_stream(mut self, stream: Round) -> Round {
        let rename = |it: Reading| match it.what {
            CPU => Reading::time(STREAM_CPU, it.value),
            _ => it,
        };
        self.readings
            .extend(stream.readings.into_iter().map(rename));
        self
    }

    /// Returns the value of the reading with this name.
    #[must_use]
    pub fn value(&self, what: &str) -> Option<f64> {
        Some(self.readings.iter().find(|it| it.what == what)?.value)
    }

    /// Returns the latency of each timed message, if the round had any.
    #[must_use]
    pub fn waits(&self) -> Option<&Histogram> {
        self.waits.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use pelton_sys::thread_cpu_ns;

    use super::*;

    #[test]
    fn the_cpu_time_includes_a_thread_that_has_ended() {
        let meter = CpuMeter::start();
        std::thread::scope(|scope| _ = scope.spawn(|| while thread_cpu_ns() < 40_000_000 {}));
        // The kernel may not have added the thread's last tick yet.
        assert!(meter.each(10).value >= 3_000_000.0);
    }
}
