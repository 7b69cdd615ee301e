//! Runs scenes in paired rounds, and formats their medians as a Markdown table.

use std::io::Write;
use std::path::PathBuf;

use super::row::{Reading, Row, Side};
use super::setup::Setup;
use crate::bench::rounds::{ROUNDS, Rounds};
use crate::bench::{Bench, Watch};
use crate::error::LoadError;
use crate::report::compare::{Comparison, Figure, Round, median};
use crate::scenario::{Options, Scenario};
use crate::units;
use crate::workdir::WorkDir;

/// How to [`run`] scenes.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The paired rounds of each row.
    pub rounds: u64,
    /// A factor for the number of messages in a round.
    pub scale: f64,
    /// Whether to leave out the peers, so that a profile shows only Pelton.
    pub pelton_only: bool,
    /// The existing parent of the working directory. Defaults to the current directory.
    pub dir: Option<PathBuf>,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan {
            rounds: ROUNDS,
            scale: 1.0,
            pelton_only: false,
            dir: None,
        }
    }
}

/// The names and widths. They are fixed, because each line is printed as soon as it is known.
const COLUMNS: [(&str, usize); 9] = [
    ("Scene", 19),
    ("Figure", 8),
    ("Pelton", 12),
    ("Peer", 12),
    ("Ratio", 6),
    ("Pelton p99", 10),
    ("Peer p99", 8),
    ("Ratio", 6),
    ("Noisy", 5),
];

/// The readings of Pelton and its peer in one round, with the CPU share of other processes.
type Paired = ([Vec<Reading>; 2], f64);

/// Measures `rows` until they are done or the run is stopped, and writes the table to `out`.
///
/// # Errors
/// If a scene cannot be run, or loses, repeats or reorders a message.
pub fn run(
    rows: &[Row],
    plan: &Plan,
    watch: &Watch<'_>,
    out: &mut dyn Write,
) -> Result<(), LoadError> {
    let options = Options {
        dir: plan.dir.clone(),
        ..Options::new(Scenario::Channel)
    };
    let mut bench = Bench::new(&options, watch);
    let dir = bench.work()?.path().to_owned();
    let mut print = |cells| {
        let written = writeln!(out, "{}", line(cells));
        written.map_err(|why| LoadError::Engine(format!("writing the table failed: {why}")))
    };
    print(COLUMNS.map(|it| it.0.to_owned()))?;
    print(COLUMNS.map(|it| "-".repeat(it.1)))?;
    for Row { name, pelton, peer } in rows {
        let measure = |side: &Side, who| {
            let readings = side(&Setup::new(WorkDir::new(Some(&dir))?, plan.scale));
            readings.map_err(|why| LoadError::Engine(format!("{name} failed for {who}: {why}")))
        };
        let rounds = Rounds::new(name).count(plan.rounds);
        let rounds = rounds.collect(&mut bench, |_, _| {
            let ours = measure(pelton, "Pelton")?;
            let theirs = (!plan.pelton_only).then(|| measure(peer, "the peer"));
            Ok([ours, theirs.transpose()?.unwrap_or_default()])
        })?;
        let figures = rounds.first().map_or(0, |([ours, _], _)| ours.len());
        (0..figures).try_for_each(|index| print(cells(name, &rounds, index)))?;
    }
    Ok(())
}

/// Summarizes the reading at `index` of each round. What was not measured is blank.
fn cells(name: &str, paired: &[Paired], index: usize) -> [String; 9] {
    let Reading { what, show, .. } = paired[0].0[0][index];
    let rounds = |value: fn(&Reading) -> Option<f64>| {
        Vec::from_iter(paired.iter().filter_map(|([ours, theirs], others)| {
            Some(Round {
                measured: value(&ours[index])?,
                baseline: theirs.get(index).and_then(value).unwrap_or(0.0),
                others: *others,
            })
        }))
    };
    let three = |rounds: &[Round], comparison: Option<Comparison>| match comparison {
        Some(it) => [
            show(it.measured),
            show(it.baseline),
            units::factor(it.ratio),
        ],
        None => {
            let ours = median(rounds.iter().map(|it| it.measured)).filter(|&it| it > 0.0);
            [ours.map(show), None, None].map(Option::unwrap_or_default)
        }
    };
    let (values, tails) = (rounds(|it| Some(it.value)), rounds(|it| it.p99));
    // Only the medians of a comparison are used, so its names and its unit do not matter.
    let comparison = Comparison::from_rounds("", "", "", Figure::LatencyNs, &values);
    let noisy = comparison
        .as_ref()
        .map_or_else(String::new, |it| format!("{}/{}", it.noisy, it.rounds));
    let [ours, theirs, ratio] = three(&values, comparison);
    let [our_p99, their_p99, p99_ratio] = three(&tails, Comparison::from_tails("", "", "", &tails));
    let [name, what] = [name, what].map(str::to_owned);
    [
        name, what, ours, theirs, ratio, our_p99, their_p99, p99_ratio, noisy,
    ]
}

fn line(cells: [String; 9]) -> String {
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

    #[test]
    fn a_line_has_the_medians_of_the_quiet_rounds() {
        let side = |ns| {
            vec![Reading {
                p99: Some(ns + 100.0),
                ..Reading::time("p50", ns)
            }]
        };
        let rounds = [(200.0, 0.0), (900.0, 0.5), (400.0, 0.0)];
        let paired = rounds.map(|(ns, others)| ([side(ns), side(100.0)], others));
        assert_eq!(
            cells("a", &paired, 0).join(","),
            "a,p50,300 ns,100 ns,3.00,400 ns,200 ns,2.00,1/3"
        );
        let alone = rounds.map(|(ns, others)| ([side(ns), vec![]], others));
        assert_eq!(cells("a", &alone, 0).join(","), "a,p50,400 ns,,,500 ns,,,");
    }
}
