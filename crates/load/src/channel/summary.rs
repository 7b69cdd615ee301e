//! Short rounds of the README's scenes, on one screen.

use std::path::Path;

use pelton::Engine;

use super::headline;
use super::row::{CPU, RATE};
use super::runner::Plan;
use crate::bench::Watch;
use crate::error::LoadError;
use crate::render::style::{DIM, GREEN, PLAIN};
use crate::report::screen::{self, RANGES, host};
use crate::workdir::WorkDir;

/// The peer of each kind of topic in the names of the scenes.
const PEERS: [(&str, &str); 3] = [
    ("written", "mapped file"),
    ("mapped", "mapped file"),
    ("synced", "group commit"),
];

const LEGEND: &str = "\
Jobs of 128 B and 5 us come at random, 10,000 a second. The stream has no work.";

/// Measures the scenes in the current directory, and renders them in 80 columns with ANSI colours.
/// If the run is stopped, the remaining scenes are left out.
///
/// # Errors
/// If a scene cannot be run, or loses, repeats or reorders a message.
pub fn summary(watch: &Watch<'_>) -> Result<String, LoadError> {
    let has_mapped_tail = can_map(WorkDir::new(None)?.path());
    let plan = Plan {
        rounds: 3,
        scale: 0.25,
        ..Plan::default()
    };
    (watch.announce)("measuring for about 20 s; --help lists more");
    let mut table = screen::table([">p50 wait ", ">p99 wait ", ">CPU for a job ", ">msg/s "]);
    let mut heading = String::new();
    for scene in headline::scenes() {
        let (wait, topic) = scene.name().split_once('.').expect("it is in a group");
        let is_available = topic != "mapped" || has_mapped_tail;
        if !is_available {
            table.note("Pelton, mapped: not available on this file system".to_owned());
            continue;
        }
        let [ours, theirs] = scene.measure(&plan, watch)?;
        if theirs.rounds.is_empty() {
            break;
        }
        if heading != wait {
            table.note(format!("{DIM}With {wait} receivers{PLAIN}"));
            heading = wait.to_owned();
        }
        let peer = PEERS.iter().find(|it| it.0 == topic);
        let figures = ["p50", "p99", CPU, RATE].map(|what| ours.against(&theirs, what));
        screen::add_pair(
            &mut table,
            [topic, peer.map_or("channel", |it| it.1)],
            figures.each_ref().map(Option::as_ref),
        );
    }
    let verdict = format!("verdict: {GREEN}nothing lost, duplicated or out of order{PLAIN}");
    let (table, host) = (table.text(), host());
    Ok(format!("{table}\n{LEGEND}\n{RANGES}\n{host}\n{verdict}\n"))
}

/// Some file systems refuse a mapped tail, such as a container's overlay. On others the engine
/// opens without one, and the row would measure something else than its label says.
fn can_map(dir: &Path) -> bool {
    let engine = Engine::builder(dir).mapped_tail(true).open();
    engine.is_ok() && dir.join("shard-0/tail").exists()
}
