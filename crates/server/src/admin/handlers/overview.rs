//! The status page and its data.

use pelton_metrics::{Histogram, ShardMetrics};
use pelton_shard::ShardStats;
use pelton_shard::broker::Explanation;
use serde_json::{Value, json};

use super::stats::{reasons_of, sum};
use crate::admin::context::{Context, ServerStats};
use crate::admin::measured::Measured;
use crate::admin::response::{self, Result};
use crate::state::Counters;

/// The overview lists this many topics, largest backlog first.
const TOPICS_SHOWN: usize = 100;

pub(in crate::admin) async fn page(_: &Context) -> Result {
    let html = include_str!("page.html");
    Ok(response::text("text/html; charset=utf-8", html))
}

pub(in crate::admin) async fn get(cx: &Context) -> Result {
    let ServerStats { shards, mut topics } = cx.stats().await?;
    let shards: Vec<Value> = shards
        .iter()
        .map(|shard| {
            let topics = topics.iter().filter(|it| it.shard() == shard.shard).count();
            shard_json(shard, topics, &cx.collector().recent(shard))
        })
        .collect();
    let topics_total = topics.len();
    topics.sort_by_cached_key(|topic| {
        let backlog = sum(topic.stats(), |subscription| subscription.backlog_messages);
        (std::cmp::Reverse(backlog), topic.stats().name.clone())
    });
    topics.truncate(TOPICS_SHOWN);
    let explanations = cx.explanations().await?;
    let shown = Vec::from_iter(topics.iter().map(|it| topic_json(it, &explanations)));
    Ok(response::json(json!({
        "version": env!("CARGO_PKG_VERSION"),
        "startedUnixMs": cx.shared().started_ms,
        "connections": connections_json(&cx.shared().counters),
        "shards": shards,
        "topicsTotal": topics_total,
        "topics": shown,
    })))
}

fn shard_json(shard: &ShardStats, topics: usize, recent: &ShardMetrics) -> Value {
    let latencies = |histogram: &Histogram| {
        let summary = histogram.summary();
        json!({
            "count": summary.count, "p50Ns": summary.p50, "p99Ns": summary.p99,
            "p999Ns": summary.p999, "maxNs": summary.max,
        })
    };
    json!({
        "shard": shard.shard,
        "topics": topics,
        "controlDepth": shard.lanes.control,
        "dataDepth": shard.lanes.data as u64 + shard.lanes.entries,
        "turn": latencies(&recent.turn),
        "sync": latencies(&recent.sync),
        "read": latencies(&recent.read),
        "controlWait": latencies(&recent.control_wait),
        "dataWait": latencies(&recent.data_wait),
        "longestTurnNs": shard.long_turns.iter().map(|turn| turn.took_ns).max(),
        "notes": shard.notes,
    })
}

fn topic_json(measured: &Measured, explanations: &[Explanation]) -> Value {
    let topic = measured.stats();
    let subscriptions = topic.subscriptions.iter().map(|sub| {
        let reasons = reasons_of(explanations, &topic.name, &sub.name);
        let waits = reasons.iter().map(
            |reason| json!({ "why": reason.why.to_string(), "sinceUnixMs": reason.since_unix_ms }),
        );
        json!({
            "name": sub.name,
            "type": sub.kind,
            "consumers": sub.consumers.len(),
            "backlogMessages": sub.backlog_messages,
            "unackedMessages": sub.unacked_messages,
            "rateOut": measured.rate_of(sub, |sub| sub.delivered_messages),
            "waits": waits.collect::<Vec<_>>(),
        })
    });
    json!({
        "name": topic.name,
        "shard": measured.shard(),
        "producers": topic.producers,
        "messages": topic.messages,
        "bytes": topic.bytes,
        "rateIn": measured.rate_in(),
        "subscriptions": subscriptions.collect::<Vec<_>>(),
    })
}

fn connections_json(counters: &Counters) -> Value {
    let counts = counters
        .all()
        .map(|(name, value)| (name.to_owned(), value.into()));
    Value::Object(counts.into_iter().collect())
}
