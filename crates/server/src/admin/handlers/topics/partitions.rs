//! The partition count of a topic, and operations on all of its partitions.

use pelton_shard::broker::{Request, TopicOp};
use serde_json::{Map, Value, json};

use crate::admin::handlers::messages;
use crate::admin::handlers::settings::properties;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Topic;
use crate::call::Visit;
use crate::catalog::Operation;
use crate::properties::Properties;

pub(in crate::admin) async fn get(topic: Topic<'_>) -> Result {
    let may_create = topic.cx.request().flag("checkAllowAutoCreation", false)?;
    let count = match topic.partition_count().await? {
        0 if may_create => auto_create(&topic).await?,
        0 => topic.find().await.map(|_| 0)?,
        count => count,
    };
    let (mut metadata, properties) = (json!({ "partitions": count }), topic.properties().await?);
    if !properties.is_empty() {
        metadata["properties"] = json!(properties);
    }
    Ok(response::json(metadata))
}

pub(in crate::admin) async fn create(topic: Topic<'_>) -> Result {
    let (count, properties) = parse_metadata(topic.cx.request().body())?;
    let (registry, name) = (&topic.cx.shared().registry, &topic.path.name);
    // A producer that is attaching would create a plain topic of this name, which no subscriber of the
    // partitions reads. It registers before it checks for a fence, so one side always sees the other.
    let _fence = (!topic.exists().await?).then(|| registry.fence(name, None));
    if !registry.producers().of_topic(name).is_empty() {
        return Err(HttpError::conflict(format!("topic {name:?} exists")));
    }
    topic
        .create(Operation::CreatePartitioned(count), properties)
        .await
}

pub(in crate::admin) async fn grow(topic: Topic<'_>) -> Result {
    topic.partitions_to_change().await?;
    let (count, properties) = parse_metadata(topic.cx.request().body())?;
    if !properties.is_empty() {
        return Err(HttpError::invalid(
            "change the topic's properties at its /properties path",
        ));
    }
    topic.operate(Operation::Grow(count)).await
}

/// Creates the declared partitions that do not exist.
pub(in crate::admin) async fn create_missed(topic: Topic<'_>) -> Result {
    let count = topic.require_partitions().await?;
    if topic.is_spread() {
        return topic.operate(Operation::Grow(count)).await;
    }
    let path = topic.path.partitions(0..1).swap_remove(0);
    Topic { path, ..topic }.operate(Operation::Create).await
}

/// Responds with the last message id of each partition.
pub(in crate::admin) async fn terminate(topic: Topic<'_>) -> Result {
    topic.require_partitions().await?;
    topic.elsewhere::<()>(Visit::Ping).await?;
    let ids = topic.gather(Visit::Terminate, terminate_here(&topic));
    Ok(response::json(ids.await?))
}

pub(in crate::admin) async fn terminate_here(topic: &Topic<'_>) -> Result<Map<String, Value>> {
    let (cx, mut ids) = (topic.cx, Map::new());
    for path in topic.partitions().await? {
        let index = path.partition.unwrap_or_default();
        let partition = Topic { cx, path };
        partition
            .call(|topic| Request::Topic(topic, TopicOp::Terminate))
            .await?;
        ids.insert(index.to_string(), messages::last_id_of(&partition).await?);
    }
    Ok(ids)
}

/// Unloads each partition, or the topic itself.
pub(in crate::admin) async fn unload(topic: Topic<'_>) -> Result {
    topic.elsewhere::<()>(Visit::Unload).await?;
    unload_here(&topic).await.map(|()| response::no_content())
}

pub(in crate::admin) async fn unload_here(topic: &Topic<'_>) -> Result<()> {
    for member in topic.members().await? {
        super::unload(member).await?;
    }
    Ok(())
}

/// Gives a missing topic the partitions that a client's first use would, and returns their count.
pub(in crate::admin::handlers) async fn auto_create(Topic { cx, path }: &Topic<'_>) -> Result<u32> {
    let count = cx.shared().default_partitions;
    // Clients probe the system namespace to learn whether there are transactions.
    if path.namespace() == "pulsar/system" {
        return Ok(0);
    }
    Ok(cx.catalog().auto_partition(path.clone(), count).await??)
}

/// Clients send `3`, `"3"` or `{"partitions": 3, "properties": null}`.
fn parse_metadata(body: &[u8]) -> Result<(u32, Properties)> {
    let (mut text, mut properties) = (String::from_utf8_lossy(body), Properties::new());
    if let Ok(mut metadata @ Value::Object(_)) = serde_json::from_slice(body) {
        properties = properties::parse(metadata["properties"].take())?;
        text = metadata["partitions"].to_string().into();
    }
    let count = text.trim().trim_matches('"').parse();
    count.map(|count| (count, properties)).map_err(|_| {
        HttpError::invalid(format!(
            "invalid partition count {text:?}: expected a number such as 3"
        ))
    })
}
