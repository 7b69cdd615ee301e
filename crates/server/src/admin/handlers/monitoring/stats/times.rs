//! The times in a topic's statistics, for which its shard may have to read an index page.
//!
//! Times are Unix milliseconds, and 0 if there is none.
//!
//! - `topicCreationTimeStamp`: 0 if an old release created the topic without recording the time. A
//!   memory topic is created anew after a restart.
//! - `lastPublishTimeStamp`: When the last entry arrived. After a restart or takeover, it is known
//!   only as long as that entry is still stored; a request spends at most 2 s on reading such
//!   times.
//! - `earliestMsgPublishTimeInBacklog`, `earliestMsgPublishTimeInBacklogs`: They need
//!   `?getEarliestTimeInBacklog=true`. The first is when a subscription's oldest unacked entry
//!   arrived, and the second is the earliest such time of the topic's durable subscriptions.
//!   Without a backlog the first is -1, and the second and the totals over partitions are 0, as in
//!   Pulsar.

use std::time::Duration;

use pelton_shard::broker::{COMPACTION_SUBSCRIPTION, FoundTopic, InitialPosition, TopicStats};
use pelton_shard::{ShardCall, ShardHandle};
use serde_json::Value;
use tokio::time::{self, Instant};

use crate::admin::call::call;
use crate::admin::request::Request;
use crate::admin::response::{HttpError, Result};

/// The limit on a read that the request has asked for.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Adds the times of the topic and of each subscription to `value`. A last publish time that cannot
/// be read by `deadline` is 0.
pub(super) async fn add(
    value: &mut Value,
    stats: &TopicStats,
    (owner, found): (&ShardHandle, &FoundTopic),
    request: &Request,
    deadline: Instant,
) -> Result<()> {
    let is_wanted = request.flag("getEarliestTimeInBacklog", false)?;
    let no_backlog: i64 = if is_wanted { -1 } else { 0 };
    let mut earliest_ms: Option<u64> = None;
    for sub in &stats.subscriptions {
        let mut backlog_ms: Option<u64> = None;
        if is_wanted && sub.backlog_entries > 0 {
            let first = sub.mark_delete.map(|it| it.nth(1));
            let first = first.map_or(InitialPosition::Earliest, InitialPosition::At);
            let read = call(owner, ShardCall::publish_time(found.id, first));
            let late =
                |_| HttpError::unavailable("getEarliestTimeInBacklog: reading the index timed out");
            backlog_ms = time::timeout(READ_TIMEOUT, read).await.map_err(late)??;
        }
        if sub.durable && sub.name != COMPACTION_SUBSCRIPTION {
            earliest_ms = backlog_ms.into_iter().chain(earliest_ms).min();
        }
        let own = &mut value["subscriptions"][&sub.name];
        own["earliestMsgPublishTimeInBacklog"] =
            backlog_ms.map_or(no_backlog, u64::cast_signed).into();
    }
    value["earliestMsgPublishTimeInBacklogs"] = earliest_ms.unwrap_or(0).into();
    let mut last_ms = found.times.published_ms;
    if last_ms == 0 && stats.entries > 0 && Instant::now() < deadline {
        last_ms = read_last_ms(owner, found, deadline).await.unwrap_or(0);
    }
    value["lastPublishTimeStamp"] = last_ms.into();
    Ok(())
}

async fn read_last_ms(owner: &ShardHandle, found: &FoundTopic, deadline: Instant) -> Option<u64> {
    let last = InitialPosition::At(found.last_durable?);
    let read = call(owner, ShardCall::publish_time(found.id, last));
    time::timeout_at(deadline, read).await.ok()?.ok()?
}
