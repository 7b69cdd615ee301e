//! Reads and changes the policies of namespaces and topics.

use pelton_shard::broker::{FoundTopic, Policy};
use pelton_shard::partition;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::admin::context::Context;
use crate::admin::path::Dialect;
use crate::admin::request::Request;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::{Namespace, Topic};
use crate::catalog::{
    OLD_STRATEGY_POLICY, PERSISTENCE_POLICY, POLICY_FIELDS, Persistence, PolicyField, QUOTA_MAP,
    QUOTA_POLICY, QuotaType, Quotas, STRATEGY_POLICY, Strategy, old_strategy,
};

/// The policies for which Pulsar responds with 204, and not 200, if a topic does not set them.
const NO_CONTENT_ON_TOPICS: [&str; 3] = [
    "maxConsumersPerSubscription",
    "maxSubscriptionsPerTopic",
    "publishRate",
];

/// A namespace or topic on which policies can be set.
pub(in crate::admin) struct Scope<'a> {
    cx: &'a Context,
    name: String,
    /// The scopes that this one inherits from, nearest first.
    outer: Vec<String>,
    /// The policy on the shard, if this is a single topic.
    effective: Option<Policy>,
    /// The topic or its first partition, which has the fields that the program has set.
    found: Option<FoundTopic>,
}

impl<'a> Scope<'a> {
    pub(in crate::admin) fn namespace(cx: &'a Context, ns: Namespace<'_>) -> Result<Scope<'a>> {
        Ok(Scope {
            cx,
            name: ns.validated()?,
            outer: Vec::new(),
            effective: None,
            found: None,
        })
    }

    /// Fails with 404 if the topic does not exist.
    pub(in crate::admin) async fn topic(topic: Topic<'a>) -> Result<Scope<'a>> {
        let (effective, found) = match topic.partition_count().await? {
            0 => {
                let (_, found) = topic.find().await?;
                (Some(found.policy.clone()), Some(found))
            }
            _ => {
                let first = topic.cx.find(&partition::name(&topic.path.name, 0)).await;
                (None, first.ok().map(|(_, found)| found))
            }
        };
        let Topic { cx, path } = topic;
        Ok(Scope {
            cx,
            outer: vec![path.parent.clone(), path.namespace().to_owned()],
            name: path.name,
            effective,
            found,
        })
    }

    /// Returns the topic's policy if the program has set `field` through the library.
    fn overridden(&self, field: &PolicyField) -> Option<&Policy> {
        let found = self.found.as_ref()?;
        field.is_overridden(found).then_some(&found.policy)
    }

    /// Returns the value set on this scope, or with `?applied=true` the effective value.
    async fn value(&self, field: &'static PolicyField) -> Result<Option<Value>> {
        if field.name() == QUOTA_POLICY {
            return Ok(self.quotas(field).await?.get(None).map(|it| json!(it)));
        }
        let is_applied = self.cx.request().flag("applied", false)?;
        if let Some(policy) = self.overridden(field) {
            return Ok(Some(field.get(policy)).filter(|value| is_applied || !value.is_null()));
        }
        if !is_applied {
            return self.stored(&self.name, field).await;
        }
        let effective = self.effective.as_ref().filter(|_| field.is_on_shards());
        for scope in [&self.name].into_iter().chain(&self.outer) {
            if let Some(value) = self.stored(scope, field).await? {
                return Ok(effective
                    .map(|it| field.get_as_set(it, &value))
                    .or(Some(value)));
            }
        }
        if let Some(policy) = effective {
            return Ok(Some(field.get(policy)));
        }
        let namespace = self.outer.last().unwrap_or(&self.name);
        let fallback = match field.name() {
            STRATEGY_POLICY => Some(json!(fallback_strategy(self.cx, namespace).await?)),
            PERSISTENCE_POLICY => Some(json!(Persistence::provided(is_replicated(
                self.cx,
                self.found.as_ref()
            )))),
            _ => None,
        };
        Ok(fallback.or_else(|| Some(field.get(&Policy::default()))))
    }

    async fn quotas(&self, field: &'static PolicyField) -> Result<Quotas> {
        if let Some(policy) = self.overridden(field) {
            return Ok(Quotas::untyped(policy.backlog_quota));
        }
        let mut quotas = Quotas::stored(self.stored(&self.name, field).await?)?;
        if self.cx.request().flag("applied", false)? {
            for scope in &self.outer {
                quotas = quotas.or(Quotas::stored(self.stored(scope, field).await?)?);
            }
            if quotas.is_empty() {
                let effective = self.effective.as_ref().map(|policy| policy.backlog_quota);
                quotas = Quotas::untyped(effective.unwrap_or_default());
            }
        }
        Ok(quotas)
    }

    async fn stored(&self, scope: &str, field: &'static PolicyField) -> Result<Option<Value>> {
        Ok(self.cx.catalog().policy(scope.to_owned(), field).await??)
    }
}

pub(in crate::admin) async fn list(scope: Scope<'_>) -> Result {
    let mut values = Map::new();
    for field in POLICY_FIELDS {
        if let Some(value) = scope.value(field).await? {
            values.insert(field.name().to_owned(), value);
        }
    }
    Ok(response::json(values))
}

pub(in crate::admin) async fn get(scope: Scope<'_>, field: &'static PolicyField) -> Result {
    let mut value = scope.value(field).await?.or_else(|| field.shown_default());
    // Go's admin client fails on an empty response here.
    if field.name() == STRATEGY_POLICY && scope.outer.is_empty() {
        value.get_or_insert_with(|| field.get(&Policy::default()));
    }
    // It also has its own name for this key.
    if scope.cx.request().dialect() == Dialect::Go
        && let Some(value) = &mut value
        && let Some(delay) = value.get("maxDeliveryDelayInMillis").cloned()
    {
        value["maxDelayInMillis"] = delay;
    }
    Ok(match value {
        Some(value) => response::json(value),
        None if !scope.outer.is_empty() && NO_CONTENT_ON_TOPICS.contains(&field.name()) => {
            response::no_content()
        }
        None => response::empty(),
    })
}

/// `name` is the field's name or alias as it appears in the path.
pub(in crate::admin) async fn set(
    scope: Scope<'_>,
    field: &'static PolicyField,
    name: &str,
) -> Result {
    let value = parse_value(scope.cx.request(), name)?;
    check_provided(scope.cx, scope.found.as_ref(), field, &value)?;
    scope
        .cx
        .catalog()
        .set_policy(scope.name, field, Some(value))
        .await??;
    Ok(response::no_content())
}

pub(in crate::admin) async fn unset(scope: Scope<'_>, field: &'static PolicyField) -> Result {
    scope
        .cx
        .catalog()
        .set_policy(scope.name, field, None)
        .await??;
    Ok(response::no_content())
}

pub(in crate::admin) async fn get_quota(
    scope: Scope<'_>,
    field: &'static PolicyField,
    name: &str,
) -> Result {
    let quotas = scope.quotas(field).await?;
    // Java's client would hand its caller null instead of an empty map.
    if name == QUOTA_MAP && scope.cx.request().dialect() == Dialect::Java {
        return Ok(response::json(quotas.for_display()));
    }
    Ok(match quotas.get(quota_type(scope.cx.request())?) {
        Some(_) if name == QUOTA_MAP => response::json(quotas.for_display()),
        Some(quota) => response::json(quota),
        None => response::empty(),
    })
}

pub(in crate::admin) async fn set_quota(scope: Scope<'_>, name: &str) -> Result {
    let only = quota_type(scope.cx.request())?;
    let value = parse_value(scope.cx.request(), name)?;
    let quotas = match name {
        QUOTA_MAP => Quotas::parse_map(value)?,
        _ => Quotas::parse(value, only)?,
    };
    scope
        .cx
        .catalog()
        .set_quotas(scope.name, only, quotas)
        .await??;
    Ok(response::no_content())
}

pub(in crate::admin) async fn unset_quota(Scope { cx, name, .. }: Scope<'_>) -> Result {
    let only = quota_type(cx.request())?;
    cx.catalog()
        .set_quotas(name, only, Quotas::default())
        .await??;
    Ok(response::no_content())
}

/// Returns a 404 that suggests the closest policy name.
pub(in crate::admin) fn unknown(name: &str) -> HttpError {
    let similarity = |known: &&str| (strsim::jaro_winkler(known, name) * 1e6) as u64;
    let names = POLICY_FIELDS.iter().map(PolicyField::name);
    let closest = names.max_by_key(similarity).unwrap_or_default();
    HttpError::not_found(format!(
        "unknown route or policy {name:?}; the closest policy is {closest}, and policies?applied=true lists all"
    ))
}

/// Returns the strategy that a namespace has through the deprecated policy, or by default.
async fn fallback_strategy(cx: &Context, namespace: &str) -> Result<Strategy> {
    let field = PolicyField::find(OLD_STRATEGY_POLICY).expect("it is a policy");
    let old = cx.catalog().policy(namespace.to_owned(), field).await??;
    Ok(old.as_ref().and_then(old_strategy).unwrap_or_default())
}

/// Refuses a persistence policy that the topic, or without one a new topic, would not meet.
pub(in crate::admin::handlers) fn check_provided(
    cx: &Context,
    topic: Option<&FoundTopic>,
    field: &PolicyField,
    value: &Value,
) -> Result<()> {
    if field.name() == PERSISTENCE_POLICY
        && let Ok(policy) = Persistence::deserialize(value)
        && let Err(reason) = policy.check(is_replicated(cx, topic))
    {
        // Unlike other invalid policies, this is a 400 in Pulsar.
        return Err(HttpError::bad_request(format!(
            "the persistence policy cannot be met: {reason}"
        )));
    }
    Ok(())
}

/// Without a topic, as for the `persistence` policy of a namespace, the server's `--durability`
/// decides.
fn is_replicated(cx: &Context, topic: Option<&FoundTopic>) -> bool {
    let durability = topic.map_or(cx.shared().durability, |it| it.durability);
    cx.shared().member.is_some() && durability.is_stored()
}

fn quota_type(request: &Request) -> Result<Option<QuotaType>> {
    let name = request.query("backlogQuotaType")?;
    serde_json::from_value(json!(name.filter(|it| !it.is_empty())))
        .map_err(|error| HttpError::invalid(format!("invalid backlogQuotaType: {error}")))
}

/// Reads a value from the body, or from the query, where tools send plain numbers (`?messageTTL=60`).
fn parse_value(request: &Request, name: &str) -> Result<Value> {
    let (query, body) = (request.query(name)?, request.body());
    let text = match &query {
        Some(value) if body.is_empty() => value.as_bytes(),
        Some(value) if value.as_bytes() != body.trim_ascii() => {
            return Err(HttpError::invalid(format!(
                "the query and the body give different values for {name}"
            )));
        }
        _ => body,
    };
    serde_json::from_slice(text)
        .map_err(|error| HttpError::invalid(format!("the value of {name} is not valid: {error}")))
}
