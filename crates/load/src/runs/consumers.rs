//! The `consumers` scenario: checks that the cost per message is independent of the number of
//! consumers, from 10 to 10,000.

use std::sync::{
    Arc,
    atomic::{AtomicU8, AtomicU64, Ordering},
};

use pelton::{
    Durability, Engine, HandlerGuard, InitialPosition, Message, SubscriptionKind, Topic, Verdict,
};

use crate::bench::close;
use crate::bench::{Bench, shard_cpu_ns};
use crate::error::LoadError;
use crate::report::Part;
use crate::units;
use crate::verify;
use crate::workload::payload::{HEADER_BYTES, Header};
use crate::workload::wait::STALL_NS;

pub(crate) const CONSUMER_COUNTS: [usize; 4] = [10, 100, 1_000, 10_000];
/// Messages per round. The fastest round is reported, since noise only adds time.
const MESSAGES: u64 = 100_000;
const ROUNDS: u64 = 5;
/// Allowed cost ratio between the most and the fewest consumers, leaving room for cache misses.
const COST_RATIO_MAX: f64 = 2.0;

/// Delivery counts by sequence number.
struct Handled {
    times: Vec<AtomicU8>,
    all: AtomicU64,
}

pub(crate) fn run(bench: &mut Bench<'_>, counts: &[usize]) -> Result<Vec<Part>, LoadError> {
    let kinds = [
        ("Shared", SubscriptionKind::Shared),
        ("KeyShared", SubscriptionKind::KeyShared),
    ];
    let mut parts = Vec::new();
    for (name, kind) in kinds {
        parts.push(run_kind(bench, name, kind, counts)?);
    }
    Ok(parts)
}

fn run_kind(
    bench: &mut Bench<'_>,
    name: &'static str,
    kind: SubscriptionKind,
    counts: &[usize],
) -> Result<Part, LoadError> {
    let mut part = Part::new(name, "memory");
    part.title = format!(
        "{} messages to {} consumers on one {name} subscription, handlers on the shard",
        units::count(MESSAGES),
        counts
            .iter()
            .map(usize::to_string)
            .collect::<Vec<_>>()
            .join(", ")
    );
    part.description = "dispatch cost per message as the number of consumers grows";
    let start_ns = bench.clock.now_ns();
    let mut costs = Vec::new();
    for &consumers in counts {
        if bench.stopped() {
            break;
        }
        bench.progress(&format!("consumers: {name}, {consumers}"));
        let engine = bench.engine(Durability::Memory, "consumers")?;
        let cost = message_cost_ns(&engine, kind, consumers, &mut part.verdict)?;
        close(bench, &engine)?;
        part.figures.push((
            "cost per message",
            format!("{cost:.0} ns of the shard's CPU time with {consumers} consumers"),
        ));
        part.numbers
            .push((format!("message_ns_with_{consumers}_consumers"), cost));
        costs.push(cost);
    }
    part.seconds = (bench.clock.now_ns() - start_ns) as f64 / 1e9;
    part.achieved_per_s = part.verdict.delivered as f64 / part.seconds;
    part.bytes_per_s = part.achieved_per_s * HEADER_BYTES as f64;
    if let (Some(first), Some(last)) = (costs.first(), costs.last())
        && last / first > COST_RATIO_MAX
    {
        part.broken.push(format!(
            "{name}: a message costs {:.1} times as much with the most consumers; the limit is {COST_RATIO_MAX}",
            last / first
        ));
    }
    Ok(part)
}

/// Returns the shard's CPU time per message.
fn message_cost_ns(
    engine: &Engine,
    kind: SubscriptionKind,
    consumers: usize,
    verdict: &mut verify::Verdict,
) -> Result<f64, LoadError> {
    let topic = engine.topic("crowd").durability(Durability::Memory);
    let topic = topic.open().map_err(LoadError::engine)?;
    let published = ROUNDS * MESSAGES;
    let handled = Arc::new(Handled {
        times: (0..published).map(|_| AtomicU8::new(0)).collect(),
        all: AtomicU64::new(0),
    });
    let guards = attach(&topic, kind, consumers, &handled)?;
    let mut producer = topic.producer().open().map_err(LoadError::engine)?;
    let mut best = f64::INFINITY;
    let clock = engine.clock();
    for round in 0..ROUNDS {
        let cpu_ns = shard_cpu_ns();
        for sequence in round * MESSAGES..(round + 1) * MESSAGES {
            let mut payload = [0; HEADER_BYTES];
            let header = Header {
                producer: 0,
                key: 0,
                sequence,
                intended_ns: 0,
            };
            header.write(&mut payload);
            let key = sequence.to_le_bytes();
            let sent = producer.send_message(Message::new(&payload).key(&key));
            sent.map_err(LoadError::engine)?;
        }
        let until_ns = clock.now_ns() + STALL_NS;
        let wanted = (round + 1) * MESSAGES;
        while handled.all.load(Ordering::Relaxed) < wanted && clock.now_ns() < until_ns {
            std::thread::yield_now();
        }
        best = best.min((shard_cpu_ns() - cpu_ns) as f64 / MESSAGES as f64);
    }
    drop(guards);
    let times = |wanted: fn(u8) -> bool| {
        let times = handled.times.iter();
        let found = times.filter(|times| wanted(times.load(Ordering::Relaxed)));
        found.count() as u64
    };
    let delivered = times(|times| times > 0);
    verdict.merge(&verify::Verdict {
        published,
        expected: published,
        delivered,
        acked: delivered,
        lost: published - delivered,
        duplicated: times(|times| times > 1),
        ..verify::Verdict::default()
    });
    Ok(best)
}

fn attach(
    topic: &Topic,
    kind: SubscriptionKind,
    consumers: usize,
    handled: &Arc<Handled>,
) -> Result<Vec<HandlerGuard>, LoadError> {
    let attach = |number: usize| {
        let handled = Arc::clone(handled);
        let subscribe = topic
            .subscribe("sub")
            .kind(kind)
            .initial(InitialPosition::Earliest)
            .name(format!("c{number}"));
        subscribe.handler(move |entry| {
            let header = Header::of_first(entry.messages());
            let counter = header.and_then(|header| handled.times.get(header.sequence as usize));
            if let Some(times) = counter {
                times.fetch_add(1, Ordering::Relaxed);
            }
            handled.all.fetch_add(1, Ordering::Relaxed);
            Verdict::Ack
        })
    };
    let guards = (0..consumers).map(attach).collect::<Result<Vec<_>, _>>();
    guards.map_err(LoadError::engine)
}
