//! The limits on the number of topics, subscriptions and consumers.
//!
//! Compaction and the admin API's readers do not count. Beyond the limit on topics, clients get
//! `NotAllowed`, `PUT {topic}` gets 409 and other admin requests get 412. Added partitions count
//! too.
//!
//! Once a non-persistent topic reaches its subscription limit, a client's new one replaces the oldest
//! that has no consumer, whose rate, pause and properties are deleted with it.
//! An admin request that creates a subscription on all partitions replaces none, and gets 409.

use pelton_shard::broker::{FoundTopic, SubscribeLimits};

use super::Policies;
use super::fields::{MAX_CONSUMERS_POLICY, MAX_SUBSCRIPTIONS_POLICY, MAX_TOPICS_POLICY};
use crate::topic::TopicPath;

impl Policies {
    /// Returns the limit on the number of topics in the namespace of `topic`.
    pub(in crate::catalog) fn topic_limit(&self, topic: &TopicPath) -> Option<u64> {
        let limit = self.of_topic(topic, MAX_TOPICS_POLICY);
        limit.filter(|&it| it > 0)
    }

    /// Returns the limits on a topic's subscriptions and consumers. They apply to operators as well as clients.
    pub(in crate::catalog) fn count_limits(&self, topic: &TopicPath) -> SubscribeLimits {
        let limit = |name| self.of_topic(topic, name).unwrap_or(0);
        SubscribeLimits {
            consumers: limit(MAX_CONSUMERS_POLICY),
            subscriptions: limit(MAX_SUBSCRIPTIONS_POLICY),
            must_exist: false,
        }
    }

    /// Returns why an operator cannot create the subscription `name`, for each of the `partitions`
    /// that lacks it and has no room for it.
    pub(in crate::catalog) fn subscription_refusals(
        &self,
        partitions: &[(&TopicPath, Box<FoundTopic>)],
        name: &str,
    ) -> Vec<String> {
        let lacking =
            (partitions.iter()).filter(|(_, it)| !it.subscriptions.iter().any(|it| it == name));
        let checks = lacking.map(|(path, found)| {
            let limits = self.count_limits(path);
            limits.check_new_subscription(&path.name, name, found.counted_subscriptions)
        });
        checks
            .filter_map(Result::err)
            .map(|it| it.to_string())
            .collect()
    }
}
