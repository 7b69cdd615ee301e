//! Looks up, creates, terminates and unloads topics.

pub(in crate::admin) mod compaction;
pub(in crate::admin) mod delete;
pub(in crate::admin) mod partitions;

use pelton_shard::broker::{Request, TopicOp};
use pelton_shard::{Control, MoveTopic, reply};
use serde_json::{Value, json};

use super::messages;
use super::settings::properties;
use crate::admin::call::push;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Topic;
use crate::catalog::Operation;
use crate::registry::OwnerRequest;

pub(in crate::admin) async fn lookup(Topic { cx, path }: Topic<'_>) -> Result {
    let name = cx.request().query("listenerName")?;
    let name = name.as_deref().filter(|name| !name.is_empty());
    let listener = cx.shared().advertised.listener(name).ok_or_else(|| {
        let name = name.unwrap_or_default();
        HttpError::invalid(format!(
            "listenerName {name:?} is not an advertised listener"
        ))
    })?;
    let location = listener.location(cx.owner(&path.name).index());
    if location.url.or(location.tls_url).is_none() {
        return Err(HttpError::not_found("this server has no Pulsar port"));
    }
    let [url, tls_url] = [location.url, location.tls_url].map(Option::unwrap_or_default);
    Ok(response::json(json!({
        "brokerUrl": url, "nativeUrl": url, "brokerUrlTls": tls_url,
        "httpUrl": "", "httpUrlTls": "",
    })))
}

pub(in crate::admin) async fn create(topic: Topic<'_>) -> Result {
    if let Some(hint) = topic.partition_hint().await? {
        return Err(HttpError::conflict(hint));
    }
    // Any other body has always been ignored.
    let body = serde_json::from_slice(topic.cx.request().body()).ok();
    let properties = properties::parse(body.filter(Value::is_object).unwrap_or_default())?;
    topic.create(Operation::Create, properties).await
}

/// Returns the id of the last message.
pub(in crate::admin) async fn terminate(topic: Topic<'_>) -> Result {
    topic
        .call(|topic| Request::Topic(topic, TopicOp::Terminate))
        .await?;
    let last = topic.find().await?.1.last;
    Ok(response::json(messages::message_id(&topic, last, None)))
}

/// Moves a topic to the next shard. With a single shard, its clients only reconnect.
pub(in crate::admin) async fn unload(Topic { cx, path }: Topic<'_>) -> Result {
    let shards = cx.shared().handles.len() as u32;
    if shards == 1 {
        cx.find(&path.name).await?;
        let registry = &cx.shared().registry;
        let mut clients = registry.producers().of_topic(&path.name);
        clients.extend(registry.consumers().of_topic(&path.name));
        cx.close(clients, OwnerRequest::Reconnect).await?;
    } else {
        let owner = cx.owner(&path.name);
        let (reply, moved) = reply();
        let request = MoveTopic {
            topic: path.name,
            to: (owner.index() + 1) % shards,
            reason: "operator".to_owned(),
            reply,
        };
        push(owner, Control::Move(request)).await?;
        moved.await??;
    }
    Ok(response::no_content())
}
