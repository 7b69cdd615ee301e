//! Policies of namespaces and topics, by the names operators know. Source: wire spec 10.

use pelton_shard::broker::Policy;
use pelton_wire::Namespace;
use serde_json::{Value, json};

use super::answer::{Answer, Answered, Failure};
use super::ask::record;
use super::route::Asked;
use super::topics::On;
use super::{State, rates};
use crate::serve::{Ask, Part, Record};

/// The backlog quota under the name of its kind.
const QUOTA_MAP: &str = "backlogQuotaMap";
const QUOTA_KIND: &str = "destination_storage";

/// Some have another name where it is of a namespace.
pub(super) fn part(name: &str) -> Option<&'static Part> {
    Part::named(match name {
        QUOTA_MAP => "backlogQuota",
        "deduplication" => "deduplicationEnabled",
        "maxUnackedMessagesPerConsumer" => "maxUnackedMessagesOnConsumer",
        "maxUnackedMessagesPerSubscription" => "maxUnackedMessagesOnSubscription",
        name => name,
    })
}

pub(super) async fn of_namespace(
    state: &State,
    namespace: String,
    name: &str,
    asked: &Asked<'_>,
) -> Answered {
    Namespace::parse(&namespace).map_err(|error| Failure::bad(error.to_string()))?;
    answer(state, namespace, name, asked).await
}

/// `scope` is a namespace, or a topic in full.
pub(super) async fn answer(
    state: &State,
    scope: String,
    name: &str,
    asked: &Asked<'_>,
) -> Answered {
    let part =
        part(name).ok_or_else(|| Failure::not_found(format!("there is no policy {name:?}")))?;
    let value = match asked.method.as_str() {
        "GET" => {
            return Ok(match record(state, Ask::Policy { scope, part }).await? {
                Record::Policy(Some(value)) => shown(name, &value),
                _ => Answer::done(),
            });
        }
        "POST" | "PUT" => Some(value_of(name, asked)?),
        "DELETE" => None,
        method => return Err(rates::not_offered(method)),
    };
    record(state, Ask::SetPolicy { scope, part, value }).await?;
    Ok(Answer::done())
}

/// What those partitions of a topic go by for which nothing of their own is set.
pub(super) async fn inherited(on: &On<'_>, part: &'static Part) -> Result<Value, Failure> {
    for scope in [on.named.name.clone(), on.named.namespace().to_owned()] {
        if let Record::Policy(Some(value)) = record(on.state, Ask::Policy { scope, part }).await? {
            return Ok(value);
        }
    }
    Ok((part.get)(&Policy::default()))
}

pub(super) fn shown(name: &str, value: &Value) -> Answer {
    match name {
        QUOTA_MAP => Answer::json(&json!({ QUOTA_KIND: value })),
        _ => Answer::json(value),
    }
}

/// The value is the body; tools give plain numbers in the query as well (`?messageTTL=60`).
fn value_of(name: &str, asked: &Asked<'_>) -> Result<Value, Failure> {
    let plain = asked.of_query(name);
    let text = match &plain {
        Some(value) if asked.body.is_empty() => value.as_bytes(),
        _ => asked.body,
    };
    let value: Value = serde_json::from_slice(text)
        .map_err(|error| Failure::bad(format!("the value of {name} is not valid: {error}")))?;
    Ok(match name {
        QUOTA_MAP => value.get(QUOTA_KIND).cloned().unwrap_or(json!({})),
        _ => value,
    })
}
