//! The `backlog` scenario: drains an uncached backlog from disk.

use std::{fs, path::Path};

use pelton::Engine;

use crate::bench::rounds::{ROUNDS, Rounds};
use crate::bench::{Bench, NO_SAMPLE, Shape};
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::session::Session;
use crate::scenario::durability_name;
use crate::units;
use crate::workload::schedule::{Pace, Schedule};

/// Several times a shard's 32 MiB tail cache, so that nearly all reads go to disk.
const BYTES_MIN: u64 = 256 << 20;

/// Backlog size per second of requested duration, allowing for the drain.
const BYTES_PER_SECOND: f64 = (64 << 20) as f64;

/// The prefetch window, in messages.
const WINDOW: u32 = 8_192;

pub(crate) fn run(bench: &mut Bench<'_>, engine: &Engine, seconds: f64) -> Result<Part, LoadError> {
    let shape = Shape {
        sample: NO_SAMPLE,
        window: WINDOW,
        in_flight: Some(u64::MAX),
        ..Shape::one_to_one(bench.options)
    };
    let wanted = BYTES_MIN.max((seconds * BYTES_PER_SECOND) as u64);
    let mut session = Session::on_all_shards(bench, engine, "backlog", &shape)?;
    bench.progress(&format!("backlog: writing {}", units::bytes(wanted as f64)));
    let write_start_ns = session.driver.now_ns();
    let wanted_entries = wanted / shape.message_bytes as u64;
    let mut schedule = Schedule::new(Pace::Saturated, 0).at_most(wanted_entries);
    session.driver.run(&mut schedule, u64::MAX)?;
    // Fewer than requested if the run was stopped.
    let entries = schedule.sent();
    let written = entries * shape.message_bytes as u64;
    session.driver.flush()?;
    let write_s = (session.driver.now_ns() - write_start_ns) as f64 / 1e9;
    let dropped = drop_segments(bench.work()?.path());

    let mut busy_s = 0.0;
    session.begin()?;
    Rounds::new("backlog: draining,").run(bench, |_, n| {
        // The last round includes the remainder.
        let share = if n == ROUNDS {
            entries - entries / ROUNDS * (ROUNDS - 1)
        } else {
            entries / ROUNDS
        };
        let delivered = session.delivered(|driver| driver.receive_exactly(share))?;
        busy_s += delivered.seconds;
        Ok([])
    })?;
    // Drain anything left after an early stop or a failure.
    let drain_start_ns = session.driver.now_ns();
    session.driver.open_windows()?;
    session.driver.drain()?;
    busy_s += (session.driver.now_ns() - drain_start_ns) as f64 / 1e9;
    let mut part = session.part("backlog", busy_s)?;
    // The messages were held back deliberately, so their latency is meaningless.
    part.end_to_end.clear();
    part.title = format!(
        "{} of {} messages of {} B written, then dropped from the page cache ({dropped} segments) and drained",
        units::bytes(written as f64),
        durability_name(shape.durability),
        shape.message_bytes
    );
    part.description = "catch-up throughput for a backlog that is only on disk";
    let write_rate = units::bytes(written as f64 / write_s);
    part.figures.push((
        "write rate",
        format!("{write_rate}/s of payload, with no consumer"),
    ));
    Ok(part)
}

/// Evicts all segments and packs under `dir` from the page cache and returns their number.
fn drop_segments(dir: &Path) -> usize {
    let Ok(entries) = fs::read_dir(dir) else {
        return 0;
    };
    entries
        .flatten()
        .map(|entry| {
            let path = entry.path();
            let segment = path
                .extension()
                .is_some_and(|it| it == "log" || it == "pack");
            match () {
                () if path.is_dir() => drop_segments(&path),
                () if segment && pelton_sys::drop_page_cache(&path).is_ok() => 1,
                () => 0,
            }
        })
        .sum()
}
