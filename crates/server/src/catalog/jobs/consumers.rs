//! Decides whether a client may subscribe, and records the subscriptions that operators create.
//!
//! The catalog enforces the rate. The other limits go to the topic's shard with the request, because
//! only the shard has exact counts.

use pelton_shard::ReplyFrom;
use pelton_shard::broker::SubscribeLimits;

use super::queue::Reach;
use crate::catalog::Catalog;
use crate::catalog::policies::subscribe_rate::{
    SUBSCRIBE_RATE_POLICY, SubscribeCharge, Subscriber,
};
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
                must_exist: worker.declared.forbids_creation(
                    &worker.policies,
                    &topic,
                    &subscription,
                ),
                ..worker.policies.count_limits(&topic)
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

    /// Records that an operator creates a subscription. Returns whether that has changed anything.
    pub(crate) fn declare_subscription(
        &self,
        topic: TopicPath,
        name: String,
    ) -> ReplyFrom<Result<bool, Refusal>> {
        self.call(Reach::of(&topic.name), move |worker| {
            worker
                .declared
                .declare(&worker.store, &worker.partitions, &topic, &name)
        })
    }

    /// Records that a subscription has been deleted.
    pub(crate) fn forget_subscription(
        &self,
        topic: TopicPath,
        name: String,
    ) -> ReplyFrom<Result<(), Refusal>> {
        self.call(Reach::of(&topic.name), move |worker| {
            worker
                .declared
                .forget(&worker.store, &worker.partitions, &topic, &name)
        })
    }
}
