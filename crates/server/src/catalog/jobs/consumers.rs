//! The policies that decide whether a client may subscribe.
//!
//! The catalog enforces the rate. The other limits go to the topic's shard with the request, because
//! only the shard has exact counts.

use pelton_shard::broker::{FoundTopic, SubscribeLimits};

use super::queue::Reach;
use crate::catalog::policies::auto_creation::{AUTO_SUBSCRIPTION_POLICY, AutoSubscription};
use crate::catalog::policies::fields::{MAX_CONSUMERS_POLICY, MAX_SUBSCRIPTIONS_POLICY};
use crate::catalog::policies::subscribe_rate::{
    SUBSCRIBE_RATE_POLICY, SubscribeCharge, Subscriber,
};
use crate::catalog::{Catalog, Worker};
use crate::error::Refusal;
use crate::topic::TopicPath;

impl Catalog {
    /// Returns the limits on a client's durable subscription and its consumer. Counts the request toward
    /// the rate of `subscriber`, if there is one.
    pub(crate) async fn subscribe_limits(
        &self,
        topic: &TopicPath,
        subscription: &str,
        subscriber: Option<Subscriber>,
    ) -> Result<(SubscribeLimits, SubscribeCharge), Refusal> {
        if !self.any_policies() {
            return Ok(Default::default());
        }
        let (topic, subscription) = (topic.clone(), subscription.to_owned());
        let limits = self.call(Reach::of(&topic.name), move |worker| {
            let limits = SubscribeLimits {
                must_exist: worker.forbids_creation(&topic, &subscription),
                ..worker.count_limits(&topic)
            };
            let rate = worker.policies.of_topic(&topic, SUBSCRIBE_RATE_POLICY);
            let charge = match subscriber.zip(rate) {
                Some((subscriber, rate)) => {
                    let now_ns = worker.shards.now_ns();
                    (worker.subscribes).admit(
                        &topic.name,
                        &subscription,
                        &subscriber,
                        rate,
                        now_ns,
                    )?
                }
                None => SubscribeCharge::default(),
            };
            Ok((limits, charge))
        });
        limits.await?
    }
}

impl Worker {
    /// Returns the limits that also bind an operator.
    fn count_limits(&self, topic: &TopicPath) -> SubscribeLimits {
        let limit = |name| self.policies.of_topic(topic, name).unwrap_or(0);
        SubscribeLimits {
            consumers: limit(MAX_CONSUMERS_POLICY),
            subscriptions: limit(MAX_SUBSCRIPTIONS_POLICY),
            must_exist: false,
        }
    }

    /// Returns whether only an operator may create the durable subscription `name`. A client may
    /// re-create one that an operator has created on a memory topic, which loses it in a restart.
    fn forbids_creation(&self, topic: &TopicPath, name: &str) -> bool {
        let policy = self.policies.of_topic(topic, AUTO_SUBSCRIPTION_POLICY);
        topic.persistent
            && !policy.is_none_or(AutoSubscription::is_allowed)
            && !self.declared.contains(topic, name)
    }

    /// Returns the reason of each of the `partitions` on which an operator cannot create the
    /// subscription `name`. Those that have it already are skipped.
    pub(in crate::catalog) fn subscription_refusals(
        &self,
        partitions: &[(&TopicPath, Box<FoundTopic>)],
        name: &str,
    ) -> Vec<String> {
        let lacking =
            (partitions.iter()).filter(|(_, it)| !it.subscriptions.iter().any(|it| it == name));
        let checks = lacking.map(|(path, found)| {
            let limits = self.count_limits(path);
            // This operation removes no idle subscription of a non-persistent topic to make room.
            let kept = match path.persistent {
                true => 0,
                false => u32::try_from(found.subscriptions.len()).unwrap_or(u32::MAX),
            };
            limits.check_new_subscription(&path.name, name, found.counted_subscriptions.max(kept))
        });
        checks
            .filter_map(Result::err)
            .map(|it| it.to_string())
            .collect()
    }
}
