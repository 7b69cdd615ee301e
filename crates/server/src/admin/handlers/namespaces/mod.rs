//! Namespaces, their topics, and operations on all of those.
//!
//! A namespace exists while it has topics or permissions, and from its creation or its first policy
//! until it is deleted. A tenant exists while it has namespaces, or once it is created. Creating
//! one that exists returns 409, and so does deleting one that is not empty.
//!
//! In the document of a new namespace, `bundles` is ignored. The document that GET returns leaves
//! out the `admin` right and the policies that Pulsar does not have.

mod namespace_policies;

use std::collections::BTreeSet;

use pelton_shard::broker::{COMPACTION_SUBSCRIPTION, SkipTo};
use pelton_wire::{Domain, TopicName};

use super::topics::delete;
use super::{subscriptions, topics};
use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Response, Result};
use crate::admin::target::{Namespace, Subscription, Topic};
use crate::call::{Call, NamespaceChange};
use crate::catalog::check_deletable;
use crate::registry::NameGuard;
use crate::topic::{TopicPath, namespace_of};

pub(in crate::admin) async fn get(cx: &Context, ns: Namespace<'_>) -> Result {
    let name = existing(cx, ns).await?;
    namespace_policies::describe(cx, &name)
        .await
        .map(response::json)
}

pub(in crate::admin) async fn create(cx: &Context, ns: Namespace<'_>) -> Result {
    let name = ns.validated()?;
    let settings = namespace_policies::parse(cx, &name)?;
    let elsewhere = cx.topics_elsewhere().await?;
    let outcome = cx
        .catalog()
        .create_namespace(name, settings, elsewhere)
        .await??;
    response::outcome(outcome, &format!("namespace \"{ns}\""))
}

pub(in crate::admin) async fn delete(cx: &Context, ns: Namespace<'_>) -> Result {
    if !cx.request().flag("force", false)? {
        return delete_empty(cx, &ns.validated()?).await;
    }
    delete_with_topics(cx, &[existing(cx, ns).await?].into()).await?;
    Ok(response::no_content())
}

/// Deletes namespaces and their topics, for a request with `force=true`. Returns the fences that keep
/// the clients that it closes from creating the topics again.
pub(super) async fn delete_with_topics(
    cx: &Context,
    names: &BTreeSet<String>,
) -> Result<Vec<NameGuard>> {
    names.iter().try_for_each(|name| check_deletable(name))?;
    let fence = |name: &String| cx.shared().registry.fence_namespace(name);
    let fences = names.iter().map(fence).collect();
    // Before anything is deleted.
    if cx.shared().is_embedded {
        let topics = cx.topic_names().await?;
        delete::refuse_library_users(cx, &paths_in(topics, |it| names.contains(it))?, None).await?;
    }
    for name in names {
        change_topics(cx, name, NamespaceChange::DeleteTopics).await?;
    }
    for name in names {
        // It may have existed only through its topics.
        unless_gone(delete_empty(cx, name).await)?;
    }
    Ok(fences)
}

async fn delete_empty(cx: &Context, name: &str) -> Result {
    let elsewhere = cx.topics_elsewhere().await?;
    // The logical shards go first, so that an interrupted deletion can be repeated.
    if cx.front().is_some()
        && check_deletable(name).is_ok()
        && !elsewhere.iter().any(|it| namespace_of(it) == name)
        && cx.catalog().stored_namespaces().await??.contains(name)
    {
        change_topics(cx, name, NamespaceChange::PurgeRecords).await?;
    }
    let outcome = cx
        .catalog()
        .delete_namespace(name.to_owned(), elsewhere)
        .await??;
    response::outcome(outcome, &format!("namespace {name:?}"))
}

fn unless_gone(result: Result) -> Result<()> {
    match result {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// Clears the backlog of every durable subscription, or of those with one name.
pub(in crate::admin) async fn clear_backlog(
    cx: &Context,
    ns: Namespace<'_>,
    only: Option<&str>,
) -> Result {
    change_existing(
        cx,
        ns,
        NamespaceChange::ClearBacklog(only.map(str::to_owned)),
    )
    .await
}

pub(in crate::admin) async fn unsubscribe(cx: &Context, ns: Namespace<'_>, name: &str) -> Result {
    change_existing(cx, ns, NamespaceChange::Unsubscribe(name.to_owned())).await
}

pub(in crate::admin) async fn unload(cx: &Context, ns: Namespace<'_>) -> Result {
    change_existing(cx, ns, NamespaceChange::Unload).await
}

async fn change_existing(cx: &Context, ns: Namespace<'_>, change: NamespaceChange) -> Result {
    change_topics(cx, &existing(cx, ns).await?, change).await?;
    Ok(response::no_content())
}

/// Changes each topic of a namespace, and stops at the first failure. A topic that is gone, or lacks the
/// subscription, is none.
pub(in crate::admin) async fn change_topics(
    cx: &Context,
    namespace: &str,
    change: NamespaceChange,
) -> Result<()> {
    if let Some(member) = cx.front() {
        let (name, query) = (namespace.to_owned(), cx.request().raw_query().to_owned());
        return Ok(member
            .call_all::<()>(&Call::Namespace {
                name,
                change,
                query,
            })
            .await
            .map(drop)?);
    }
    let inside = |topics| paths_in(topics, |it| it == namespace);
    let deletes = matches!(change, NamespaceChange::DeleteTopics);
    // In a cluster, the caller's fence does not reach this server.
    let _fence = deletes.then(|| cx.shared().registry.fence_namespace(namespace));
    if deletes {
        for path in inside(cx.partitioned_topics().await?)? {
            unless_gone(delete::partitions(Topic { cx, path }).await)?;
        }
    }
    if let NamespaceChange::PurgeRecords = change {
        return Ok(cx.catalog().purge_namespace(namespace.to_owned()).await??);
    }
    for path in inside(cx.topic_names_in(Some(namespace)).await?)? {
        let topic = Topic { cx, path };
        unless_gone(match change.clone() {
            NamespaceChange::ClearBacklog(only) => skip_all(topic, only).await,
            NamespaceChange::Unsubscribe(name) => {
                delete::subscription(Subscription { topic, name }).await
            }
            NamespaceChange::Unload => topics::unload(topic).await,
            // The home of a spread topic deletes all its partitions.
            NamespaceChange::DeleteTopics
                if cx.catalog().placement().is_spread(&topic.path.parent) =>
            {
                continue;
            }
            NamespaceChange::DeleteTopics => delete::topic(topic, 0).await,
            NamespaceChange::PurgeRecords => continue,
        })?;
    }
    Ok(())
}

fn paths_in(mut topics: Vec<String>, is_selected: impl Fn(&str) -> bool) -> Result<Vec<TopicPath>> {
    topics.retain(|it| is_selected(namespace_of(it)));
    topics.iter().map(|it| Ok(TopicPath::parse(it)?)).collect()
}

async fn skip_all(topic: Topic<'_>, only: Option<String>) -> Result {
    let mut names = topic.find().await?.1.subscriptions;
    names.retain(|name| topic.path.persistent && only.as_ref().is_none_or(|only| only == name));
    names.retain(|name| name != COMPACTION_SUBSCRIPTION);
    subscriptions::skip_each(&topic, names, SkipTo::End).await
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
    let name = format!("{}/{}", ns.tenant, ns.name);
    Ok(topic_list(
        cx.topic_names_in(Some(&name)).await?,
        ns,
        domain,
    ))
}

pub(in crate::admin) async fn partitioned_topics(
    cx: &Context,
    ns: Namespace<'_>,
    domain: Domain,
) -> Result {
    let names = cx.partitioned_topics().await?;
    Ok(topic_list(names, ns, Some(domain)))
}

/// Returns the namespaces that the caller may see, and `public/default`.
pub(super) async fn visible(cx: &Context) -> Result<BTreeSet<String>> {
    visible_among(cx, cx.topic_names().await?).await
}

async fn visible_among(cx: &Context, topics: Vec<String>) -> Result<BTreeSet<String>> {
    let mut names = cx.catalog().stored_namespaces().await??;
    names.retain(|name| is_visible(cx, name));
    names.insert(pelton_wire::Namespace::DEFAULT.to_string());
    names.extend(topics.iter().map(|it| namespace_of(it).to_owned()));
    Ok(names)
}

/// All topics of a namespace are visible to the same roles.
pub(super) fn is_visible(cx: &Context, namespace: &str) -> bool {
    cx.is_visible(&format!("{namespace}/any"))
}

async fn existing(cx: &Context, ns: Namespace<'_>) -> Result<String> {
    let name = ns.validated()?;
    let topics = cx.topic_names_in(Some(&name)).await?;
    match visible_among(cx, topics).await?.contains(&name) {
        true => Ok(name),
        false => Err(HttpError::not_found(format!("no namespace {name:?}"))),
    }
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
