//! Grants and revokes the rights of roles on namespaces and topics.

use std::collections::BTreeSet;

use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::{Namespace, Topic};
use crate::auth::Right;

pub(in crate::admin) async fn of_namespace(cx: &Context, ns: Namespace<'_>) -> Result {
    let grants = cx.catalog().rights().grants(&ns.validated()?);
    Ok(response::json(grants))
}

pub(in crate::admin) async fn grant(cx: &Context, ns: Namespace<'_>, role: &str) -> Result {
    set(cx, ns.validated()?, role, parse(cx)?).await
}

pub(in crate::admin) async fn revoke(cx: &Context, ns: Namespace<'_>, role: &str) -> Result {
    set(cx, ns.validated()?, role, BTreeSet::new()).await
}

/// As in Pulsar, the response includes the inherited rights.
pub(in crate::admin) async fn of_topic(topic: Topic<'_>) -> Result {
    let Topic { cx, path } = existing(topic).await?;
    let rights = cx.catalog().rights();
    let mut grants = rights.grants(path.namespace());
    for (role, own) in [&path.parent, &path.name]
        .into_iter()
        .flat_map(|it| rights.grants(it))
    {
        grants.entry(role).or_default().extend(own);
    }
    Ok(response::json(grants))
}

pub(in crate::admin) async fn grant_on_topic(topic: Topic<'_>, role: &str) -> Result {
    let Topic { cx, path } = existing(topic).await?;
    let rights = parse(cx)?;
    if rights.contains(&Right::Admin) {
        return Err(HttpError::invalid(
            "admin can be granted only on a namespace",
        ));
    }
    set(cx, path.name, role, rights).await
}

/// Fails unless the topic itself has a grant for the role, whose inherited rights would seem revoked.
pub(in crate::admin) async fn revoke_on_topic(topic: Topic<'_>, role: &str) -> Result {
    let Topic { cx, path } = existing(topic).await?;
    if !cx.catalog().rights().grants(&path.name).contains_key(role) {
        return Err(HttpError::invalid(format!(
            "role {role:?} has no permission on topic {:?} itself",
            path.name
        )));
    }
    set(cx, path.name, role, BTreeSet::new()).await
}

/// The grants of a memory topic outlive it across a restart, and must remain revocable.
async fn existing(topic: Topic<'_>) -> Result<Topic<'_>> {
    let grants = topic.cx.catalog().rights().grants(&topic.path.name);
    match !grants.is_empty() || topic.exists().await? {
        true => Ok(topic),
        false => Err(topic.not_found()),
    }
}

async fn set(cx: &Context, scope: String, role: &str, rights: BTreeSet<Right>) -> Result {
    cx.catalog().grant(scope, role.into(), rights).await??;
    Ok(response::no_content())
}

fn parse(cx: &Context) -> Result<BTreeSet<Right>> {
    serde_json::from_slice(cx.request().body()).map_err(|error| {
        HttpError::invalid(format!(
            r#"expected a list of rights such as ["produce", "consume", "admin"]: {error}"#
        ))
    })
}
