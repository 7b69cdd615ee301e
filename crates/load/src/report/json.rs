//! The JSON form of a report.
//!
//! In schema 1, durations are integer nanoseconds, rates are per second, and ratios divide a
//! result by that of another load. Unmeasured values and quantiles with fewer than 10 samples above
//! them are `null`.

use std::collections::BTreeMap;

use pelton_metrics::{Histogram, Summary};
use serde::Serialize;

use crate::report::{Cpu, DiskTraffic, Moves, Part, Report};
use crate::timeline::Point;
use crate::verify::Verdict;
use pelton_measure::Spread;
use pelton_measure::compare::noise_of;

impl Report {
    /// Renders the report as a newline-terminated JSON object.
    ///
    /// With groups, the top level is that of all groups. With steps, it has the summed message
    /// counts, the first available latencies and the headline part's rate. `parts` holds an object
    /// of the same shape for each.
    #[must_use]
    pub fn json(&self) -> String {
        let headline = &self.parts[self.headline];
        let mut object = self.object(headline, self.scenario);
        let verdict = self.verdict();
        object.messages = Messages::of(&verdict);
        object.seconds = self.summands().map(|part| part.seconds).sum();
        object.ratio = self.parts.iter().flat_map(ratios).collect();
        object.range = self.parts.iter().flat_map(ranges).collect();
        object.host = Some(&self.host);
        object.interrupted = self.interrupted;
        object.violations = self.violations();
        object.warnings = self.warnings();
        let first = |pick: fn(&Part) -> &Histogram| self.parts.iter().map(pick).find_map(summary);
        object.latency_ns.end_to_end = first(|part| &part.end_to_end);
        object.latency_ns.publish_receipt = first(|part| &part.publish_receipt);
        object.latency_ns.control = first(|part| &part.control);
        if self.parts.len() > 1 || headline.is_group {
            let parts = self.parts.iter().map(|part| self.object(part, &part.name));
            object.parts = parts.collect();
        }
        if self.parts.len() > 1 {
            // These describe one part, and the top level mixes several.
            (object.workload, object.noise, object.timeline) = Default::default();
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
            ratio: ratios(part).collect(),
            range: ranges(part).collect(),
            figures: part
                .numbers
                .iter()
                .map(|(name, number)| (name.as_str(), *number))
                .collect(),
            cpu: part.cpu,
            disk: Some(part.disk).filter(|it| *it != DiskTraffic::default()),
            workload: Some(&part.title),
            noise: noise(part),
            violations: Vec::new(),
            warnings: Vec::new(),
            timeline: part.timeline.iter().map(Second::of).collect(),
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

fn ranges(part: &Part) -> impl Iterator<Item = (&'static str, Range)> {
    part.comparisons.iter().map(|comparison| {
        let [measured, baseline] = comparison.spreads;
        (comparison.name, Range { measured, baseline })
    })
}

fn noise(part: &Part) -> BTreeMap<String, f64> {
    let of_seconds = |figure: fn(&Point) -> Option<u64>| {
        let whole = part.timeline.iter().filter(|point| point.is_whole());
        noise_of(whole.filter_map(figure).map(|ns| ns as f64))
    };
    let figures = [
        (
            "rate.achieved_per_s",
            noise_of(part.rate_samples.iter().copied()),
        ),
        (
            "latency_ns.end_to_end.p50",
            of_seconds(|it| it.end_to_end.p50),
        ),
        (
            "latency_ns.end_to_end.p99",
            of_seconds(|it| it.end_to_end.p99),
        ),
        (
            "latency_ns.publish_receipt.p50",
            of_seconds(|it| it.receipt.p50),
        ),
        (
            "latency_ns.publish_receipt.p99",
            of_seconds(|it| it.receipt.p99),
        ),
    ];
    let figures = figures
        .into_iter()
        .map(|(path, noise)| (path.to_owned(), noise));
    let ratios = part
        .comparisons
        .iter()
        .map(|it| (format!("ratio.{}", it.name), it.ratio_noise));
    figures
        .chain(ratios)
        .filter_map(|(path, noise)| Some((path, noise?)))
        .collect()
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
    ratio: BTreeMap<&'static str, f64>,
    range: BTreeMap<&'static str, Range>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    figures: BTreeMap<&'a str, f64>,
    cpu: Cpu,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<DiskTraffic>,
    #[serde(skip_serializing_if = "Option::is_none")]
    workload: Option<&'a str>,
    /// The relative variation of figures within the run, by their path.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    noise: BTreeMap<String, f64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    violations: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    timeline: Vec<Second>,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<&'a BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    parts: Vec<Object<'a>>,
}

/// Both sides of a ratio, over all rounds.
#[derive(Serialize)]
struct Range {
    measured: Spread,
    baseline: Spread,
}

/// One interval of the timeline.
#[derive(Serialize)]
struct Second {
    start_s: f64,
    seconds: f64,
    published: u64,
    backlog: u64,
    end_to_end_ns: Quantiles,
    publish_receipt_ns: Quantiles,
}

impl Second {
    fn of(point: &Point) -> Second {
        Second {
            start_s: point.start_s,
            seconds: point.seconds,
            published: point.sent,
            backlog: point.backlog,
            end_to_end_ns: point.end_to_end.into(),
            publish_receipt_ns: point.receipt.into(),
        }
    }
}

/// Message counts. `delivered` and `acked` are normalized to one subscription, so they equal
/// `published` in a correct run.
#[derive(Serialize)]
pub(crate) struct Messages {
    published: u64,
    delivered: u64,
    acked: u64,
    lost: u64,
    duplicated: u64,
    out_of_order: u64,
    permit_overrun_max: u64,
}

impl Messages {
    pub(crate) fn of(verdict: &Verdict) -> Messages {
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
            ..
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
mod tests {
    use super::*;
    use crate::report::tests::example;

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
            "ratio",
            "range",
            "cpu",
            "workload",
            "host",
        ] {
            let found = text
                .find(&format!("\n  \"{key}\": "))
                .unwrap_or_else(|| panic!("{key}"));
            assert!(found >= at, "{key} is out of place");
            at = found;
        }
        assert_eq!(value.as_object().unwrap().len(), 15, "and no others");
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
            keys(&value["cpu"]),
            "server_ns_per_message shard_busy_ns_per_message voluntary_switches wakeups"
        );
        assert_eq!(value["ratio"]["first_vs_ring"], 2.0);
        for side in ["measured", "baseline"] {
            let range = &value["range"]["first_vs_ring"][side];
            assert_eq!(keys(range), "highest lowest median rounds");
        }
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
