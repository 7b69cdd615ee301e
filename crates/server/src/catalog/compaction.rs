//! The policy that has a topic compacted whenever it has grown by a number of bytes.

use pelton_shard::broker::{COMPACTION_SUBSCRIPTION, FoundTopic, InitialPosition, Request};
use serde_json::Value;

pub(super) const THRESHOLD_POLICY: &str = "compactionThreshold";

pub(super) fn normalize(value: Value) -> Result<Value, String> {
    match value.as_i64() {
        Some(0..) => Ok(value),
        _ => Err("expected a number of bytes, or 0 for never".to_owned()),
    }
}

/// Returns the request that makes a topic keep its messages for compaction, unless it does already.
/// Otherwise those that are acked before the first compaction would be missing from the view.
pub(super) fn keep_messages(topic: &FoundTopic) -> Option<Request> {
    let subscription = COMPACTION_SUBSCRIPTION.to_owned();
    (!topic.subscriptions.contains(&subscription)).then_some(Request::CreateSubscription {
        topic: topic.id,
        subscription,
        initial: InitialPosition::Earliest,
    })
}
