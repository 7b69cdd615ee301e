//! Deletes topics and subscriptions. Nothing is deleted until every partition is known to be unused.

use std::sync::Arc;

use pelton_shard::broker::{RequestError, Resource, SubscriptionOp};

use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::{Subscription, Topic};
use crate::call::Visit;
use crate::catalog::Operation;
use crate::registry::{NameGuard, OwnerRequest, Registration};
use crate::topic::TopicPath;

pub(in crate::admin) async fn unpartitioned(target: Topic<'_>) -> Result {
    if let Some(hint) = target.partition_hint().await? {
        return Err(HttpError::conflict(hint));
    }
    let is_persistent = target.path.persistent;
    match topic(target, 0).await {
        Err(error) if error.is_not_found() && !is_persistent => Ok(response::no_content()),
        result => result,
    }
}

pub(in crate::admin) async fn partitions(target: Topic<'_>) -> Result {
    let count = target.partitions_to_change().await?;
    topic(target, count).await
}

/// Deletes all `partitions` of a topic, or with 0 the topic itself.
pub(in crate::admin) async fn topic(target: Topic<'_>, partitions: u32) -> Result {
    let cx = target.cx;
    let force = cx.request().flag("force", false)?;
    let keep_schema = !cx.request().flag("deleteSchema", true)?;
    let registry = &cx.shared().registry;
    let topics = target.path.or_partitions(partitions);
    // Earlier work and shards that are down fail the request before it closes any client.
    target.operate(Operation::Resume).await?;
    target.elsewhere::<()>(Visit::Ping).await?;
    let consumers = |topic: &str| registry.consumers().of_topic(topic);
    let clients = |topic: &str| [consumers(topic), registry.producers().of_topic(topic)].concat();
    let delete = |force, fences| {
        target.operate(Operation::Delete {
            partitions,
            keep_schema,
            force,
            fences,
        })
    };
    refuse_library_users(cx, &topics, None).await?;
    if !force {
        return delete(
            false,
            exclude_clients(cx, &topics, None, false, clients).await?,
        )
        .await;
    }
    let fences = exclude_clients(cx, &topics, None, true, consumers).await?;
    // Producers are not awaited yet: one that waits for backlog space closes only once the deletion
    // has removed the subscriptions.
    let producers = topics
        .iter()
        .flat_map(|it| registry.producers().of_topic(&it.name));
    let closing: Vec<_> = producers
        .map(|client| registry.request(client, OwnerRequest::Close))
        .collect();
    match delete(true, fences).await {
        // The intent could not be stored, as on a full disk. An unused topic may not need one.
        Err(error) if error.is_internal() && partitions == 0 => {
            let fences = exclude_clients(cx, &topics, None, true, clients).await?;
            delete(false, fences).await
        }
        Err(error) if error.is_unavailable() => {
            for closed in closing {
                closed.await?;
            }
            let resumed = target.operate(Operation::Resume).await;
            // Only the first error says whether the deletion of a spread topic is committed.
            match target.is_spread() {
                true => Err(error),
                false => resumed,
            }
        }
        result => result,
    }
}

/// Deletes a subscription from a topic, or from all of its partitions.
pub(in crate::admin) async fn subscription(sub: Subscription<'_>) -> Result {
    let cx = sub.topic.cx;
    let force = cx.request().flag("force", false)?;
    let partitions = sub.topic.partition_count().await?;
    let topics = sub.topic.path.or_partitions(partitions);
    let consumers = |topic: &str| cx.shared().registry.consumers().of(topic, &sub.name);
    sub.topic.elsewhere::<()>(Visit::Ping).await?;
    refuse_library_users(cx, &topics, Some(&sub.name)).await?;
    let had_consumers = topics.iter().any(|it| !consumers(&it.name).is_empty());
    let fences = exclude_clients(cx, &topics, Some(&sub.name), force, consumers).await?;
    cx.catalog().reset_expiry(topics, sub.name.clone());
    if partitions > 0 {
        let operation = Operation::Unsubscribe {
            partitions,
            name: sub.name,
            force,
            fences,
        };
        return sub.topic.operate(operation).await;
    }
    let (path, name) = (sub.topic.path.clone(), sub.name.clone());
    let response = match sub.call(SubscriptionOp::Delete).await {
        // One that is not durable has ended with its consumers.
        Err(error) if error.is_not_found() && had_consumers => response::no_content(),
        result => result?,
    };
    cx.catalog().forget_subscription(path, name).await??;
    Ok(response)
}

/// Fails if the program that embeds the server has a producer or consumer attached. Those cannot be
/// closed from here, so the deletion would be committed but could not finish.
pub(in crate::admin::handlers) async fn refuse_library_users(
    cx: &Context,
    topics: &[TopicPath],
    subscription: Option<&str>,
) -> Result<()> {
    let registry = &cx.shared().registry;
    for topic in topics.iter().filter(|_| cx.shared().is_embedded) {
        let name = &topic.name;
        // With the fence, no more clients can be attached than are registered now.
        let _fence = registry.fence(name, subscription);
        let clients = match subscription {
            Some(subscription) => registry.consumers().of(name, subscription).len(),
            None => {
                registry.consumers().of_topic(name).len()
                    + registry.producers().of_topic(name).len()
            }
        };
        let Some((_, stats)) = cx.topic_stats(name).await? else {
            continue;
        };
        let subscriptions = stats.subscriptions.iter();
        let selected = subscriptions.filter(|it| subscription.is_none_or(|name| it.name == name));
        let producers = subscription.map_or(stats.producers, |_| 0);
        let users = producers + selected.map(|it| it.consumers.len()).sum::<usize>();
        if users > clients {
            return Err(in_use(topic, subscription, users));
        }
    }
    Ok(())
}

fn in_use(topic: &TopicPath, subscription: Option<&str>, users: usize) -> HttpError {
    let (what, name) = subscription.map_or((Resource::Topic, &*topic.name), |it| {
        (Resource::Subscription, it)
    });
    let name = name.to_owned();
    RequestError::InUse { what, name, users }.into()
}

/// Fences out new clients, closes attached ones if `force` is set, and fails if any remain.
async fn exclude_clients(
    cx: &Context,
    topics: &[TopicPath],
    subscription: Option<&str>,
    force: bool,
    clients: impl Fn(&str) -> Vec<Arc<Registration>>,
) -> Result<Vec<NameGuard>> {
    // A client registers before it checks for a fence, so it either sees the fence or is seen below.
    let fences = topics
        .iter()
        .map(|it| cx.shared().registry.fence(&it.name, subscription))
        .collect();
    if force {
        let attached = topics.iter().flat_map(|it| clients(&it.name)).collect();
        cx.close(attached, OwnerRequest::Close).await?;
    }
    for topic in topics {
        let users = clients(&topic.name).len();
        if users > 0 {
            return Err(in_use(topic, subscription, users));
        }
    }
    Ok(fences)
}
