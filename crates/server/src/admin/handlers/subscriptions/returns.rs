//! Returns dead letters to their source.

use pelton_shard::ShardCall;
use pelton_shard::broker::storage::Position;
use pelton_shard::returns::{Caller, return_letters};
use serde::Deserialize;
use serde_json::json;

use crate::admin::call::call;
use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Subscription;
use crate::auth::Right;
use crate::topic::TopicPath;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Id {
    ledger_id: u64,
    entry_id: u64,
}

/// The body is a list of message ids, or empty for all letters.
pub(in crate::admin) async fn dead_letters(sub: Subscription<'_>) -> Result {
    let cx = sub.topic.cx;
    let body = Some(cx.request().body()).filter(|it| !it.is_empty());
    let ids = body
        .map(serde_json::from_slice::<Vec<Id>>)
        .transpose()
        .map_err(|error| {
            HttpError::bad_request(format!(
                "expected a list of message ids, or no body: {error}"
            ))
        })?;
    let position = |id: Id| Position {
        ledger: id.ledger_id,
        entry: id.entry_id,
    };
    let only = ids.map(|ids| ids.into_iter().map(position).collect());
    let outcome = return_letters(cx, &sub.topic.path.name, &sub.name, only).await?;
    let returned = outcome.into_count().map_err(HttpError::conflict)?;
    Ok(response::json(json!({ "returned": returned })))
}

impl Caller for Context {
    type Error = HttpError;

    async fn call<T: Send + 'static>(&self, topic: &str, request: ShardCall<T>) -> Result<T> {
        // The route has checked only the dead-letter topic, and a source may be in another namespace.
        if let Some(role) = self.restricted_to() {
            let full = self.shared().router.full_name(topic);
            let path = TopicPath::parse(full.as_deref().unwrap_or(topic))?;
            if !(self.catalog().rights()).has(&role, &[Right::Admin], path.namespace()) {
                return Err(HttpError::forbidden(
                    "that needs the admin right in its namespace",
                ));
            }
        }
        match call(self.owner(topic), request).await {
            Err(error) if error.is_not_found() && self.shared().member.is_some() => {
                let reason = error.into_reason();
                Err(HttpError::not_found(format!(
                    "{reason} in the logical shard of the dead-letter topic"
                )))
            }
            result => result,
        }
    }

    fn describe(error: HttpError) -> String {
        error.into_reason()
    }
}
