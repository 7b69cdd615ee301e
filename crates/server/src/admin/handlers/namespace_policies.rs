//! Pulsar's `Policies` document, which describes a namespace and may come with its creation.

use serde_json::{Map, Value, json};

use super::cluster;
use crate::admin::context::Context;
use crate::admin::response::{HttpError, Result};
use crate::auth::Right;
use crate::catalog::{InitialPolicies, PolicyField, QUOTA_POLICY, Quotas, STRATEGY_POLICY};
use crate::topic::namespace_of;

/// The deprecated key of the strategy, which counts if the current one is undefined.
const OLD_STRATEGY: &str = "schema_auto_update_compatibility_strategy";

pub(super) async fn describe(cx: &Context, namespace: &str) -> Result<Value> {
    let cluster = cx.shared().cluster.as_str();
    let mut document = json!({
        "auth_policies": permissions(cx, namespace),
        "replication_clusters": [cluster],
        "bundles": { "boundaries": ["0x00000000", "0xffffffff"], "numBundles": 1 },
    });
    for (key, field) in PolicyField::of_document() {
        let stored = cx.catalog().policy(namespace.to_owned(), field);
        document[key] = match stored.await?? {
            None => continue,
            value if field.name() == QUOTA_POLICY => json!(Quotas::stored(value)?.for_display()),
            Some(value) if is_by_cluster(key) => json!({ cluster: value }),
            Some(value) => value,
        };
    }
    Ok(document)
}

/// Clients send every key that they know. One without a counterpart here is refused unless it is unset.
pub(super) fn parse(cx: &Context, namespace: &str) -> Result<InitialPolicies> {
    let mut document: Map<String, Value> = match cx.request().body().trim_ascii() {
        b"" | b"null" => Map::new(),
        body => serde_json::from_slice(body)
            .map_err(|error| HttpError::invalid(format!("invalid namespace policies: {error}")))?,
    };
    let mut settings = InitialPolicies::default();
    if let Some(old) = document.remove(OLD_STRATEGY).filter(|it| !is_unset(it)) {
        let strategy = PolicyField::find(STRATEGY_POLICY).expect("it is a policy");
        settings.set(namespace, strategy, rename_strategy(old))?;
    }
    for (key, value) in document {
        match (PolicyField::of_document().find(|it| it.0 == key), value) {
            (_, Value::Null) => {}
            (Some(_), value) if value == "" || value == json!({}) => {}
            (Some((_, field)), Value::Object(clusters)) if is_by_cluster(&key) => {
                for (cluster, value) in clusters {
                    cluster::check_name(cx, &cluster)?;
                    settings.set(namespace, field, value)?;
                }
            }
            (Some((_, field)), value) => settings.set(namespace, field, value)?,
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
        ("bundles", _) | ("is_allow_auto_update_schema", Value::Bool(true)) => Ok(()),
        ("is_allow_auto_update_schema", _) => refuse("cannot be false; use ALWAYS_INCOMPATIBLE"),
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

fn rename_strategy(old: Value) -> Value {
    match old.as_str() {
        Some("AutoUpdateDisabled") => json!("ALWAYS_INCOMPATIBLE"),
        Some("AlwaysCompatible") => json!("ALWAYS_COMPATIBLE"),
        Some(name) => json!(name.replace("Transitive", "_Transitive").to_uppercase()),
        None => old,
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
