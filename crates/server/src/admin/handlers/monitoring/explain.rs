//! Reports why subscriptions are not receiving messages.

use pelton_control::report::explain::{Report, to_json};
use pelton_shard::broker::{Explanation, FastPath, update};
use serde_json::Value;

use crate::admin::context::Context;
use crate::admin::handlers::cluster::ownership;
use crate::admin::response::{self, Result};
use crate::admin::target::{Subscription, Topic};
use crate::call::Visit;
use crate::topic::TopicPath;

/// Lists waiting subscriptions, optionally filtered by `topic` and `subscription`. For a topic, it also
/// tells whether the messages of the library bypass the shard.
pub(in crate::admin) async fn get(cx: &Context) -> Result {
    let name = cx.request().query("topic")?;
    let path = name.as_deref().map(TopicPath::parse).transpose()?;
    let logical_shards = ownership::explain(cx, path.as_ref());
    let topic = path.map(|path| Topic { cx, path });
    let mut waiting = match &topic {
        Some(topic) => explain_topic(topic).await?,
        None => cx.explanations().await?,
    };
    let mut elsewhere = Vec::new();
    // The report on the logical shards names one that is down.
    let is_served = logical_shards.iter().flatten().all(|it| it.is_serving);
    if let Some(topic) = topic.as_ref().filter(|_| is_served) {
        elsewhere = topic
            .elsewhere::<Vec<Value>>(Visit::Explain)
            .await?
            .concat();
    }
    let mut fast_path = match &topic {
        Some(topic) if is_served => fast_paths(topic).await?,
        _ => Vec::new(),
    };
    if let Some(name) = cx.request().query("subscription")? {
        (fast_path.iter_mut()).for_each(|path| path.subscriptions.retain(|it| it.name == name));
        elsewhere.retain(|it| it["subscription"] == *name);
        waiting.retain(|it| it.subscription == name);
        if let Some(topic) = topic
            && waiting.is_empty()
            && is_served
            && !topic.subscription_names().await?.contains(&*name)
        {
            return Err(topic.no_subscription(&name));
        }
    }
    let now_unix_ms = cx.now_unix_ms();
    Ok(response::json(Report {
        now_unix_ms,
        waiting: (waiting, elsewhere),
        fast_path,
        logical_shards,
        node: ownership::status(cx).map(|it| it.node),
    }))
}

/// Explains one subscription. It has no reasons if it is making progress.
pub(in crate::admin) async fn subscription(sub: Subscription<'_>) -> Result {
    let (shard, found) = sub.topic.find().await?;
    let waiting = sub.topic.cx.explain(shard, found.id).await?;
    let explanation = match waiting.into_iter().find(|it| it.subscription == sub.name) {
        Some(explanation) => explanation,
        None => update!(Explanation {
            kind: sub.stats().await?.kind,
            topic: sub.topic.path.name,
            subscription: sub.name,
            ..Explanation::default()
        }),
    };
    Ok(response::json(to_json(&explanation)))
}

pub(in crate::admin) async fn partitions_here(topic: &Topic<'_>) -> Result<Vec<Value>> {
    Ok(explain_topic(topic).await?.iter().map(to_json).collect())
}

async fn explain_topic(topic: &Topic<'_>) -> Result<Vec<Explanation>> {
    topic.check_visible()?;
    let partitions = topic.partitions().await?;
    if partitions.is_empty() {
        let (shard, found) = topic.find().await?;
        return topic.cx.explain(shard, found.id).await;
    }
    let mut waiting = Vec::new();
    for TopicPath { name, .. } in &partitions {
        waiting.extend(topic.cx.explanations_of(name).await?);
    }
    Ok(waiting)
}

/// Returns the fast path of a topic, or of each of its partitions.
async fn fast_paths(topic: &Topic<'_>) -> Result<Vec<FastPath>> {
    let partitions = topic.partitions().await?;
    let whole = partitions.is_empty().then_some(&topic.path);
    let mut paths = Vec::new();
    for TopicPath { name, .. } in partitions.iter().chain(whole) {
        paths.extend(topic.cx.fast_path(name).await?);
    }
    Ok(paths)
}
