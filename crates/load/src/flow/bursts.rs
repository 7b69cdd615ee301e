//! What limits in bytes let go within 100 ms, to the byte: on the clock of the scene, since a thread that
//! the system holds up moves instants, not tokens.

use pelton::{Consumer, DispatchRate, Durability, Engine, Policy};

use super::dispatches::{Handed, merged, most_within};
use super::figure::{Figure, Must};
use super::harness::{START_NS, Stage, take};
use super::legacy::{Entry, Reader};
use super::legacy_limit::{Counts, Limit, play};
use super::limits::{MS, SECOND, topic_limit};
use crate::error::LoadError;

const SECONDS: u64 = 11;

pub(super) fn bursts() -> Result<Vec<Figure>, LoadError> {
    let (ten, one) = (1_000_000, 100_000);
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

/// So many partitions that share so many bytes a second, by a limit of the engine or of the topic.
fn figure(
    what: &str,
    (partitions, per_s): (u64, u64),
    (of_engine, policy): (DispatchRate, Policy),
) -> Result<Figure, LoadError> {
    let entry = Entry {
        messages: 1,
        bytes: 5_000,
    };
    let mut stage = Stage::open(Engine::in_memory().dispatch_rate(of_engine))?;
    let backlog = vec![entry; ((SECONDS + 2) * per_s / partitions / entry.bytes) as usize];
    let mut consumers: Vec<Consumer> = Vec::new();
    for number in 0..partitions {
        let topic = stage.topic(&format!("t-partition-{number}"), Durability::Memory)?;
        let setting = topic.begin_set_policy(&policy);
        stage.wait(setting)?;
        consumers.push(stage.attach(topic.subscribe("all"))?);
        stage.publish(&topic, &backlog)?;
    }
    let stats = stage.stats()?;
    let topic = stats.topic("t-partition-0").cloned().unwrap_or_default();
    let entry_bytes = topic.bytes / topic.entries.max(1);
    let mut handed = Vec::new();
    stage.pass(START_NS + SECONDS * SECOND, |at_ns| {
        let mut entries = 0;
        for consumer in &mut consumers {
            entries += take(consumer, |_| ())?.entries;
        }
        let amount = entries * entry_bytes;
        handed.extend((entries > 0).then_some(Handed { at_ns, amount }));
        Ok(entries > 0)
    })?;
    let mut readers = vec![Reader::ample(&backlog); partitions as usize];
    let mut limit = Limit::new(Counts::Bytes, per_s);
    let old = merged(&play(&mut readers, &mut limit, SECONDS * SECOND));
    let most = per_s / 10 + per_s + entry_bytes;
    Ok(Figure::new(
        what,
        Must::AtMost(most as f64),
        most_within(&handed, 100 * MS),
        most_within(&old, 100 * MS),
    ))
}
