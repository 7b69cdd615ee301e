//! A topic that workers serve, with or without partitions.

use std::sync::Arc;

use super::options::Options;
use crate::error::{PolicyError, SubscribeError};
use crate::pending::Pending;
use crate::port::{Author, COMPACTION_SUBSCRIPTION, JobRules, partition};
use crate::{PartitionedTopic, Policy, SharedConsumer, Topic};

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
    ) -> Pending<Result<SharedConsumer, SubscribeError>> {
        let rules = Arc::new(JobRules::new(options.attempts));
        let configure = |builder| options.configure(builder, &rules).name(subscription);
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

    /// Stores the limit of attempts in the topic's policy.
    pub(super) async fn limit_attempts(
        &self,
        subscription: &str,
        options: &Options,
    ) -> Result<(), PolicyError> {
        let mut limit = None;
        let update = |policy: &mut Policy| limit = options.limit_attempts(policy);
        match &self.partitioned {
            Some(all) => all.update_policy_as(Author::Workers, update).await?,
            None => drop(self.first.update_policy_as(Author::Workers, update).await?),
        }
        if let Some(attempts) = limit {
            self.warn_if_shared(subscription, attempts).await;
        }
        Ok(())
    }

    async fn warn_if_shared(&self, subscription: &str, attempts: u32) {
        // This fails only if the topic or the engine is gone, which running the workers reports.
        let all = self.first.begin_subscriptions().await.unwrap_or_default();
        let names = all.iter().filter(|it| it.durable).map(|it| &*it.name);
        let is_other = |name: &&str| ![subscription, COMPACTION_SUBSCRIPTION].contains(name);
        let others = Vec::from_iter(names.filter(is_other));
        if !others.is_empty() {
            pelton_shard::warning!(
                self.first.context().warnings(),
                AttemptsShared,
                "the workers {subscription:?} have limited {:?} to {attempts} attempts, which also applies \
                 to its subscriptions {others:?} unless their workers name a limit of their own",
                self.first.name()
            );
        }
    }
}

/// Returns whether `other` names `topic` or a partition of it.
pub(super) fn includes(topic: &str, other: &str) -> bool {
    topic == other || partition::parse(other).is_some_and(|it| it.0 == topic)
}
