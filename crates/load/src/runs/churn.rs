//! Consumers that come and go on a KeyShared subscription under load: whatever they do, each key stays in
//! order.

use pelton::{Engine, SubscriptionKind, Topic};
use pelton_metrics::Counter;

use crate::bench::close;
use crate::bench::{Bench, Shape, part_of};
use crate::client::embedded::Client;
use crate::client::recorder::FILL;
use crate::error::LoadError;
use crate::report::Part;
use crate::units;
use crate::verify::Verifier;
use crate::workload::payload::HEADER_BYTES;
use crate::workload::schedule::{Pace, Schedule};

const KEYS: u32 = 10_000;
const CONSUMERS: usize = 16;
/// Messages a consumer asks for ahead.
const WINDOW: u32 = 512;
/// As often somebody comes or goes.
const CHANGE_NS: u64 = 20_000_000;
/// Every so many changes the engine is asked how it is.
const ASK_EVERY: u64 = 5;
/// Messages under way: more than the tail holds in memory, so that what waits is read from disk.
const UNDER_WAY: u64 = 40_000;
const TAIL_BYTES: u64 = 1 << 20;
const SUBSCRIPTION: &str = "owners";

/// What the run saw of the engine while it went on.
#[derive(Debug, Default)]
struct Watched {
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
    // They are checked as one: a key is in order whoever has it.
    let one = verifier.add_consumer(all);
    let mut client = bench.bare_client(&engine, verifier, shape.message_bytes);
    client.bound(UNDER_WAY);
    client.add_sender(&topic, (shape.message_bytes, 1), 64)?;
    for _ in 0..CONSUMERS {
        join(&mut client, &topic, one)?;
    }
    bench.say(&format!("key-churn: {CONSUMERS} consumers come and go"));
    let start_ns = client.now_ns();
    let end_ns = start_ns + (seconds * 1e9) as u64;
    let watched = churn(bench, &engine, &topic, &mut client, end_ns)?;
    client.drain()?;
    let measured_s = (client.now_ns() - start_ns) as f64 / 1e9;
    let mut part = part_of("key-churn", &shape, &mut client, measured_s);
    client.flush_acks()?;
    let stats = engine.stats().map_err(LoadError::engine)?;
    if let Some(found) = stats.subscription("keys", SUBSCRIPTION) {
        let label = format!("keys/{SUBSCRIPTION}");
        let verifier = &mut client.seen.verifier;
        verifier.engine_acked(&label, found.acked_messages);
    }
    part.verdict = client.seen.verifier.verdict();
    tell(&mut part, &watched, bench.options.message_bytes());
    drop(client);
    close(bench, engine)?;
    Ok(part)
}

/// Sends and receives until `end_ns`, and has somebody come or go now and then. At least one stays.
fn churn(
    bench: &Bench<'_>,
    engine: &Engine,
    topic: &Topic,
    client: &mut Client,
    end_ns: u64,
) -> Result<Watched, LoadError> {
    let mut schedule = Schedule::new(Pace::Saturated, 0);
    let content = vec![FILL; bench.options.message_bytes() - HEADER_BYTES];
    let mut watched = Watched::default();
    while client.now_ns() < end_ns && !bench.stopped() && !client.stalled {
        let until_ns = end_ns.min(client.now_ns() + CHANGE_NS);
        client.run_with(&mut schedule, until_ns, |client, n, due_ns| {
            // Neighbours in time are of different keys; each key comes once in KEYS messages.
            let key = (n.wrapping_mul(7_919) % u64::from(KEYS)) as u32;
            client.try_send_content(0, (key, Some(&key.to_le_bytes())), &content, due_ns)
        })?;
        // Any order will do, as long as it is no pattern: the golden ratio, in 64 bits.
        let chance = (watched.changes + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        let takers = client.takers();
        if takers == CONSUMERS || takers > 1 && chance % 2 == 0 {
            client.detach(chance as usize % takers)?;
        } else {
            join(client, topic, 0)?;
        }
        watched.changes += 1;
        if watched.changes % ASK_EVERY == 0 {
            watched.ask(engine)?;
        }
    }
    watched.ask(engine)?;
    Ok(watched)
}

fn join(client: &mut Client, topic: &Topic, index: usize) -> Result<(), LoadError> {
    let subscribe = topic.subscribe(SUBSCRIPTION);
    let subscribe = subscribe.kind(SubscriptionKind::KeyShared);
    client.attach(subscribe, WINDOW, index)?;
    client.open_windows()
}

impl Watched {
    fn ask(&mut self, engine: &Engine) -> Result<(), LoadError> {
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

fn tell(part: &mut Part, watched: &Watched, message_bytes: usize) {
    let amplification = watched.read_bytes as f64 / (watched.written_bytes as f64).max(1.0);
    part.title = format!(
        "{CONSUMERS} KeyShared consumers, one comes or goes every {} ms, {} keys, messages of {message_bytes} B",
        CHANGE_NS / 1_000_000,
        units::count(u64::from(KEYS)),
    );
    part.meaning = "whether a key stays in order while its owners change, and what that costs";
    part.figures = vec![
        ("came or went", units::count(watched.changes)),
        (
            "blocked hashes",
            format!(
                "at most {} that moved while a former owner held some of them; at most {} entries put aside",
                units::count(watched.draining_max),
                units::count(watched.waiting_max)
            ),
        ),
        (
            "read amplification",
            format!("{amplification:.2} bytes read from disk for each byte written"),
        ),
    ];
    part.numbers = [
        ("consumer_changes", watched.changes as f64),
        ("blocked_hashes_max", watched.draining_max as f64),
        ("entries_put_aside_max", watched.waiting_max as f64),
        ("read_amplification", amplification),
    ]
    .map(|(name, number)| (name.to_owned(), number))
    .into();
}
