//! Looks up, creates, terminates and unloads topics.

use pelton_shard::broker::Request;
use pelton_shard::{Control, MoveTopic, reply};
use serde_json::json;

use crate::admin::context::{push, receive};
use crate::admin::request::refuse_properties;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Topic;
use crate::catalog::Operation;
use crate::registry::OwnerRequest;

pub(in crate::admin) async fn lookup(Topic { cx, path }: Topic<'_>) -> Result {
    let url = cx.shared().urls.get(cx.owner(&path.name).index() as usize);
    let url = url.ok_or_else(|| HttpError::not_found("this server has no Pulsar port"))?;
    let tls_url = cx.shared().tls_url_of(&path.name).unwrap_or_default();
    Ok(response::json(json!({
        "brokerUrl": url, "nativeUrl": url, "brokerUrlTls": tls_url,
        "httpUrl": "", "httpUrlTls": "",
    })))
}

pub(in crate::admin) async fn create(topic: Topic<'_>) -> Result {
    if let Some(hint) = topic.partition_hint().await? {
        return Err(HttpError::conflict(hint));
    }
    refuse_properties(&serde_json::from_slice(topic.cx.request().body()).unwrap_or_default())?;
    topic.operate(Operation::Create).await
}

pub(in crate::admin) async fn terminate(topic: Topic<'_>) -> Result {
    topic.call(|topic| Request::Terminate { topic }).await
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
        receive(moved).await??;
    }
    Ok(response::no_content())
}
