//! The results as Markdown.

use super::blame::{Blame, CAUSES};
use super::names::Row;
use super::round::{Figures, Plan, Round};
use crate::render::Table;
use crate::report::compare::median;
use crate::units::{self, duration};

/// A row and its rounds.
pub(super) struct Measured<'a> {
    pub(super) row: &'a Row,
    pub(super) rounds: Vec<Round>,
}

#[derive(Clone, Copy)]
enum Figure {
    /// An index into [`Figures::latency_ns`].
    Latency(usize),
    Stream,
}

const P50: Figure = Figure::Latency(0);
const P99: Figure = Figure::Latency(1);

impl Figure {
    fn of(self, figures: &Figures) -> Option<f64> {
        match self {
            Figure::Latency(index) => Some(figures.latency_ns[index] as f64),
            Figure::Stream => figures.per_s,
        }
    }
}

/// A scene, its peer, and the bound on the ratio of a figure.
const TARGETS: [(&str, &str, Figure, f64); 14] = [
    ("memory", "aeron", P50, 1.2),
    ("memory", "aeron", P99, 1.0),
    ("memory", "aeron", Figure::Stream, 0.85),
    ("mapped", "chronicle", P99, 0.5),
    ("mapped", "chronicle", Figure::Stream, 1.5),
    ("mapped", "chronicle_pretouch", P99, 0.5),
    ("mapped", "chronicle_pretouch", Figure::Stream, 1.5),
    ("mapped", "archive", P99, 3.0),
    ("mapped", "archive", Figure::Stream, 0.8),
    ("written", "mapped_file", P50, 30.0),
    ("written", "mapped_file", P99, 8.0),
    ("synced", "group_commit", P50, 1.3),
    ("memory+top", "memory", P50, 1.1),
    ("memory+top", "memory", P99, 1.1),
];

impl Measured<'_> {
    fn name(&self) -> String {
        format!("`{}`", self.row.name)
    }

    fn median(&self, figure: Figure) -> Option<f64> {
        median(self.rounds.iter().filter_map(|it| figure.of(&it.figures)))
    }

    /// Returns the round with the median p99, or the worse of the two in the middle.
    fn typical(&self) -> &Round {
        let mut rounds = Vec::from_iter(&self.rounds);
        rounds.sort_by_key(|it| it.figures.latency_ns[1]);
        rounds[rounds.len() / 2]
    }
}

pub(super) fn all(rows: &[Measured<'_>], plan: &Plan<'_>) -> String {
    let traces = Vec::from_iter(
        rows.iter()
            .filter_map(|it| Some((it.name(), it.typical().blame.as_ref()?))),
    );
    [
        figures(rows, plan),
        targets(rows),
        causes(&traces),
        slowest(&traces),
        threads(&traces),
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

fn figures(rows: &[Measured<'_>], plan: &Plan<'_>) -> String {
    let lines = rows.iter().map(|row| {
        let latency = |it| {
            row.median(Figure::Latency(it))
                .map_or_else(String::new, |ns| duration(ns as u64))
        };
        let [p50, p99, p999, p9999, max] = std::array::from_fn(latency);
        let stream = row
            .median(Figure::Stream)
            .map_or_else(String::new, |it| units::rate(it, "msg"));
        let each = Vec::from_iter(
            row.rounds
                .iter()
                .map(|it| duration(it.figures.latency_ns[1])),
        )
        .join(", ");
        let others = row.typical().others.map_or_else(String::new, percent);
        let note = row.typical().figures.note.clone();
        [
            row.name(),
            p50,
            p99,
            p999,
            p9999,
            max,
            stream,
            each,
            others,
            note,
        ]
    });
    let Plan { paced, stream, .. } = plan;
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
        ],
        lines,
    )
}

fn targets(rows: &[Measured<'_>]) -> String {
    let lines = TARGETS
        .into_iter()
        .filter_map(|(scene, peer, figure, bound)| {
            let (what, side, allowed) = match figure {
                Figure::Latency(index) => (["p50", "p99"][index], "most", 0.0..=bound),
                Figure::Stream => ("Stream", "least", bound..=f64::MAX),
            };
            let value = |name: &str| rows.iter().find(|it| it.row.name == name)?.median(figure);
            let cells = ["", "+prepared"].map(|settings| {
                // A disturbed scene is compared with itself, so both sides have the settings.
                let own = if scene.contains('+') { settings } else { "" };
                let ratio = value(&format!("{scene}{settings}"))? / value(&format!("{peer}{own}"))?;
                let verdict = if allowed.contains(&ratio) {
                    ""
                } else {
                    " (missed)"
                };
                Some(units::factor(ratio) + verdict)
            });
            cells.iter().any(Option::is_some).then(|| {
                let [default, prepared] = cells.map(Option::unwrap_or_default);
                [
                    format!("`{scene}` over `{peer}`"),
                    what.to_owned(),
                    default,
                    prepared,
                    format!("At {side} {bound}"),
                ]
            })
        });
    section(
        "Ratios of those medians:",
        ["Rows", "Figure", "Default", "Prepared", "Target"],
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
    use super::super::names::select;
    use super::*;

    #[test]
    fn a_target_bounds_a_latency_from_above_and_a_rate_from_below() {
        let rows = select(&["aeron", "memory", "memory+prepared"].map(String::from)).unwrap();
        let round = |value: u64| Round {
            figures: Figures {
                latency_ns: [value; 5],
                per_s: Some(value as f64),
                note: String::new(),
            },
            ..Round::default()
        };
        let values = [[100, 900, 90], [200, 1, 300], [50, 50, 50]];
        let all = rows.iter().zip(values).map(|(row, it)| Measured {
            row,
            rounds: it.map(round).into(),
        });
        let table = targets(&Vec::from_iter(all)).replace(' ', "");
        let half = units::factor(0.5);
        assert!(
            table.contains(&format!("|p50|2.00(missed)|{half}|")),
            "{table}"
        );
        assert!(
            table.contains(&format!("|Stream|2.00|{half}(missed)|")),
            "{table}"
        );
        assert!(!table.contains("mapped"), "{table}");
    }
}
