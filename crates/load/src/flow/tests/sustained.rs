//! Measures sustained rate limits over ten seconds, after their initial burst.
//!
//! In `scopes`, a different scope has the lowest limit in each of three engines.

use pelton::policy::DispatchRate;
use pelton::{Policy, Topic};

use super::collector::Collector;
use crate::error::LoadError;
use crate::flow::dispatches::{Dispatch, excess, merged, per_second};
use crate::flow::figure::{Expected, Figure};
use crate::flow::legacy::{Entry, Reader};
use crate::flow::legacy_limit::{Limit, Unit, simulate};
use crate::flow::limits::{SECOND, topic_limit};

/// The start and the end of the measurement.
const FROM_NS: u64 = SECOND;
const TO_NS: u64 = 11 * SECOND;

/// The shards of each engine in [`scopes`].
const SHARDS: usize = 2;

/// Computes a statistic from per-subscription dispatches.
type Measure = fn(&[Vec<Dispatch>]) -> f64;

/// Measures an engine limit over 10 partitions and, on a second engine, a topic limit.
pub(super) fn bytes() -> Result<Vec<Figure>, LoadError> {
    const ENGINE_LIMIT: u64 = 1_000_000;
    const TOPIC_LIMIT: u64 = 100_000;
    let entry = Entry {
        messages: 1,
        bytes: 5_000,
    };
    let rate = |per_s: u64| DispatchRate::bytes_per_second(per_s.cast_signed());
    // Each topic gets 100 KB/s, so 15 s of data covers the burst and the measurement.
    let count = 15 * TOPIC_LIMIT / entry.bytes;
    let backlog = vec![entry; count as usize];
    let figure = |limit: &str, per_s: u64, engine_rate, policy: &Policy| {
        let mut collector = Collector::open(1, engine_rate)?;
        for number in 0..per_s / TOPIC_LIMIT {
            let topic = collector.topic(&format!("t-partition-{number}"), policy)?;
            collector.subscribe(&topic, "all")?;
            collector.publish(&topic, entry, count)?;
        }
        let entry_bytes = collector.entry_bytes("t-partition-0")?;
        let dispatched = collector.collect(TO_NS);
        let mut readers = vec![Reader::unlimited(&backlog); dispatched.len()];
        let mut old = Limit::new(Unit::Bytes, per_s);
        let old = merged(&simulate(&mut readers, &mut old, TO_NS));
        Ok::<_, LoadError>(Figure::new(
            format!("bytes/s over 10 s: {limit}"),
            Expected::within(1.0, per_s as f64),
            (per_second(&merged(&dispatched), FROM_NS, TO_NS) * entry_bytes as f64).round(),
            per_second(&old, FROM_NS, TO_NS),
        ))
    };
    let (free, limited) = (Policy::default(), topic_limit(rate(TOPIC_LIMIT)));
    Ok(vec![
        figure(
            "1 MB/s over 10 partitions",
            ENGINE_LIMIT,
            rate(ENGINE_LIMIT),
            &free,
        )?,
        figure(
            "100 KB/s on one topic",
            TOPIC_LIMIT,
            DispatchRate::default(),
            &limited,
        )?,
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
    let mut dispatched = Vec::new();
    for limits in &lowest {
        let mut collector = Collector::open(SHARDS, rate(limits.engine))?;
        let mut policy = Policy::default();
        policy.dispatch_rate = rate(limits.topic);
        policy.subscription_dispatch_rate = rate(limits.subscription);
        for topic in one_per_shard(&mut collector, &policy)? {
            for number in 0..PER_TOPIC {
                collector.subscribe(&topic, &format!("s{number}"))?;
            }
            collector.publish(&topic, entry, count)?;
        }
        dispatched.extend(collector.collect(TO_NS));
    }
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
        let of =
            |all: &[Vec<Dispatch>]| Vec::from_iter(all.chunks(SHARDS * PER_TOPIC).map(measure));
        Figure::new(what, expected, of(&dispatched), of(&old))
    };
    let most = PER_S + SHARDS as u64 * (LEASE + entry.messages);
    Ok(vec![
        figure(
            "messages/s of 20 subscriptions, lowest limit: engine / topics / subscriptions",
            Expected::within(1.0, PER_S as f64),
            |case| per_second(&merged(case), FROM_NS, TO_NS),
        ),
        figure(
            "largest share beside the smallest",
            Expected::Between(1.0, 1.05),
            |case| {
                let shares = case.iter().map(|one| per_second(one, FROM_NS, TO_NS));
                let (least, most) = shares.fold((f64::MAX, 0.0_f64), |(least, most), share| {
                    (least.min(share), most.max(share))
                });
                most / least
            },
        ),
        figure(
            "messages beyond rate x window, in the worst one (burst + leases + entries)",
            Expected::AtMost(most as f64),
            |case| excess(&merged(case), PER_S).round(),
        ),
    ])
}

/// Opens one topic on each shard.
fn one_per_shard(collector: &mut Collector, policy: &Policy) -> Result<Vec<Topic>, LoadError> {
    let mut topics: Vec<Topic> = Vec::new();
    for number in 0.. {
        if topics.len() == SHARDS {
            break;
        }
        let topic = collector.topic(&format!("t{number}"), policy)?;
        if topics.iter().all(|other| other.shard() != topic.shard()) {
            topics.push(topic);
        }
    }
    Ok(topics)
}
