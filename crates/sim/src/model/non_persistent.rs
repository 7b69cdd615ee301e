//! Model of non-persistent topics. By the end of a turn, each entry is either delivered to a ready
//! consumer or counted as dropped.

use pelton_broker::SubscriptionKind;

use crate::check::{Check, ensure};
use crate::client::Consumer;
use crate::driver::Delivery;
use crate::model::failover::Election;
use crate::model::subscription::Subscription;
use crate::model::{Entry, Incarnation};

/// Checks that entries are delivered at most once, in order, to an eligible consumer with permits.
pub(crate) fn check_delivery(
    life: &mut Incarnation,
    at: usize,
    consumers: &mut [Consumer],
    run: &Delivery,
) -> Check {
    for delivered in &run.entries {
        let index = life.recognize(delivered)?;
        let Incarnation { subs, entries, .. } = life;
        let named = |sub: &&mut Subscription| sub.name == consumers[at].sub;
        let Some(sub) = subs.iter_mut().find(named) else {
            return ensure("unknown recipient", false, || {
                "the subscription is gone".to_owned()
            });
        };
        let permits = consumers[at].granted as i64 - consumers[at].delivered as i64;
        ensure("permit overrun", permits > 0, || {
            format!("consumer {at} has {permits} permits and gets entry {index}")
        })?;
        sub.check_chosen((at, index), entries, consumers)?;
        let messages = u64::from(entries[index].messages);
        sub.delivered_messages += messages;
        consumers[at].delivered += messages;
        let passed = sub.passed.as_mut().expect("the topic is non-persistent");
        let once = passed.next <= index;
        ensure("at most once", once, || {
            format!("entry {index}: {passed:?}")
        })?;
        passed.next = index + 1;
    }
    Ok(())
}

impl Subscription {
    /// Checks that every entry was delivered or dropped, and none dropped while a consumer was
    /// ready.
    pub(crate) fn check_non_persistent(&self, entries: &[Entry], consumers: &[Consumer]) -> Check {
        let Some(passed) = &self.passed else {
            return Ok(());
        };
        let published = entries[passed.from..].iter();
        let published: u64 = published.map(|entry| u64::from(entry.messages)).sum();
        let counted = self.delivered_messages + passed.dropped;
        ensure("drop count", published == counted, || {
            format!("{published} messages for {}, counted {counted}", self.name)
        })?;
        let eligible = |at: &usize| consumers[*at].granted > consumers[*at].delivered;
        let mut consumers = self.consumers.iter().copied();
        let willing = match self.kind {
            SubscriptionKind::Failover => {
                let start = self.election.as_ref().and_then(Election::may_start);
                start.filter(eligible)
            }
            // The model does not know which keys were dropped.
            SubscriptionKind::KeyShared => None,
            SubscriptionKind::Exclusive | SubscriptionKind::Shared => consumers.find(eligible),
        };
        let dropped = passed.dropped - passed.dropped_before;
        ensure("needless drop", dropped == 0 || willing.is_none(), || {
            format!(
                "dropped {dropped} messages of {} while {willing:?} was ready",
                self.name
            )
        })
    }
}
