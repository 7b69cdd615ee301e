//! Pulsar's `broker-stats topics` and `internal-info` documents.

use pelton_wire::TopicName;
use serde_json::{Map, Value, json};

use super::stats;
use crate::admin::context::Context;
use crate::admin::handlers::messages::position;
use crate::admin::response::{self, Result};
use crate::admin::target::Topic;
use crate::call::Visit;

/// Every namespace is reported as one bundle.
const BUNDLE: &str = "0x00000000_0xffffffff";

/// Responds with the statistics of all topics, by namespace, bundle and domain.
pub(in crate::admin) async fn all_topics(cx: &Context) -> Result {
    let (mut all, mut state) = (json!({}), stats::PerRequest::default());
    for measured in cx.stats().await?.topics {
        let name = &measured.stats().name;
        // A library topic that clients cannot reach keeps its short name.
        let Some(parsed) = TopicName::parse(name).ok().filter(|_| name.contains("://")) else {
            continue;
        };
        let mut topic = match stats::topic(cx, &measured, &mut state).await {
            Err(error) if error.is_not_found() => continue,
            topic => topic?,
        };
        topic["producerCount"] = measured.stats().producers.into();
        all[parsed.namespace.to_string()][BUNDLE][parsed.domain.as_str()][name] = topic;
    }
    Ok(response::json(all))
}

/// Responds with the stored positions of a topic, or of each partition.
pub(in crate::admin) async fn internal_info(topic: Topic<'_>) -> Result {
    let count = topic.member_count().await?;
    if count == 0 {
        return info_of(&topic).await.map(response::json);
    }
    let partitions = topic.gather(Visit::InternalInfo, info_here(&topic)).await?;
    Ok(response::json(json!({
        "partitionTopicMetaData": { "partitions": count },
        "partitions": partitions,
    })))
}

pub(in crate::admin) async fn info_here(topic: &Topic<'_>) -> Result<Map<String, Value>> {
    let mut partitions = Map::new();
    for member in topic.members().await? {
        partitions.insert(member.path.name.clone(), info_of(&member).await?);
    }
    Ok(partitions)
}

async fn info_of(topic: &Topic<'_>) -> Result<Value> {
    let stats = topic.stats().await?;
    let durable = stats.subscriptions.into_iter().filter(|it| it.durable);
    let cursors = durable.map(|it| {
        (
            it.name,
            json!({ "markDelete": position::to_json(it.mark_delete) }),
        )
    });
    let mut info = json!({
        "cursors": Map::from_iter(cursors),
        "properties": topic.properties().await?,
    });
    if stats.terminated {
        info["terminatedPosition"] = position::to_json(topic.find().await?.1.last);
    }
    Ok(info)
}
