//! Moves logical shards and drains nodes.
//!
//! A request gets 409 and changes nothing if the shards have nowhere to go. A drained node still
//! answers lookups and relays clients.

use hyper::StatusCode;
use pelton_shard::cluster::{Directive, DirectiveError};

use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};

pub(in crate::admin) async fn pin(cx: &Context, shard: &str) -> Result {
    let node = cx.request().query("node")?;
    let node = node.ok_or_else(|| HttpError::invalid("parameter node is required"))?;
    direct(cx, Directive::Pin(shard_number(shard)?, node.into_owned())).await
}

pub(in crate::admin) async fn unpin(cx: &Context, shard: &str) -> Result {
    direct(cx, Directive::Unpin(shard_number(shard)?)).await
}

pub(in crate::admin) async fn drain(cx: &Context, node: &str) -> Result {
    direct(cx, Directive::Drain(node.to_owned())).await
}

pub(in crate::admin) async fn resume(cx: &Context, node: &str) -> Result {
    direct(cx, Directive::Resume(node.to_owned())).await
}

fn shard_number(text: &str) -> Result<u32> {
    text.parse()
        .map_err(|_| HttpError::invalid(format!("{text:?} is not the number of a logical shard")))
}

/// Responds with 204 once the shards are served in their new places, or with 202 if they are late.
async fn direct(cx: &Context, directive: Directive) -> Result {
    let member = cx.shared().member.as_ref();
    let member = member.ok_or_else(|| HttpError::not_found("this server is not in a cluster"))?;
    match member.cluster.direct(directive).await? {
        Ok(true) => Ok(response::no_content()),
        Ok(false) => {
            let mut response = response::text("text/plain", "logical shards are still moving");
            *response.status_mut() = StatusCode::ACCEPTED;
            Ok(response)
        }
        Err(DirectiveError::Unknown(reason)) => Err(HttpError::not_found(reason)),
        Err(DirectiveError::Refused(reason)) => Err(HttpError::conflict(reason)),
        Err(DirectiveError::Unavailable(reason)) => Err(HttpError::unavailable(reason)),
    }
}
