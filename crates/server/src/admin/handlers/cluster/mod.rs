//! The cluster, its brokers and their dynamic configuration.

pub(in crate::admin) mod ownership;
pub(in crate::admin) mod placement;

use std::collections::BTreeMap;

use serde_json::json;

use crate::admin::context::Context;
use crate::admin::request::number;
use crate::admin::response::{self, HttpError, Result};

/// The only dynamic setting.
const UNACKED_LIMIT: &str = "maxUnackedMessagesPerBroker";

pub(in crate::admin) async fn list(cx: &Context) -> Result {
    Ok(response::json([&cx.shared().cluster]))
}

pub(in crate::admin) async fn get(cx: &Context, name: &str) -> Result {
    existing(cx, name)?;
    let url = cx.shared().urls.first();
    Ok(response::json(json!({ "brokerServiceUrl": url })))
}

/// Answers for failure domains and namespace isolation policies, of which there are none.
pub(in crate::admin) async fn placement_rules(
    cx: &Context,
    name: &str,
    rule: Option<&str>,
) -> Result {
    existing(cx, name)?;
    match rule {
        None => Ok(response::json(json!({}))),
        Some(rule) => Err(HttpError::not_found(format!(
            "no failure domain or isolation policy {rule:?}: this server has none"
        ))),
    }
}

pub(in crate::admin) async fn isolated_brokers(cx: &Context, name: &str) -> Result {
    existing(cx, name).map(|()| response::json(json!([])))
}

pub(in crate::admin) async fn brokers(cx: &Context) -> Result {
    Ok(response::json(Vec::from_iter(
        broker_urls(cx).iter().map(|it| broker_id(it)),
    )))
}

pub(in crate::admin) async fn brokers_of(cx: &Context, name: &str) -> Result {
    existing(cx, name)?;
    brokers(cx).await
}

pub(in crate::admin) async fn leader(cx: &Context) -> Result {
    let url = broker_urls(cx).into_iter().next();
    Ok(response::json(
        json!({ "brokerId": url.as_deref().map(broker_id), "serviceUrl": url }),
    ))
}

pub(in crate::admin) async fn version(_: &Context) -> Result {
    Ok(response::text("text/plain", env!("CARGO_PKG_VERSION")))
}

/// Refuses the name of any other cluster.
pub(super) fn check_name(cx: &Context, name: &str) -> Result<()> {
    mismatch(cx, name).map_or(Ok(()), |reason| Err(HttpError::invalid(reason)))
}

fn existing(cx: &Context, name: &str) -> Result<()> {
    mismatch(cx, name).map_or(Ok(()), |reason| Err(HttpError::not_found(reason)))
}

fn mismatch(cx: &Context, name: &str) -> Option<String> {
    let own = &cx.shared().cluster;
    (!own.matches(name)).then(|| {
        format!("no cluster {name:?}: there is no geo-replication, and this cluster is \"{own}\"")
    })
}

/// The first one is that of the node that assigns the logical shards.
fn broker_urls(cx: &Context) -> Vec<String> {
    let Some(status) = ownership::status(cx) else {
        return Vec::from_iter(cx.shared().urls.first().cloned());
    };
    let serving = status
        .nodes
        .into_iter()
        .filter(|it| it.is_live && !it.is_draining);
    serving.filter_map(|it| it.endpoints.url).collect()
}

/// Returns the broker that serves a shard, as `/brokers` lists it.
pub(super) fn owner_of(cx: &Context, shard: u32) -> Option<String> {
    let url = match ownership::status(cx) {
        Some(status) => {
            let owner = status
                .shards
                .into_iter()
                .find(|it| it.shard == shard)?
                .owner?;
            let node = status.nodes.into_iter().find(|it| it.name == owner)?;
            node.endpoints.url?
        }
        None => cx.shared().urls.first()?.clone(),
    };
    Some(broker_id(&url).to_owned())
}

fn broker_id(url: &str) -> &str {
    url.trim_start_matches("pulsar://")
}

pub(in crate::admin) async fn setting_names(_: &Context) -> Result {
    Ok(response::json([UNACKED_LIMIT]))
}

/// Pulsar reports every value as a string.
pub(in crate::admin) async fn settings(cx: &Context) -> Result {
    let limit = cx.catalog().unacked_limit().await??;
    let entry = limit.map(|limit| (UNACKED_LIMIT, limit.to_string()));
    Ok(response::json(BTreeMap::from_iter(entry)))
}

/// Sets or unsets a dynamic setting.
pub(in crate::admin) async fn configure(cx: &Context, name: &str, value: Option<&str>) -> Result {
    if name != UNACKED_LIMIT {
        return Err(HttpError::invalid(format!(
            "only {UNACKED_LIMIT} can be set here; other settings are namespace and topic policies"
        )));
    }
    let limit = value.map(number).transpose()?;
    cx.catalog().set_unacked_limit(limit).await??;
    Ok(response::no_content())
}
