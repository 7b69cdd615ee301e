//! A topic that workers serve, with or without partitions.

use super::options::Options;
use crate::error::Error;
use crate::pending::Pending;
use crate::port::partition;
use crate::{PartitionedTopic, SharedConsumer, Topic};

/// The argument of [`WorkersBuilder::then`](super::WorkersBuilder::then). A reference to a [`Topic`]
/// or a [`PartitionedTopic`] converts into it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JobTopic {
    /// The topic, or its first partition.
    first: Topic,
    partitioned: Option<PartitionedTopic>,
}

impl From<&Topic> for JobTopic {
    fn from(topic: &Topic) -> JobTopic {
        JobTopic {
            first: topic.clone(),
            partitioned: None,
        }
    }
}

impl From<&PartitionedTopic> for JobTopic {
    fn from(topic: &PartitionedTopic) -> JobTopic {
        JobTopic {
            first: topic.partitions()[0].clone(),
            partitioned: Some(topic.clone()),
        }
    }
}

impl JobTopic {
    pub(super) fn first(&self) -> &Topic {
        &self.first
    }

    pub(super) fn name(&self) -> &str {
        (self.partitioned.as_ref()).map_or(self.first.name(), PartitionedTopic::name)
    }

    /// Returns why workers that serve `earlier` cannot serve this topic too.
    pub(super) fn conflict_with(&self, earlier: &JobTopic) -> Option<&'static str> {
        let shards = self.first.context().shards();
        if !shards.is_same_engine(earlier.first.context().shards()) {
            Some(
                "it belongs to another engine than the workers' first topic; give it workers of its own",
            )
        } else if includes(earlier.name(), self.name()) || includes(self.name(), earlier.name()) {
            Some("the workers serve it already, or a partition of it; name each topic once")
        } else {
            None
        }
    }

    /// Returns whether it is certain that no partition has the subscription.
    pub(super) async fn lacks(&self, subscription: &str) -> bool {
        let all = match &self.partitioned {
            Some(all) => all.begin_subscriptions().await.map(|it| it.concat()),
            None => self.first.begin_subscriptions().await,
        };
        all.is_ok_and(|all| all.iter().all(|it| it.name != subscription))
    }

    pub(super) fn begin_pool(
        &self,
        subscription: &str,
        options: &Options,
    ) -> Pending<Result<SharedConsumer, Error>> {
        let configure = |builder| options.configure(builder).name(subscription);
        match &self.partitioned {
            Some(all) => all.begin_subscribe_shared(subscription, configure),
            None => configure(self.first.subscribe(subscription)).begin_shared(),
        }
    }

    /// Deletes a subscription, unless it does not exist or another consumer has attached to it.
    pub(super) async fn discard(&self, subscription: &str) {
        let _ = match &self.partitioned {
            Some(all) => all.begin_unsubscribe(subscription).await,
            None => self.first.begin_unsubscribe(subscription).await,
        };
    }
}

/// Returns whether `other` names `topic` or a partition of it.
pub(super) fn includes(topic: &str, other: &str) -> bool {
    topic == other || partition::parse(other).is_some_and(|it| it.0 == topic)
}
