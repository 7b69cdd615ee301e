//! The mechanisms of dispatch and short rounds of the headline scenes, on one screen.

use std::sync::atomic::Ordering;

use crate::error::RunError;
use crate::row::{CPU, RATE};
use crate::runner::Plan;
use crate::screen::{self, RANGES, host};
use crate::setup::Setup;
use crate::watch::Watch;
use crate::{mechanisms, scenes};
use pelton_measure::WorkDir;
use pelton_measure::style::{DIM, GREEN, PLAIN};

/// The rows of the table: the scene of the waits, that of the rate, and the label of their peer.
const ROWS: [(&str, Option<&str>, &str); 5] = [
    ("parked.memory", Some("plain.stream"), "channel"),
    ("parked.written", Some("written.stream"), "written file"),
    ("parked.synced", Some("synced.stream"), "group commit"),
    ("parked.recipe", Some("pool.recipe"), "channel"),
    ("spinning.memory", None, "channel"),
];

const LEGEND: &str = "\
Jobs of 128 B and 5 us come at random, 10,000 a second. The stream has no work.";

/// Measures the scenes in the current directory, and renders them in 80 columns with ANSI colours.
/// If the run is stopped, the remaining scenes are left out.
///
/// # Errors
/// If a scene cannot be run, or loses, repeats or reorders a message.
pub fn summary(watch: &Watch<'_>) -> Result<String, RunError> {
    // A run that cannot have a directory fails before it has begun.
    WorkDir::new(None)?;
    let plan = Plan {
        rounds: 3,
        scale: 0.25,
        ..Plan::default()
    };
    let mut lines = String::new();
    for show in mechanisms::ALL {
        if !watch.stop.load(Ordering::Relaxed) {
            lines += &show(&Setup::new(None, 1.0), &watch.stop)
                .map_err(|it| RunError::Failed(it.to_string()))?;
        }
    }
    let mut table = screen::table([">p50 wait ", ">p99 wait ", ">CPU for a job ", ">msg/s "]);
    let mut heading = String::new();
    let scenes = scenes();
    let measure = |name: &str| {
        let scene = scenes.iter().find(|it| it.name() == name);
        scene.expect("every build has it").measure(&plan, watch)
    };
    for (jobs, stream, peer) in ROWS {
        let (wait, topic) = jobs.split_once('.').expect("it is in a group");
        let [ours, theirs] = measure(jobs)?;
        if theirs.rounds.is_empty() {
            break;
        }
        let stream = stream.map(measure).transpose()?;
        if heading != wait {
            table.note(format!("{DIM}With {wait} receivers{PLAIN}"));
            heading = wait.to_owned();
        }
        let [p50, p99, cpu] = ["p50", "p99", CPU].map(|what| ours.against(&theirs, what));
        let rate = stream.and_then(|[ours, theirs]| ours.against(&theirs, RATE));
        let figures = [p50, p99, cpu, rate];
        screen::add_pair(
            &mut table,
            [topic, peer],
            figures.each_ref().map(Option::as_ref),
        );
    }
    let verdict = format!("verdict: {GREEN}nothing lost, duplicated or out of order{PLAIN}");
    let (table, host) = (table.text(), host());
    Ok(format!(
        "{lines}\n{table}{LEGEND}\n{RANGES}\n{host}\n{verdict}\n"
    ))
}
