//! Topic statistics, with the clients that the server knows.
//!
//! A request about one topic visits only that topic or its partitions.
//!
//! In `partitioned-stats`, a producer or consumer of several partitions is listed once, with its
//! figures added up and its first address. Clients match if their name, version and properties do;
//! generated producer names all count as equal. Lists are in partition order.

mod internal;
mod times;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pelton_control::report::{Measured, stats, total};
use pelton_shard::broker::{SubscriptionStats, TopicStats};
use serde_json::{Map, Value, json};
use tokio::time::Instant;

pub(in crate::admin) use self::internal::{internal, internal_here, partitioned_internal};
use crate::admin::context::Context;
use crate::admin::handlers::cluster::owner_of;
use crate::admin::request::Request;
use crate::admin::response::{self, Result};
use crate::admin::target::Topic;
use crate::call::Visit;
use crate::registry::Registration;

/// How long a request may spend on reads that it has not asked for. Statistics must also respond while
/// the disk or the object store does not.
const READ_BUDGET: Duration = Duration::from_secs(2);

/// The state that the topics of one request share. All of them are on this node.
#[derive(Default)]
pub(in crate::admin::handlers) struct PerRequest {
    broker: Option<String>,
    read_deadline: Option<Instant>,
}

pub(in crate::admin) async fn get(target: Topic<'_>) -> Result {
    let cx = target.cx;
    let measured = cx.measure(&[target.path.name.clone()].into()).await?;
    let measured = measured.first().ok_or_else(|| target.not_found())?;
    let stats = topic(cx, measured, &mut PerRequest::default()).await?;
    Ok(response::json(without_excluded(stats, cx.request())?))
}

/// Empties the lists of clients that the request excludes.
fn without_excluded(mut stats: Value, request: &Request) -> Result<Value> {
    if request.flag("excludePublishers", false)? {
        stats["publishers"] = json!([]);
    }
    if request.flag("excludeConsumers", false)?
        && let Some(subscriptions) = stats["subscriptions"].as_object_mut()
    {
        for subscription in subscriptions.values_mut() {
            subscription["consumers"] = json!([]);
        }
    }
    Ok(stats)
}

/// Reports the sum over all partitions, and each partition.
pub(in crate::admin) async fn partitioned(target: Topic<'_>) -> Result {
    let cx = target.cx;
    let count = target.require_partitions().await?;
    let partitions = target
        .gather(Visit::Stats, partitions_here(&target))
        .await?;
    let mut total = total::of(count, partitions);
    if !cx.request().flag("perPartition", true)? {
        total["partitions"] = json!({});
    }
    Ok(response::json(total))
}

pub(in crate::admin) async fn partitions_here(target: &Topic<'_>) -> Result<Map<String, Value>> {
    let (cx, mut partitions) = (target.cx, Map::new());
    let names = target.partitions().await?.into_iter().map(|it| it.name);
    let mut state = PerRequest::default();
    for measured in cx.measure(&names.collect()).await? {
        let part = without_excluded(topic(cx, &measured, &mut state).await?, cx.request())?;
        partitions.insert(measured.stats().name.clone(), part);
    }
    Ok(partitions)
}

pub(in crate::admin::handlers) async fn topic(
    cx: &Context,
    measured: &Measured,
    state: &mut PerRequest,
) -> Result<Value> {
    let (shard, topic) = (measured.shard(), measured.stats());
    if state.broker.is_none() {
        state.broker = owner_of(cx, shard);
    }
    let deadline = *state
        .read_deadline
        .get_or_insert(Instant::now() + READ_BUDGET);
    let name = &topic.name;
    let (owner, found) = cx.find(name).await?;
    let explanations = cx.explain(owner, found.id).await?;
    let producers = cx.server_of(name).registry.producers().of_topic(name);
    let consumers = cx.server_of(name).registry.consumers().of_topic(name);
    let by_slot = consumers
        .iter()
        .filter_map(|it| Some(((it.name(), it.client()?.slot), &**it)));
    let by_slot = BTreeMap::from_iter(by_slot);
    let mut value = stats::topic(measured, &found, &explanations, &|value, sub, slot| {
        with_client(value, by_slot.get(&(sub, slot)).copied())
    });
    let clients = producers.iter().chain(&consumers);
    let through_mesh = clients
        .filter(|client| client.shard() != Some(owner.index()))
        .count();
    let (waiting, attached): (Vec<&Arc<Registration>>, _) =
        producers.iter().partition(|it| it.awaits_access());
    let publishers = attached.into_iter().map(|client| {
        let value = json!({ "producerName": client.name(), "accessMode": client.access() });
        with_client(value, Some(client))
    });
    value["publishers"] = publishers.collect();
    value["waitingPublishers"] = waiting.len().into();
    value["ownerBroker"] = json!(state.broker);
    value["pelton"]["clientsThroughMesh"] = through_mesh.into();
    times::add(&mut value, topic, (owner, &found), cx.request(), deadline).await?;
    Ok(value)
}

fn with_client(mut value: Value, client: Option<&Registration>) -> Value {
    let properties = client.and_then(Registration::properties);
    value["metadata"] = properties.map_or_else(|| json!({}), |it| json!(it));
    if let Some(client) = client.and_then(|client| client.client()) {
        value["address"] = format!("/{}", client.peer).into();
        value["clientVersion"] = client.version.as_str().into();
    }
    value
}

pub(in crate::admin::handlers) fn sum(
    topic: &TopicStats,
    count: impl Fn(&SubscriptionStats) -> u64,
) -> u64 {
    topic.subscriptions.iter().map(count).sum()
}
