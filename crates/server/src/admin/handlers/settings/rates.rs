//! Dispatch rate limits of one subscription and of the whole server. A topic's limits are policies.

use pelton_shard::ShardCall;
use pelton_shard::broker::flow::DispatchRate;
use pelton_shard::broker::{Request, ShardOp};

use crate::admin::call::call;
use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Subscription;
use crate::call::{SubscriptionChange, Visit};

pub(in crate::admin) async fn get_subscription(sub: Subscription<'_>) -> Result {
    let rates = sub
        .gather(first_here(&sub).await?, Visit::SubscriptionRate)
        .await?;
    Ok(rates[0].map_or_else(response::empty, response::json))
}

/// Returns the rate on the first partition that has the subscription, if this server has one.
pub(in crate::admin) async fn first_here(
    sub: &Subscription<'_>,
) -> Result<Vec<Option<DispatchRate>>> {
    let Some(sub) = sub.members().await?.into_iter().next() else {
        return Ok(Vec::new());
    };
    let mut rate = sub.stats().await?.dispatch_rate;
    if sub.topic.cx.request().flag("applied", false)? {
        let (_, found) = sub.topic.find().await?;
        rate.get_or_insert(found.policy.subscription_dispatch_rate);
    }
    Ok(vec![rate])
}

/// Overrides the topic's `subscriptionDispatchRate` for one subscription.
pub(in crate::admin) async fn set_subscription(sub: Subscription<'_>) -> Result {
    let rate = parse(sub.topic.cx)?;
    if rate.whole_topic
        && sub
            .topic
            .cx
            .catalog()
            .placement()
            .is_spread(&sub.topic.path.parent)
    {
        return Err(HttpError::invalid(
            "one subscription cannot have a wholeTopic rate on partitions in several logical shards; set a rate per partition, or the topic's subscriptionDispatchRate",
        ));
    }
    limit_subscription(sub, Some(rate)).await
}

pub(in crate::admin) async fn unset_subscription(sub: Subscription<'_>) -> Result {
    limit_subscription(sub, None).await
}

pub(in crate::admin) async fn get_server(cx: &Context) -> Result {
    let first_page = ShardCall::stats_page(String::new(), true);
    let stats = call(&cx.shared().handles[0], first_page).await?.content;
    let rate = stats.dispatch_rate;
    match cx.request().flag("applied", false)? || rate != DispatchRate::default() {
        true => Ok(response::json(rate)),
        false => Ok(response::empty()),
    }
}

pub(in crate::admin) async fn set_server(cx: &Context) -> Result {
    limit_server(cx, parse(cx)?).await
}

pub(in crate::admin) async fn unset_server(cx: &Context) -> Result {
    limit_server(cx, DispatchRate::default()).await
}

async fn limit_subscription(sub: Subscription<'_>, rate: Option<DispatchRate>) -> Result {
    sub.change(SubscriptionChange::SetRate(rate)).await
}

async fn limit_server(cx: &Context, rate: DispatchRate) -> Result {
    if cx.front().is_some() {
        let reason = "a cluster has no server-wide dispatch rate; limit namespaces or topics";
        return Err(HttpError::invalid(reason));
    }
    // The first shard propagates the rate to the others.
    let first = &cx.shared().handles[0];
    call(first, Request::Shard(ShardOp::SetDispatchRate(rate))).await?;
    Ok(response::no_content())
}

fn parse(cx: &Context) -> Result<DispatchRate> {
    serde_json::from_slice(cx.request().body())
        .map_err(|error| HttpError::invalid(format!("invalid dispatch rate: {error}")))
}
