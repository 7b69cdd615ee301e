//! Topics with partitions, as operators make, see and delete them.

use std::collections::BTreeSet;

use pelton_shard::broker::InitialPosition;
use serde_json::{Value, json};

use super::answer::{Answer, Answered, Failure};
use super::ask::record;
use super::delete;
use super::route::Asked;
use super::topics::{On, refuse_properties};
use crate::catalog::Operation;

/// `{T}/partitions`.
pub(super) async fn answer(on: &On<'_>, asked: &Asked<'_>) -> Answered {
    let has = count(on).await?;
    let name = &on.named.name;
    match asked.method.as_str() {
        "PUT" => {
            on.operate(Operation::CreatePartitioned(parse_count(asked.body)?))
                .await
        }
        "POST" | "DELETE" if has == 0 => Err(none(name)),
        "POST" => on.operate(Operation::Grow(parse_count(asked.body)?)).await,
        "DELETE" => delete::topic(on, has, asked).await,
        _ => {
            let partitions = match (has, asked.flag("checkAllowAutoCreation", false)?) {
                (0, true) => auto_create(on).await?,
                (0, false) => on.topic().await.map(|_| 0)?,
                _ => has,
            };
            Ok(Answer::json(&json!({ "partitions": partitions })))
        }
    }
}

/// Applies `--default-partitions` for a client that looks topics up over HTTP.
async fn auto_create(on: &On<'_>) -> Result<u32, Failure> {
    let (named, partitions) = (on.named.clone(), on.state.shared.default_partitions);
    // Clients probe the system namespace to learn whether there are transactions.
    if partitions > 0 && named.namespace() != "pulsar/system" {
        record(on.state.shared.catalog.auto_partition(named, partitions)).await?;
    }
    count(on).await
}

/// Creates a subscription on every partition that lacks it.
pub(super) async fn subscribe(on: &On<'_>, name: &str, initial: InitialPosition) -> Answered {
    let earliest = initial == InitialPosition::Earliest;
    if !earliest && initial != InitialPosition::Latest {
        return Err(Failure::bad(
            "a message id belongs to one partition: subscribe to that partition",
        ));
    }
    let (partitions, all) = (names(on).await?, on.state.stats().await?);
    let topics = all.iter().flat_map(|shard| &shard.broker.topics);
    let mut subscriptions = topics
        .filter(|it| partitions.contains(&it.name))
        .flat_map(|it| &it.subscriptions);
    if subscriptions.any(|it| it.name == name && !it.durable) {
        return Err(Failure::exists(format!(
            "a non-durable subscription {name:?} exists"
        )));
    }
    let name = name.to_owned();
    on.operate(Operation::Subscribe { name, earliest }).await
}

/// `{T}/partitioned-stats`.
pub(super) async fn stats(on: &On<'_>, asked: &Asked<'_>) -> Answered {
    let names = names(on).await?;
    if names.is_empty() {
        return Err(none(&on.named.name));
    }
    super::stats::of_partitions(on.state, &names, asked).await
}

fn none(name: &str) -> Failure {
    Failure::not_found(format!("topic {name:?} has no partitions"))
}

pub(super) async fn count(on: &On<'_>) -> Result<u32, Failure> {
    let named = on.named.clone();
    record(on.state.shared.catalog.partition_count(named)).await
}

/// The names of the topic's partitions.
pub(super) async fn names(on: &On<'_>) -> Result<BTreeSet<String>, Failure> {
    let partitions = on.named.partitions(0..count(on).await?);
    Ok(partitions.into_iter().map(|it| it.name).collect())
}

/// What to do instead, if there are only partitions of that name.
pub(super) async fn instead(on: &On<'_>) -> Result<Option<String>, Failure> {
    let (name, has) = (&on.named.name, count(on).await?);
    if has == 0 || on.topic().await.is_ok() {
        return Ok(None);
    }
    let last = has - 1;
    Ok(Some(format!(
        "topic {name:?} has partitions: ask this of each, {name}-partition-0 to {name}-partition-{last}"
    )))
}

/// Clients send `3`, `"3"` or `{"partitions": 3, "properties": null}`.
fn parse_count(body: &[u8]) -> Result<u32, Failure> {
    let mut text = String::from_utf8_lossy(body);
    if let Ok(metadata @ Value::Object(_)) = serde_json::from_slice(body) {
        refuse_properties(&metadata["properties"])?;
        text = metadata["partitions"].to_string().into();
    }
    let count = text.trim().trim_matches('"').parse();
    count.map_err(|_| {
        Failure::bad(format!(
            "invalid partition count {text:?}: expected a number such as 3"
        ))
    })
}
