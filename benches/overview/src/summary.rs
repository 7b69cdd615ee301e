//! The output of the README's first command: the mechanisms of dispatch, and a table.
//!
//! The table has the groups and the main rows of the README's, which `benches/peers/publish` names.

use std::sync::atomic::Ordering;

use pelton::Durability;

use crate::error::RunError;
use crate::host::host;
use crate::jobs::{self, Side, Trial, floor, topic};
use crate::row::{CPU, RATE, Row};
use crate::runner::{Measured, Plan, measure, verdict};
use crate::setup::Setup;
use crate::watch::Watch;
use crate::{Figure, mechanisms};
use pelton_measure::style::{BOLD, DIM, GREEN, PLAIN};
use pelton_measure::{Table, WorkDir};

/// The title of a row, and the name of its reading.
type Line = (&'static str, &'static str);

const WAITS: &[Line] = &[
    ("p50 wait", "p50"),
    ("p99 wait", "p99"),
    ("CPU time for a job", CPU),
];
const STREAM: &[Line] = &[("Stream, msg/s", RATE)];

const BOTH: &[Side] = &[topic::consumer, floor::run];

/// The title of each group, its durability, its columns and its rows of waits.
const GROUPS: [(&str, Durability, &[Side], &[Line]); 4] = [
    ("In memory", Durability::Memory, BOTH, WAITS),
    // The CPU time is that of a whole CPU.
    (
        "In memory, spinning",
        Durability::Memory,
        &[topic::spinning],
        WAITS.split_at(2).0,
    ),
    ("Written", Durability::Written, BOTH, WAITS),
    ("Synced", Durability::Synced, BOTH, WAITS),
];

const LEGEND: &str = "\
Lower times and higher rates are better. Cells: median (range) of three rounds.
A wait lasts from the send until a job starts, at 2,000 random arrivals a
second, with 128 B and 5 us of work each. Durable waits are timed with store.
A stream sends 128 B at full speed. A spinning receiver uses a whole CPU.
Written survives kill -9, and Synced a power cut. The floor is minimal code
without acks or checksums: a channel, after pwrite and, if synced, fdatasync.
Straight after a build, every p99 can be far higher than usual, so run it twice.";

/// Measures in the current directory, and renders the results in 80 columns with ANSI colours.
/// If the run is stopped, the remaining rows are left out.
///
/// # Errors
/// If a scene cannot be run, or loses, repeats or reorders a message.
pub fn summary(watch: &Watch<'_>) -> Result<String, RunError> {
    // A run that cannot have a directory fails before it has begun.
    WorkDir::new(None)?;
    let mut lines = String::new();
    for show in mechanisms::ALL {
        if !watch.stop.load(Ordering::Relaxed) {
            lines += &show(&Setup::new(None, 1.0), &watch.stop)
                .map_err(|it| RunError::Failed(it.to_string()))?;
        }
    }
    let verdict = format!("verdict: {GREEN}nothing lost, duplicated or out of order{PLAIN}");
    let (table, host) = (table(watch)?, host());
    Ok(format!("{lines}\n{table}\n{LEGEND}\n{host}\n{verdict}\n"))
}

fn table(watch: &Watch<'_>) -> Result<String, RunError> {
    // A shorter round would have fewer than the 1,000 jobs that a p99 needs.
    let plan = Plan {
        rounds: 3,
        scale: 0.25,
        ..Plan::default()
    };
    let mut table = Table::new(["", " Pelton", "Hand-written floor"]).header_style(DIM);
    for (group, durability, sides, waits) in GROUPS {
        let paced = match durability.is_stored() {
            true => jobs::PACED_STORE,
            false => jobs::PACED,
        };
        for (load, figure, lines) in [
            (paced, Figure::LatencyNs, waits),
            (jobs::STREAM, Figure::MessagesPerSecond, STREAM),
        ] {
            let rows = sides.iter().zip(["Pelton", "the floor"]);
            let rows = Vec::from_iter(rows.map(|(side, name)| {
                let name = format!("{name} in the group {group:?}");
                Row::new(name, move |setup| {
                    side(&Trial {
                        setup,
                        durability,
                        load,
                        is_ordered: true,
                    })
                })
            }));
            let measured = measure(&rows, &plan, watch);
            verdict(&measured)?;
            if watch.stop.load(Ordering::Relaxed) {
                return Ok(table.text());
            }
            if lines == waits {
                table.note(format!("{BOLD}{group}{PLAIN}"));
            }
            for (title, what) in lines {
                let [ours, theirs] =
                    [0, 1].map(|it| cell(measured.get(it), what, figure).unwrap_or_default());
                table.row([format!("  {title}"), ours, theirs]);
            }
        }
    }
    Ok(table.text())
}

/// Formats a median and its range. The row's title has the unit of a rate.
fn cell(side: Option<&Measured>, what: &str, figure: Figure) -> Option<String> {
    let spread = side?.spread(what)?;
    let median = figure.show(spread.median);
    let median = median.trim_end_matches("msg/s").trim_end();
    Some(format!("{median:>7} ({})", figure.range(spread)))
}
