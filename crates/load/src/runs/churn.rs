//! The `key-churn` scenario: checks per-key order while KeyShared consumers join and leave.

use pelton::{Engine, SubscriptionKind, Topic};
use pelton_metrics::Counter;

use crate::bench::close;
use crate::bench::{Bench, Shape, part_of};
use crate::error::LoadError;
use crate::fixed::embedded::Client;
use crate::report::Part;
use crate::units;
use crate::verify::Verifier;
use crate::workload::payload::FILL;
use crate::workload::payload::HEADER_BYTES;
use crate::workload::schedule::{Pace, Schedule};

const KEYS: u32 = 10_000;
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
const SUBSCRIPTION: &str = "owners";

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
    let shape = Shape::one_to_one(bench.options);
    let builder = bench.builder(shape.durability, "engine")?;
    let engine = builder.tail_bytes(TAIL_BYTES).open();
    let engine = engine.map_err(LoadError::engine)?;
    let topic = engine.topic("keys").durability(shape.durability).open();
    let topic = topic.map_err(LoadError::engine)?;
    let mut verifier = Verifier::new(1, KEYS as usize);
    let all = verifier.add_subscription(format!("keys/{SUBSCRIPTION}"), 0..1);
    // Verify all consumers as one, since order must hold across changes of owner.
    let one = verifier.add_consumer(all);
    let mut client = bench.bare_client(&engine, verifier, shape.message_bytes);
    client.limit_in_flight(IN_FLIGHT);
    client.add_sender(&topic, (shape.message_bytes, 1), 64)?;
    for _ in 0..CONSUMERS {
        join(&mut client, &topic, one)?;
    }
    bench.progress(&format!(
        "key-churn: {CONSUMERS} consumers joining and leaving"
    ));
    let start_ns = client.now_ns();
    let end_ns = start_ns + (seconds * 1e9) as u64;
    let totals = churn(bench, &engine, &topic, &mut client, end_ns)?;
    client.drain()?;
    let measured_s = (client.now_ns() - start_ns) as f64 / 1e9;
    let mut part = part_of("key-churn", &shape, &mut client, measured_s);
    client.flush_acks()?;
    let stats = engine.stats().map_err(LoadError::engine)?;
    if let Some(found) = stats.subscription("keys", SUBSCRIPTION) {
        let label = format!("keys/{SUBSCRIPTION}");
        let verifier = &mut client.recorder.verifier;
        verifier.engine_acked(&label, found.acked_messages);
    }
    part.verdict = client.recorder.verifier.verdict();
    report(&mut part, &totals, bench.options.message_bytes());
    drop(client);
    close(bench, &engine)?;
    Ok(part)
}

/// Runs the load until `end_ns` while adding and removing consumers. At least one remains.
fn churn(
    bench: &Bench<'_>,
    engine: &Engine,
    topic: &Topic,
    client: &mut Client,
    end_ns: u64,
) -> Result<ChurnStats, LoadError> {
    let mut schedule = Schedule::new(Pace::Saturated, 0);
    let content = vec![FILL; bench.options.message_bytes() - HEADER_BYTES];
    let mut totals = ChurnStats::default();
    while client.now_ns() < end_ns && !bench.stopped() && !client.stalled {
        let until_ns = end_ns.min(client.now_ns() + CHANGE_NS);
        client.run_with(&mut schedule, until_ns, |client, n, due_ns| {
            // A coprime stride visits each key once per KEYS messages.
            let key = (n.wrapping_mul(7_919) % u64::from(KEYS)) as u32;
            client.try_send_content(0, (key, Some(&key.to_le_bytes())), &content, due_ns)
        })?;
        // Fibonacci hashing gives an irregular but repeatable sequence.
        let random = (totals.changes + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        let consumers = client.consumers();
        if consumers == CONSUMERS || consumers > 1 && random % 2 == 0 {
            client.detach(random as usize % consumers)?;
        } else {
            join(client, topic, 0)?;
        }
        totals.changes += 1;
        if totals.changes % SAMPLE_EVERY == 0 {
            totals.sample(engine)?;
        }
    }
    totals.sample(engine)?;
    Ok(totals)
}

fn join(client: &mut Client, topic: &Topic, index: usize) -> Result<(), LoadError> {
    let subscribe = topic.subscribe(SUBSCRIPTION);
    let subscribe = subscribe.kind(SubscriptionKind::KeyShared);
    client.attach(subscribe, WINDOW, index)?;
    client.open_windows()
}

impl ChurnStats {
    fn sample(&mut self, engine: &Engine) -> Result<(), LoadError> {
        let stats = engine.stats().map_err(LoadError::engine)?;
        let measured = stats.merged();
        self.read_bytes += measured.counters.get(Counter::BytesRead);
        self.written_bytes += measured.counters.get(Counter::BytesWritten);
        if let Some(found) = stats.subscription("keys", SUBSCRIPTION) {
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
        units::count(u64::from(KEYS)),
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
