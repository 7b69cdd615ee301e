//! The `throughput`, `batch`, `shared` and `fanout` scenarios.

use pelton::Engine;

use crate::bench::rounds::{ROUNDS, Rounds};
use crate::bench::{Bench, Shape, warm_up_ns};
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::paced::Paced;
use crate::runs::session::Session;
use crate::scenario::{Options, Scenario, durability_name};
use crate::units;

/// Time to fault in memory, grow buffers and let moving averages converge.
const WARM_UP_NS: u64 = 200_000_000;

/// A streaming workload and its report labels.
pub(crate) struct Stream {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) shape: Shape,
    /// Messages per second; `None` for as fast as possible.
    pub(crate) rate: Option<u64>,
    pub(crate) seconds: f64,
}

/// Returns the workload for `options`.
pub(crate) fn stream_of(options: &Options, seconds: f64) -> Stream {
    let (name, description) = match options.scenario {
        Scenario::Batch => ("batch", "messages per second with producer batching"),
        Scenario::Shared => (
            "shared",
            "messages per second when 100 consumers share one subscription",
        ),
        Scenario::Fanout => (
            "fanout",
            "deliveries per second when ten subscriptions each get every message",
        ),
        _ => (
            "throughput",
            "messages per second, each published, dispatched by permits, checked and acked individually",
        ),
    };
    let batch = options.batch();
    let (subscriptions, consumers) = match options.scenario {
        Scenario::Shared => (1, 100),
        Scenario::Fanout => (10, 1),
        _ => (1, 1),
    };
    Stream {
        name,
        description,
        shape: Shape {
            subscriptions,
            consumers,
            batch,
            // When saturated, timing every receipt would dominate the measurement.
            sample: if options.rate.is_some() { 1 } else { 64 },
            window: window(batch, consumers),
            ..Shape::one_to_one(options)
        },
        rate: options.rate,
        seconds,
    }
}

/// Returns a window large enough to keep a consumer busy, smaller if consumers share the load.
fn window(batch: usize, consumers: usize) -> u32 {
    let entries = if consumers > 1 { 64 } else { 512 };
    u32::try_from((entries * batch).clamp(64, 1 << 17)).expect("clamped")
}

pub(crate) fn run(
    bench: &mut Bench<'_>,
    engine: &Engine,
    stream: &Stream,
) -> Result<Part, LoadError> {
    let mut session = Session::on_all_shards(bench, engine, stream.name, &stream.shape)?;
    session.driver.open_windows()?;
    bench.progress(&format!("{}: warming up", stream.name));
    session.saturate(warm_up_ns(WARM_UP_NS, stream.seconds))?;
    let mut part = match stream.rate {
        None => saturated(bench, stream, &mut session)?,
        Some(rate) => at_rate(bench, stream, &mut session, rate)?,
    };
    part.description = stream.description;
    part.title = title(stream, bench.options.shards);
    Ok(part)
}

/// Runs closed-loop rounds.
fn saturated(
    bench: &mut Bench<'_>,
    stream: &Stream,
    session: &mut Session<'_>,
) -> Result<Part, LoadError> {
    let round_ns = (stream.seconds * 1e9) as u64 / ROUNDS;
    let mut seconds = 0.0;
    session.begin()?;
    let mut rates = Vec::new();
    Rounds::new(format!("{}:", stream.name)).run(bench, |_, _| {
        let delivered = session.saturate(round_ns)?;
        seconds += delivered.seconds;
        rates.push(delivered.messages_per_s);
        Ok([])
    })?;
    let mut part = session.part(stream.name, seconds)?;
    part.rate_samples = rates;
    part.notes.push(Part::CLOSED_LOOP.into());
    Ok(part)
}

/// Runs open-loop rounds at `rate`. Latency is measured from the intended send times.
fn at_rate(
    bench: &mut Bench<'_>,
    stream: &Stream,
    session: &mut Session<'_>,
    rate: u64,
) -> Result<Part, LoadError> {
    let paced = Paced::new(rate, stream.shape.batch as u64, stream.seconds);
    session.begin()?;
    let mut measured_ns = 0;
    let label = format!("{}: {},", stream.name, units::rate(rate as f64, "msg"));
    Rounds::new(label)
        .count(paced.rounds())
        .run(bench, |bench, _| {
            let start_ns = session.driver.now_ns();
            session
                .driver
                .run(&mut paced.schedule(start_ns), paced.end_ns(start_ns))?;
            session.driver.drain()?;
            measured_ns += paced.round_ns(session.driver.now_ns() - start_ns, bench.stopped());
            Ok([])
        })?;
    let mut part = session.part(stream.name, measured_ns as f64 / 1e9)?;
    part.others
        .push(("generator lag", part.lag.histogram().clone()));
    part.offered_per_s = Some(rate as f64);
    Ok(part)
}

fn title(stream: &Stream, shards: usize) -> String {
    let Shape {
        subscriptions,
        consumers,
        message_bytes,
        batch,
        durability,
        ..
    } = stream.shape;
    let entries = match batch {
        1 => format!("single-message entries of {message_bytes} B"),
        n => format!("entries of {n} messages of {message_bytes} B"),
    };
    let receivers = match (subscriptions, consumers) {
        (1, 1) => String::new(),
        (1, n) => format!(", {n} consumers on a Shared subscription"),
        (n, _) => format!(", {n} subscriptions"),
    };
    let shard_threads = match shards {
        1 => "1 shard thread".into(),
        n => format!("{n} shard threads, a topic on each"),
    };
    format!(
        "{entries}, {}{receivers}; {shard_threads}, 1 client thread that publishes and consumes",
        durability_name(durability)
    )
}
