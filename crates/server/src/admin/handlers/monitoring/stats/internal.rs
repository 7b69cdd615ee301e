//! Pulsar's `internalStats`: the log of a topic, and its cursors.
//!
//! These fields need an explanation:
//!
//! - `lastConfirmedEntry`: The last durable entry as `ledger:entry`, or `-1:-1` if none is known. So
//!   is a cursor's `markDeletePosition` before the first entry.
//! - `compactedLedger`: The `entries` and `size` of the compacted view without newer messages, and
//!   the last `ledgerId` that it covers. All are -1 unless the last compaction has finished.

use pelton_control::report::stats::{format_end, format_position};
use pelton_shard::broker::FoundTopic;
use pelton_shard::{ShardCall, ShardHandle};
use serde_json::{Map, Value, json};

use crate::admin::call::call;
use crate::admin::compaction::horizon_of;
use crate::admin::response::{self, Result};
use crate::admin::target::Topic;
use crate::call::Visit;

pub(in crate::admin) async fn internal(target: Topic<'_>) -> Result {
    internal_of(&target).await.map(response::json)
}

pub(in crate::admin) async fn partitioned_internal(target: Topic<'_>) -> Result {
    let count = target.require_partitions().await?;
    let partitions = target
        .gather(Visit::InternalStats, internal_here(&target))
        .await?;
    Ok(response::json(
        json!({ "metadata": { "partitions": count }, "partitions": partitions }),
    ))
}

pub(in crate::admin) async fn internal_here(target: &Topic<'_>) -> Result<Map<String, Value>> {
    let (cx, mut partitions) = (target.cx, Map::new());
    for path in target.partitions().await? {
        let topic = Topic { cx, path };
        partitions.insert(topic.path.name.clone(), internal_of(&topic).await?);
    }
    Ok(partitions)
}

async fn internal_of(target: &Topic<'_>) -> Result<Value> {
    let topic = target.stats().await?;
    let (owner, found) = target.find().await?;
    let compacted = compacted_ledger(owner, &found).await?;
    let cursors = topic.subscriptions.iter().map(|sub| {
        let cursor = json!({
            "markDeletePosition": format_end(sub.mark_delete),
            "readPosition": format_position(sub.read_position),
            "subscriptionHavePendingRead": sub.awaits_read && sub.replay_entries == 0,
            "subscriptionHavePendingReplayRead": sub.awaits_read && sub.replay_entries > 0,
            "pendingReadOps": if sub.awaits_read { topic.reads } else { 0 },
            "totalNonContiguousDeletedMessagesRange": sub.ack_ranges,
            "waitingReadOp": false, // Reads never wait at the tail.
        });
        (sub.name.clone(), cursor)
    });
    Ok(json!({
        "lastConfirmedEntry": format_end(found.last_durable),
        "compactedLedger": compacted,
        "numberOfEntries": topic.entries,
        "totalSize": topic.bytes,
        "state": if topic.terminated { "Terminated" } else { "LedgerOpened" },
        "cursors": cursors.collect::<Map<_, _>>(),
    }))
}

/// Describes the compacted view as the last job has left it. Every number is -1 without such a job.
async fn compacted_ledger(owner: &ShardHandle, found: &FoundTopic) -> Result<Value> {
    let [mut ledger, mut entries, mut size] = [-1_i64; 3];
    if let Some(horizon) = horizon_of(found) {
        match call(owner, ShardCall::compacted_size(found.id, horizon)).await {
            Ok(it) => [ledger, entries, size] = [horizon.ledger, it.0, it.1].map(u64::cast_signed),
            // The view has just been deleted.
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(json!({ "ledgerId": ledger, "entries": entries, "size": size, "offloaded": false }))
}
