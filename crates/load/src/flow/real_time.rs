//! Limits at rates that a machine must really hold: engines on threads of their own, in real time, judged
//! by the instants at which their shards hand over.

use pelton::{DispatchRate, Durability, Engine, Policy, Topic};

use super::collector::{Desk, publish};
use super::dispatches::{Handed, beyond, merged, per_second};
use super::figure::{Figure, Must};
use super::legacy::{Entry, Reader};
use super::legacy_limit::{Counts, Limit, play};
use crate::bench::Watch;
use crate::error::LoadError;

const SECOND: u64 = 1_000_000_000;
/// What counts of a run by the old rule: the same as of one on the engine.
const FROM_NS: u64 = SECOND;
const TO_NS: u64 = 11 * SECOND;

/// Of everything that subscriptions were handed, from one instant up to the other.
type Measure = fn(&[Vec<Handed>], u64, u64) -> f64;

/// Opens topics of these names, with the limits of the policy.
fn open(engine: &Engine, name: &str, policy: &Policy) -> Result<Topic, LoadError> {
    let topic = engine.topic(name).durability(Durability::Memory);
    let topic = topic.open().map_err(LoadError::engine)?;
    topic.set_policy(policy).map_err(LoadError::engine)?;
    Ok(topic)
}

/// One limit of the engine over 10 partitions, and beside it one of a topic on another engine.
pub(super) fn bytes(watch: &Watch<'_>, what: &str) -> Result<Vec<Figure>, LoadError> {
    const PARTITIONS: usize = 10;
    const OF_ALL: u64 = 1_000_000;
    const OF_ONE: u64 = 100_000;
    let entry = Entry {
        messages: 1,
        bytes: 5_000,
    };
    let rate = |per_s: u64| DispatchRate::bytes_per_second(per_s.cast_signed());
    let engines = [rate(OF_ALL), DispatchRate::default()]
        .map(|rate| Engine::in_memory().dispatch_rate(rate).open());
    let [limited, free] = engines.map(|engine| engine.map_err(LoadError::engine));
    let (limited, free) = (limited?, free?);
    let mut topics = Vec::new();
    for number in 0..PARTITIONS {
        let name = format!("t-partition-{number}");
        topics.push(open(&limited, &name, &Policy::default())?);
    }
    let policy = Policy {
        dispatch_rate: rate(OF_ONE),
        ..Policy::default()
    };
    topics.push(open(&free, "t", &policy)?);
    let mut desk = Desk::new();
    // Of each topic a tenth of the one limit or all of the other: the burst, and more than is measured.
    let count = 15 * OF_ONE / entry.bytes;
    for topic in &topics {
        desk.hear(topic, "all")?;
        publish(topic, entry, count)?;
    }
    let stats = free.stats().map_err(LoadError::engine)?;
    let topic = stats.topic("t").cloned().unwrap_or_default();
    let entry_bytes = topic.bytes / topic.entries.max(1);
    let mut heard = desk.listen(watch, what)?;
    for handed in heard.by_subscription.iter_mut().flatten() {
        handed.amount *= entry_bytes;
    }
    let backlog = vec![entry; count as usize];
    let figure = |limit: &str, per_s: u64, handed: &[Vec<Handed>]| {
        let mut readers = vec![Reader::ample(&backlog); handed.len()];
        let mut old = Limit::new(Counts::Bytes, per_s);
        let old = merged(&play(&mut readers, &mut old, TO_NS));
        Figure::new(
            format!("bytes/s over 10 s: {limit}"),
            Must::within(1.0, per_s as f64),
            per_second(&merged(handed), heard.from_ns, heard.to_ns).round(),
            per_second(&old, FROM_NS, TO_NS),
        )
    };
    let (ten, one) = heard.by_subscription.split_at(PARTITIONS);
    Ok(vec![
        figure("1 MB/s over 10 partitions", OF_ALL, ten),
        figure("100 KB/s on one topic", OF_ONE, one),
    ])
}

/// Limits at every scope, of which one is the lowest; what each of 20 subscriptions gets is the same.
struct Scopes {
    engine: u64,
    topic: u64,
    subscription: u64,
}

/// The limits of all scopes at once, on two shards.
pub(super) fn scopes(watch: &Watch<'_>, what: &str) -> Result<Vec<Figure>, LoadError> {
    const SHARDS: usize = 2;
    const OF_TOPIC: usize = 10;
    const PER_S: u64 = 5_000;
    const SHARE: u64 = PER_S / (SHARDS * OF_TOPIC) as u64;
    /// What the engine leases to a shard at once, at most: 20 ms.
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
    let mut desk = Desk::new();
    let mut engines = Vec::new();
    for limits in &lowest {
        let engine = Engine::in_memory()
            .shards(SHARDS)
            .dispatch_rate(rate(limits.engine));
        let engine = engine.open().map_err(LoadError::engine)?;
        let policy = Policy {
            dispatch_rate: rate(limits.topic),
            subscription_dispatch_rate: rate(limits.subscription),
            ..Policy::default()
        };
        for topic in one_per_shard(&engine, &policy)? {
            for number in 0..OF_TOPIC {
                desk.hear(&topic, &format!("s{number}"))?;
            }
            publish(&topic, entry, count)?;
        }
        engines.push(engine);
    }
    let heard = desk.listen(watch, what)?;
    let backlog = vec![entry; count as usize];
    // How many subscriptions share the lowest limit: all, those of a topic, none.
    let together = [SHARDS * OF_TOPIC, OF_TOPIC, 1];
    let old = together.into_iter().flat_map(|together| {
        let backlog = &backlog;
        (0..SHARDS * OF_TOPIC / together).flat_map(move |_| {
            let mut readers = vec![Reader::ample(backlog); together];
            let mut limit = Limit::new(Counts::Messages, SHARE * together as u64);
            play(&mut readers, &mut limit, TO_NS)
        })
    });
    let old: Vec<Vec<Handed>> = old.collect();
    let figure = |what: &str, must: Must, measure: Measure| {
        let of = |all: &[Vec<Handed>], from_ns, to_ns| -> Vec<f64> {
            let cases = all.chunks(SHARDS * OF_TOPIC);
            cases.map(|case| measure(case, from_ns, to_ns)).collect()
        };
        let pelton = of(&heard.by_subscription, heard.from_ns, heard.to_ns);
        Figure::new(what, must, pelton, of(&old, FROM_NS, TO_NS))
    };
    let most = PER_S + SHARDS as u64 * (LEASE + entry.messages);
    Ok(vec![
        figure(
            "messages/s of 20 subscriptions, lowest limit: engine / topics / subscriptions",
            Must::within(1.0, PER_S as f64),
            |case, from_ns, to_ns| per_second(&merged(case), from_ns, to_ns),
        ),
        figure(
            "largest share beside the smallest",
            Must::Between(1.0, 1.05),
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
            Must::AtMost(most as f64),
            |case, _, _| beyond(&merged(case), PER_S).round(),
        ),
    ])
}

/// A topic on each shard.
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
