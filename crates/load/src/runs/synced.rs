//! The `synced` scenario: latency and throughput of durable publishes.

use pelton::{Durability, Engine};

use crate::bench::rounds::{ROUNDS, Rounds};
use crate::bench::{Bench, Shape, warm_up_ns};
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::session::Session;
use crate::scenario::durability_name;

/// Payload in flight, matching the log's two commit buffers.
const IN_FLIGHT_BYTES: u64 = 8 << 20;

/// The fewest commits in a round that give a reliable median.
const SYNCS_MIN: usize = 25;

/// Long enough for the log to start reusing fully written segments.
const WARM_UP_NS: u64 = 700_000_000;

/// A message size of the saturated parts, and its labels in the report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeCase {
    name: &'static str,
    message_bytes: usize,
}

impl SizeCase {
    pub(crate) const SMALL: SizeCase = SizeCase {
        name: "synced, 256 B",
        message_bytes: 256,
    };

    /// Returns the user's size, or else a small and a large one.
    pub(crate) fn all(message_bytes: Option<usize>) -> Vec<SizeCase> {
        match message_bytes {
            Some(message_bytes) => vec![SizeCase {
                name: "synced, saturated",
                message_bytes,
            }],
            None => vec![
                SizeCase::SMALL,
                SizeCase {
                    name: "synced, 4 KiB",
                    message_bytes: 4_096,
                },
            ],
        }
    }
}

fn shape(bench: &Bench<'_>, message_bytes: usize) -> Shape {
    Shape {
        message_bytes,
        durability: match bench.options.durability() {
            Durability::Memory => Durability::Synced,
            other => other,
        },
        sample: 16,
        window: 16_384,
        // More than the log can batch would only add queueing.
        in_flight: Some((IN_FLIGHT_BYTES / message_bytes as u64).clamp(512, 16_384)),
        ..Shape::one_to_one(bench.options)
    }
}

/// Measures receipt latency with one publish in flight.
pub(crate) fn depth_1(
    bench: &mut Bench<'_>,
    engine: &Engine,
    seconds: f64,
) -> Result<Part, LoadError> {
    let shape = Shape {
        sample: 1,
        ..shape(bench, bench.options.message_bytes.unwrap_or(256))
    };
    let mut session = Session::on_all_shards(bench, engine, "synced-1", &shape)?;
    session.driver.open_windows()?;
    bench.progress("synced, one in flight: warming up");
    let warm = session.driver.now_ns() + warm_up_ns(WARM_UP_NS / 4, seconds);
    while session.driver.now_ns() < warm && !bench.stopped() {
        session.driver.send_and_wait()?;
    }
    session.driver.drain()?;
    let round_ns = (seconds * 1e9) as u64 / ROUNDS;
    let mut busy_s = 0.0;
    session.begin()?;
    Rounds::new("synced, one in flight:").run(bench, |bench, _| {
        let start_ns = session.driver.now_ns();
        let mut commits = 0;
        let short = |now_ns, commits| now_ns - start_ns < round_ns || commits < SYNCS_MIN;
        while short(session.driver.now_ns(), commits) && !bench.stopped() {
            session.driver.send_and_wait()?;
            commits += 1;
        }
        busy_s += (session.driver.now_ns() - start_ns) as f64 / 1e9;
        session.driver.drain()?;
        Ok([])
    })?;
    let mut part = session.part("synced, one in flight", busy_s)?;
    part.title = format!(
        "one {} message of {} B at a time, waiting for each receipt",
        durability_name(shape.durability),
        shape.message_bytes
    );
    part.description = "time until a message is durable, dominated by the disk's sync latency";
    Ok(part)
}

/// Measures saturated throughput.
pub(crate) fn saturated(
    bench: &mut Bench<'_>,
    engine: &Engine,
    case: SizeCase,
    seconds: f64,
) -> Result<Part, LoadError> {
    let SizeCase {
        name,
        message_bytes,
    } = case;
    let shape = shape(bench, message_bytes);
    let mut session =
        Session::on_all_shards(bench, engine, &format!("synced-{message_bytes}"), &shape)?;
    session.driver.open_windows()?;
    bench.progress(&format!("{name}: warming up"));
    session.saturate(warm_up_ns(WARM_UP_NS, seconds))?;
    let round_ns = (seconds * 1e9) as u64 / ROUNDS;
    let mut busy_s = 0.0;
    session.begin()?;
    let mut rates = Vec::new();
    Rounds::new(format!("{name}:")).run(bench, |_, _| {
        let delivered = session.saturate(round_ns)?;
        busy_s += delivered.seconds;
        rates.push(delivered.bytes_per_s);
        Ok([])
    })?;
    let mut part = session.part(name, busy_s)?;
    part.rate_samples = rates;
    part.title = format!(
        "{} single-message entries of {message_bytes} B, at maximum rate; 1 client thread",
        durability_name(shape.durability)
    );
    part.description = "durable messages per second";
    Ok(part)
}
