//! Runs scenes, and formats their figures as a Markdown table.
//!
//! With three rounds, two equal queues show a lead by chance in one run of ten. With five, that is
//! one in 126.

use std::io::Write;

use crate::error::RunError;
use crate::host::host;
use crate::row::Reading;
use crate::runner::{Measured, Plan};
use crate::scene::Scene;
use crate::watch::Watch;
use pelton_measure::WorkDir;
use pelton_measure::units;

/// The names and widths. They are fixed, because each scene is printed as soon as it is known.
const COLUMNS: [(&str, usize); 12] = [
    ("Scene", 23),
    ("Figure", 10),
    ("Pelton", 12),
    ("Peer", 12),
    ("Ratio", 6),
    ("Pelton p99", 10),
    ("Peer p99", 8),
    ("Ratio", 6),
    ("Noisy", 5),
    ("Pelton range", 15),
    ("Peer range", 15),
    ("Lead", 6),
];

/// Measures `scenes` until they are done or the run is stopped, and writes the table to `out`.
///
/// # Errors
/// If a scene cannot be run, or loses, repeats or reorders a message.
pub fn run(
    scenes: &[Scene],
    plan: &Plan,
    watch: &Watch<'_>,
    out: &mut dyn Write,
) -> Result<(), RunError> {
    // Only some scenes need a directory. A run that cannot have one fails before it has begun.
    WorkDir::new(plan.dir.as_deref())?;
    let mut print = |line: String| {
        let written = writeln!(out, "{line}");
        written.map_err(|why| RunError::Failed(format!("writing the table failed: {why}")))
    };
    print(line(COLUMNS.map(|it| it.0.to_owned())))?;
    print(line(COLUMNS.map(|it| "-".repeat(it.1))))?;
    for scene in scenes {
        let sides = scene.measure(plan, watch)?;
        for reading in sides[0].rounds.iter().take(1).flat_map(|it| &it.readings) {
            print(line(cells(scene.name(), &sides, reading)))?;
        }
    }
    print(format!("\n{}", host()))
}

/// Summarizes one reading of all rounds. What was not measured is blank.
fn cells(name: &str, sides: &[Measured; 2], reading: &Reading) -> [String; 12] {
    let &Reading { what, figure, .. } = reading;
    let show = |value| figure.show(value);
    let spreads = |what| sides.each_ref().map(|it| it.spread(what));
    let medians = |what| {
        let [ours, theirs] = spreads(what).map(|it| Some(show(it?.median)));
        let ratio = sides[0].against(&sides[1], what);
        [ours, theirs, ratio.map(|it| units::factor(it.ratio))]
    };
    let [ours, theirs, ratio] = medians(what);
    let [our_p99, their_p99, p99_ratio] = match what {
        "p50" => medians("p99"),
        _ => Default::default(),
    };
    let noisy = sides[0].against(&sides[1], what);
    let noisy = noisy.map(|it| format!("{}/{}", it.noisy, it.rounds));
    let [our_range, their_range] = spreads(what).map(|it| Some(figure.range(it?)));
    let lead = match spreads(what) {
        [Some(ours), Some(theirs)] => figure.leader([ours, theirs]),
        _ => None,
    };
    let lead = lead.map(|side| ["Pelton", "Peer"][side].to_owned());
    let [name, what] = [name, what].map(|it| Some(it.to_owned()));
    [
        name,
        what,
        ours,
        theirs,
        ratio,
        our_p99,
        their_p99,
        p99_ratio,
        noisy,
        our_range,
        their_range,
        lead,
    ]
    .map(Option::unwrap_or_default)
}

fn line(cells: [String; 12]) -> String {
    let pad = |(index, cell): (usize, &String)| match (index, COLUMNS[index]) {
        (0 | 1, (_, width)) => format!("{cell:width$}"),
        (_, (_, width)) => format!("{cell:>width$}"),
    };
    format!(
        "| {} |",
        Vec::from_iter(cells.iter().enumerate().map(pad)).join(" | ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::Round;

    /// Returns the line of the p50. The second round of each side is noisy.
    fn p50(sides: [&[f64]; 2]) -> String {
        let round = |(number, &ns): (usize, &f64)| Round {
            others: if number == 1 { 0.5 } else { 0.0 },
            ..Round::new([Reading::time("p50", ns), Reading::time("p99", ns + 100.0)])
        };
        let sides = sides.map(|it| Measured {
            rounds: it.iter().enumerate().map(round).collect(),
            ..Measured::default()
        });
        cells("a", &sides, &Reading::time("p50", 0.0)).join(",")
    }

    #[test]
    fn a_line_has_the_medians_and_ranges_of_all_rounds() {
        let ours = &[200.0, 800.0, 400.0];
        assert_eq!(
            p50([ours, &[100.0; 3]]),
            "a,p50,400 ns,100 ns,4.00,500 ns,200 ns,2.50,1/3,200-800 ns,100 ns,Peer"
        );
        assert_eq!(p50([ours, &[]]), "a,p50,400 ns,,,500 ns,,,,200-800 ns,,");
    }

    #[test]
    fn one_noisy_round_that_overlaps_prevents_a_lead() {
        assert!(p50([&[100.0; 3], &[500.0; 3]]).ends_with(",Pelton"));
        assert!(p50([&[100.0, 600.0, 100.0], &[500.0; 3]]).ends_with(",500 ns,"));
    }
}
