//! Namespaces, their topics, and operations on all of those.

use std::collections::BTreeSet;

use pelton_shard::broker::{COMPACTION_SUBSCRIPTION, SkipTo};
use pelton_wire::{Domain, TopicName};

use super::{delete, namespace_policies, subscriptions, topics};
use crate::admin::context::{Context, receive};
use crate::admin::response::{self, HttpError, Response, Result};
use crate::admin::target::{Namespace, Subscription, Topic};
use crate::catalog::check_deletable;
use crate::registry::Claim;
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
    let outcome = receive(cx.catalog().create_namespace(name, settings)).await??;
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
) -> Result<Vec<Claim>> {
    names.iter().try_for_each(|name| check_deletable(name))?;
    let fence = |name: &String| cx.shared().registry.fence_namespace(name);
    let fences = names.iter().map(fence).collect();
    let inside = |mut topics: Vec<String>| {
        topics.retain(|it| names.contains(namespace_of(it)));
        let parse = |it: &String| Ok(TopicPath::parse(it)?);
        topics.iter().map(parse).collect::<Result<Vec<_>>>()
    };
    delete::refuse_library_users(cx, &inside(cx.topic_names().await?)?, None).await?;
    for path in inside(receive(cx.catalog().partitioned_topics()).await??)? {
        unless_gone(delete::partitions(Topic { cx, path }).await)?;
    }
    for path in inside(cx.topic_names().await?)? {
        unless_gone(delete::topic(Topic { cx, path }, 0).await)?;
    }
    for name in names {
        // It may have existed only through its topics.
        unless_gone(delete_empty(cx, name).await)?;
    }
    Ok(fences)
}

async fn delete_empty(cx: &Context, name: &str) -> Result {
    let outcome = receive(cx.catalog().delete_namespace(name.to_owned())).await??;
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
    for_each_topic(cx, ns, async |topic| {
        let mut names = topic.find().await?.1.subscriptions;
        names.retain(|name| topic.path.persistent && only.is_none_or(|only| only == name));
        names.retain(|name| name != COMPACTION_SUBSCRIPTION);
        subscriptions::skip_each(&topic, names, SkipTo::End).await
    })
    .await
}

pub(in crate::admin) async fn unsubscribe(cx: &Context, ns: Namespace<'_>, name: &str) -> Result {
    for_each_topic(cx, ns, async |topic| {
        let name = name.to_owned();
        delete::subscription(Subscription { topic, name }).await
    })
    .await
}

pub(in crate::admin) async fn unload(cx: &Context, ns: Namespace<'_>) -> Result {
    for_each_topic(cx, ns, topics::unload).await
}

/// Stops at the first failure. A topic that is gone, or lacks the subscription, is none.
async fn for_each_topic<'a>(
    cx: &'a Context,
    ns: Namespace<'_>,
    operation: impl AsyncFn(Topic<'a>) -> Result,
) -> Result {
    let namespace = existing(cx, ns).await?;
    let names = cx.topic_names().await?;
    for name in names.iter().filter(|it| namespace_of(it) == namespace) {
        let path = TopicPath::parse(name)?;
        unless_gone(operation(Topic { cx, path }).await)?;
    }
    Ok(response::no_content())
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

/// Returns the namespaces that the caller may see, and `public/default`.
pub(super) async fn visible(cx: &Context) -> Result<BTreeSet<String>> {
    let mut names = receive(cx.catalog().stored_namespaces()).await??;
    names.retain(|name| is_visible(cx, name));
    names.insert(pelton_wire::Namespace::DEFAULT.to_string());
    let topics = cx.topic_names().await?;
    names.extend(topics.iter().map(|it| namespace_of(it).to_owned()));
    Ok(names)
}

/// All topics of a namespace are visible to the same roles.
pub(super) fn is_visible(cx: &Context, namespace: &str) -> bool {
    cx.is_visible(&format!("{namespace}/any"))
}

async fn existing(cx: &Context, ns: Namespace<'_>) -> Result<String> {
    let name = ns.validated()?;
    match visible(cx).await?.contains(&name) {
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
