//! Health, metrics and listings.

use pelton::diagnostics::Unhealthy;
use serde_json::{Value, json};

use crate::arguments::required;
use crate::engine::pelton_engine;
use crate::error::{ErrorOut, Failure, call};
use crate::options::DURABILITIES;
use crate::status::pelton_status::{self, *};
use crate::strings::{StringOut, give};
use crate::topic::pelton_topic;

/// Returns `PELTON_OK` if every shard is healthy, without blocking. Otherwise the error names the first
/// problem: with `PELTON_CLOSED` a shard that has stopped, and with `PELTON_IO` any other.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_health(
    engine: Option<&pelton_engine>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        for (shard, health) in required(engine, "engine")?.0.health().iter().enumerate() {
            if let Some(problem) = health.problem() {
                let status = match problem {
                    Unhealthy::Stopped => PELTON_CLOSED,
                    _ => PELTON_IO,
                };
                return Err(Failure::new(status, format!("shard {shard}: {problem}")));
            }
        }
        Ok(())
    })
}

/// Returns why each subscription waits, as a JSON array.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_explain(
    engine: Option<&pelton_engine>,
    json: StringOut,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let explanations = required(engine, "engine")?.0.explain()?;
        give(json, "json", json!(explanations))
    })
}

/// Returns the metrics since the engine was opened, in the Prometheus text format.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_metrics(
    engine: Option<&pelton_engine>,
    text: StringOut,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let metrics = required(engine, "engine")?.0.metrics()?;
        give(text, "text", metrics.to_prometheus())
    })
}

/// Returns the `name` and `durability` of each topic, as a JSON array.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_topics(
    engine: Option<&pelton_engine>,
    json: StringOut,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topics = required(engine, "engine")?.0.topics()?;
        let rows = topics.iter().map(|topic| {
            let named = DURABILITIES.iter().find(|it| it.1 == topic.durability);
            json!({"name": topic.name, "durability": named.map(|it| it.0)})
        });
        give(json, "json", Value::from_iter(rows))
    })
}

/// Returns each subscription with its type, backlog and consumers, as a JSON array.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_subscriptions(
    topic: Option<&pelton_topic>,
    json: StringOut,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let subscriptions = required(topic, "topic")?.0.subscriptions()?;
        give(json, "json", json!(subscriptions))
    })
}
