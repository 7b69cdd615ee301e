//! The status page and its data.
//!
//! `/pelton/overview` takes these parameters:
//!
//! - `search=TEXT`: Topics and subscriptions whose name contains the text, in any letter case.
//!   Write a space as `%20`.
//! - `topic=NAME`: One topic or partition.
//! - `limit=N`: The first N topics: 100 by default, and never more than 1,000.
//!
//! These keys of the response need an explanation:
//!
//! - `totals`, `topicsTotal`: All topics that the role may see, whatever is selected.
//!   `topicsMatched` counts the selection before the limit.
//! - `rateIn`, `rateOut`, `rateAcked`, `busyShare`: Averages since an earlier request for the
//!   overview, which must be 0.5 to 3 s old, or may be older if reading all topics is slow. If
//!   there was no such request, this one measures for half a second.
//! - `endToEnd`: A shard's sampled time from arrival to ack. Like its other latencies, it covers 10
//!   to 20 s, or at first the time since the last request. A percentile is null without enough
//!   samples.
//! - `subscriptions`: Stuck ones first. A response lists up to 2,000, divided equally among its
//!   topics. `subscriptionsTotal` counts all subscriptions of a topic.
//! - `oldestJob`: The `position` and `ageMs` of the oldest job that a pool is running, or null.
//! - `endToEnd` of a subscription: The same as a shard's, or null unless it has histograms of its
//!   own.
//! - `waits`: The first 8 of `waitsTotal` reasons, each with the `kind` that `/pelton/explain`
//!   gives it.
//! - `keyQueues`: The five longest queues of keyed pools, each with `topic`, `subscription`,
//!   `waiting` and `why`.

use pelton_control::report::Selection;
use pelton_control::report::overview::Overview;
use pelton_shard::broker::Explanation;

use crate::admin::context::{Context, ServerStats};
use crate::admin::handlers::cluster::ownership;
use crate::admin::response::{self, HttpError, Result};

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
    let selection = parse_selection(cx)?;
    let (ServerStats { shards, topics }, activity) = cx.activity().await?;
    let topics = topics.iter().map(|it| (it.shard(), it.stats()));
    let connections = cx.shared().counters.all();
    let mut overview = Overview {
        node: ownership::status(cx).map(|it| it.node),
        started_unix_ms: cx.shared().started_ms,
        now_unix_ms: cx.now_unix_ms(),
        connections: connections.map(|(name, it)| (name.to_owned(), it)).into(),
        ..Overview::new(&shards, topics, &selection, &activity, &cx.collector())
    };
    let explanations = explain(cx, &overview).await?;
    overview.add_waits(&explanations);
    Ok(response::json(overview))
}

fn parse_selection(cx: &Context) -> Result<Selection> {
    let query = |key| cx.request().query(key);
    let limit = query("limit")?.map(|text| {
        text.parse().map_err(|_| {
            HttpError::invalid(format!(
                "parameter limit must be a non-negative integer, not {text:?}"
            ))
        })
    });
    let router = &cx.shared().router;
    let topic = query("topic")?.map(|name| router.full_name(&name).unwrap_or(name.into()));
    let search = query("search")?.unwrap_or_default();
    Ok(Selection::new(&search, topic, limit.transpose()?))
}

/// Explains at least the listed subscriptions.
async fn explain(cx: &Context, overview: &Overview) -> Result<Vec<Explanation>> {
    if overview.is_walk_cheaper() {
        return cx.explanations().await;
    }
    let mut all = Vec::new();
    for topic in &overview.topics {
        match cx.explanations_of(&topic.name).await {
            // It was deleted meanwhile.
            Err(error) if error.is_not_found() => {}
            result => all.extend(result?),
        }
    }
    Ok(all)
}
