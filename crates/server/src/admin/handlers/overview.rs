//! The status page and its data.

mod listing;

use std::collections::BTreeMap;

use pelton_metrics::{Histogram, ShardMetrics};
use pelton_shard::ShardStats;
use pelton_shard::broker::{Explanation, Reason};
use serde_json::{Value, json};

use self::listing::{Row, Selection, Totals};
use super::ownership;
use crate::admin::collector::Activity;
use crate::admin::context::{Context, ServerStats};
use crate::admin::response::{self, Result};
use crate::state::Counters;

/// Each consumer can add a reason, so a subscription lists only this many.
const WAITS_MAX: usize = 8;

/// Asking about one topic takes as many requests to a shard as a walk over about this many.
const WALK_TOPICS_PER_LOOKUP: usize = 64;

pub(in crate::admin) async fn page(_: &Context) -> Result {
    let html = concat!(
        include_str!("overview/page/head.html"),
        "<style>\n",
        include_str!("overview/page/style.css"),
        "</style>\n",
        include_str!("overview/page/body.html"),
        "<script type=\"module\">\n",
        include_str!("overview/page/format.js"),
        include_str!("overview/page/chart.js"),
        include_str!("overview/page/tables.js"),
        include_str!("overview/page/main.js"),
        "</script>\n",
    );
    Ok(response::text("text/html; charset=utf-8", html))
}

pub(in crate::admin) async fn get(cx: &Context) -> Result {
    let selection = Selection::parse(cx)?;
    let (ServerStats { shards, topics }, activity) = cx.activity().await?;
    let now_unix_ms = cx.now_unix_ms();
    let shards = Vec::from_iter(shards.iter().map(|shard| {
        let topics = topics.iter().filter(|it| it.shard() == shard.shard).count();
        shard_json(shard, topics, &cx.collector().recent(shard), &activity)
    }));
    let mut rows = Vec::from_iter(topics.iter().map(|topic| Row::new(topic, &activity)));
    let totals = Totals::of(&rows);
    let matched = selection.apply(&mut rows);
    let explanations = explain(cx, &rows, topics.len()).await?;
    let reasons = explanations
        .iter()
        .map(|it| ((&*it.topic, &*it.subscription), &*it.reasons))
        .collect();
    let shown = Vec::from_iter(rows.iter().map(|row| topic_json(row, &reasons)));
    Ok(response::json(json!({
        "version": env!("CARGO_PKG_VERSION"),
        "node": ownership::status(cx).map(|it| it.node),
        "startedUnixMs": cx.shared().started_ms,
        "connections": connections_json(&cx.shared().counters),
        "shards": shards,
        "nowUnixMs": now_unix_ms,
        "totals": totals,
        "topicsTotal": topics.len(),
        "topicsMatched": matched,
        "topics": shown,
    })))
}

/// Explains at least the subscriptions of `rows`, which are some of `topics` in all.
async fn explain(cx: &Context, rows: &[Row<'_>], topics: usize) -> Result<Vec<Explanation>> {
    if rows.len() * WALK_TOPICS_PER_LOOKUP > topics {
        return cx.explanations().await;
    }
    let mut all = Vec::new();
    for row in rows {
        match cx.explanations_of(row.name()).await {
            // It was deleted meanwhile.
            Err(error) if error.is_not_found() => {}
            result => all.extend(result?),
        }
    }
    Ok(all)
}

fn shard_json(
    shard: &ShardStats,
    topics: usize,
    recent: &ShardMetrics,
    activity: &Activity,
) -> Value {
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
        "endToEnd": latencies(recent.stages.end_to_end()),
        "busyShare": activity.busy_share(shard.shard),
        "longestTurnNs": shard.long_turns.iter().map(|turn| turn.took_ns).max(),
        "notes": shard.notes,
    })
}

fn topic_json(row: &Row, reasons: &BTreeMap<(&str, &str), &[Reason]>) -> Value {
    let topic = row.topic.stats();
    let subscriptions = row.subscriptions.iter().map(|(sub, flow)| {
        let reasons = reasons.get(&(row.name(), &sub.name));
        let reasons = reasons.copied().unwrap_or_default();
        let waits = reasons.iter().take(WAITS_MAX).map(|reason| {
            json!({
                "kind": json!(reason.why)["kind"],
                "why": reason.why.to_string(),
                "sinceUnixMs": reason.since_unix_ms,
            })
        });
        json!({
            "name": sub.name,
            "type": sub.kind,
            "consumers": sub.consumers.len(),
            "backlogMessages": sub.backlog_messages,
            "unackedMessages": sub.unacked_messages,
            "rateOut": flow.rate_out,
            "stuck": flow.is_stuck,
            "waitsTotal": reasons.len(),
            "waits": waits.collect::<Vec<_>>(),
        })
    });
    json!({
        "name": topic.name,
        "shard": row.topic.shard(),
        "producers": topic.producers,
        "messages": topic.messages,
        "bytes": topic.bytes,
        "rateIn": row.totals.rate_in,
        "rateOut": row.totals.rate_out,
        "backlogMessages": row.totals.backlog_messages,
        "stuckSubscriptions": row.totals.stuck_subscriptions,
        "subscriptionsTotal": row.totals.subscriptions,
        "subscriptions": subscriptions.collect::<Vec<_>>(),
    })
}

fn connections_json(counters: &Counters) -> Value {
    let counts = counters
        .all()
        .map(|(name, value)| (name.to_owned(), value.into()));
    Value::Object(counts.into_iter().collect())
}
