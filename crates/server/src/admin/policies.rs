//! Policies of namespaces and topics, by the names operators know. Source: wire spec 10.

use pelton_shard::broker::Policy;
use pelton_wire::Namespace;
use serde_json::{Map, Value, json};

use super::answer::{Answer, Answered, Failure};
use super::ask::record;
use super::route::Asked;
use super::topics::number;
use super::{State, rates};
use crate::catalog::{POLICY_FIELDS, PolicyField, QUOTA_MAP, QUOTA_POLICY, Quotas};

/// In place of the name of a part: all of them.
const ALL: &str = "policies";

/// What there is of Pulsar's dynamic configuration.
const UNACKED_LIMIT: &str = "maxUnackedMessagesPerBroker";

/// A namespace or a topic, as far as its policy goes.
pub(super) struct Scope<'a> {
    pub(super) state: &'a State,
    /// A namespace, or a topic in full.
    pub(super) name: &'a str,
    /// The partitioned topic if `name` is a partition, or else `name`.
    pub(super) parent: &'a str,
    pub(super) namespace: &'a str,
    /// As its shard has it, if it is one topic.
    pub(super) in_force: Option<Policy>,
}

pub(super) fn is_known(name: &str) -> bool {
    name == ALL || part(name).is_some()
}

/// A 404 that suggests the closest policy name.
pub(super) fn unknown(name: &str) -> Failure {
    let alike = |part: &&PolicyField| (strsim::jaro_winkler(part.name(), name) * 1e6) as u64;
    let nearest = POLICY_FIELDS
        .iter()
        .max_by_key(alike)
        .map_or("", |part| part.name());
    Failure::not_found(format!(
        "there is no route or policy {name:?}; the nearest policy is {nearest}, and {ALL}?applied=true lists all"
    ))
}

/// Some have another name where it is of a namespace.
fn part(name: &str) -> Option<&'static PolicyField> {
    PolicyField::find(name)
}

pub(super) async fn of_namespace(
    state: &State,
    namespace: String,
    name: &str,
    asked: &Asked<'_>,
) -> Answered {
    Namespace::parse(&namespace).map_err(|error| Failure::bad(error.to_string()))?;
    let scope = Scope {
        state,
        name: &namespace,
        parent: &namespace,
        namespace: &namespace,
        in_force: None,
    };
    scope.answer(name, asked).await
}

/// What is behind `brokers/configuration`; values are text there.
pub(super) async fn of_server(state: &State, asked: &Asked<'_>, row: &[&str]) -> Answered {
    let limit = match (asked.method.as_str(), row) {
        ("GET", []) => return Ok(Answer::json(&[UNACKED_LIMIT])),
        ("GET", ["values"]) => {
            return Ok(Answer::json(
                &match record(state.shared.catalog.unacked_limit()).await? {
                    Some(limit) => {
                        json!({ UNACKED_LIMIT: limit.to_string() })
                    }
                    _ => json!({}),
                },
            ));
        }
        ("POST", [UNACKED_LIMIT, messages]) => Some(number(messages)?),
        ("DELETE", [UNACKED_LIMIT]) => None,
        _ => {
            return Err(Failure::bad(format!(
                "GET values, POST {UNACKED_LIMIT}/NUMBER and DELETE {UNACKED_LIMIT} are offered here; the rest is set for namespaces and topics"
            )));
        }
    };
    record(state.shared.catalog.set_unacked_limit(limit)).await?;
    Ok(Answer::done())
}

impl Scope<'_> {
    pub(super) async fn answer(&self, name: &str, asked: &Asked<'_>) -> Answered {
        if name == ALL {
            return self.all(asked).await;
        }
        let part = part(name).ok_or_else(|| unknown(name))?;
        if part.name() == QUOTA_POLICY {
            return self.answer_quota(name, part, asked).await;
        }
        let value = match asked.method.as_str() {
            "GET" => {
                return Ok(match self.get(part, asked).await? {
                    Some(value) => Answer::json(&value),
                    None => Answer::done(),
                });
            }
            "POST" | "PUT" => Some(value_of(name, asked)?),
            "DELETE" => None,
            method => return Err(rates::not_offered(method)),
        };
        let scope = self.name.to_owned();
        record(self.state.shared.catalog.set_policy(scope, part, value)).await?;
        Ok(Answer::done())
    }

    async fn answer_quota(
        &self,
        name: &str,
        part: &'static PolicyField,
        asked: &Asked<'_>,
    ) -> Answered {
        let only = asked
            .of_query("backlogQuotaType")
            .filter(|it| !it.is_empty());
        let only = serde_json::from_value(json!(only))
            .map_err(|error| Failure::bad(format!("invalid backlogQuotaType: {error}")))?;
        let quotas = match asked.method.as_str() {
            "GET" => {
                let quotas = self.quotas(part, asked).await?;
                return Ok(match quotas.get(only) {
                    Some(_) if name == QUOTA_MAP => Answer::json(&quotas.for_display()),
                    Some(quota) => Answer::json(&quota),
                    None => Answer::done(),
                });
            }
            "DELETE" => Quotas::default(),
            _ if name == QUOTA_MAP => Quotas::parse_map(value_of(name, asked)?)?,
            _ => Quotas::parse(value_of(name, asked)?, only)?,
        };
        let scope = self.name.to_owned();
        record(self.state.shared.catalog.set_quotas(scope, only, quotas)).await?;
        Ok(Answer::done())
    }

    async fn quotas(
        &self,
        part: &'static PolicyField,
        asked: &Asked<'_>,
    ) -> Result<Quotas, Failure> {
        let mut quotas = Quotas::stored(self.set_for(self.name, part).await?)?;
        if asked.flag("applied", false)? {
            for outer in [self.parent, self.namespace] {
                quotas = quotas.or(Quotas::stored(self.set_for(outer, part).await?)?);
            }
            if quotas.is_empty() {
                let in_force = self.in_force.as_ref().map(|policy| policy.backlog_quota);
                quotas = Quotas::untyped(in_force.unwrap_or_default());
            }
        }
        Ok(quotas)
    }

    async fn all(&self, asked: &Asked<'_>) -> Answered {
        let mut all = Map::new();
        for part in POLICY_FIELDS {
            let value = self.get(part, asked).await?;
            all.extend(value.map(|value| (part.name().to_owned(), value)));
        }
        Ok(Answer::json(&all))
    }

    /// What is set here, or what is in force where nothing nearer is set.
    async fn get(
        &self,
        part: &'static PolicyField,
        asked: &Asked<'_>,
    ) -> Result<Option<Value>, Failure> {
        if part.name() == QUOTA_POLICY {
            return Ok(self
                .quotas(part, asked)
                .await?
                .get(None)
                .map(|quota| json!(quota)));
        }
        if !asked.flag("applied", false)? {
            return self.set_for(self.name, part).await;
        }
        if let Some(policy) = &self.in_force {
            return Ok(Some(part.get(policy)));
        }
        let own = self.set_for(self.name, part).await?;
        let set = own.or(self.set_for(self.namespace, part).await?);
        Ok(set.or_else(|| Some(part.get(&Policy::default()))))
    }

    async fn set_for(
        &self,
        scope: &str,
        part: &'static PolicyField,
    ) -> Result<Option<Value>, Failure> {
        let scope = scope.to_owned();
        record(self.state.shared.catalog.policy(scope, part)).await
    }
}

/// The value is the body; tools give plain numbers in the query as well (`?messageTTL=60`).
fn value_of(name: &str, asked: &Asked<'_>) -> Result<Value, Failure> {
    let plain = asked.of_query(name);
    let text = match &plain {
        Some(value) if asked.body.is_empty() => value.as_bytes(),
        Some(value) if value.as_bytes() != asked.body.trim_ascii() => {
            return Err(Failure::bad(format!(
                "the query and the body give different values for {name}"
            )));
        }
        _ => asked.body,
    };
    serde_json::from_slice(text)
        .map_err(|error| Failure::bad(format!("the value of {name} is not valid: {error}")))
}
