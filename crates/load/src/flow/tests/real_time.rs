//! Measures sustained rate limits on threaded engines in real time.
//!
//! In `scopes`, a different scope has the lowest limit in each of three engines.

use pelton::policy::DispatchRate;
use pelton::{Durability, Engine, Policy, Topic};

use super::collector::{Collector, publish};
use crate::error::LoadError;
use crate::flow::dispatches::{Dispatch, excess, merged, per_second};
use crate::flow::figure::{Expected, Figure};
use crate::flow::legacy::{Entry, Reader};
use crate::flow::legacy_limit::{Limit, Unit, simulate};

const SECOND: u64 = 1_000_000_000;
/// The legacy model's measurement interval, matching the engine's.
const FROM_NS: u64 = SECOND;
const TO_NS: u64 = 11 * SECOND;

/// Computes a statistic from per-subscription dispatches and a time interval.
type Measure = fn(&[Vec<Dispatch>], u64, u64) -> f64;

/// Opens an in-memory topic with `policy`.
fn open(engine: &Engine, name: &str, policy: &Policy) -> Result<Topic, LoadError> {
    let topic = engine.topic(name).durability(Durability::Memory);
    let topic = topic.open().map_err(LoadError::engine)?;
    topic
        .update_policy(|it| it.clone_from(policy))
        .map_err(LoadError::engine)?;
    Ok(topic)
}

/// Measures an engine limit over 10 partitions and, on a second engine, a topic limit.
pub(super) fn bytes() -> Result<Vec<Figure>, LoadError> {
    const PARTITIONS: usize = 10;
    const ENGINE_LIMIT: u64 = 1_000_000;
    const TOPIC_LIMIT: u64 = 100_000;
    let entry = Entry {
        messages: 1,
        bytes: 5_000,
    };
    let rate = |per_s: u64| DispatchRate::bytes_per_second(per_s.cast_signed());
    let engines = [rate(ENGINE_LIMIT), DispatchRate::default()]
        .map(|rate| Engine::in_memory().dispatch_rate(rate).open());
    let [limited, free] = engines.map(|engine| engine.map_err(LoadError::engine));
    let limited = limited?;
    let free = free?;
    let mut topics = Vec::new();
    for number in 0..PARTITIONS {
        let name = format!("t-partition-{number}");
        topics.push(open(&limited, &name, &Policy::default())?);
    }
    let mut policy = Policy::default();
    policy.dispatch_rate = rate(TOPIC_LIMIT);
    topics.push(open(&free, "t", &policy)?);
    let mut collector = Collector::new();
    // Each topic gets 100 KB/s, so 15 s of data covers the burst and the measurement.
    let count = 15 * TOPIC_LIMIT / entry.bytes;
    for topic in &topics {
        collector.subscribe(topic, "all")?;
        publish(topic, entry, count)?;
    }
    let stats = free.metrics().map_err(LoadError::engine)?;
    let topic = stats.topic("t").cloned().unwrap_or_default();
    let entry_bytes = topic.bytes / topic.entries.max(1);
    let mut collected = collector.collect()?;
    for dispatched in collected.by_subscription.iter_mut().flatten() {
        dispatched.amount *= entry_bytes;
    }
    let backlog = vec![entry; count as usize];
    let figure = |limit: &str, per_s: u64, dispatched: &[Vec<Dispatch>]| {
        let mut readers = vec![Reader::unlimited(&backlog); dispatched.len()];
        let mut old = Limit::new(Unit::Bytes, per_s);
        let old = merged(&simulate(&mut readers, &mut old, TO_NS));
        Figure::new(
            format!("bytes/s over 10 s: {limit}"),
            Expected::within(1.0, per_s as f64),
            per_second(&merged(dispatched), collected.from_ns, collected.to_ns).round(),
            per_second(&old, FROM_NS, TO_NS),
        )
    };
    let (ten, one) = collected.by_subscription.split_at(PARTITIONS);
    Ok(vec![
        figure("1 MB/s over 10 partitions", ENGINE_LIMIT, ten),
        figure("100 KB/s on one topic", TOPIC_LIMIT, one),
    ])
}

/// Messages per second at each scope. The binding limit always gives a subscription the same share.
struct Scopes {
    engine: u64,
    topic: u64,
    subscription: u64,
}

/// Measures simultaneous limits at all scopes on two shards.
pub(super) fn scopes() -> Result<Vec<Figure>, LoadError> {
    const SHARDS: usize = 2;
    const PER_TOPIC: usize = 10;
    const PER_S: u64 = 5_000;
    const SHARE: u64 = PER_S / (SHARDS * PER_TOPIC) as u64;
    /// The largest token lease to a shard: 20 ms at the limit.
    const LEASE: u64 = PER_S / 50;
    let entry = Entry {
        messages: 10,
        bytes: 80,
    };
    let lowest = [
        Scopes {
            engine: PER_S,
            topic: PER_S,
            subscription: 4 * SHARE,
        },
        Scopes {
            engine: 2 * PER_S,
            topic: PER_S / 2,
            subscription: 4 * SHARE,
        },
        Scopes {
            engine: 2 * PER_S,
            topic: PER_S,
            subscription: SHARE,
        },
    ];
    let rate = |per_s: u64| DispatchRate::messages_per_second(per_s.cast_signed());
    let count = 15 * SHARE / entry.messages + 4 * SHARE;
    let mut collector = Collector::new();
    let mut engines = Vec::new();
    for limits in &lowest {
        let engine = Engine::in_memory()
            .shards(SHARDS)
            .dispatch_rate(rate(limits.engine));
        let engine = engine.open().map_err(LoadError::engine)?;
        let mut policy = Policy::default();
        policy.dispatch_rate = rate(limits.topic);
        policy.subscription_dispatch_rate = rate(limits.subscription);
        for topic in one_per_shard(&engine, &policy)? {
            for number in 0..PER_TOPIC {
                collector.subscribe(&topic, &format!("s{number}"))?;
            }
            publish(&topic, entry, count)?;
        }
        engines.push(engine);
    }
    let collected = collector.collect()?;
    let backlog = vec![entry; count as usize];
    // The number of subscriptions that share the binding limit in each case.
    let sharing = [SHARDS * PER_TOPIC, PER_TOPIC, 1];
    let old = sharing.into_iter().flat_map(|sharing| {
        let backlog = &backlog;
        (0..SHARDS * PER_TOPIC / sharing).flat_map(move |_| {
            let mut readers = vec![Reader::unlimited(backlog); sharing];
            let mut limit = Limit::new(Unit::Messages, SHARE * sharing as u64);
            simulate(&mut readers, &mut limit, TO_NS)
        })
    });
    let old: Vec<Vec<Dispatch>> = old.collect();
    let figure = |what: &str, expected: Expected, measure: Measure| {
        let of = |all: &[Vec<Dispatch>], from_ns, to_ns| -> Vec<f64> {
            let cases = all.chunks(SHARDS * PER_TOPIC);
            cases.map(|case| measure(case, from_ns, to_ns)).collect()
        };
        let pelton = of(
            &collected.by_subscription,
            collected.from_ns,
            collected.to_ns,
        );
        Figure::new(what, expected, pelton, of(&old, FROM_NS, TO_NS))
    };
    let most = PER_S + SHARDS as u64 * (LEASE + entry.messages);
    Ok(vec![
        figure(
            "messages/s of 20 subscriptions, lowest limit: engine / topics / subscriptions",
            Expected::within(1.0, PER_S as f64),
            |case, from_ns, to_ns| per_second(&merged(case), from_ns, to_ns),
        ),
        figure(
            "largest share beside the smallest",
            Expected::Between(1.0, 1.05),
            |case, from_ns, to_ns| {
                let shares = case.iter().map(|one| per_second(one, from_ns, to_ns));
                let (least, most) = shares.fold((f64::MAX, 0.0_f64), |(least, most), share| {
                    (least.min(share), most.max(share))
                });
                most / least
            },
        ),
        figure(
            "messages beyond rate x window, in the worst one (burst + leases + entries)",
            Expected::AtMost(most as f64),
            |case, _, _| excess(&merged(case), PER_S).round(),
        ),
    ])
}

/// Opens one topic on each shard.
fn one_per_shard(engine: &Engine, policy: &Policy) -> Result<Vec<Topic>, LoadError> {
    let mut topics: Vec<Topic> = Vec::new();
    for number in 0.. {
        if topics.len() == engine.shards() {
            break;
        }
        let topic = open(engine, &format!("t{number}"), policy)?;
        if topics.iter().all(|other| other.shard() != topic.shard()) {
            topics.push(topic);
        }
    }
    Ok(topics)
}
