//! Renders a report for a terminal. The caller strips the ANSI colours for other outputs.

use std::fmt::Write as _;

use pelton_metrics::{Histogram, MAX_NS};

use crate::render::Table;
use crate::render::style::{BOLD, DIM, GREEN, PLAIN, RED, YELLOW};
use crate::report::{Part, Report};
use crate::text::printable;
use crate::units;
use crate::verify::Verdict;

/// Width of the first column.
const LABEL: usize = 20;

/// The facts of the host report that an overview shows.
const OVERVIEW_FACTS: [&str; 3] = ["CPUs", "kernel", "data directory"];

pub(crate) const LATENCY_HEADER: [&str; 8] = [
    "", ">p50", ">p90", ">p99", ">p99.9", ">p99.99", ">max", ">samples",
];

impl Report {
    /// Renders the report as newline-terminated text with ANSI colours.
    #[must_use]
    pub fn table(&self) -> String {
        let mut out = String::new();
        for part in &self.parts {
            part_table(&mut out, part);
            out.push('\n');
        }
        self.conclude(out)
    }

    /// Renders a line for each part, the host and the verdict, on one screen.
    #[must_use]
    pub fn overview(&self) -> String {
        if self.parts.len() == 1 {
            return self.table();
        }
        let mut out = String::new();
        for fact in OVERVIEW_FACTS {
            if let Some(value) = self.host.get(fact) {
                let _ = writeln!(out, "{fact:16}{value:.64}");
            }
        }
        let warnings = self.parts.iter().flat_map(|it| &it.warnings);
        warnings.for_each(|it| warning_line(&mut out, it));
        self.conclude(out)
    }

    fn conclude(&self, mut out: String) -> String {
        if self.parts.len() > 1 {
            self.summary(&mut out);
        }
        if let Some(text) = self.busy_text() {
            line(&mut out, "busy host", &text);
        }
        if self.interrupted {
            let text = "stopped early; results are partial";
            line(&mut out, "interrupted", &format!("{YELLOW}{text}{PLAIN}"));
        }
        verdict_lines(&mut out, &self.violations());
        out
    }

    /// Appends a line for each part, within 80 columns.
    fn summary(&self, out: &mut String) {
        let mut table = Table::new(["summary", "topics", ">rate", ">payload", ">p50", ">p99"])
            .min_widths([22, 7, 12, 11, 7, 7])
            .header_style(BOLD);
        for part in &self.parts {
            let latency = |per_10_000| {
                let ns = part
                    .latencies()
                    .next()
                    .and_then(|(_, it)| it.quantile(per_10_000));
                ns.map_or_else(|| "-".to_owned(), units::duration)
            };
            table.row([
                printable(&part.name).into(),
                part.durability.into(),
                units::rate(part.achieved_per_s, "msg"),
                format!("{}/s", units::bytes(part.bytes_per_s)),
                latency(5_000),
                latency(9_900),
            ]);
        }
        let _ = write!(out, "\n{}", table.text());
        let _ = writeln!(
            out,
            "{DIM}Latency runs from a send to its delivery. At the maximum rate it is queueing.{PLAIN}"
        );
    }
}

pub(crate) fn verdict_lines(out: &mut String, violations: &[String]) {
    if violations.is_empty() {
        let text = "nothing lost, duplicated or out of order; no permit overrun";
        let _ = writeln!(out, "verdict: {GREEN}{text}{PLAIN}");
    }
    for violation in violations {
        let _ = writeln!(
            out,
            "verdict: {RED}{BOLD}BROKEN{PLAIN}{RED}: {}{PLAIN}",
            printable(violation)
        );
    }
}

pub(crate) fn warning_line(out: &mut String, warning: &str) {
    line(
        out,
        "warning",
        &format!("{YELLOW}{}{PLAIN}", printable(warning)),
    );
}

fn part_table(out: &mut String, part: &Part) {
    let _ = writeln!(
        out,
        "{BOLD}{}{PLAIN}  {}",
        printable(&part.name),
        printable(&part.title)
    );
    if !part.description.is_empty() {
        let _ = writeln!(out, "{DIM}{}{PLAIN}", part.description);
    }
    if part.latencies().next().is_some() {
        out.push_str(&latency_table(part));
    }
    line(out, "rate", &rate_text(part));
    for (label, value) in &part.figures {
        line(out, label, value);
    }
    for comparison in &part.comparisons {
        line(
            out,
            "ratio",
            &format!("{BOLD}{}{PLAIN}", comparison.summary()),
        );
        if let Some(noise) = comparison.noise() {
            line(out, "", &format!("{YELLOW}{noise}{PLAIN}"));
        }
    }
    if let Some(summary) = part.lag.summary() {
        let colour = if part.lag.fell_behind() { YELLOW } else { "" };
        line(out, "schedule", &format!("{colour}{summary}{PLAIN}"));
    }
    cpu_line(out, part);
    disk_text(part).inspect(|text| line(out, "disk", text));
    for note in &part.notes {
        line(out, "note", &printable(note));
    }
    part.warnings
        .iter()
        .for_each(|warning| warning_line(out, warning));
    checked_text(&part.verdict).inspect(|text| line(out, "checked", text));
}

fn line(out: &mut String, label: &str, text: &str) {
    let _ = writeln!(out, "{label:LABEL$}  {text}");
}

fn latency_table(part: &Part) -> String {
    let mut table = Table::new(LATENCY_HEADER)
        .min_widths([LABEL, 8, 8, 8, 8, 8, 8, 12])
        .header_style(DIM);
    for (label, histogram) in part.latencies() {
        table.row(latency_row(label.to_owned(), histogram));
    }
    if part.stages_with_time().next().is_some() {
        table.note(format!(
            "{DIM}  where sampled entries of all phases spent their time in the shard:{PLAIN}"
        ));
    }
    for (stage, histogram) in part.stages_with_time() {
        table.row(latency_row(format!("  stage {stage}"), histogram));
    }
    table.text()
}

/// Returns the cells below [`LATENCY_HEADER`].
pub(crate) fn latency_row(label: String, histogram: &Histogram) -> [String; 8] {
    let summary = histogram.summary();
    let cell = |ns: Option<u64>| match ns {
        None => "-".to_owned(),
        Some(ns @ MAX_NS..) if histogram.clamped() > 0 => format!("≥{}", units::duration(ns)),
        Some(ns) => units::duration(ns),
    };
    [
        label,
        cell(summary.p50),
        cell(summary.p90),
        cell(summary.p99),
        cell(summary.p999),
        cell(summary.p9999),
        cell(Some(summary.max)),
        units::count(summary.count),
    ]
}

pub(crate) fn rate_text(part: &Part) -> String {
    let offered = match part.offered_per_s {
        Some(0.0) => "nothing sent".into(),
        Some(rate) => format!("offered {}", units::rate(rate, "msg")),
        None => "offered as fast as possible".into(),
    };
    format!(
        "{}, {}/s of payload ({offered}; {} deliveries in {:.1} s)",
        units::rate(part.achieved_per_s, "msg"),
        units::bytes(part.bytes_per_s),
        units::count((part.achieved_per_s * part.seconds).round() as u64),
        part.seconds
    )
}

fn cpu_line(out: &mut String, part: &Part) {
    let mut items = Vec::new();
    if let Some(ns) = part.cpu.shard_busy_ns_per_message {
        items.push(format!(
            "shard busy {} per message",
            units::duration(ns as u64)
        ));
    }
    if let Some(ns) = part.cpu.server_ns_per_message {
        items.push(format!(
            "server {} of CPU per message",
            units::duration(ns as u64)
        ));
    }
    if let Some(wakeups) = part.cpu.wakeups {
        items.push(format!("{} wake-ups", units::count(wakeups)));
    }
    if let Some(switches) = part.cpu.voluntary_switches {
        items.push(format!("{} voluntary switches", units::count(switches)));
    }
    if !items.is_empty() {
        line(out, "cost", &items.join(", "));
    }
}

pub(crate) fn disk_text(part: &Part) -> Option<String> {
    let written =
        (part.disk.written_per_byte).map(|it| format!("{it:.2} B written for each byte sent"));
    let read = (part.disk.read_per_byte).map(|it| format!("{it:.2} B read for each byte received"));
    written
        .into_iter()
        .chain(read)
        .reduce(|a, b| format!("{a}, {b}"))
}

/// Returns `None` if there was nothing to check.
pub(crate) fn checked_text(verdict: &Verdict) -> Option<String> {
    if *verdict == Verdict::default() {
        return None;
    }
    let subscriptions = match verdict.expected.checked_div(verdict.published) {
        Some(n) if n > 1 && n * verdict.published == verdict.expected => {
            format!(" for each of {n} subscriptions")
        }
        _ => String::new(),
    };
    let passed = verdict.violations().is_empty();
    let counts = if passed && verdict.expected == verdict.acked {
        format!(
            "published {} = delivered = acked{subscriptions}",
            units::count(verdict.published)
        )
    } else {
        format!(
            "published {}{subscriptions}, delivered {}, acked {}",
            units::count(verdict.published),
            units::count(verdict.delivered),
            units::count(verdict.acked)
        )
    };
    Some(format!(
        "{counts}; {} lost, {} duplicated, {} out of order, permit overrun at most {} (allowed {})",
        units::count(verdict.lost),
        units::count(verdict.duplicated),
        units::count(verdict.out_of_order),
        verdict.permit_overrun_max,
        verdict.permit_overrun_allowed
    ))
}

#[cfg(test)]
mod tests {
    use crate::report::tests::{example, plain};

    #[test]
    fn the_table_shows_quantiles_rate_ratio_and_verdict() {
        let table = example(1).table();
        for expected in [
            "single-message entries of 64 B",
            "50.0 us   90.0 us",
            "100,000\n",
            "1.00 M msg/s",
            "p50 800 ns = 2.00 x the ring round trip (400 ns; one round, lower is better)",
            "published 100 = delivered = acked for each of 2 subscriptions; 0 lost",
            "nothing lost, duplicated or out of order",
        ] {
            assert!(table.contains(expected), "{expected:?} is not in\n{table}");
        }
    }

    #[test]
    fn several_parts_end_with_a_summary_that_fits_one_screen() {
        let plain = plain(&example(2).table());
        let summary = &plain[plain.find("summary").unwrap()..];
        assert!(
            summary.contains(
                "second                  memory   2.00 M msg/s    64.0 MB/s   100 us   198 us"
            ),
            "{summary}"
        );
        assert!(summary.lines().count() < 24 && summary.lines().all(|line| line.len() <= 80));
    }

    #[test]
    fn violation_is_printed_last() {
        let mut report = example(1);
        report.parts[0].verdict.lost = 3;
        let table = report.table();
        assert!(table.lines().last().unwrap().contains("BROKEN"), "{table}");
        assert!(!table.contains("nothing lost"));
    }
}
