//! The Markdown table.

use std::fmt::Write as _;

use super::{Results, Row, TIME_UNITS, groups, scaled};
use crate::options::Name;

/// The columns for an idle host, repeated for a busy one.
const COLUMNS: [&str; 3] = ["p50", "p99", "msg/s"];
const RATE: usize = 2;

/// Renders the table, with the best of each group and column in bold.
pub fn table(rows: &[Row]) -> String {
    let columns = COLUMNS.join(" | ");
    let mut out = format!("| | Idle: {columns} | Busy: {columns} |\n|---|");
    out += &"--:|".repeat(2 * COLUMNS.len());
    for (title, rows) in groups(rows) {
        let _ = write!(out, "\n| *{title}* |{}", " |".repeat(2 * COLUMNS.len()));
        // The disk alone is the limit, not a rival.
        let rivals = rows.iter().filter(|row| row.name != Name::Raw);
        let rivals: Vec<_> = rivals.map(|row| cells(row)).collect();
        for row in rows {
            let _ = write!(out, "\n| {} |", row.label);
            for (column, value) in cells(row).into_iter().enumerate() {
                let mut others = rivals.iter().map(|cells| cells[column]);
                let (text, best) = match column % COLUMNS.len() {
                    RATE => (
                        scaled(value, &["", " k", " M"]),
                        others.all(|it| it <= value),
                    ),
                    _ => (scaled(value, &TIME_UNITS), others.all(|it| it >= value)),
                };
                let bold = if best && row.name != Name::Raw {
                    "**"
                } else {
                    ""
                };
                let _ = write!(out, " {bold}{text}{bold} |");
            }
        }
    }
    out + "\n"
}

fn cells(row: &Row) -> Vec<f64> {
    let of = |results: &Results| {
        let mut rates = results.rates.clone();
        rates.sort_by(f64::total_cmp);
        let [p50, p99] = [0.5, 0.99].map(|at| results.latency.value_at_quantile(at) as f64);
        [p50, p99, rates[rates.len() / 2]]
    };
    [of(&row.idle), of(&row.busy)].concat()
}
