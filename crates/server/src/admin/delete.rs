//! Deletes topics and subscriptions. Nothing is deleted until every partition is known to be unused.

use std::sync::Arc;

use pelton_shard::broker::{Request, RequestError};

use super::answer::{Answer, Answered, Failure};
use super::ask::awaited;
use super::partitions;
use super::route::Asked;
use super::topics::On;
use crate::catalog::Operation;
use crate::registry::{Claim, OwnerRequest, Registration};
use crate::topic::TopicPath;

/// Deletes all `partitions` of a topic, or with 0 the topic itself.
pub(super) async fn topic(on: &On<'_>, partitions: u32, asked: &Asked<'_>) -> Answered {
    let (force, keep_schema) = (
        asked.flag("force", false)?,
        !asked.flag("deleteSchema", true)?,
    );
    let (shared, topics) = (&on.state.shared, on.named.or_partitions(partitions));
    // Earlier work first, so that a 503 below can only mean that this deletion is committed.
    on.operate(Operation::Resume).await?;
    let clients = |topic: &str| {
        let mut clients = shared.registry.consumers().of_topic(topic);
        if !force {
            clients.extend(shared.registry.producers().of_topic(topic));
        }
        clients
    };
    let bars = exclude_clients(on, &topics, None, force, clients).await?;
    // Producers are not awaited yet: one that waits for backlog space closes only once the deletion
    // has removed the subscriptions.
    let producers = topics
        .iter()
        .filter(|_| force)
        .flat_map(|it| shared.registry.producers().of_topic(&it.name));
    let closing: Vec<_> = producers
        .map(|held| shared.registry.request(held, OwnerRequest::Close))
        .collect();
    match on
        .operate(Operation::Delete {
            partitions,
            keep_schema,
            force,
            bars,
        })
        .await
    {
        Err(failure) if failure.is_unavailable() => {
            for closed in closing {
                awaited(closed).await?;
            }
            on.operate(Operation::Resume).await
        }
        answered => answered,
    }
}

/// Deletes a subscription from a topic, or from all of its partitions.
pub(super) async fn subscription(on: &On<'_>, name: &str, force: bool) -> Answered {
    let partitions = partitions::count(on).await?;
    let topics = on.named.or_partitions(partitions);
    let consumers = |topic: &str| on.state.shared.registry.consumers().of(topic, name);
    let bars = exclude_clients(on, &topics, Some(name), force, consumers).await?;
    let name = name.to_owned();
    if partitions > 0 {
        return on
            .operate(Operation::Unsubscribe {
                partitions,
                name,
                bars,
            })
            .await;
    }
    let topic = on.topic().await?;
    topic
        .ask(Request::Unsubscribe {
            topic: topic.id(),
            subscription: name,
        })
        .await?;
    Ok(Answer::done())
}

/// Bars new clients, closes attached ones if `force` is set, and fails if any remain.
async fn exclude_clients(
    on: &On<'_>,
    topics: &[TopicPath],
    subscription: Option<&str>,
    force: bool,
    clients: impl Fn(&str) -> Vec<Arc<Registration>>,
) -> Result<Vec<Claim>, Failure> {
    // A client registers before it checks for a bar, so it either sees the bar or is seen below.
    let bars = topics
        .iter()
        .map(|it| on.state.shared.registry.fence(&it.name, subscription))
        .collect();
    if force {
        let attached = topics.iter().flat_map(|it| clients(&it.name)).collect();
        on.state.demand(attached, OwnerRequest::Close).await?;
    }
    for topic in topics {
        let users = clients(&topic.name).len();
        if users > 0 {
            let (what, name) =
                subscription.map_or(("topic", &*topic.name), |it| ("subscription", it));
            return Err(RequestError::InUse {
                what,
                name: name.to_owned(),
                users,
            }
            .into());
        }
    }
    Ok(bars)
}
