//! Benchmark results and their JSON form. Submodules render the other formats.
//!
//! In JSON schema 1, durations are integer nanoseconds, rates are per second, and ratios divide an
//! engine result by a baseline. Unmeasured values and quantiles with fewer than 10 samples above
//! them are `null`.

pub(crate) mod compare;
pub(crate) mod hgrm;
pub(crate) mod html;
mod table;

use std::collections::BTreeMap;

use pelton_metrics::{Histogram, Stages, Summary};
use serde::Serialize;

use crate::DIGITS;
use crate::report::compare::Comparison;
use crate::verify::Verdict;
use crate::workload::schedule::Lag;

/// One measured part of a run. Most scenarios have one; `synced` and the mix have several.
#[derive(Clone, Debug)]
pub struct Part {
    /// Name in reports.
    pub name: &'static str,
    /// A one-line description of the workload.
    pub title: String,
    /// An explanation of what is measured.
    pub description: &'static str,
    /// Durability of its topics.
    pub durability: &'static str,
    /// The measured duration, excluding baselines.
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
    /// Comparisons with baselines.
    pub comparisons: Vec<Comparison>,
    /// The generator's schedule lag.
    pub lag: Lag,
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
}

impl Part {
    /// Creates an empty part.
    #[must_use]
    pub fn new(name: &'static str, durability: &'static str) -> Part {
        let empty = || Histogram::new(DIGITS);
        Part {
            name,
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
            notes: Vec::new(),
            figures: Vec::new(),
            numbers: Vec::new(),
            broken: Vec::new(),
            cpu: Cpu::default(),
        }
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
    /// Shard busy time per published message.
    pub shard_busy_ns_per_message: Option<f64>,
    /// Voluntary context switches of the shard threads.
    pub voluntary_switches: Option<u64>,
    /// Shard wake-ups caused by a notification.
    pub wakeups: Option<u64>,
    /// CPU time of the server process per delivered message.
    pub server_ns_per_message: Option<f64>,
}

/// Host baselines measured during the run. Those that the scenario does not use are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Limits {
    /// Median round trip between two spinning threads over two SPSC rings.
    pub ring_rtt_ns_p50: Option<u64>,
    /// Whether those threads shared a CPU, so that the result reflects the scheduler.
    pub ring_rtt_noisy: bool,
    /// Median loopback round trip of a message-sized payload.
    pub loopback_rtt_ns_p50: Option<u64>,
    /// Messages per second to a second thread and back over two SPSC rings.
    pub ring_per_s: Option<f64>,
    /// Messages per second to a second thread and back over two bounded crossbeam channels.
    pub crossbeam_pipeline_per_s: Option<f64>,
    /// Median 4 KiB overwrite and fdatasync.
    pub fdatasync_ns_p50: Option<u64>,
    /// Sequential write with a sync every 4 MiB.
    pub write_bytes_per_s: Option<f64>,
    /// O_DIRECT reads, 4 of 256 KiB in flight.
    pub read_bytes_per_s: Option<f64>,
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
    /// The host baselines.
    pub limits: Limits,
    /// The host report's values by name.
    pub host: BTreeMap<String, String>,
}

impl Report {
    /// Describes every failed check. Empty if the run passed.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        let mut found = self.verdict().violations();
        found.extend(self.parts.iter().flat_map(|part| part.broken.clone()));
        found
    }

    /// Returns the combined verdict of all parts.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let mut all = Verdict::default();
        self.parts.iter().for_each(|part| all.merge(&part.verdict));
        all
    }

    /// Describes the busy threads, if there were any.
    fn busy_text(&self) -> Option<String> {
        let threads = self.busy_threads;
        (threads > 0).then(|| {
            format!("a busy thread ran on each CPU ({threads} in all), during the baselines too")
        })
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

    /// Renders the report as a newline-terminated JSON object.
    ///
    /// With several parts, the top level has the summed message counts, the first available
    /// latencies and the headline part's rate. `parts` holds an object of the same shape for each.
    #[must_use]
    pub fn json(&self) -> String {
        let headline = &self.parts[self.headline];
        let mut object = self.object(headline, self.scenario);
        let verdict = self.verdict();
        object.messages = Messages::of(&verdict);
        object.seconds = self.parts.iter().map(|part| part.seconds).sum();
        object.ratio = self.parts.iter().flat_map(ratios).collect();
        object.host = Some(&self.host);
        object.interrupted = self.interrupted;
        let first = |pick: fn(&Part) -> &Histogram| self.parts.iter().map(pick).find_map(summary);
        object.latency_ns.end_to_end = first(|part| &part.end_to_end);
        object.latency_ns.publish_receipt = first(|part| &part.publish_receipt);
        object.latency_ns.control = first(|part| &part.control);
        if self.parts.len() > 1 {
            let parts = self.parts.iter().map(|part| self.object(part, part.name));
            object.parts = parts.collect();
        }
        let mut text = serde_json::to_string_pretty(&object)
            .expect("numbers, strings and maps with string keys");
        text.push('\n');
        text
    }

    fn object<'a>(&'a self, part: &'a Part, name: &'a str) -> Object<'a> {
        Object {
            schema: 1,
            scenario: name,
            target: &self.target,
            shards: self.shards,
            durability: part.durability,
            input: self.input.as_deref(),
            busy_threads: (self.busy_threads > 0).then_some(self.busy_threads),
            interrupted: false,
            seconds: part.seconds,
            messages: Messages::of(&part.verdict),
            rate: Rate {
                offered_per_s: part.offered_per_s,
                achieved_per_s: part.achieved_per_s,
                bytes_per_s: part.bytes_per_s,
            },
            latency_ns: LatencyNs {
                end_to_end: summary(&part.end_to_end),
                publish_receipt: summary(&part.publish_receipt),
                control: summary(&part.control),
                stages: part
                    .stages
                    .iter()
                    .filter_map(|(stage, histogram)| Some((stage.name(), summary(histogram)?)))
                    .collect(),
                pause: summary(&part.pause),
                others: part
                    .others
                    .iter()
                    .filter_map(|(label, histogram)| Some((*label, summary(histogram)?)))
                    .collect(),
            },
            moves: part.moves,
            limits: self.limits,
            ratio: ratios(part).collect(),
            figures: part
                .numbers
                .iter()
                .map(|(name, number)| (name.as_str(), *number))
                .collect(),
            cpu: part.cpu,
            host: None,
            parts: Vec::new(),
        }
    }
}

fn ratios(part: &Part) -> impl Iterator<Item = (&'static str, f64)> {
    part.comparisons
        .iter()
        .map(|comparison| (comparison.name, comparison.ratio))
}

fn summary(histogram: &Histogram) -> Option<Quantiles> {
    (histogram.count() > 0).then(|| histogram.summary().into())
}

#[derive(Serialize)]
struct Object<'a> {
    schema: u32,
    scenario: &'a str,
    target: &'a str,
    shards: usize,
    durability: &'a str,
    input: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    busy_threads: Option<usize>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    interrupted: bool,
    seconds: f64,
    messages: Messages,
    rate: Rate,
    latency_ns: LatencyNs,
    #[serde(skip_serializing_if = "Option::is_none")]
    moves: Option<Moves>,
    limits: Limits,
    ratio: BTreeMap<&'static str, f64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    figures: BTreeMap<&'a str, f64>,
    cpu: Cpu,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<&'a BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    parts: Vec<Object<'a>>,
}

/// Message counts. `delivered` and `acked` are normalized to one subscription, so they equal
/// `published` in a correct run.
#[derive(Serialize)]
struct Messages {
    published: u64,
    delivered: u64,
    acked: u64,
    lost: u64,
    duplicated: u64,
    out_of_order: u64,
    permit_overrun_max: u64,
}

impl Messages {
    fn of(verdict: &Verdict) -> Messages {
        // Subtract the shortfall instead of dividing, so that one missing message is visible.
        let per_subscription = |count: u64| {
            let missing = verdict.expected.saturating_sub(count);
            verdict.published.saturating_sub(missing)
        };
        Messages {
            published: verdict.published,
            delivered: per_subscription(verdict.delivered),
            acked: per_subscription(verdict.acked),
            lost: verdict.lost,
            duplicated: verdict.duplicated,
            out_of_order: verdict.out_of_order,
            permit_overrun_max: verdict.permit_overrun_max,
        }
    }
}

#[derive(Serialize)]
struct Rate {
    offered_per_s: Option<f64>,
    achieved_per_s: f64,
    bytes_per_s: f64,
}

#[derive(Serialize)]
struct LatencyNs {
    end_to_end: Option<Quantiles>,
    publish_receipt: Option<Quantiles>,
    control: Option<Quantiles>,
    stages: BTreeMap<&'static str, Quantiles>,
    /// Pause times of moved topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pause: Option<Quantiles>,
    /// Keyed by table label.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    others: BTreeMap<&'static str, Quantiles>,
}

#[derive(Serialize)]
struct Quantiles {
    count: u64,
    min: u64,
    p50: Option<u64>,
    p90: Option<u64>,
    p99: Option<u64>,
    p999: Option<u64>,
    p9999: Option<u64>,
    max: u64,
}

impl From<Summary> for Quantiles {
    fn from(summary: Summary) -> Quantiles {
        let Summary {
            count,
            min,
            p50,
            p90,
            p99,
            p999,
            p9999,
            max,
        } = summary;
        Quantiles {
            count,
            min,
            p50,
            p90,
            p99,
            p999,
            p9999,
            max,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::report::compare::{Figure, Round};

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
            limits: Limits {
                ring_rtt_ns_p50: Some(400),
                ..Limits::default()
            },
            host: [("kernel".to_owned(), "6.18".to_owned())].into(),
        }
    }

    #[test]
    fn json_keys_and_order_are_stable() {
        let text = example(1).json();
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        let mut at = 0;
        for key in [
            "schema",
            "scenario",
            "target",
            "shards",
            "durability",
            "input",
            "seconds",
            "messages",
            "rate",
            "latency_ns",
            "limits",
            "ratio",
            "cpu",
            "host",
        ] {
            let found = text
                .find(&format!("\n  \"{key}\": "))
                .unwrap_or_else(|| panic!("{key}"));
            assert!(found >= at, "{key} is out of place");
            at = found;
        }
        assert_eq!(value.as_object().unwrap().len(), 14, "and no others");
        let keys = |v: &serde_json::Value| {
            v.as_object()
                .unwrap()
                .keys()
                .cloned()
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(
            keys(&value["messages"]),
            "acked delivered duplicated lost out_of_order permit_overrun_max published"
        );
        assert_eq!(
            keys(&value["rate"]),
            "achieved_per_s bytes_per_s offered_per_s"
        );
        assert_eq!(
            keys(&value["latency_ns"]),
            "control end_to_end publish_receipt stages"
        );
        assert_eq!(
            keys(&value["latency_ns"]["end_to_end"]),
            "count max min p50 p90 p99 p999 p9999"
        );
        assert_eq!(
            keys(&value["limits"]),
            "crossbeam_pipeline_per_s fdatasync_ns_p50 loopback_rtt_ns_p50 read_bytes_per_s \
             ring_per_s ring_rtt_noisy ring_rtt_ns_p50 write_bytes_per_s"
        );
        assert_eq!(
            keys(&value["cpu"]),
            "server_ns_per_message shard_busy_ns_per_message voluntary_switches wakeups"
        );
        assert_eq!(value["ratio"]["first_vs_ring"], 2.0);
        assert_eq!(value["limits"]["read_bytes_per_s"], serde_json::Value::Null);
    }

    #[test]
    fn json_reports_interruption() {
        let mut report = example(1);
        report.interrupted = true;
        let value: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
        assert_eq!(value["interrupted"], true);
    }

    #[test]
    fn several_parts_sum_their_messages_and_keep_their_own_objects() {
        let value: serde_json::Value = serde_json::from_str(&example(2).json()).unwrap();
        assert_eq!(value["messages"]["published"], 200);
        assert_eq!(value["messages"]["delivered"], 200);
        assert_eq!(value["rate"]["achieved_per_s"], 2e6);
        // Latencies come from the first part that has them; histograms are not merged.
        assert_eq!(value["latency_ns"]["end_to_end"]["max"], 100_000);
        assert_eq!(value["parts"][1]["scenario"], "second");
        assert_eq!(
            value["parts"][1]["latency_ns"]["end_to_end"]["max"],
            200_000
        );
        assert_eq!(value["ratio"].as_object().unwrap().len(), 2);
    }

    #[test]
    fn one_missing_message_is_visible_with_ten_subscriptions() {
        let verdict = Verdict {
            published: 50,
            expected: 500,
            delivered: 499,
            acked: 500,
            lost: 1,
            ..Verdict::default()
        };
        let messages = Messages::of(&verdict);
        assert_eq!(
            (messages.published, messages.delivered, messages.acked),
            (50, 49, 50)
        );
    }
}
