//! Starts the compaction of a topic or of all its partitions, and reports on it.

use serde_json::json;

use crate::admin::compaction::Status;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Topic;
use crate::call::Visit;

pub(in crate::admin) async fn start(topic: Topic<'_>) -> Result {
    if topic
        .elsewhere(Visit::CompactionStatus)
        .await?
        .contains(&Status::Running)
    {
        let reason = format!("topic {:?} is being compacted already", topic.path.name);
        return Err(HttpError::conflict(reason));
    }
    start_here(&topic).await?;
    topic.elsewhere::<()>(Visit::Compact).await?;
    Ok(response::no_content())
}

pub(in crate::admin) async fn start_here(topic: &Topic<'_>) -> Result<()> {
    topic.cx.compactor().start(members(topic).await?).await
}

/// Responds with Pulsar's `LongRunningProcessStatus`.
pub(in crate::admin) async fn status(topic: Topic<'_>) -> Result {
    let here = status_here(&topic).await?;
    let others = topic.elsewhere(Visit::CompactionStatus).await?;
    let status = others.into_iter().fold(here, Status::max);
    let (status, error) = match &status {
        Status::Success => ("SUCCESS", ""),
        Status::NotRun => ("NOT_RUN", ""),
        Status::Running => ("RUNNING", ""),
        Status::Error(reason) => ("ERROR", reason.as_str()),
    };
    Ok(response::json(
        json!({ "status": status, "lastError": error }),
    ))
}

pub(in crate::admin) async fn status_here(topic: &Topic<'_>) -> Result<Status> {
    let mut status = Status::Success;
    for member in members(topic).await? {
        status = status.max(topic.cx.compactor().status(&member).await?);
    }
    Ok(status)
}

async fn members(topic: &Topic<'_>) -> Result<Vec<String>> {
    if !topic.path.persistent {
        let reason = "a non-persistent topic has no messages to compact";
        return Err(HttpError::not_allowed(reason, ""));
    }
    let members = topic.members().await?.into_iter();
    Ok(members.map(|it| it.path.name).collect())
}
