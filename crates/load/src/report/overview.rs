//! The one-screen summary that `pelton bench` prints without a scenario.

use std::fmt::Write as _;

use crate::render::Table;
use crate::render::style::{BOLD, DIM, PLAIN, YELLOW};
use crate::report::table::verdict_lines;
use crate::report::{Part, Report};
use crate::units;

const TITLE: &str = "64 B messages from one thread to another, with send, recv_message and ack";

const LEGEND: &str = "\
Compare each topic with the peer below it, which does the same job by hand.
Stream is the rate at full speed: higher is better. p50 and p99 are round trips
of one message and its reply: lower is better, and - means too few samples.
More: pelton bench --help";

impl Report {
    /// Renders each topic of the `channel` scenario above its peer, in 80 columns with ANSI colours.
    /// The verdict covers all parts. A report without such a topic renders as [`Report::table`].
    #[must_use]
    pub fn overview(&self) -> String {
        let is_channel = |part: &&Part| part.name.starts_with("channel");
        let parts = Vec::from_iter(self.parts.iter().filter(is_channel));
        if parts.is_empty() {
            return self.table();
        }
        let mut table = Table::new(["", ">stream", ">p50", ">p99"])
            .min_widths([40, 12, 8, 8])
            .header_style(DIM);
        for part in &parts {
            let topic = format!("Pelton, {} topic", part.durability);
            let rate = part.comparisons.first();
            let per_s = rate.map_or(part.achieved_per_s, |it| it.measured);
            table.styled_row(BOLD, row(topic, per_s, part, 0));
            if let Some(rate) = rate {
                table.row(row(format!("  {}", rate.against), rate.baseline, part, 1));
            }
        }
        let mut out = format!("\n{TITLE}\n\n{}\n{LEGEND}\n\n", table.text());
        let mut comparisons = parts.iter().flat_map(|part| &part.comparisons);
        let is_noisy = comparisons.any(|it| it.noise().is_some());
        let doubts = [
            is_noisy.then(|| "the host was noisy; run again to confirm the figures".to_owned()),
            self.busy_text(),
            (self.interrupted).then(|| "stopped early; results are partial".to_owned()),
        ];
        for doubt in doubts.into_iter().flatten() {
            let _ = writeln!(out, "{YELLOW}note: {doubt}{PLAIN}");
        }
        verdict_lines(&mut out, &self.violations());
        out
    }
}

/// Returns the cells of one side of a part: 0 is the topic, and 1 its peer.
fn row(label: String, per_s: f64, part: &Part, side: usize) -> [String; 4] {
    let latency = |per_10_000| {
        let round_trips = part.others.get(side);
        let ns = round_trips.and_then(|(_, it)| it.quantile(per_10_000));
        ns.map_or_else(|| "-".to_owned(), units::duration)
    };
    let rate = units::rate(per_s, "msg");
    [label, rate, latency(5_000), latency(9_900)]
}

#[cfg(test)]
mod tests {
    use pelton_metrics::Histogram;

    use crate::report::compare::{Comparison, Figure, Round};
    use crate::report::tests::{example, plain};

    #[test]
    fn a_topic_is_shown_above_its_peer_and_hidden_parts_count_in_the_verdict() {
        let mut report = example(2);
        report.parts[0].verdict.lost = 3;
        let part = &mut report.parts[1];
        part.name = "channel";
        for (ns, samples) in [(700, 2_000), (900, 100)] {
            let mut times = Histogram::new(crate::DIGITS);
            (0..samples).for_each(|_| times.record(ns));
            part.others.push(("", times));
        }
        let round = Round {
            measured: 3e6,
            baseline: 5e6,
            others: 0.0,
        };
        let rate = Comparison::from_rounds("", "", "a peer", Figure::MessagesPerSecond, &[round]);
        part.comparisons = Vec::from_iter(rate);
        let text = plain(&report.overview());
        let words = Vec::from_iter(text.split_whitespace()).join(" ");
        let rows = "Pelton, memory topic 3.00 M msg/s 700 ns 700 ns a peer 5.00 M msg/s 900 ns - ";
        assert!(words.contains(rows), "{text}");
        assert!(words.ends_with("BROKEN: 3 messages lost"), "{text}");
    }
}
