//! The one-screen summary that `pelton bench` prints without a scenario.

use std::fmt::Write as _;

use crate::render::style::{PLAIN, YELLOW};
use crate::report::screen::{self, RANGES, host};
use crate::report::table::verdict_lines;
use crate::report::{Part, Report};
use crate::units;

const TITLE: &str = "64 B messages from one thread to another, with send, recv_message and ack";

const LEGEND: &str = "\
Compare each topic with the peer below it, which does the same job by hand.
CPU is the whole process's time for a message of the stream. p50 and p99 are
round trips of one message and its reply, and - means too few samples.";

/// How the keys of the columns' comparisons begin. The peer's name follows.
const COLUMNS: [&str; 4] = ["rate", "cpu", "reply_p50", "reply_p99"];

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
        let mut table = screen::table([">stream, msg/s ", ">CPU ", ">p50 ", ">p99 "]);
        for part in &parts {
            let figures = COLUMNS.map(|column| {
                let key = format!("{column}_vs_equal_");
                (part.comparisons.iter()).find(|it| it.name.starts_with(&key))
            });
            match figures[0] {
                Some(rate) => {
                    let peer = rate.name["rate_vs_equal_".len()..].replace('_', " ");
                    screen::add_pair(&mut table, [part.durability, &peer], figures);
                }
                None => {
                    let rate = units::rate(part.achieved_per_s, "msg");
                    table.note(format!("Pelton, {}: {rate}", part.durability));
                }
            }
        }
        let (table, host) = (table.text(), host());
        let mut out =
            format!("\n{TITLE}\n{table}\n{LEGEND}\n{RANGES}\n{host}\nMore: pelton bench --help\n");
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

#[cfg(test)]
mod tests {
    use crate::report::compare::{Comparison, Figure, Round};
    use crate::report::tests::{example, plain};

    #[test]
    fn a_topic_is_shown_above_its_peer_and_hidden_parts_count_in_the_verdict() {
        let mut report = example(2);
        report.parts[0].verdict.lost = 3;
        let part = &mut report.parts[1];
        part.name = "channel";
        let compare = |key, figure, measured, baseline| {
            let rounds = [1.0, 1.1, 1.2].map(|factor| Round {
                measured: measured * factor,
                baseline,
                others: 0.0,
            });
            Comparison::from_rounds(key, "", "", figure, &rounds).unwrap()
        };
        part.comparisons = vec![
            compare("rate_vs_equal_channel", Figure::MessagesPerSecond, 3e6, 5e6),
            compare(
                "reply_p50_vs_equal_channel",
                Figure::LatencyNs,
                500.0,
                590.0,
            ),
        ];
        let text = plain(&report.overview());
        let words = Vec::from_iter(text.split_whitespace()).join(" ");
        let rows = "Pelton, memory 3.00-3.60 M - 500-600 ns - channel 5.00 M* - 590 ns - ";
        assert!(words.contains(rows), "{text}");
        assert!(words.ends_with("BROKEN: 3 messages lost"), "{text}");
    }
}
