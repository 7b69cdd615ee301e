//! The `throughput`, `batch`, `shared` and `fanout` scenarios.

use pelton::{Durability, Engine};

use crate::baseline::commit::RawLog;
use crate::baseline::neighbours::Neighbours;
use crate::baseline::{echo, let_shards_park};
use crate::bench::rounds::{ROUNDS, Rounds, Sample};
use crate::bench::{Bench, Shape, p50_over_limit, warm_up_ns};
use crate::channel::relay;
use crate::error::LoadError;
use crate::report::Part;
use crate::report::compare::{Comparison, Figure};
use crate::runs::paced::{Limit, Paced};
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
    /// Key of the ratio in the report.
    pub(crate) ratio: &'static str,
}

/// Returns the workload for `options`.
pub(crate) fn stream_of(options: &Options, seconds: f64) -> Stream {
    let (name, ratio, description) = match options.scenario {
        Scenario::Batch => (
            "batch",
            "batch_vs_crossbeam",
            "messages per second with producer batching",
        ),
        Scenario::Shared => (
            "shared",
            "shared_vs_crossbeam",
            "messages per second when 100 consumers share one subscription",
        ),
        Scenario::Fanout => (
            "fanout",
            "fanout_vs_crossbeam",
            "deliveries per second when ten subscriptions each get every message",
        ),
        _ => (
            "throughput",
            "throughput_vs_crossbeam",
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
        ratio,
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

/// Runs closed-loop rounds, alternating with the baseline.
fn saturated(
    bench: &mut Bench<'_>,
    stream: &Stream,
    session: &mut Session<'_>,
) -> Result<Part, LoadError> {
    let round_ns = (stream.seconds * 1e9) as u64 / ROUNDS;
    let mut seconds = 0.0;
    session.begin()?;
    let [rounds] = Rounds::new(format!("{}:", stream.name)).run(bench, |bench, _| {
        let baseline = bench.crossbeam(round_ns / 4, |ns| {
            relay::per_s(stream.shape.message_bytes, ns).map_err(LoadError::engine)
        })?;
        let delivered = session.saturate(round_ns)?;
        seconds += delivered.seconds;
        let measured = delivered.messages_per_s;
        Ok([Some(Sample { measured, baseline })])
    })?;
    bench.ring_per_s(round_ns / 4)?;
    let mut part = session.part(stream.name, seconds)?;
    part.rate_samples = rounds.iter().map(|round| round.measured).collect();
    part.comparisons.extend(Comparison::from_rounds(
        stream.ratio,
        "rate",
        "the crossbeam pipeline over the same two hops",
        Figure::MessagesPerSecond,
        &rounds,
    ));
    part.notes.push(Part::CLOSED_LOOP.into());
    Ok(part)
}

/// Runs open-loop rounds at `rate`, alternating with the raw limit on the same schedule. Latency
/// is measured from the intended send times.
fn at_rate(
    bench: &mut Bench<'_>,
    stream: &Stream,
    session: &mut Session<'_>,
    rate: u64,
) -> Result<Part, LoadError> {
    let Shape {
        durability,
        message_bytes,
        batch,
        ..
    } = stream.shape;
    let (limit, mut log) = match durability {
        Durability::Synced if bench.options.baselines => (
            Limit::GroupCommit,
            Some(RawLog::create(bench.work()?.path())?),
        ),
        _ => (Limit::Echo, None),
    };
    let idle = bench.options.idle.unwrap_or_default();
    let mut paced = Paced::new(limit, rate, batch as u64, stream.seconds);
    let baseline_before = bench.latency_limit(durability)?;
    let neighbours = Neighbours::now();
    session.begin()?;
    let mut measured_ns = 0;
    let label = format!("{}: {},", stream.name, units::rate(rate as f64, "msg"));
    let rounds = Rounds::new(label)
        .count(paced.rounds())
        .run(bench, |bench, _| {
            let clock = &bench.clock;
            let start_ns = session.driver.now_ns();
            session
                .driver
                .run(&mut paced.schedule(start_ns), paced.end_ns(start_ns))?;
            session.driver.drain()?;
            measured_ns += paced.round_ns(session.driver.now_ns() - start_ns, bench.stopped());
            let_shards_park();
            let schedule = paced.schedule(clock.now_ns());
            let end_ns = paced.end_ns(clock.now_ns());
            let over = |now_ns| now_ns >= end_ns || bench.stopped();
            let round = session.driver.measurements.end_round();
            Ok(match &mut log {
                _ if !bench.options.baselines => [None; 3],
                Some(log) => {
                    let raw = log.group_commits(clock, schedule, message_bytes * batch, over)?;
                    paced.compare(&round.receipt, &raw)
                }
                None => paced.compare(
                    &round.end_to_end,
                    &echo::round_trips(clock, idle, schedule, over),
                ),
            })
        })?;
    let mut part = session.part(stream.name, measured_ns as f64 / 1e9)?;
    part.others
        .push(("generator lag", part.lag.histogram().clone()));
    if bench.options.baselines {
        paced.report(&mut part, &rounds);
    }
    part.offered_per_s = Some(rate as f64);
    let baseline_after = bench.latency_limit(durability)?;
    part.comparisons.extend(p50_over_limit(
        &part,
        durability,
        [baseline_before, baseline_after],
        neighbours.share(),
    ));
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
