//! Benchmark results. Submodules render them.

pub(crate) mod hgrm;
pub(crate) mod hlog;
pub(crate) mod html;
pub(crate) mod json;
pub(crate) mod table;

use std::collections::BTreeMap;
use std::mem;

use pelton::diagnostics::Trace;
use pelton_metrics::{Histogram, Stages};
use serde::Serialize;

use crate::DIGITS;
use crate::timeline::Point;
use crate::verify::Verdict;
use crate::workload::schedule::Lag;
use pelton_measure::compare::Comparison;

/// One measured part of a run. Each step has one. So has each group, after one for all of them.
#[derive(Clone, Debug)]
pub struct Part {
    /// Name in reports.
    pub name: String,
    /// Whether it is a named group. Several of them follow a part that has their sum.
    pub is_group: bool,
    /// A one-line description of the workload.
    pub title: String,
    /// An explanation of what is measured.
    pub description: &'static str,
    /// Durability of its topics.
    pub durability: &'static str,
    /// The measured duration.
    pub seconds: f64,
    /// The verification result.
    pub verdict: Verdict,
    /// The scheduled message rate; `None` in a closed loop.
    pub offered_per_s: Option<f64>,
    /// Messages delivered per second, over all subscriptions.
    pub achieved_per_s: f64,
    /// Bytes of payload delivered per second.
    pub bytes_per_s: f64,
    /// Intended send time to receipt of the message by its consumer.
    pub end_to_end: Histogram,
    /// Intended send time to the producer's receipt.
    pub publish_receipt: Histogram,
    /// Latency of control requests.
    pub control: Histogram,
    /// Pause times of moved topics.
    pub pause: Histogram,
    /// Move totals, if the scenario moves topics.
    pub moves: Option<Moves>,
    /// Additional latencies by label. The labels are JSON keys.
    pub others: Vec<(&'static str, Histogram)>,
    /// Sampled per-stage latencies inside the shards, from arrival to ack.
    pub stages: Stages,
    /// Comparisons of two loads.
    pub comparisons: Vec<Comparison>,
    /// The generator's schedule lag.
    pub lag: Lag,
    /// The figures of each second, if the scenario records them.
    pub timeline: Vec<Point>,
    /// The rate of each round or second, which shows its noise.
    pub rate_samples: Vec<f64>,
    /// Reasons to doubt the results, or things left to do.
    pub warnings: Vec<String>,
    /// Remarks for the reader.
    pub notes: Vec<String>,
    /// Additional results, formatted for display.
    pub figures: Vec<(&'static str, String)>,
    /// Additional results for JSON, named with a unit suffix.
    pub numbers: Vec<(String, f64)>,
    /// Descriptions of failed scenario-specific checks.
    pub broken: Vec<String>,
    /// CPU usage.
    pub cpu: Cpu,
    /// The engine's disk writes and reads.
    pub disk: DiskTraffic,
}

impl Part {
    pub(crate) const ALL_GROUPS: &str = "all groups";
    pub(crate) const CLOSED_LOOP: &str =
        "closed loop: latencies include time in full queues; use --rate to measure at a fixed rate";

    /// Creates an empty part.
    #[must_use]
    pub fn new(name: &str, durability: &'static str) -> Part {
        let empty = || Histogram::unbounded(DIGITS);
        Part {
            name: name.into(),
            is_group: false,
            title: String::new(),
            description: "",
            durability,
            seconds: 0.0,
            verdict: Verdict::default(),
            offered_per_s: None,
            achieved_per_s: 0.0,
            bytes_per_s: 0.0,
            end_to_end: empty(),
            publish_receipt: empty(),
            control: empty(),
            pause: empty(),
            moves: None,
            others: Vec::new(),
            stages: Stages::new(DIGITS),
            comparisons: Vec::new(),
            lag: Lag::new(),
            timeline: Vec::new(),
            rate_samples: Vec::new(),
            warnings: Vec::new(),
            notes: Vec::new(),
            figures: Vec::new(),
            numbers: Vec::new(),
            broken: Vec::new(),
            cpu: Cpu::default(),
            disk: DiskTraffic::default(),
        }
    }

    /// Returns the sum of `groups`. It takes over what the first has about the whole target.
    pub(crate) fn of_groups(groups: &mut [Part]) -> Part {
        let is_alike = groups
            .iter()
            .all(|it| it.durability == groups[0].durability);
        let mut all = Part::new(
            Part::ALL_GROUPS,
            if is_alike {
                groups[0].durability
            } else {
                "mixed"
            },
        );
        all.title = Vec::from_iter(groups.iter().map(|it| &*it.name)).join(", ");
        mem::swap(&mut all.stages, &mut groups[0].stages);
        (all.cpu, all.disk) = (
            mem::take(&mut groups[0].cpu),
            mem::take(&mut groups[0].disk),
        );
        all.seconds = groups.iter().map(|it| it.seconds).fold(0.0, f64::max);
        all.offered_per_s = groups.iter().map(|it| it.offered_per_s).sum();
        for group in groups {
            group.is_group = true;
            all.verdict.merge(&group.verdict);
            all.end_to_end.merge(&group.end_to_end);
            all.publish_receipt.merge(&group.publish_receipt);
            let samples = all.rate_samples.len().max(group.rate_samples.len());
            all.rate_samples.resize(samples, 0.0);
            for (sum, rate) in all.rate_samples.iter_mut().zip(&group.rate_samples) {
                *sum += rate;
            }
            let share = group.seconds / all.seconds.max(f64::MIN_POSITIVE);
            all.achieved_per_s += group.achieved_per_s * share;
            all.bytes_per_s += group.bytes_per_s * share;
        }
        all
    }

    /// Sets the rates for what was delivered in `seconds`, which is 0 if the run was stopped first.
    pub(crate) fn set_rates(&mut self, messages: u64, bytes: u64, seconds: f64) {
        let per_s = |count: u64| {
            if seconds > 0.0 {
                count as f64 / seconds
            } else {
                0.0
            }
        };
        self.seconds = seconds;
        self.achieved_per_s = per_s(messages);
        self.bytes_per_s = per_s(bytes);
    }

    /// Iterates over all of the part's warnings, including those about lag and noise.
    fn all_warnings(&self) -> impl Iterator<Item = String> {
        let lag = self.lag.summary().filter(|_| self.lag.fell_behind());
        let noise = self
            .comparisons
            .iter()
            .filter_map(|it| Some(format!("{}: {}", it.what, it.noise()?)));
        let clamped = self.stages_with_time().filter(|(_, it)| it.clamped() > 0);
        let bounds = clamped.map(|(stage, _)| {
            format!("stage {stage}: 60 s is a lower bound, since a shard measures no more")
        });
        self.warnings
            .iter()
            .cloned()
            .chain(lag)
            .chain(noise)
            .chain(bounds)
    }

    /// Iterates over the stages with nonzero time.
    pub fn stages_with_time(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        let named = self
            .stages
            .iter()
            .map(|(stage, histogram)| (stage.name(), histogram));
        named.filter(|(_, histogram)| histogram.sum_ns() > 0)
    }

    /// Iterates over the non-empty latency histograms and their labels.
    pub fn latencies(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        [
            ("end to end", &self.end_to_end),
            ("publish -> receipt", &self.publish_receipt),
            ("control", &self.control),
            ("pause of a move", &self.pause),
        ]
        .into_iter()
        .chain(
            self.others
                .iter()
                .map(|(label, histogram)| (*label, histogram)),
        )
        .filter(|(_, histogram)| histogram.count() > 0)
    }
}

/// Totals for topics moved between shards under load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Moves {
    /// Completed moves.
    pub count: u64,
    /// Acks and requests forwarded by the previous owner.
    pub passed_on: u64,
    /// Messages redelivered because of a move.
    pub redelivered_messages: u64,
}

/// CPU usage of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Cpu {
    /// Shard busy time per message that was published or taken from a backlog.
    pub shard_busy_ns_per_message: Option<f64>,
    /// Voluntary context switches of the shard threads.
    pub voluntary_switches: Option<u64>,
    /// Shard wake-ups caused by a notification.
    pub wakeups: Option<u64>,
    /// CPU time of the server process per delivered message.
    pub server_ns_per_message: Option<f64>,
}

/// The bytes that an engine has moved, for each byte of payload of its topics on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct DiskTraffic {
    /// Bytes written for each byte that was sent.
    pub written_per_byte: Option<f64>,
    /// Bytes read for each byte that was received.
    pub read_per_byte: Option<f64>,
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The scenario's command-line name.
    pub scenario: &'static str,
    /// `embedded` or the server's URL.
    pub target: String,
    /// Shards of the engine.
    pub shards: usize,
    /// The file that was replayed.
    pub input: Option<String>,
    /// Threads that kept the CPUs busy during the run, one per CPU; 0 without `--busy`.
    pub busy_threads: usize,
    /// Whether the run was stopped early. Parts without measurements are omitted.
    pub interrupted: bool,
    /// The parts in execution order; never empty.
    pub parts: Vec<Part>,
    /// Index of the part that provides the run's overall rate.
    pub headline: usize,
    /// The host report's values by name.
    pub host: BTreeMap<String, String>,
    /// The flight recorder's trace of the last engine, if it was requested.
    pub trace: Option<Trace>,
}

impl Report {
    /// Describes every failed check. Empty if the run passed.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        let mut found = self.verdict().violations();
        found.extend(self.parts.iter().flat_map(|part| part.broken.clone()));
        found
    }

    /// Returns whether every check held. An interrupted run is incomplete, so it does not pass.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.violations().is_empty() && !self.interrupted
    }

    /// Lists the reasons to doubt the results, and what is left to do.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let interrupted = self
            .interrupted
            .then(|| "stopped early; results are partial".to_owned());
        let of_parts = self.parts.iter().flat_map(|part| {
            part.all_warnings().map(|text| match self.parts.len() {
                1 => text,
                _ => format!("{}: {text}", part.name),
            })
        });
        interrupted.into_iter().chain(of_parts).collect()
    }

    /// Returns the combined verdict of all parts.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let mut all = Verdict::default();
        self.summands().for_each(|part| all.merge(&part.verdict));
        all
    }

    /// Iterates over the parts, without the groups if a part has their sum.
    fn summands(&self) -> impl Iterator<Item = &Part> {
        (self.parts.iter()).filter(|it| !it.is_group || self.parts[0].is_group)
    }

    /// Describes the busy threads, if there were any.
    fn busy_text(&self) -> Option<String> {
        let threads = self.busy_threads;
        (threads > 0).then(|| format!("a busy thread ran on each CPU ({threads} in all)"))
    }

    /// Returns the run's primary latency histogram and its label.
    #[must_use]
    pub fn main_latency(&self) -> Option<(&'static str, &Histogram)> {
        let headline = &self.parts[self.headline];
        let control = self.parts.iter().find(|part| part.control.count() > 0);
        match control {
            Some(part) if self.scenario == "control" => Some(("control", &part.control)),
            _ => headline
                .latencies()
                .next()
                .or_else(|| self.parts.iter().find_map(|part| part.latencies().next())),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use pelton_measure::compare::{Figure, Round};

    /// Removes the ANSI styles.
    pub(crate) fn plain(text: &str) -> String {
        let mut pieces = text.split('\x1b');
        let first = pieces.next();
        let styled = pieces.filter_map(|it| Some(it.split_once('m')?.1));
        first.into_iter().chain(styled).collect()
    }

    pub(crate) fn example(parts: usize) -> Report {
        let part = |i: usize| {
            let mut part = Part::new(if i == 0 { "first" } else { "second" }, "memory");
            part.title = "single-message entries of 64 B".into();
            part.description = "how fast it goes";
            part.seconds = 1.5;
            part.achieved_per_s = 1e6 * (i + 1) as f64;
            part.bytes_per_s = 64e6;
            for ns in 1..=100_000_u64 {
                part.end_to_end.record(ns * (i as u64 + 1));
            }
            part.verdict = Verdict {
                published: 100,
                expected: 200,
                delivered: 200,
                acked: 200,
                ..Verdict::default()
            };
            part.comparisons.extend(Comparison::from_rounds(
                ["first_vs_ring", "second_vs_ring"][i],
                "p50",
                "the ring round trip",
                Figure::LatencyNs,
                &[Round {
                    measured: 800.0,
                    baseline: 400.0,
                    others: 0.0,
                }],
            ));
            part
        };
        Report {
            scenario: "example",
            target: "embedded".into(),
            shards: 1,
            input: None,
            busy_threads: 0,
            interrupted: false,
            parts: (0..parts).map(part).collect(),
            headline: parts - 1,
            host: [("kernel".to_owned(), "6.18".to_owned())].into(),
            trace: None,
        }
    }
}
