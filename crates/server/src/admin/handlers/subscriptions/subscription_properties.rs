//! The properties of subscriptions.

use serde_json::Value;

use crate::admin::handlers::settings::properties::{parse, parse_body};
use crate::admin::response::{self, Result};
use crate::admin::target::Subscription;
use crate::call::{SubscriptionChange, Visit};
use crate::properties::{Properties, collect};
use crate::topic::refuse_compaction;

/// On a partitioned topic, responds with the properties of all partitions together.
pub(in crate::admin) async fn get(sub: Subscription<'_>) -> Result {
    let all = sub
        .gather(get_here(&sub).await?, Visit::SubscriptionProperties)
        .await?;
    Ok(response::json(Properties::from_iter(
        all.into_iter().flatten(),
    )))
}

pub(in crate::admin) async fn get_here(sub: &Subscription<'_>) -> Result<Vec<Properties>> {
    let mut all = Vec::new();
    for member in sub.members().await? {
        let mut settings = member.topic.find().await?.1.subscription_settings;
        all.push(settings.properties.remove(&member.name).unwrap_or_default());
    }
    Ok(all)
}

pub(in crate::admin) async fn replace(sub: Subscription<'_>) -> Result {
    // Its properties are the status of the last job.
    refuse_compaction(&sub.name)?;
    let properties = within_limits(parse_body(sub.topic.cx.request().body())?)?;
    set(sub, properties).await
}

/// Creates a subscription, with the properties that accompany its position in the body.
pub(in crate::admin) async fn create_subscription(sub: Subscription<'_>) -> Result {
    let body: Value = serde_json::from_slice(sub.topic.cx.request().body()).unwrap_or_default();
    let properties = within_limits(parse(body["properties"].clone())?)?;
    let response = super::create(sub.clone()).await?;
    match properties.is_empty() {
        true => Ok(response),
        false => set(sub, properties).await,
    }
}

async fn set(sub: Subscription<'_>, properties: Properties) -> Result {
    sub.change(SubscriptionChange::SetProperties(properties))
        .await
}

fn within_limits(properties: Properties) -> Result<Properties> {
    Ok(collect("subscription", properties)?)
}
