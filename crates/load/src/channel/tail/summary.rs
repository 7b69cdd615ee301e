//! One short round of the rows in the README's table that need only Rust, on one screen.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pelton::Engine;

use super::names::Row;
use super::round::Plan;
use super::rounds::in_new_directory;
use crate::bench::Watch;
use crate::error::LoadError;
use crate::render::Table;
use crate::render::style::{BOLD, DIM, GREEN, PLAIN};
use crate::units;
use crate::workdir::WorkDir;

/// The headings, each with the names and labels of its rows.
const GROUPS: [(&str, &[(&str, &str)]); 3] = [
    (
        "One receiver that spins",
        &[
            ("memory", "Pelton, memory topic"),
            ("mapped", "Pelton, written with a mapped tail"),
            ("ring", "  a bare ring, the host's floor"),
        ],
    ),
    (
        "One receiver that blocks",
        &[
            ("memory+blocking", "Pelton, memory topic"),
            ("channel", "  a crossbeam channel"),
            ("written", "Pelton, written topic"),
            ("mapped_file", "  a mapped file and a channel"),
            ("synced", "Pelton, synced topic"),
            ("group_commit", "  a group commit between channels"),
        ],
    ),
    (
        "A pool of four workers",
        &[
            ("jobs", "Pelton, job recipe with ids and retries"),
            ("job_channel", "  a crossbeam channel with neither"),
        ],
    ),
];

const LEGEND: &str = "\
p50 and p99 are the time from send to receive at 100,000 msg/s, for one second.
Stream is the rate at full speed. A stall of the host can decide so short a p99.
More: cargo run --release -p pelton-overview -- --help";

/// Measures the rows in the current directory, and renders them in 80 columns with ANSI colours.
/// If the run is stopped, the remaining rows are left out.
///
/// # Errors
/// If a row cannot be run, or loses, repeats or reorders a message.
pub fn summary(watch: &Watch<'_>) -> Result<String, LoadError> {
    let dir = WorkDir::new(None)?;
    let plan = Plan {
        rounds: 1,
        paced: Duration::from_secs(1),
        stream: Duration::from_millis(250),
        traces: false,
        dir: dir.path(),
        jvm: &|name, _, _| Err(format!("{name} needs Java").into()),
    };
    (watch.announce)("measuring for about 20 s");
    let is_running = || !watch.stop.load(Ordering::Relaxed);
    let mut table = Table::new(["128 B messages", ">p50", ">p99", ">stream"]).header_style(DIM);
    for (heading, rows) in GROUPS.into_iter().take_while(|_| is_running()) {
        table.note(format!("{DIM}{heading}{PLAIN}"));
        for &(name, label) in rows.iter().take_while(|_| is_running()) {
            if name == "mapped" && !can_map(WorkDir::new(Some(plan.dir))?.path()) {
                table.note(format!("  {label}: not available on this file system"));
                continue;
            }
            let figures = in_new_directory(&Row::parse(name, false)?, &plan)
                .map_err(|why| LoadError::Engine(format!("{name} failed: {why}")))?
                .figures;
            let [p50, p99, ..] = figures.latency_ns.map(units::duration);
            let rate = units::rate(figures.per_s.expect("the row is not disturbed"), "msg");
            let style = if label.starts_with("Pelton") {
                BOLD
            } else {
                ""
            };
            table.styled_row(style, [format!("  {label}"), p50, p99, rate]);
        }
    }
    let verdict = format!("verdict: {GREEN}nothing lost, duplicated or out of order{PLAIN}");
    Ok(format!("\n{}\n{LEGEND}\n{verdict}\n", table.text()))
}

/// Some file systems refuse a mapped tail, such as a container's overlay. On others the engine opens
/// without one, and the row would measure something else than its label says.
fn can_map(dir: &Path) -> bool {
    let engine = Engine::builder(dir).mapped_tail(true).open();
    engine.is_ok() && dir.join("shard-0/tail").exists()
}
