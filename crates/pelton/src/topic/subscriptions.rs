//! Creating, listing and deleting subscriptions.

use crate::consumer::position::is_of_one_partition;
use crate::context::TopicContext;
use crate::partitions::Partitions;
use std::sync::Arc;

use pelton_ordered::CompactSort;

use super::Topic;
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::port::{ShardCall, SubscriptionOp};
use crate::{InitialPosition, SubscriptionStats};

impl Topic {
    /// Creates a durable subscription at `initial` without attaching a consumer, so that the topic
    /// keeps messages for it that other subscriptions have acknowledged. Blocks until it is durable.
    ///
    /// An existing subscription is left as it is.
    ///
    /// # Errors
    /// Fails if the name is invalid or belongs to a non-durable subscription, or the subscription
    /// cannot be stored. A start at a position needs [one partition](Topic#partitions).
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// topic.producer().open()?.send("order 1")?.wait()?;
    ///
    /// let mut consumer = topic.subscribe("billing").open()?;
    /// assert_eq!(consumer.recv_message()?.payload(), b"order 1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn create_subscription(
        &self,
        subscription: &str,
        initial: InitialPosition,
    ) -> Result<(), Error> {
        let begin = || self.begin_create_subscription(subscription, initial);
        self.call(
            |topic| Action::Subscribe(topic, subscription.to_owned()),
            begin,
        )
    }

    /// The non-blocking form of [`Topic::create_subscription`].
    pub fn begin_create_subscription(
        &self,
        subscription: &str,
        initial: InitialPosition,
    ) -> Pending<Result<(), Error>> {
        if is_of_one_partition(&initial)
            && let Err(error) = self.all.only("a start at a position")
        {
            return Pending::ready(Err(error));
        }
        let action = |topic: &str, name: &str| Action::Subscribe(topic.to_owned(), name.to_owned());
        self.begin_subscription_op(subscription, action, move || {
            SubscriptionOp::Create(initial)
        })
    }

    /// Lists the topic's subscriptions by name, including non-durable ones. Blocks for the shard's
    /// reply.
    ///
    /// A subscription has a row for each partition, in index order.
    ///
    /// # Errors
    /// Fails if the topic was deleted.
    pub fn subscriptions(&self) -> Result<Vec<SubscriptionStats>, Error> {
        self.call(Action::LookUp, || self.begin_subscriptions())
    }

    /// The non-blocking form of [`Topic::subscriptions`].
    pub fn begin_subscriptions(&self) -> Pending<Result<Vec<SubscriptionStats>, Error>> {
        let all = self.all.clone();
        Pending::of_future(all.wait_policy(), async move {
            let (mut rows, mut index) = (Vec::new(), 0);
            while let Some(partition) = all.get(index).await {
                rows.extend(list(&partition).await?);
                index += 1;
            }
            rows.compact_sort_by(|a, b| a.name.cmp(&b.name));
            Ok(rows)
        })
    }

    /// Deletes a subscription and its backlog. Blocks until the deletion is durable.
    ///
    /// # Errors
    /// Fails if the subscription does not exist or still has consumers. If it has them on one partition,
    /// it stays on all.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// topic.unsubscribe("billing")?;
    /// assert!(topic.subscriptions()?.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn unsubscribe(&self, subscription: &str) -> Result<(), Error> {
        let action = |_| Action::Delete("subscription", subscription.to_owned());
        self.call(action, || self.begin_unsubscribe(subscription))
    }

    /// The non-blocking form of [`Topic::unsubscribe`]. On a partitioned topic it takes several steps, so
    /// await it before you send or subscribe again.
    pub fn begin_unsubscribe(&self, subscription: &str) -> Pending<Result<(), Error>> {
        let (all, name) = (self.all.clone(), subscription.to_owned());
        let delete = move |partition: Arc<TopicContext>, name: &str| {
            let action = |_: &str, name: &str| Action::Delete("subscription", name.to_owned());
            Topic::plain(partition).begin_subscription_op(name, action, || SubscriptionOp::Delete)
        };
        if let Partitions::Plain(only) = all {
            return delete(only, &name);
        }
        Pending::of_future(all.wait_policy(), async move {
            // The partitions that are expected to refuse go first.
            let (mut refusing, mut idle, mut index) = (Vec::new(), Vec::new(), 0);
            while let Some(partition) = all.get(index).await {
                let rows = list(&partition).await;
                match rows.map(|rows| rows.into_iter().find(|it| it.name == name)) {
                    Ok(None) => {}
                    Ok(Some(found)) if found.consumers.is_empty() => idle.push(partition),
                    Ok(Some(_)) | Err(_) => refusing.push(partition),
                }
                index += 1;
            }
            if refusing.is_empty() && idle.is_empty() {
                refusing.push(Arc::clone(all.first()));
            }
            for partition in refusing.into_iter().chain(idle) {
                delete(partition, &name).await?;
            }
            Ok(())
        })
        .complete_on_drop()
    }
}

fn list(partition: &TopicContext) -> Pending<Result<Vec<SubscriptionStats>, Error>> {
    let action = Action::LookUp(partition.name.clone());
    partition.request(ShardCall::topic_stats(partition.id), move |result| {
        Ok(result.map_err(|it| action.failed(it))?.stats.subscriptions)
    })
}
