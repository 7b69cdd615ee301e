//! Topics with partitions, as operators make, see and delete them.

use std::collections::BTreeSet;

use pelton_wire::{TopicName, partition_name};
use serde_json::json;

use super::answer::{Answer, Answered, Failure};
use super::ask::record;
use super::route::Asked;
use super::topics::On;
use crate::serve::{Ask, Named, Record};

/// `{T}/partitions`.
pub(super) async fn answer(on: &On<'_>, asked: &Asked<'_>) -> Answered {
    let has = count(on).await?;
    let name = &on.named.name;
    match asked.method.as_str() {
        "GET" => {
            if has == 0 && asked.of_query("checkAllowAutoCreation").is_none() {
                let _exists = on.topic().await?;
            }
            Ok(Answer::json(&json!({ "partitions": has })))
        }
        "PUT" if has > 0 => Err(Failure::exists(format!(
            "topic {name:?} has {has} partitions"
        ))),
        "PUT" => {
            if on.topic().await.is_ok() {
                return Err(Failure::exists(format!(
                    "topic {name:?} exists and has no partitions"
                )));
            }
            grow(on, asked.body).await
        }
        "POST" | "DELETE" if has == 0 => Err(none(name)),
        "POST" => grow(on, asked.body).await,
        "DELETE" => delete(on, has, asked.is_forced()).await,
        method => Err(Failure::not_allowed(format!(
            "{method} of partitions is not offered"
        ))),
    }
}

/// `{T}/partitioned-stats`.
pub(super) async fn stats(on: &On<'_>) -> Answered {
    let names = names(on).await?;
    if names.is_empty() {
        return Err(none(&on.named.name));
    }
    super::stats::of_partitions(on.state, &names).await
}

fn none(name: &str) -> Failure {
    Failure::not_found(format!("topic {name:?} has no partitions"))
}

pub(super) async fn count(on: &On<'_>) -> Result<u32, Failure> {
    let named = on.named.clone();
    match record(on.state, Ask::Partitions { named }).await? {
        Record::Partitions(partitions) => Ok(partitions),
        _ => Ok(0),
    }
}

/// Of its partitions, if it has any. Those that no client has used yet are on no shard.
pub(super) async fn names(on: &On<'_>) -> Result<BTreeSet<String>, Failure> {
    let topic = TopicName::parse(&on.named.name).map_err(|_| none(&on.named.name))?;
    let numbers = 0..count(on).await?;
    Ok(numbers.map(|n| partition_name(topic, n)).collect())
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

/// The body is a number, or a number as text: clients send both.
async fn grow(on: &On<'_>, body: &[u8]) -> Answered {
    let text = String::from_utf8_lossy(body);
    let partitions = text.trim().trim_matches('"').parse();
    let partitions = partitions.map_err(|_| {
        Failure::bad(format!(
            "{text:?} is no number of partitions: give one, as 3"
        ))
    })?;
    let named = on.named.clone();
    record(on.state, Ask::Partition { named, partitions }).await?;
    Ok(Answer::done())
}

/// All of them, up to one that is in use unless it is forced.
async fn delete(on: &On<'_>, partitions: u32, is_forced: bool) -> Answered {
    let topic = TopicName::parse(&on.named.name).map_err(|_| none(&on.named.name))?;
    for partition in 0..partitions {
        let named = Named::parse(&partition_name(topic, partition))?;
        let one = On { named, ..*on };
        if one.topic().await.is_ok() {
            one.delete(is_forced).await?;
        }
    }
    let named = on.named.clone();
    record(on.state, Ask::Unpartition { named }).await?;
    Ok(Answer::done())
}
