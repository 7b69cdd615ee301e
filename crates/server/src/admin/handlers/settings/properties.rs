//! Reads and changes the properties of a topic, and parses those in any request.
//!
//! PUT merges its map into the topic's properties, and DELETE removes the one that `?key=` names.
//! Partitions do not inherit the properties of their topic.

use serde_json::Value;

use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Topic;
use crate::properties::Properties;

pub(in crate::admin) async fn get(topic: Topic<'_>) -> Result {
    if !topic.exists().await? {
        return Err(topic.not_found());
    }
    let properties = topic.properties().await?;
    Ok(
        match properties.is_empty() && topic.partition_count().await? > 0 {
            true => response::empty(),
            false => response::json(properties),
        },
    )
}

/// Adds or replaces the properties in the body, and keeps the others.
pub(in crate::admin) async fn update(topic: Topic<'_>) -> Result {
    let new = parse_body(topic.cx.request().body())?;
    change(topic, |all| all.extend(new)).await
}

pub(in crate::admin) async fn remove(topic: Topic<'_>) -> Result {
    let key = topic.cx.request().text("key")?;
    let key = key.ok_or_else(|| HttpError::invalid("name the property in the parameter key"))?;
    change(topic, move |all| drop(all.remove(&key))).await
}

pub(in crate::admin::handlers) fn parse_body(body: &[u8]) -> Result<Properties> {
    parse(serde_json::from_slice(body).map_err(invalid)?)
}

/// Parses a map of strings. Clients send null for none.
pub(in crate::admin::handlers) fn parse(value: Value) -> Result<Properties> {
    let properties: Option<Properties> = serde_json::from_value(value).map_err(invalid)?;
    Ok(properties.unwrap_or_default())
}

async fn change(
    Topic { cx, path }: Topic<'_>,
    change: impl FnOnce(&mut Properties) + Send + 'static,
) -> Result {
    cx.catalog().change_properties(path, change).await??;
    Ok(response::no_content())
}

fn invalid(error: serde_json::Error) -> HttpError {
    HttpError::invalid(format!(
        r#"expected properties such as {{"owner":"sales"}}: {error}"#
    ))
}
