//! The Markdown tables.

use std::fmt::Write as _;

use pelton_overview::{CPU, Histogram, RATE, Round, Spread, host};

use super::{Results, Row, TIME_UNITS, groups, scaled};
use crate::options::Name;

/// The columns for an idle host, repeated for a busy one.
const COLUMNS: [&str; 3] = ["p50", "p99", "msg/s"];
const RATE_COLUMN: usize = 2;

/// Renders the figures, and then their ranges.
pub fn table(rows: &[Row]) -> String {
    let figures = lines(rows, |figure, show| show(figure.value));
    let ranges = lines(rows, |figure, show| figure.spread.range(show));
    let legend = "Bold marks a range that is better than those of all rivals, without overlap.";
    format!(
        "{figures}\n\nRanges of all rounds:\n\n{ranges}\n\n{legend}\n{}\n",
        host()
    )
}

/// A figure of all rounds, and its range.
#[derive(Clone, Copy)]
struct Figure {
    value: f64,
    spread: Spread,
}

type Show = fn(f64) -> String;

const TIME: Show = |ns| scaled(ns, &TIME_UNITS);

fn lines(rows: &[Row], cell: fn(Figure, Show) -> String) -> String {
    let columns = COLUMNS.join(" | ");
    let mut out = format!("| | Idle: {columns} | Busy: {columns} | Idle: CPU each |\n|---|");
    out += &"--:|".repeat(2 * COLUMNS.len() + 1);
    for (title, rows) in groups(rows) {
        let _ = write!(out, "\n| *{title}* |{}", " |".repeat(2 * COLUMNS.len() + 1));
        for row in &rows {
            let rivals = rows.iter().filter(|it| are_rivals(row.name, it.name));
            let rivals = Vec::from_iter(rivals.map(|it| figures(it)));
            let _ = write!(out, "\n| {} |", row.label);
            for (column, figure) in figures(row).into_iter().enumerate() {
                let mut others = rivals.iter().map(|it| it[column].spread);
                let (show, leads): (Show, _) = match column % COLUMNS.len() {
                    RATE_COLUMN => (
                        |it| scaled(it, &["", " k", " M"]),
                        others.all(|it| it.is_below(figure.spread)),
                    ),
                    _ => (TIME, others.all(|it| figure.spread.is_below(it))),
                };
                let bold = if leads && !rivals.is_empty() {
                    "**"
                } else {
                    ""
                };
                let _ = write!(out, " {bold}{}{bold} |", cell(figure, show));
            }
            // A server is another process, and the busy threads are in this one.
            let cpu = row.idle.latency.spread(CPU).map(|spread| {
                let value = spread.median;
                cell(Figure { value, spread }, TIME)
            });
            let _ = write!(out, " {} |", cpu.unwrap_or_default());
        }
    }
    out
}

/// The disk alone is the limit and no rival, and spinning is compared only with spinning.
fn are_rivals(a: Name, b: Name) -> bool {
    let spins = |name| matches!(name, Name::Disruptor | Name::PeltonHandler);
    a != b && ![a, b].contains(&Name::Raw) && spins(a) == spins(b)
}

fn figures(row: &Row) -> Vec<Figure> {
    let of = |Results { latency, stream }: &Results| {
        let [p50, p99] = [0.5, 0.99].map(|at| {
            let percentile = |it: &Histogram| it.as_hdr().value_at_quantile(at) as f64;
            let each = latency.rounds().iter().filter_map(Round::waits);
            Figure {
                value: percentile(&latency.waits()),
                spread: Spread::of(each.map(percentile)).expect("it has rounds"),
            }
        });
        let spread = stream.spread(RATE).expect("it has rounds");
        let value = spread.median;
        [p50, p99, Figure { value, spread }]
    };
    [of(&row.idle), of(&row.busy)].concat()
}
