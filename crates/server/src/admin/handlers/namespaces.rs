//! Tenants, namespaces, their topics and their permissions.
//!
//! Tenants and namespaces are implicit: they exist while they have topics. `public/default` always does.

use std::collections::BTreeSet;

use pelton_wire::{Domain, TopicName};
use serde_json::json;

use super::cluster::CLUSTER;
use crate::admin::context::{Context, receive};
use crate::admin::response::{self, HttpError, Response, Result};
use crate::admin::target::Namespace;

pub(in crate::admin) async fn tenants(cx: &Context) -> Result {
    let topics = cx.topic_names().await?;
    let tenants: BTreeSet<_> = namespaces(&topics).map(|it| it.tenant).collect();
    Ok(response::json(tenants))
}

pub(in crate::admin) async fn tenant(cx: &Context, tenant: &str) -> Result {
    tenant_namespaces(cx, tenant).await?;
    let body = json!({ "adminRoles": [], "allowedClusters": [CLUSTER] });
    Ok(response::json(body))
}

pub(in crate::admin) async fn list(cx: &Context, tenant: &str) -> Result {
    tenant_namespaces(cx, tenant).await.map(response::json)
}

pub(in crate::admin) async fn topics_by_mode(cx: &Context, ns: Namespace<'_>) -> Result {
    let domain = match cx.request().query("mode")?.as_deref() {
        None | Some("PERSISTENT") => Some(Domain::Persistent),
        Some("NON_PERSISTENT") => Some(Domain::NonPersistent),
        Some("ALL") => None,
        Some(mode) => {
            return Err(HttpError::invalid(format!(
                "mode {mode:?} is not PERSISTENT, NON_PERSISTENT or ALL"
            )));
        }
    };
    topics(cx, ns, domain).await
}

pub(in crate::admin) async fn topics(
    cx: &Context,
    ns: Namespace<'_>,
    domain: Option<Domain>,
) -> Result {
    Ok(topic_list(cx.topic_names().await?, ns, domain))
}

pub(in crate::admin) async fn partitioned_topics(
    cx: &Context,
    ns: Namespace<'_>,
    domain: Domain,
) -> Result {
    let names = receive(cx.catalog().partitioned_topics()).await??;
    Ok(topic_list(names, ns, Some(domain)))
}

pub(in crate::admin) async fn permissions(cx: &Context, ns: Namespace<'_>) -> Result {
    let grants = cx.catalog().rights().grants(&ns.validated()?);
    Ok(response::json(grants))
}

pub(in crate::admin) async fn grant(cx: &Context, ns: Namespace<'_>, role: &str) -> Result {
    let namespace = ns.validated()?;
    let rights = serde_json::from_slice(cx.request().body()).map_err(|error| {
        HttpError::invalid(format!(
            r#"expected a list of rights such as ["produce", "consume", "admin"]: {error}"#
        ))
    })?;
    receive(cx.catalog().grant(namespace, role.into(), rights)).await??;
    Ok(response::no_content())
}

pub(in crate::admin) async fn revoke(cx: &Context, ns: Namespace<'_>, role: &str) -> Result {
    let namespace = ns.validated()?;
    receive(cx.catalog().grant(namespace, role.into(), BTreeSet::new())).await??;
    Ok(response::no_content())
}

fn namespaces(topics: &[String]) -> impl Iterator<Item = pelton_wire::Namespace<'_>> {
    topics
        .iter()
        .flat_map(|name| TopicName::parse(name))
        .map(|name| name.namespace)
        .chain([pelton_wire::Namespace::DEFAULT])
}

/// Fails with 404 if the tenant has no namespaces.
async fn tenant_namespaces(cx: &Context, tenant: &str) -> Result<BTreeSet<String>> {
    let names: BTreeSet<_> = namespaces(&cx.topic_names().await?)
        .filter(|it| it.tenant == tenant)
        .map(|it| format!("{tenant}/{}", it.name))
        .collect();
    if names.is_empty() {
        return Err(HttpError::not_found(format!(
            "tenant {tenant:?} has no topics"
        )));
    }
    Ok(names)
}

fn topic_list(mut names: Vec<String>, ns: Namespace<'_>, domain: Option<Domain>) -> Response {
    names.retain(|name| {
        TopicName::parse(name).is_ok_and(|it| {
            (it.namespace.tenant, it.namespace.name) == (ns.tenant, ns.name)
                && domain.is_none_or(|domain| domain == it.domain)
        })
    });
    names.sort_unstable();
    response::json(names)
}
