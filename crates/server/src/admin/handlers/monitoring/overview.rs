//! The status page and its data.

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
