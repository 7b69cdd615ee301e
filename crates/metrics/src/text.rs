//! The Prometheus page (text format 0.0.4).

use std::fmt::Write;

use crate::{
    counter::{TABLE, Unit},
    histogram::Histogram,
    snapshot::{Lapse, ShardMetrics},
    warning::Warning,
};

/// Bucket upper bounds in nanoseconds, with labels in seconds. The labels are literals so that they
/// do not depend on float formatting.
const BOUNDS: [(u64, &str); 22] = [
    (1_000, "0.000001"),
    (2_000, "0.000002"),
    (5_000, "0.000005"),
    (10_000, "0.00001"),
    (20_000, "0.00002"),
    (50_000, "0.00005"),
    (100_000, "0.0001"),
    (200_000, "0.0002"),
    (500_000, "0.0005"),
    (1_000_000, "0.001"),
    (2_000_000, "0.002"),
    (5_000_000, "0.005"),
    (10_000_000, "0.01"),
    (20_000_000, "0.02"),
    (50_000_000, "0.05"),
    (100_000_000, "0.1"),
    (200_000_000, "0.2"),
    (500_000_000, "0.5"),
    (1_000_000_000, "1"),
    (2_000_000_000, "2"),
    (5_000_000_000, "5"),
    (10_000_000_000, "10"),
];

/// Bucket upper bounds for histograms of counts.
const COUNT_BOUNDS: [(u64, &str); 10] = [
    (1, "1"),
    (2, "2"),
    (5, "5"),
    (10, "10"),
    (20, "20"),
    (50, "50"),
    (100, "100"),
    (200, "200"),
    (500, "500"),
    (1_000, "1000"),
];

/// The type of a family of series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A monotonic value.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// Buckets, a sum and a count.
    Histogram,
}

/// A Prometheus page builder. Declare each family before writing its samples.
///
/// Label values are escaped. Metric and label names are trusted and written as is.
#[derive(Debug, Default)]
pub struct Page {
    text: String,
    family: &'static str,
}

impl Page {
    /// Creates an empty page.
    #[must_use]
    pub fn new() -> Page {
        Page::default()
    }

    /// Begins a family: its HELP and TYPE lines. Samples that follow belong to it.
    pub fn family(&mut self, name: &'static str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        self.family = name;
        self.push("# HELP ");
        self.push(name);
        self.push(" ");
        self.escape(help, false);
        self.push("\n# TYPE ");
        self.push(name);
        self.push(" ");
        self.push(kind);
        self.push("\n");
    }

    /// Writes an integer sample.
    pub fn number(&mut self, labels: &[(&str, &str)], value: u64) {
        self.sample("", labels, None);
        self.line_end(format_args!("{value}"));
    }

    /// Writes a floating-point sample.
    pub fn decimal(&mut self, labels: &[(&str, &str)], value: f64) {
        self.sample("", labels, None);
        self.line_end(format_args!("{value}"));
    }

    /// Writes a duration in seconds, without rounding.
    pub fn seconds(&mut self, labels: &[(&str, &str)], value_ns: u128) {
        self.sample("", labels, None);
        self.seconds_end(value_ns);
    }

    /// Writes a histogram: cumulative buckets from 1 us to 10 s, then `+Inf`, sum and count.
    ///
    /// A value counts under a bound if it shares an HDR bucket with it, so up to 1 % above a bound
    /// still counts as within it; `_sum` and `_count` are exact.
    pub fn histogram(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        self.buckets(labels, histogram, &BOUNDS, Page::seconds_end);
    }

    /// Writes a histogram of counts, with buckets from 1 to 1,000.
    fn histogram_of_counts(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        self.buckets(labels, histogram, &COUNT_BOUNDS, |page, sum| {
            page.line_end(format_args!("{sum}"));
        });
    }

    fn buckets(
        &mut self,
        labels: &[(&str, &str)],
        histogram: &Histogram,
        bounds: &[(u64, &str)],
        sum_end: fn(&mut Page, u128),
    ) {
        let mut buckets = histogram.buckets().peekable();
        let mut cumulative = 0_u64;
        for &(bound_ns, bound) in bounds {
            while let Some(bucket) = buckets.next_if(|bucket| bucket.low_ns <= bound_ns) {
                cumulative = cumulative.saturating_add(bucket.count);
            }
            self.sample("_bucket", labels, Some(bound));
            self.line_end(format_args!("{cumulative}"));
        }
        self.sample("_bucket", labels, Some("+Inf"));
        self.line_end(format_args!("{}", histogram.count()));
        self.sample("_sum", labels, None);
        sum_end(self, histogram.sum_ns());
        self.sample("_count", labels, None);
        self.line_end(format_args!("{}", histogram.count()));
    }

    /// Removes and returns the text so far if it has at least `min_bytes`, for sending a long page
    /// in parts. The current family continues.
    pub fn take_part(&mut self, min_bytes: usize) -> Option<String> {
        (self.text.len() >= min_bytes).then(|| std::mem::take(&mut self.text))
    }

    /// Returns the finished text.
    #[must_use]
    pub fn finish(self) -> String {
        self.text
    }

    /// Writes the name, suffix and labels, up to the space before the value.
    fn sample(&mut self, suffix: &str, labels: &[(&str, &str)], bound: Option<&str>) {
        self.push(self.family);
        self.push(suffix);
        let mut separator = "{";
        for (name, value) in labels
            .iter()
            .copied()
            .chain(bound.map(|bound| ("le", bound)))
        {
            self.push(separator);
            self.push(name);
            self.push("=\"");
            self.escape(value, true);
            self.push("\"");
            separator = ",";
        }
        if separator == "," {
            self.push("}");
        }
        self.push(" ");
    }

    fn line_end(&mut self, value: std::fmt::Arguments<'_>) {
        self.text
            .write_fmt(value)
            .expect("writing to a String cannot fail");
        self.push("\n");
    }

    fn seconds_end(&mut self, ns: u128) {
        self.line_end(format_args!(
            "{}.{:09}",
            ns / 1_000_000_000,
            ns % 1_000_000_000
        ));
    }

    fn escape(&mut self, text: &str, quotes: bool) {
        if !text
            .bytes()
            .any(|byte| matches!(byte, b'\\' | b'\n' | b'"'))
        {
            return self.push(text);
        }
        for c in text.chars() {
            match c {
                '\\' => self.push("\\\\"),
                '\n' => self.push("\\n"),
                '"' if quotes => self.push("\\\""),
                _ => self.text.push(c),
            }
        }
    }

    fn push(&mut self, text: &str) {
        self.text.push_str(text);
    }
}

/// Renders the metrics of the given shards, including series that are zero.
#[must_use]
pub fn shard_page(shards: &[(u32, &ShardMetrics)]) -> String {
    let shards: Vec<(String, &ShardMetrics)> = shards
        .iter()
        .map(|(shard, metrics)| (shard.to_string(), *metrics))
        .collect();
    let mut page = Page::new();
    counters(&mut page, &shards);
    warnings(&mut page, &shards);
    histograms(&mut page, &shards);
    plans(&mut page, &shards);
    hot_topics(&mut page, &shards);
    page.finish()
}

fn counters(page: &mut Page, shards: &[(String, &ShardMetrics)]) {
    // A later row may join an earlier family, which a page must keep together.
    let mut rows = Vec::from_iter(TABLE);
    rows.sort_by_key(|row| TABLE.iter().position(|it| it.name == row.name));
    let mut previous = "";
    for row in rows {
        if row.name != previous {
            previous = row.name;
            page.family(row.name, Kind::Counter, row.help);
        }
        for (shard, metrics) in shards {
            let both = [("shard", shard.as_str()), row.label.unwrap_or_default()];
            let labels = &both[..1 + usize::from(row.label.is_some())];
            let value = metrics.counters.get(row.id);
            match row.unit {
                Unit::Count => page.number(labels, value),
                Unit::Nanos => page.seconds(labels, u128::from(value)),
            }
        }
    }
}

fn warnings(page: &mut Page, shards: &[(String, &ShardMetrics)]) {
    let help = "Messages or seeks affected by a likely mistake, by the event of its log lines.";
    page.family("pelton_warnings_total", Kind::Counter, help);
    for (shard, metrics) in shards {
        for &kind in Warning::ALL {
            let labels = [("shard", shard.as_str()), ("kind", kind.name())];
            page.number(&labels, metrics.counters.warnings(kind));
        }
    }
}

fn plans(page: &mut Page, shards: &[(String, &ShardMetrics)]) {
    let help = "Entries delivered per non-empty dispatch pass.";
    page.family("pelton_plan_entries", Kind::Histogram, help);
    for (shard, metrics) in shards {
        page.histogram_of_counts(&[("shard", shard)], &metrics.plan_entries);
    }
}

fn hot_topics(page: &mut Page, shards: &[(String, &ShardMetrics)]) {
    let help = "Times this topic was found too hot for any move to help.";
    page.family("pelton_balance_hot_topic_total", Kind::Counter, help);
    for (shard, metrics) in shards {
        for (topic, &times) in &metrics.hot_topics {
            page.number(&[("shard", shard), ("topic", topic)], times);
        }
    }
}

fn histograms(page: &mut Page, shards: &[(String, &ShardMetrics)]) {
    type Get = fn(&ShardMetrics) -> &Histogram;
    const FAMILIES: [(&str, &str, Get); 11] = [
        (
            "pelton_dispatch_seconds",
            "Time from durability to delivery; sampled.",
            |m| m.stages.dispatch(),
        ),
        (
            "pelton_delayed_late_seconds",
            "Time from due until deliverable, for delayed entries; whole milliseconds.",
            |m| &m.lapses[Lapse::DelayedLate as usize],
        ),
        (
            "pelton_deadline_late_seconds",
            "Time from a deadline until its entry was discarded; whole milliseconds.",
            |m| &m.lapses[Lapse::DeadlineLate as usize],
        ),
        (
            "pelton_key_drain_seconds",
            "Time from a key's reassignment until its new owner could receive it.",
            |m| &m.lapses[Lapse::KeyDrain as usize],
        ),
        (
            "pelton_failover_gap_seconds",
            "Time from a change of the active consumer until the new one could start.",
            |m| &m.lapses[Lapse::FailoverGap as usize],
        ),
        (
            "pelton_move_pause_seconds",
            "Time a moving topic was paused.",
            |m| &m.move_pause,
        ),
        (
            "pelton_end_to_end_seconds",
            "Time from an entry's arrival to its ack; sampled.",
            |m| m.stages.end_to_end(),
        ),
        ("pelton_turn_seconds", "Duration of a busy turn.", |m| {
            &m.turn
        }),
        ("pelton_sync_seconds", "Duration of a disk sync.", |m| {
            &m.sync
        }),
        ("pelton_read_seconds", "Duration of a disk read.", |m| {
            &m.read
        }),
        (
            "pelton_lane_fenced_wait_seconds",
            "Time a request waited for earlier data from the same source.",
            |m| &m.fenced_wait,
        ),
    ];
    const LANES: [(&str, Get); 2] = [("control", |m| &m.control_wait), ("data", |m| &m.data_wait)];
    const CLAMPED: &str = "Values above 60 s, counted in the top bucket, by histogram.";

    for (name, help, get) in FAMILIES {
        page.family(name, Kind::Histogram, help);
        for (shard, metrics) in shards {
            page.histogram(&[("shard", shard)], get(metrics));
        }
    }
    page.family(
        "pelton_lane_queue_time_seconds",
        Kind::Histogram,
        "Time an item was queued in its lane; for data, the first entry of each turn.",
    );
    for (shard, metrics) in shards {
        for (lane, get) in LANES {
            page.histogram(&[("shard", shard), ("lane", lane)], get(metrics));
        }
    }
    page.family(
        "pelton_dispatch_stage_seconds",
        Kind::Histogram,
        "Time of an entry in each stage between its arrival and its ack; sampled.",
    );
    for (shard, metrics) in shards {
        for (stage, histogram) in metrics.stages.iter() {
            page.histogram(&[("shard", shard), ("stage", stage.name())], histogram);
        }
    }
    page.family("pelton_clamped_values_total", Kind::Counter, CLAMPED);
    for (shard, metrics) in shards {
        for (name, _, get) in FAMILIES {
            page.number(
                &[("shard", shard), ("histogram", name)],
                get(metrics).clamped(),
            );
        }
        for (lane, get) in LANES {
            let labels = [
                ("shard", shard.as_str()),
                ("histogram", "pelton_lane_queue_time_seconds"),
                ("lane", lane),
            ];
            page.number(&labels, get(metrics).clamped());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_announces_a_family_once_and_then_lists_its_samples() {
        let mut page = Page::new();
        page.family(
            "pelton_x",
            Kind::Gauge,
            "Two\nlines with \\ and \"quotes\".",
        );
        page.number(&[], 7);
        page.number(&[("topic", "a\\b\"c\nd"), ("é", "ü")], u64::MAX);
        page.seconds(&[("k", "v")], 1);
        assert_eq!(
            page.finish(),
            "# HELP pelton_x Two\\nlines with \\\\ and \"quotes\".\n\
             # TYPE pelton_x gauge\n\
             pelton_x 7\n\
             pelton_x{topic=\"a\\\\b\\\"c\\nd\",é=\"ü\"} 18446744073709551615\n\
             pelton_x{k=\"v\"} 0.000000001\n"
        );
    }

    #[test]
    fn buckets_are_cumulative_and_a_value_on_a_bound_is_within_it() {
        let mut histogram = Histogram::new(2);
        for (bound_ns, _) in BOUNDS {
            histogram.record(bound_ns);
        }
        histogram.record(0);
        histogram.record(u64::MAX);
        let mut page = Page::new();
        page.family("h", Kind::Histogram, "H.");
        page.histogram(&[("stage", "read")], &histogram);
        let text = page.finish();
        for (i, (_, bound)) in BOUNDS.iter().enumerate() {
            let line = format!("h_bucket{{stage=\"read\",le=\"{bound}\"}} {}\n", i + 2);
            assert!(text.contains(&line), "{line}{text}");
        }
        assert!(text.contains("h_bucket{stage=\"read\",le=\"+Inf\"} 24\n"));
        assert!(
            text.contains("h_sum{stage=\"read\"} 18446744092.598439615\n"),
            "{text}"
        );
        assert!(text.contains("h_count{stage=\"read\"} 24\n"));
    }

    #[test]
    fn the_text_of_every_bound_is_its_value_in_seconds() {
        for (bound_ns, text) in BOUNDS {
            let seconds: f64 = text.parse().unwrap();
            assert_eq!((seconds * 1e9).round() as u64, bound_ns);
        }
        assert!(BOUNDS.is_sorted());
    }

    #[test]
    fn every_line_of_a_shards_page_belongs_to_the_family_announced_last() {
        let mut shard = ShardMetrics::new();
        shard.turn.record(u64::MAX);
        let page = shard_page(&[(0, &shard), (1, &ShardMetrics::new())]);
        let mut family = "";
        let mut announced = Vec::new();
        for line in page.lines() {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                family = rest.split(' ').next().unwrap();
                assert!(!announced.contains(&family), "{family} is announced twice");
                announced.push(family);
            } else if !line.starts_with("# TYPE ") {
                let rest = line.strip_prefix(family).expect(line);
                let suffix = rest.split('{').next().unwrap();
                assert!(
                    ["", "_bucket", "_sum", "_count"].contains(&suffix),
                    "{line}"
                );
                let (_, value) = line.rsplit_once(' ').unwrap();
                assert!(value.parse::<f64>().is_ok_and(|v| v >= 0.0), "{line}");
            }
        }
        assert!(page.contains(
            "pelton_clamped_values_total{shard=\"0\",histogram=\"pelton_turn_seconds\"} 1\n"
        ));
        assert!(page.contains("pelton_sync_seconds_bucket{shard=\"1\",le=\"1\"} 0\n"));
    }
}
