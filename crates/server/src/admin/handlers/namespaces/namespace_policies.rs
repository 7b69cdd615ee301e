//! Pulsar's `Policies` document, which describes a namespace and may come with its creation.

use serde_json::{Map, Value, json};

use crate::admin::context::Context;
use crate::admin::handlers::cluster;
use crate::admin::handlers::settings::policies;
use crate::admin::response::{HttpError, Result};
use crate::auth::Right;
use crate::catalog::{InitialPolicies, PolicyField, QUOTA_POLICY, Quotas};
use crate::topic::namespace_of;

/// The keys for which a value such as -1, or an object of zeros, means that the policy was not chosen.
const ZERO_IS_UNSET: [&str; 6] = [
    "clusterSubscribeRate",
    "max_consumers_per_topic",
    "max_subscriptions_per_topic",
    "max_topics_per_namespace",
    "persistence",
    "schema_auto_update_compatibility_strategy",
];

pub(in crate::admin::handlers) async fn describe(cx: &Context, namespace: &str) -> Result<Value> {
    let cluster = cx.shared().cluster.as_str();
    let mut document = json!({
        "auth_policies": permissions(cx, namespace),
        "replication_clusters": [cluster],
        "bundles": { "boundaries": ["0x00000000", "0xffffffff"], "numBundles": 1 },
    });
    for (key, field) in PolicyField::of_document() {
        let stored = match cx.catalog().policy(namespace.to_owned(), field).await?? {
            // Go's admin client reads a missing flag as false.
            None => field.shown_default().filter(Value::is_boolean),
            stored => stored,
        };
        document[key] = match stored {
            None => continue,
            value if field.name() == QUOTA_POLICY => json!(Quotas::stored(value)?.for_display()),
            Some(value) if is_by_cluster(key) => json!({ cluster: value }),
            Some(value) => value,
        };
    }
    Ok(document)
}

/// Clients send every key that they know. One without a counterpart here is refused unless it is unset.
pub(in crate::admin::handlers) fn parse(cx: &Context, namespace: &str) -> Result<InitialPolicies> {
    let document: Map<String, Value> = match cx.request().body().trim_ascii() {
        b"" | b"null" => Map::new(),
        body => serde_json::from_slice(body)
            .map_err(|error| HttpError::invalid(format!("invalid namespace policies: {error}")))?,
    };
    let mut settings = InitialPolicies::default();
    for (key, value) in document {
        match (PolicyField::of_document().find(|it| it.0 == key), value) {
            (_, Value::Null) => {}
            (Some(_), value) if value == "" || value == json!({}) => {}
            (_, value) if ZERO_IS_UNSET.contains(&key.as_str()) && is_unset(&value) => {}
            (Some((_, field)), value) if field.shown_default().as_ref() == Some(&value) => {}
            (Some((_, field)), Value::Object(clusters)) if is_by_cluster(&key) => {
                for (cluster, value) in clusters {
                    cluster::check_name(cx, &cluster)?;
                    settings.set(namespace, field, value)?;
                }
            }
            (Some((_, field)), value) => {
                policies::check_provided(cx, None, field, &value)?;
                settings.set(namespace, field, value)?;
            }
            (None, value) => check_other(cx, &key, &value)?,
        }
    }
    Ok(settings)
}

fn check_other(cx: &Context, key: &str, value: &Value) -> Result<()> {
    let refuse = |reason| Err(HttpError::invalid(format!("{key} {reason}")));
    match (key, value) {
        ("replication_clusters" | "allowed_clusters", Value::Array(names)) => names
            .iter()
            .try_for_each(|name| cluster::check_name(cx, name.as_str().unwrap_or_default())),
        // Bundles are a hint for balancing, which is done by topic here.
        ("bundles", _) => Ok(()),
        _ if is_unset(value) => Ok(()),
        ("auth_policies", _) => refuse("must be empty; grant permissions after the creation"),
        _ => refuse("is not a supported policy"),
    }
}

/// Recognizes the values that clients send for a policy that was not chosen.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => matches!(number.as_i64(), Some(-1 | 0)),
        Value::String(text) => ["", "None"].contains(&text.as_str()),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_unset),
    }
}

/// Leaves out `admin`, because Java's client fails on a right that Pulsar does not have.
fn permissions(cx: &Context, namespace: &str) -> Value {
    let rights = cx.catalog().rights();
    let grants = |scope: &str| {
        let mut grants = rights.grants(scope);
        grants
            .values_mut()
            .for_each(|it| it.retain(|&it| it != Right::Admin));
        json!(grants)
    };
    let topics = rights.scopes().filter(|it| namespace_of(it) == namespace);
    json!({
        "namespace_auth": grants(namespace),
        "destination_auth": Map::from_iter(topics.map(|it| (it.clone(), grants(it)))),
        "subscription_auth_roles": {},
    })
}

fn is_by_cluster(key: &str) -> bool {
    key.ends_with("Rate")
}
