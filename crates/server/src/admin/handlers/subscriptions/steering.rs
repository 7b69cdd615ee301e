//! Pauses, the limits of single keys, and retries on demand.

use pelton_control::backlog::jobs_of;
use pelton_control::retry;
use pelton_shard::broker::{KeyChange, Pause};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::admin::request::number;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Subscription;
use crate::call::SubscriptionChange;

pub(in crate::admin) async fn set_paused(sub: Subscription<'_>, paused: bool) -> Result {
    sub.change(SubscriptionChange::SetPaused(paused)).await
}

pub(in crate::admin) async fn pause_for(sub: Subscription<'_>, millis: &str) -> Result {
    let change = SubscriptionChange::PauseUntil(end_ms(&sub, millis)?);
    sub.change(change).await
}

pub(in crate::admin) async fn set_key_paused(sub: Subscription<'_>, paused: bool) -> Result {
    change_key(sub, KeyChange::Pause(paused.into())).await
}

pub(in crate::admin) async fn pause_key_for(sub: Subscription<'_>, millis: &str) -> Result {
    let pause = Pause::UntilMs(end_ms(&sub, millis)?);
    change_key(sub, KeyChange::Pause(pause)).await
}

/// The body is a dispatch rate.
pub(in crate::admin) async fn set_key_rate(sub: Subscription<'_>) -> Result {
    let rate = body(&sub, "dispatch rate")?;
    change_key(sub, KeyChange::Rate(Some(rate))).await
}

/// The body is a number.
pub(in crate::admin) async fn set_key_concurrency(sub: Subscription<'_>) -> Result {
    let jobs = body(&sub, "concurrency")?;
    change_key(sub, KeyChange::Concurrency(Some(jobs))).await
}

/// Changes the override of the key that the query names.
pub(in crate::admin) async fn change_key(sub: Subscription<'_>, change: KeyChange) -> Result {
    let key = sub.topic.cx.request().text("key")?;
    let key = key.ok_or_else(|| HttpError::invalid("the parameter key is missing"))?;
    sub.change(SubscriptionChange::SetKey(key, change)).await
}

pub(in crate::admin) async fn retry_now(sub: Subscription<'_>) -> Result {
    let (cx, name) = (sub.topic.cx, &sub.topic.path.name);
    let (key, id) = (cx.request().text("key")?, cx.request().query("id")?);
    if key.is_some() && id.is_some() {
        return Err(HttpError::invalid("give either the parameter id or key"));
    }
    let position = id.map(|id| {
        (id.parse()).map_err(|_| HttpError::invalid(format!("id {id:?} is not LEDGER:ENTRY")))
    });
    let jobs = jobs_of(key.as_deref(), position.transpose()?);
    let id = sub.topic.find().await?.1.id;
    let count = retry::retry_now(cx, (name, id), &sub.name, jobs).await?;
    Ok(response::json(json!({ "retried": count })))
}

fn end_ms(sub: &Subscription<'_>, millis: &str) -> Result<u64> {
    Ok(sub.topic.cx.now_unix_ms().saturating_add(number(millis)?))
}

fn body<T: DeserializeOwned>(sub: &Subscription<'_>, what: &str) -> Result<T> {
    serde_json::from_slice(sub.topic.cx.request().body())
        .map_err(|error| HttpError::invalid(format!("invalid {what}: {error}")))
}
