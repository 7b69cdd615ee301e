//! Opens the topics of a workload on an embedded engine.

use pelton::{Engine, InitialPosition, Pending, Topic};

use crate::bench::topics_on_all_shards;
use crate::driver::checks::subscription_name;
use crate::driver::deadline::Deadline;
use crate::error::LoadError;
use crate::workload::spec::Workload;

/// Requests that are under way at once, so that they share wake-ups and commits.
const PIPELINED: usize = 256;

/// Opens the topics, whose names start with `prefix`. If there are as many as shards, each shard
/// gets one. They get their policies and subscriptions if the workload `is_new` to the engine.
pub(super) fn open(
    engine: &Engine,
    workload: &Workload,
    prefix: &str,
    is_new: bool,
) -> Result<Vec<Topic>, LoadError> {
    let begin = |index| {
        let builder = engine.topic(format!("{prefix}-{index}"));
        match workload.partitions {
            0 => builder.durability(workload.durability).begin(),
            count => builder
                .durability(workload.durability)
                .begin_partitioned(count as u32),
        }
    };
    let topics = match workload.partitions == 0 && workload.topics == engine.shards() {
        true => topics_on_all_shards(engine, prefix, workload.durability)?,
        false => all((0..workload.topics).map(begin))?,
    };
    if !is_new {
        return Ok(topics);
    }
    let has_policy = workload.retention_bytes > 0 || workload.holes > 0.0;
    for topic in topics.iter().filter(|_| has_policy) {
        let updated = topic.update_policy(|policy| {
            policy.retention = workload.retention().unwrap_or_default();
            if workload.holes > 0.0 {
                policy.max_unacked_messages_per_consumer = 0;
                policy.max_unacked_messages_per_subscription = 0;
            }
        });
        updated.map_err(LoadError::engine)?;
    }
    // Otherwise the consumers or pools create them before the first send.
    if workload.is_idle() || workload.backlog_bytes > 0 {
        let create = |topic: &Topic, index| {
            topic.begin_create_subscription(&subscription_name(index), InitialPosition::Earliest)
        };
        let each = |topic| (0..workload.subscriptions).map(move |index| create(topic, index));
        all(topics.iter().flat_map(each))?;
    }
    Ok(topics)
}

fn all<T>(
    mut requests: impl Iterator<Item = Pending<Result<T, pelton::Error>>>,
) -> Result<Vec<T>, LoadError> {
    let mut results = Vec::new();
    while let begun = Vec::from_iter(requests.by_ref().take(PIPELINED))
        && !begun.is_empty()
    {
        for request in begun {
            results.push(Deadline::from_now().wait(request)?);
        }
    }
    Ok(results)
}
