//! The `key-churn` scenario: checks per-key order while KeyShared consumers join and leave.

use pelton::{Durability, Engine};
use pelton_metrics::Counter;

use crate::bench::close;
use crate::bench::{Bench, Shape};
use crate::driver::Driver;
use crate::driver::checks::subscription_name;
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::session::Session;
use crate::units;
use crate::workload::schedule::{Pace, Schedule};

const KEYS: usize = 10_000;
const CONSUMERS: usize = 16;
/// The prefetch window, in messages.
const WINDOW: u32 = 512;
/// Interval between membership changes.
const CHANGE_NS: u64 = 20_000_000;
/// Membership changes between samples of the engine's statistics.
const SAMPLE_EVERY: u64 = 5;
/// More messages than fit in the tail cache, so that deferred entries are read from disk.
const IN_FLIGHT: u64 = 40_000;
const TAIL_BYTES: u64 = 1 << 20;
const TOPIC: &str = "keys";

/// Engine statistics accumulated during the run.
#[derive(Debug, Default)]
struct ChurnStats {
    changes: u64,
    draining_max: u64,
    waiting_max: u64,
    read_bytes: u64,
    written_bytes: u64,
}

pub(crate) fn run(bench: &mut Bench<'_>, seconds: f64) -> Result<Part, LoadError> {
    let shape = Shape {
        consumers: CONSUMERS,
        keys: KEYS,
        sample: 64,
        window: WINDOW,
        in_flight: Some(IN_FLIGHT),
        ..Shape::one_to_one(bench.options)
    };
    let mut builder = bench.builder(shape.durability, "engine")?;
    if shape.durability != Durability::Memory {
        builder = builder.tail_bytes(TAIL_BYTES);
    }
    let engine = builder.open().map_err(LoadError::engine)?;
    let topic = engine.topic(TOPIC).durability(shape.durability).open();
    let topic = topic.map_err(LoadError::engine)?;
    let mut session = Session::bulk(bench, &engine, vec![topic], &shape)?;
    session.driver.open_windows()?;
    bench.progress(&format!(
        "key-churn: {CONSUMERS} consumers joining and leaving"
    ));
    let start_ns = session.driver.now_ns();
    let end_ns = start_ns + (seconds * 1e9) as u64;
    let totals = churn(bench, &engine, &mut session.driver, end_ns)?;
    session.driver.drain()?;
    let measured_s = (session.driver.now_ns() - start_ns) as f64 / 1e9;
    session.driver.flush()?;
    session
        .driver
        .compare_acks(&engine.metrics().map_err(LoadError::engine)?);
    let mut part = session.part("key-churn", measured_s)?;
    report(&mut part, &totals, bench.options.message_bytes());
    drop(session);
    close(bench, &engine)?;
    Ok(part)
}

/// Runs the load until `end_ns` while adding and removing consumers. At least one remains.
fn churn(
    bench: &Bench<'_>,
    engine: &Engine,
    driver: &mut Driver<'_>,
    end_ns: u64,
) -> Result<ChurnStats, LoadError> {
    let mut schedule = Schedule::new(Pace::Saturated, 0);
    let mut attached = Vec::from_iter(0..CONSUMERS);
    let mut detached = Vec::new();
    let mut totals = ChurnStats::default();
    while driver.now_ns() < end_ns && !bench.stopped() {
        driver.run(&mut schedule, end_ns.min(driver.now_ns() + CHANGE_NS))?;
        // Fibonacci hashing gives an irregular but repeatable sequence.
        let random = (totals.changes + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        let leaves = attached.len() > 1 && random % 2 == 0;
        if let Some(worker) = detached.pop_if(|_| !leaves) {
            driver.restore_worker(worker)?;
            attached.push(worker);
        } else {
            let worker = attached.swap_remove(random as usize % attached.len());
            driver.drop_worker(worker)?;
            // The oldest returns first, so that a consumer does not simply get its keys back.
            detached.insert(0, worker);
        }
        totals.changes += 1;
        if totals.changes % SAMPLE_EVERY == 0 {
            totals.sample(engine)?;
        }
    }
    totals.sample(engine)?;
    Ok(totals)
}

impl ChurnStats {
    fn sample(&mut self, engine: &Engine) -> Result<(), LoadError> {
        let stats = engine.metrics().map_err(LoadError::engine)?;
        let measured = stats.merged();
        self.read_bytes = measured.counters.get(Counter::BytesRead);
        self.written_bytes = measured.counters.get(Counter::BytesWritten);
        if let Some(found) = stats.subscription(TOPIC, &subscription_name(0)) {
            self.draining_max = self.draining_max.max(found.draining_keys);
            self.waiting_max = self.waiting_max.max(found.replay_entries);
        }
        Ok(())
    }
}

fn report(part: &mut Part, totals: &ChurnStats, message_bytes: usize) {
    let amplification = totals.read_bytes as f64 / (totals.written_bytes as f64).max(1.0);
    part.title = format!(
        "{CONSUMERS} KeyShared consumers, one joins or leaves every {} ms, {} keys, messages of {message_bytes} B",
        CHANGE_NS / 1_000_000,
        units::count(KEYS as u64),
    );
    part.description = "per-key ordering and its cost while keys move between consumers";
    part.figures = vec![
        ("joins and leaves", units::count(totals.changes)),
        (
            "blocked hashes",
            format!(
                "at most {} waiting for acks from a previous owner; at most {} entries deferred",
                units::count(totals.draining_max),
                units::count(totals.waiting_max)
            ),
        ),
        (
            "read amplification",
            format!("{amplification:.2} bytes read from disk for each byte written"),
        ),
    ];
    part.numbers = [
        ("consumer_changes", totals.changes as f64),
        ("blocked_hashes_max", totals.draining_max as f64),
        ("entries_put_aside_max", totals.waiting_max as f64),
        ("read_amplification", amplification),
    ]
    .map(|(name, number)| (name.to_owned(), number))
    .into();
}
