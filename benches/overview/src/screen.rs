//! The table of the overview: each topic above its peer, with ranges, in 80 columns.

use std::fs;

use pelton_measure::Table;
use pelton_measure::compare::Comparison;
use pelton_measure::style::{BOLD, DIM};

pub(crate) const RANGES: &str =
    "Each range covers all rounds. * marks a lead: the two ranges do not overlap.";

pub(crate) fn table(columns: [&str; 4]) -> Table<5> {
    let [a, b, c, d] = columns;
    Table::new(["", a, b, c, d]).gap(1).header_style(DIM)
}

/// Adds the lines of a topic and of its peer. A figure that is missing shows as `-`.
pub(crate) fn add_pair(
    table: &mut Table<5>,
    [topic, peer]: [&str; 2],
    figures: [Option<&Comparison>; 4],
) {
    let line = |label: String, side: usize| {
        let [a, b, c, d] =
            figures.map(|it| it.map_or_else(|| "- ".to_owned(), |it| cell(it, side)));
        [label, a, b, c, d]
    };
    table.styled_row(BOLD, line(format!("Pelton, {topic}"), 0));
    table.row(line(format!("  {peer}"), 1));
}

fn cell(comparison: &Comparison, side: usize) -> String {
    let leads = comparison.figure.leader(comparison.spreads) == Some(side);
    comparison.figure.range(comparison.spreads[side]) + if leads { "*" } else { " " }
}

/// Returns the line that names this machine below a table.
#[must_use]
pub fn host() -> String {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let cpus = read("/proc/cpuinfo");
    let mut fields = cpus.lines().filter_map(|it| it.split_once(':'));
    // The kernel gives no model name on ARM.
    let model = fields.find(|it| it.0.trim() == "model name");
    let model = model.map_or(std::env::consts::ARCH, |it| it.1.trim());
    let kernel = read("/proc/sys/kernel/osrelease");
    let kernel = kernel.split(['-', '+', '\n']).next().unwrap_or_default();
    let count = pelton_sys::parallelism();
    format!("Host: {count} x {model:.48}, Linux {kernel}")
}
