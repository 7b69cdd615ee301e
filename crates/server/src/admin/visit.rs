//! Runs the part of an admin request that the home of a spread topic has passed to this logical shard.
//!
//! Requests without an intent run their own handler in each shard, which refuses those of an
//! earlier epoch of the home.

use pelton_shard::log;
use serde_json::{Value, json};

use super::handlers::monitoring::{explain, reports, stats};
use super::handlers::settings::rates;
use super::handlers::subscriptions;
use super::handlers::subscriptions::{backlog, subscription_properties};
use super::handlers::topics::{compaction, partitions};
use super::response::{HttpError, Result};
use super::target::{Subscription, Topic};
use crate::call::Visit;

pub(super) async fn answer(
    topic: Topic<'_>,
    incarnation: u64,
    epoch: u64,
    visit: Visit,
) -> Result<Value> {
    let name = &topic.path.name;
    // A deposed owner's seek must not undo its successor's. A newer epoch is refused too, so that this
    // node knows of every owner whose request it has run.
    if let Some(member) = &topic.cx.shared().member
        && member.cluster.shard_status(member.home_of(name)).epoch != epoch
    {
        let text = format!("refused a request about {name:?}, whose home has changed its owner");
        log!(WARN, "late_step", "{text}");
        return Err(HttpError::unavailable(text));
    }
    // A late request must not reach a new topic of the same name.
    if topic.cx.catalog().placement().get(name).incarnation != incarnation {
        return Err(HttpError::unavailable(format!(
            "topic {name} is being created or deleted; try again"
        )));
    }
    let sub = |name| Subscription {
        topic: topic.clone(),
        name,
    };
    Ok(match visit {
        Visit::Ping => Value::Null,
        Visit::Stats => stats::partitions_here(&topic).await?.into(),
        Visit::InternalStats => stats::internal_here(&topic).await?.into(),
        Visit::InternalInfo => reports::info_here(&topic).await?.into(),
        Visit::Explain => explain::partitions_here(&topic).await?.into(),
        Visit::Subscriptions => json!(topic.subscriptions_here().await?),
        Visit::CheckTruncate => subscriptions::check_truncate(&topic).await?.into(),
        Visit::Trim => backlog::trim_here(&topic).await?.into(),
        Visit::Terminate => partitions::terminate_here(&topic).await?.into(),
        Visit::Unload => partitions::unload_here(&topic).await?.into(),
        Visit::Compact => compaction::start_here(&topic).await?.into(),
        Visit::CompactionStatus => json!(compaction::status_here(&topic).await?),
        Visit::SubscriptionProperties(name) => {
            json!(subscription_properties::get_here(&sub(name)).await?)
        }
        Visit::SubscriptionRate(name) => json!(rates::first_here(&sub(name)).await?),
        Visit::ChangeSubscription(name, change) => sub(name).change_here(change).await?.into(),
    })
}
