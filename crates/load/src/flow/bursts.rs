//! Measures the most bytes that a rate limit admits in any 100 ms. Uses the manual clock, because
//! preemption would distort the timestamps.

use pelton::policy::DispatchRate;
use pelton::{Consumer, Durability, Engine, Policy};

use super::dispatches::{Dispatch, max_in_window, merged};
use super::figure::{Expected, Figure};
use super::harness::{Harness, START_NS, take};
use super::legacy::{Entry, Reader};
use super::legacy_limit::{Limit, Unit, simulate};
use super::limits::{MS, SECOND, topic_limit};
use crate::error::LoadError;

const SECONDS: u64 = 11;

pub(super) fn bursts() -> Result<Vec<Figure>, LoadError> {
    let ten = 1_000_000;
    let one = 100_000;
    let rate = |per_s: u64| DispatchRate::bytes_per_second(per_s.cast_signed());
    Ok(vec![
        figure(
            "most bytes in 100 ms: 1 MB/s over 10 partitions (burst + entry)",
            (10, ten),
            (rate(ten), Policy::default()),
        )?,
        figure(
            "the same: 100 KB/s on one topic",
            (1, one),
            (DispatchRate::default(), topic_limit(rate(one))),
        )?,
    ])
}

/// Measures `partitions` topics that share an engine or topic limit of `per_s` bytes per second.
fn figure(
    what: &str,
    (partitions, per_s): (u64, u64),
    (engine_rate, policy): (DispatchRate, Policy),
) -> Result<Figure, LoadError> {
    let entry = Entry {
        messages: 1,
        bytes: 5_000,
    };
    let mut harness = Harness::open(Engine::in_memory().dispatch_rate(engine_rate))?;
    let backlog = vec![entry; ((SECONDS + 2) * per_s / partitions / entry.bytes) as usize];
    let mut consumers: Vec<Consumer> = Vec::new();
    for number in 0..partitions {
        let topic = harness.topic(&format!("t-partition-{number}"), Durability::Memory)?;
        let setting = topic.update_policy_async(|it| it.clone_from(&policy));
        harness.wait(setting)?;
        consumers.push(harness.attach(topic.subscribe("all"))?);
        harness.publish(&topic, &backlog)?;
    }
    let stats = harness.stats()?;
    let topic = stats.topic("t-partition-0").cloned().unwrap_or_default();
    let entry_bytes = topic.bytes / topic.entries.max(1);
    let mut dispatched = Vec::new();
    harness.advance_to(START_NS + SECONDS * SECOND, |at_ns| {
        let mut entries = 0;
        for consumer in &mut consumers {
            entries += take(consumer, |_| ())?.entries;
        }
        let amount = entries * entry_bytes;
        dispatched.extend((entries > 0).then_some(Dispatch { at_ns, amount }));
        Ok(entries > 0)
    })?;
    let mut readers = vec![Reader::unlimited(&backlog); partitions as usize];
    let mut limit = Limit::new(Unit::Bytes, per_s);
    let old = merged(&simulate(&mut readers, &mut limit, SECONDS * SECOND));
    let most = per_s / 10 + per_s + entry_bytes;
    Ok(Figure::new(
        what,
        Expected::AtMost(most as f64),
        max_in_window(&dispatched, 100 * MS),
        max_in_window(&old, 100 * MS),
    ))
}
