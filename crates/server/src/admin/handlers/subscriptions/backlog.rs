//! Counts a subscription's backlog, and releases what is no longer part of any.

use pelton_shard::ShardCall;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{BacklogCount, InitialPosition, Request, SeekTo, SubscriptionOp};
use serde_json::json;

use crate::admin::call::call;
use crate::admin::handlers::messages::position;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::{Subscription, Topic};
use crate::call::Visit;

/// The requests to the shard after which an analysis is reported as aborted.
const COUNTS_MAX: usize = 1_000;

/// Counts the unacked entries from the position in the body on, or all of them.
pub(in crate::admin) async fn analyze(Subscription { topic, name }: Subscription<'_>) -> Result {
    require_persistent(&topic)?;
    if let Some(hint) = topic.partition_hint().await? {
        return Err(HttpError::not_allowed(hint, ""));
    }
    let (start, mut total) = (parse_start(&topic).await?, BacklogCount::default());
    let (shard, found) = topic.find().await?;
    for _ in 0..COUNTS_MAX {
        let from = total.last.map(|it| it.nth(1)).or(start);
        let part = call(
            shard,
            ShardCall::count_backlog(found.id, name.clone(), from),
        )
        .await?;
        total = BacklogCount {
            entries: total.entries + part.entries,
            messages: total.messages + part.messages,
            first: total.first.or(part.first),
            last: part.last.or(total.last),
            has_more: part.has_more,
        };
        if !total.has_more {
            break;
        }
    }
    // There are no entry filters and no markers.
    let mut report = json!({
        "entries": total.entries,
        "messages": total.messages,
        "markerMessages": 0,
        "filterAcceptedEntries": total.entries,
        "filterAcceptedMessages": total.messages,
        "filterRejectedEntries": 0,
        "filterRejectedMessages": 0,
        "filterRescheduledEntries": 0,
        "filterRescheduledMessages": 0,
        "aborted": total.has_more,
    });
    for (key, id) in [
        ("firstMessageId", total.first),
        ("lastMessageId", total.last),
    ] {
        if let Some(id) = id {
            report[key] = id.to_string().into();
        }
    }
    Ok(response::json(report))
}

async fn parse_start(topic: &Topic<'_>) -> Result<Option<Position>> {
    let body = topic.cx.request().body().trim_ascii();
    if matches!(body, b"" | b"null") {
        return Ok(None);
    }
    Ok(match position::parse(body, &topic.path)? {
        SeekTo::Start(InitialPosition::At(position)) | SeekTo::Message { position, .. } => {
            Some(position)
        }
        SeekTo::Start(InitialPosition::Latest) => topic.find().await?.1.last.map(|it| it.nth(1)),
        _ => None,
    })
}

pub(in crate::admin) async fn trim(topic: Topic<'_>) -> Result {
    require_persistent(&topic)?;
    topic.elsewhere::<()>(Visit::Trim).await?;
    trim_here(&topic).await?;
    Ok(response::empty())
}

/// A shard trims whenever it records acks or retention ends, so only the acks that it has not yet
/// recorded can release more.
pub(in crate::admin) async fn trim_here(topic: &Topic<'_>) -> Result<()> {
    for member in topic.members().await? {
        let (shard, found) = member.find().await?;
        for name in found.subscriptions {
            let flush = Request::Subscription(found.id, name, SubscriptionOp::FlushAcks);
            match call(shard, flush).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
    }
    Ok(())
}

fn require_persistent(topic: &Topic<'_>) -> Result<()> {
    match topic.path.persistent {
        true => Ok(()),
        false => Err(HttpError::not_allowed(
            "a non-persistent topic keeps no messages",
            "",
        )),
    }
}
