//! A pool over all partitions of a topic.

use std::sync::{Arc, PoisonError};

use super::partitioned::PartitionedTopic;
use crate::consumer::shared::parts::{Attached, Parts};
use crate::consumer::{SharedConsumer, SubscribeBuilder};
use crate::error::Error;
use crate::pending::{Pending, with_blocking_call};
use crate::port::{TopicId, partition};
use crate::{Durability, InitialPosition};

impl PartitionedTopic {
    /// Opens a [pool](SharedConsumer) whose workers take messages from every partition, including those that
    /// are added later. `with` sets the options, as for [`PartitionedTopic::subscribe`].
    ///
    /// # Errors
    /// Same as [`PartitionedTopic::subscribe`] and [`SubscribeBuilder::open_shared`].
    pub fn subscribe_shared(
        &self,
        subscription: &str,
        with: impl Fn(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Result<SharedConsumer, Error> {
        self.wait_policy().call(self.subscribing(subscription), || {
            self.begin_subscribe_shared(subscription, with)
        })
    }

    /// The non-blocking form of [`PartitionedTopic::subscribe_shared`].
    pub fn begin_subscribe_shared(
        &self,
        subscription: &str,
        with: impl Fn(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Pending<Result<SharedConsumer, Error>> {
        let builders = Vec::from_iter(
            self.partitions
                .iter()
                .map(|it| with(it.subscribe(subscription))),
        );
        let (topic, last) = (self.clone(), builders[builders.len() - 1].clone());
        let parts = last.new_pool(self.name());
        let pool = Arc::clone(&parts);
        let attaching = self.begin_attach(builders, move |it| it.begin_part(&pool, |it| it));
        Pending::of_future(self.wait_policy(), async move {
            let mut attached = attaching.await?;
            while let Some(added) = topic.partition(attached.len() as u32).await {
                attached.push(
                    last.for_topic(added.inner)
                        .begin_part(&parts, |it| it)
                        .await?,
                );
            }
            let follower = Arc::new(PoolFollower {
                topic,
                options: last.initial(InitialPosition::Earliest),
                parts: Arc::clone(&parts),
                attached: Vec::from_iter(attached.into_iter().map(Some).map(Pending::ready)).into(),
            });
            follower
                .topic
                .announce_from(parts.count() as u32, &follower)
                .await;
            Ok(SharedConsumer::new(parts, follower))
        })
    }
}

/// Attaches a pool to the partitions that are added, and detaches it from all when it is dropped.
#[derive(Debug)]
struct PoolFollower {
    topic: PartitionedTopic,
    options: SubscribeBuilder,
    parts: Arc<Parts>,
    #[expect(
        clippy::disallowed_types,
        reason = "locked only while a partition is added"
    )]
    attached: std::sync::Mutex<Vec<Pending<Option<Attached>>>>,
}

impl partition::Follower for PoolFollower {
    fn follow(&self, index: u32, id: TopicId, durability: Durability) {
        let mut attached = self.attached.lock().unwrap_or_else(PoisonError::into_inner);
        if index as usize != attached.len() {
            return;
        }
        let builder = self
            .options
            .for_topic(self.topic.context_of(index, id, durability));
        // The call that adds the partition does not wait for this request, so later sends have to.
        let opening = with_blocking_call(false, || builder.begin_part(&self.parts, |it| it));
        let parts = Arc::clone(&self.parts);
        let opened = async move { opening.await.map_err(|error| parts.fail(error)).ok() };
        attached.push(Pending::eager(self.topic.wait_policy(), opened));
    }
}
