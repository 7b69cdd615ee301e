//! Reads and raises the partition count of a topic.

use serde_json::{Value, json};

use crate::admin::context::receive;
use crate::admin::request::refuse_properties;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Topic;
use crate::catalog::Operation;

pub(in crate::admin) async fn get(topic: Topic<'_>) -> Result {
    let may_create = topic.cx.request().flag("checkAllowAutoCreation", false)?;
    let count = match topic.partition_count().await? {
        0 if may_create => auto_create(topic).await?,
        0 => topic.find().await.map(|_| 0)?,
        count => count,
    };
    Ok(response::json(json!({ "partitions": count })))
}

pub(in crate::admin) async fn create(topic: Topic<'_>) -> Result {
    let count = parse_count(topic.cx.request().body())?;
    let (registry, name) = (&topic.cx.shared().registry, &topic.path.name);
    // A producer that is attaching would create a plain topic of this name, which no subscriber of the
    // partitions reads. It registers before it checks for a fence, so one side always sees the other.
    let _fence = (!topic.exists().await?).then(|| registry.fence(name, None));
    if !registry.producers().of_topic(name).is_empty() {
        return Err(HttpError::conflict(format!("topic {name:?} exists")));
    }
    topic.operate(Operation::CreatePartitioned(count)).await
}

pub(in crate::admin) async fn grow(topic: Topic<'_>) -> Result {
    topic.require_partitions().await?;
    let count = parse_count(topic.cx.request().body())?;
    topic.operate(Operation::Grow(count)).await
}

/// Applies `--default-partitions` for a client that looks topics up over HTTP.
async fn auto_create(Topic { cx, path }: Topic<'_>) -> Result<u32> {
    let count = cx.shared().default_partitions;
    // Clients probe the system namespace to learn whether there are transactions.
    if count == 0 || path.namespace() == "pulsar/system" {
        return Ok(0);
    }
    Ok(receive(cx.catalog().auto_partition(path, count)).await??)
}

/// Clients send `3`, `"3"` or `{"partitions": 3, "properties": null}`.
fn parse_count(body: &[u8]) -> Result<u32> {
    let mut text = String::from_utf8_lossy(body);
    if let Ok(metadata @ Value::Object(_)) = serde_json::from_slice(body) {
        refuse_properties(&metadata["properties"])?;
        text = metadata["partitions"].to_string().into();
    }
    let count = text.trim().trim_matches('"').parse();
    count.map_err(|_| {
        HttpError::invalid(format!(
            "invalid partition count {text:?}: expected a number such as 3"
        ))
    })
}
