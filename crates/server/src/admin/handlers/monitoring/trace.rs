//! The contents of the flight recorder.

use pelton_shard::Trace;

use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Topic;
use crate::topic::TopicPath;

/// Responds with a trace, whose slow messages are optionally filtered by `topic` and
/// `subscription`.
pub(in crate::admin) async fn get(cx: &Context) -> Result {
    let (name, only) = (
        cx.request().query("topic")?,
        cx.request().query("subscription")?,
    );
    let path = name.as_deref().map(TopicPath::parse).transpose()?;
    let topic = path.map(|path| Topic { cx, path });
    topic.as_ref().map(Topic::check_visible).transpose()?;
    let mut trace = take(cx).await?.of_topics(|it| cx.is_visible(it));
    if let Some(name) = &only {
        trace = trace.of_subscription(name);
    }
    if let Some(topic) = topic {
        trace = trace.of_topic(&topic.path.name);
        // What was slow may have been deleted since, so the names are checked only if nothing was.
        if trace.slow_messages().is_empty() {
            let names = topic.subscription_names().await?;
            if let Some(name) = only.filter(|it| !names.contains(&**it)) {
                return Err(topic.no_subscription(&name));
            }
        }
    }
    Ok(response::text("application/json", trace.to_json()))
}

async fn take(cx: &Context) -> Result<Trace> {
    let shards = Vec::from_iter(cx.shards().into_iter().map(|(_, shard)| shard.clone()));
    if shards.is_empty() {
        return Err(HttpError::unavailable("this node serves no logical shard"));
    }
    match Trace::take(&shards).await {
        Ok(Some(trace)) => Ok(trace),
        Ok(None) => Err(HttpError::invalid(
            "the flight recorder is off; turn it on with --flight-recorder or Builder::flight_recorder",
        )),
        Err(shard) => Err(HttpError::internal(format!("shard {shard} has stopped"))),
    }
}
