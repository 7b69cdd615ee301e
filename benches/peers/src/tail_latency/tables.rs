//! The results as Markdown.

use pelton_measure::Table;
use pelton_measure::units::{self, duration};
use pelton_overview::{CPU, Figure, Measured, PERCENTILES, RATE, Round, STREAM_CPU, host};

use super::blame::{Blame, CAUSES};
use super::names::Name;
use super::round::{Load, Remarks};

const P50: &str = PERCENTILES[0];
const P99: &str = PERCENTILES[1];

/// A scene, its peer, and the bound on the ratio of a figure.
const TARGETS: [(&str, &str, &str, f64); 16] = [
    ("memory", "aeron", P50, 1.2),
    ("memory", "aeron", P99, 1.0),
    ("memory", "aeron", RATE, 0.85),
    ("mapped+retention", "chronicle", P99, 0.5),
    ("mapped+retention", "chronicle", RATE, 1.5),
    ("mapped+retention", "chronicle_pretouch", P99, 0.5),
    ("mapped+retention", "chronicle_pretouch", RATE, 1.5),
    ("mapped+retention", "archive", P99, 3.0),
    ("mapped+retention", "archive", RATE, 1.0),
    ("written", "mapped_file", P50, 30.0),
    ("written", "mapped_file", P99, 8.0),
    ("written", "written_file", P50, 2.5),
    ("written", "written_file", P99, 10.0),
    ("synced", "group_commit", P50, 1.3),
    ("memory+top", "memory", P50, 1.1),
    ("memory+top", "memory", P99, 1.1),
];

/// All rounds of a row.
pub(super) struct Results<'a> {
    pub(super) name: &'a Name,
    pub(super) measured: Measured,
    /// One for each round, in the same order.
    pub(super) remarks: Vec<Remarks>,
}

fn name(row: &Measured) -> String {
    format!("`{}`", row.name())
}

fn figure(what: &str) -> Figure {
    match what {
        RATE => Figure::MessagesPerSecond,
        _ => Figure::LatencyNs,
    }
}

/// Returns the round with the median p99, or the worse of the two in the middle.
fn typical<'a>(row: &'a Results<'_>) -> (&'a Round, &'a Remarks) {
    let mut rounds = Vec::from_iter(row.measured.rounds().iter().zip(&row.remarks));
    rounds.sort_by_key(|it| it.0.value(P99).map(|ns| ns as u64));
    rounds[rounds.len() / 2]
}

/// Formats `rows`, which have at least one round each.
pub(super) fn all(rows: &[Results<'_>], load: &Load<'_>) -> String {
    let measured = Vec::from_iter(rows.iter().map(|it| &it.measured));
    let traces = rows
        .iter()
        .filter_map(|it| Some((name(&it.measured), typical(it).1.blame.as_ref()?)));
    let traces = Vec::from_iter(traces);
    [
        figures(rows, load),
        ranges(&measured),
        targets(&measured),
        causes(&traces),
        slowest(&traces),
        threads(&traces),
        host() + "\n",
    ]
    .concat()
}

/// Returns a table below its caption, or nothing if it has no lines.
fn section<const N: usize>(
    caption: &str,
    header: [&str; N],
    lines: impl Iterator<Item = [String; N]>,
) -> String {
    let mut lines = lines.peekable();
    if lines.peek().is_none() {
        return String::new();
    }
    let mut table = Table::new(header);
    lines.for_each(|it| table.row(it));
    format!("{caption}\n\n{}\n", table.markdown())
}

fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

fn figures(rows: &[Results<'_>], load: &Load<'_>) -> String {
    let lines = rows.iter().map(|results| {
        let row = &results.measured;
        let median = |what| {
            row.spread(what)
                .map_or_else(String::new, |it| figure(what).show(it.median))
        };
        let [p50, p99, p999, p9999, max] = PERCENTILES.map(median);
        let each = row.rounds().iter().filter_map(|it| it.value(P99));
        let each = Vec::from_iter(each.map(|ns| duration(ns as u64))).join(", ");
        let (Round { others, .. }, Remarks { note, .. }) = typical(results);
        // A JVM is another process, so it would count as noise.
        let others = if results.name.needs_java() {
            String::new()
        } else {
            percent(*others)
        };
        [
            name(row),
            p50,
            p99,
            p999,
            p9999,
            max,
            median(RATE),
            each,
            others,
            note.clone(),
            median(CPU),
        ]
    });
    let Load { paced, stream, .. } = load;
    section(
        &format!(
            "Medians of the rounds, with 128 B at 100,000 msg/s for {paced:?}, and a stream of {stream:?}:"
        ),
        [
            "Row",
            ">p50",
            ">p99",
            ">p99.9",
            ">p99.99",
            ">Max",
            ">Stream",
            "p99 by round",
            ">Noise",
            "Meanwhile",
            ">CPU each",
        ],
        lines,
    )
}

fn ranges(rows: &[&Measured]) -> String {
    let lines = rows.iter().map(|row| {
        let [p50, p99, cpu, rate, stream_cpu] = [P50, P99, CPU, RATE, STREAM_CPU].map(|what| {
            let spread = row.spread(what);
            spread.map_or_else(String::new, |it| figure(what).range(it))
        });
        [name(row), p50, p99, cpu, rate, stream_cpu]
    });
    let header = [
        "Row",
        ">p50",
        ">p99",
        ">CPU each",
        ">Stream, msg/s",
        ">Stream CPU",
    ];
    section("Ranges of all rounds:", header, lines)
}

fn targets(rows: &[&Measured]) -> String {
    let lines = TARGETS
        .into_iter()
        .filter_map(|(scene, peer, what, bound)| {
            let (label, side, allowed) = match what {
                RATE => ("Stream", "least", bound..=f64::MAX),
                _ => (what, "most", 0.0..=bound),
            };
            let spread = |name: &str| rows.iter().find(|it| it.name() == name)?.spread(what);
            let cells = ["", "+prepared"].map(|settings| {
                // A disturbed scene is compared with itself, so both sides have the settings.
                let own = if scene.contains('+') { settings } else { "" };
                let sides = [
                    spread(&format!("{scene}{settings}"))?,
                    spread(&format!("{peer}{own}"))?,
                ];
                let ratio = sides[0].median / sides[1].median;
                let verdict = if allowed.contains(&ratio) {
                    ""
                } else {
                    " (missed)"
                };
                let lead = figure(what)
                    .leader(sides)
                    .map_or("", |it| [scene, peer][it]);
                Some((units::factor(ratio) + verdict, lead.to_owned()))
            });
            cells.iter().any(Option::is_some).then(|| {
                let [default, prepared] = cells.map(Option::unwrap_or_default);
                [
                    format!("`{scene}` over `{peer}`"),
                    label.to_owned(),
                    default.0,
                    prepared.0,
                    format!("At {side} {bound}"),
                    default.1,
                    prepared.1,
                ]
            })
        });
    section(
        "Ratios of the medians. A row has the lead only if the two ranges do not overlap:",
        [
            "Rows",
            "Figure",
            "Default",
            "Prepared",
            "Target",
            "Lead",
            "Lead, prepared",
        ],
        lines,
    )
}

fn causes(traces: &[(String, &Blame)]) -> String {
    fn after<T: Clone>(first: T, rest: [T; CAUSES.len()]) -> [T; CAUSES.len() + 1] {
        std::array::from_fn(|index| index.checked_sub(1).map_or(&first, |it| &rest[it]).clone())
    }
    section(
        "What held the slowest 1% in the median round. The first four causes are the queue's, and the others the host's:",
        after("Row", CAUSES),
        traces
            .iter()
            .map(|(name, blame)| after(name.clone(), blame.shares.map(percent))),
    )
}

fn slowest(traces: &[(String, &Blame)]) -> String {
    let lines = traces.iter().flat_map(|(name, blame)| {
        blame.slowest.iter().map(move |slow| {
            let [at, wait] = [slow.at_ns, slow.phases_ns.iter().sum()].map(duration);
            let [before, during, after] = slow.phases_ns.map(duration);
            let causes = CAUSES.iter().zip(slow.shares).filter(|it| it.1 >= 0.1);
            let causes =
                Vec::from_iter(causes.map(|(cause, share)| format!("{cause} {}", percent(share))));
            [
                name.clone(),
                at,
                wait,
                before,
                during,
                after,
                causes.join(", "),
            ]
        })
    });
    let header = [
        "Row",
        ">Due at",
        ">Latency",
        ">Sender late",
        ">Its send",
        ">After it",
        "Causes",
    ];
    section("The slowest messages of that round:", header, lines)
}

fn threads(traces: &[(String, &Blame)]) -> String {
    let lines = traces.iter().map(
        |(
            name,
            Blame {
                totals, stolen_ns, ..
            },
        )| {
            [
                name.clone(),
                totals.map(|it| duration(it.queued_ns)).join(" / "),
                totals.map(|it| units::count(it.preemptions)).join(" / "),
                totals.map(|it| units::count(it.faults)).join(" / "),
                stolen_ns.map(duration).join(" / "),
                duration(totals[0].engine_ns),
            ]
        },
    );
    let header = [
        "Row",
        ">In a run queue",
        ">Preemptions",
        ">Page faults",
        ">Stolen",
        ">Engine's CPU time",
    ];
    section("The sender / the receiver in that round:", header, lines)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use pelton_overview::Watch;
    use pelton_overview::{Plan, Reading, Row, measure};

    use super::*;

    #[test]
    fn a_target_bounds_a_latency_from_above_and_a_rate_from_below() {
        let round = |it: u64| Round::new([Reading::rate(it as f64)]).with_percentiles([it; 5]);
        let rows = [
            ("aeron", [100, 900, 90]),
            ("memory", [200, 1, 300]),
            ("memory+prepared", [50, 50, 50]),
        ];
        let rows = rows.map(|(name, values)| {
            let next = Cell::new(0);
            Row::new(name, move |_| {
                Ok(round(values[next.replace(next.get() + 1)]))
            })
        });
        let plan = Plan {
            rounds: 3,
            ..Plan::default()
        };
        let rows = measure(&rows, &plan, &Watch::new(&|_| ()));
        let table = targets(&Vec::from_iter(&rows)).replace(' ', "");
        let half = units::factor(0.5);
        assert!(
            table.contains(&format!("|p50|2.00(missed)|{half}|Atmost1.2||memory|")),
            "{table}"
        );
        assert!(
            table.contains(&format!("|Stream|2.00|{half}(missed)|Atleast0.85||aeron|")),
            "{table}"
        );
        assert!(!table.contains("mapped"), "{table}");
    }
}
