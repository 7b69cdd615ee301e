//! A timer for async workers, which needs none from their executor.

use std::time::Duration;

use crate::context::TopicContext;
use crate::port::{Request, ShardOp, nanos};

/// A shard's timer cannot be cancelled, so a long sleep is divided into steps of this length.
const SLEEP_STEP_NS: u64 = 10_000_000_000;

/// Sleeps on the engine's clock from the first poll. Returns `false` if the engine shuts down first.
pub(super) async fn sleep(topic: &TopicContext, time: Duration) -> bool {
    let shard = topic.shard();
    let end_ns = shard.now_ns().saturating_add(nanos(time));
    while shard.now_ns() < end_ns {
        let until_ns = end_ns.min(shard.now_ns() + SLEEP_STEP_NS);
        let request = Request::Shard(ShardOp::Sleep { until_ns });
        if topic.shards().command(shard, request, drop).await.is_err() {
            return false;
        }
    }
    true
}
