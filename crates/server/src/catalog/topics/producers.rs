//! Limits on the number of a topic's Pulsar producers, and on their publish rate.
//!
//! The limits are kept by topic name and outside the shards, so a move does not affect them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use pelton_wire::ServerError;

use crate::catalog::policies::Policies;
use crate::catalog::policies::fields::MAX_PRODUCERS_POLICY;
use crate::catalog::policies::throttle::{PUBLISH_RATE_POLICY, PublishRate, Reservation, Throttle};
use crate::error::Refusal;
use crate::topic::TopicPath;

/// How often a waiting producer checks whether the rate has changed.
const RECHECK_NS: u64 = 100_000_000;

/// Entries without producers are not removed while there are fewer topics than this.
const PRUNE_FROM_TOPICS: usize = 64;

/// Empty until the topic has a rate, so that other topics pay one load for each SEND.
pub(in crate::catalog) type ThrottleSlot = OnceLock<Arc<Throttle>>;

/// Counts as one producer of a topic until it is dropped, and paces that producer.
#[derive(Debug, Default)]
pub(crate) struct ProducerPermit {
    throttle: Arc<ThrottleSlot>,
    /// The tokens of the SEND that is waiting.
    reservation: Option<Reservation>,
}

impl ProducerPermit {
    pub(in crate::catalog) fn downgrade(&self) -> Weak<ThrottleSlot> {
        Arc::downgrade(&self.throttle)
    }

    /// Returns when to ask again if the next SEND must wait. The SEND is charged once, however
    /// often it is retried before [`Self::on_sent`].
    #[inline]
    pub(crate) fn delay(
        &mut self,
        messages: impl FnOnce() -> u32,
        bytes: usize,
        now_ns: u64,
    ) -> Option<u64> {
        let throttle = self.throttle.get()?;
        self.reservation.take_if(|it| !throttle.is_current(it));
        let reserve = || throttle.reserve(messages(), bytes as u64, now_ns);
        let due_ns = self.reservation.get_or_insert_with(reserve).due_ns;
        (due_ns > now_ns).then(|| due_ns.min(now_ns + RECHECK_NS))
    }

    #[inline]
    pub(crate) fn on_sent(&mut self) {
        self.reservation = None;
    }
}

/// A client that reconnects sends the waiting message again, and must not pay for it twice.
impl Drop for ProducerPermit {
    fn drop(&mut self) {
        if let (Some(throttle), Some(reservation)) = (self.throttle.get(), &self.reservation) {
            throttle.refund(reservation);
        }
    }
}

/// The permits of all topics.
#[derive(Debug, Default)]
pub(in crate::catalog) struct ProducerLimits {
    topics: BTreeMap<String, TopicLimits>,
    /// The number of topics after the last pruning.
    pruned_len: usize,
}

#[derive(Debug)]
struct TopicLimits {
    path: TopicPath,
    permits: Vec<Weak<ThrottleSlot>>,
    throttle: Arc<Throttle>,
}

impl ProducerLimits {
    /// Adds a producer. With `may_refuse`, fails instead if the topic has its maximum.
    pub(in crate::catalog) fn admit(
        &mut self,
        policies: &Policies,
        path: TopicPath,
        permit: Weak<ThrottleSlot>,
        may_refuse: bool,
        now_ns: u64,
    ) -> Result<(), Refusal> {
        self.prune(now_ns);
        let max: usize = policies.of_topic(&path, MAX_PRODUCERS_POLICY).unwrap_or(0);
        let topic = self.topics.entry(path.name.clone());
        let topic = topic.or_insert_with(|| TopicLimits {
            path,
            permits: Vec::new(),
            throttle: Arc::default(),
        });
        let count = topic.permits.len();
        if count == topic.permits.capacity() || (max > 0 && count >= max) {
            topic.permits.retain(|it| it.strong_count() > 0);
            // As many producers again can then be added without a scan.
            topic.permits.reserve(topic.permits.len());
        }
        if may_refuse && max > 0 && topic.permits.len() >= max {
            // Clients match on the start of this text.
            let text = format!(
                "Topic reached max producers limit: {} allows {max}",
                topic.path.name
            );
            return Err(Refusal::new(ServerError::ProducerBusy, text));
        }
        topic.permits.push(permit);
        topic.apply_rate(policies, topic.permits.len() - 1);
        Ok(())
    }

    /// Applies the stored rates to the producers of a topic, a namespace, or with "" of all.
    pub(in crate::catalog) fn apply_rates(&self, policies: &Policies, scope: &str) {
        for domain in ["", "persistent://", "non-persistent://"] {
            let prefix = format!("{domain}{scope}");
            let topics = self.topics.range(prefix.clone()..);
            for (_, topic) in topics.take_while(|it| it.0.starts_with(&prefix)) {
                topic.apply_rate(policies, 0);
            }
        }
    }

    /// Keeps a topic that is in debt, or a client could evade the rate by reopening its producer.
    fn prune(&mut self, now_ns: u64) {
        if self.topics.len() >= PRUNE_FROM_TOPICS.max(2 * self.pruned_len) {
            self.topics.retain(|_, topic| {
                topic.permits.iter().any(|it| it.strong_count() > 0)
                    || !topic.throttle.is_full(now_ns)
            });
            self.pruned_len = self.topics.len();
        }
    }
}

impl TopicLimits {
    fn apply_rate(&self, policies: &Policies, first_permit: usize) {
        let rate = policies.of_topic(&self.path, PUBLISH_RATE_POLICY);
        let rate: PublishRate = rate.unwrap_or_default();
        self.throttle.set(rate);
        if rate.is_limited() {
            for slot in self.permits[first_permit..]
                .iter()
                .filter_map(Weak::upgrade)
            {
                slot.get_or_init(|| Arc::clone(&self.throttle));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn only_a_send_that_is_still_waiting_is_refunded() {
        for field in ["publishThrottlingRateInMsg", "publishThrottlingRateInByte"] {
            let throttle = Arc::new(Throttle::default());
            let set =
                |rate: u32| throttle.set(serde_json::from_value(json!({ field: rate })).unwrap());
            let send = |is_due| {
                let mut permit = ProducerPermit::default();
                permit.throttle.set(Arc::clone(&throttle)).unwrap();
                assert_eq!(permit.delay(|| 10, 10, SECOND).is_none(), is_due);
                permit
            };
            let is_full_from = |ns| throttle.is_full(ns) && !throttle.is_full(ns - 1);
            set(10);
            send(true).on_sent();
            (0..3).for_each(|_| drop(send(false)));
            assert!(is_full_from(2 * SECOND), "{field}");

            // A new rate has forgiven the old debt already.
            let waiting = send(false);
            set(5);
            send(true).on_sent();
            drop(waiting);
            assert!(is_full_from(3 * SECOND), "{field}");
        }
    }
}
