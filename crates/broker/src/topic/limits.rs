//! Checks the [`SubscribeLimits`] of a request.

use pelton_storage::Durability;

use super::Topic;
use crate::api::{RequestError, SubscribeLimits, is_internal_subscription};
use crate::ids::SubId;
use crate::subscription::{SubInfo, Subscription, Subscriptions};

/// A topic's subscriptions and consumers, without the server's own.
#[derive(Debug, Default)]
pub(super) struct Counts {
    subscriptions: u32,
    consumers: u32,
}

impl Counts {
    pub(super) fn subscriptions(&self) -> u32 {
        self.subscriptions
    }
}

impl Topic {
    /// Returns whether a subscription counts only while it has consumers. On a non-persistent topic,
    /// one without consumers holds no messages, and clients expect it to have ended.
    fn counts_only_attached(&self) -> bool {
        self.info.durability == Durability::NonPersistent
    }

    pub(super) fn count_sub(&mut self, sub: &SubInfo, change: i32) {
        if !self.counts_only_attached() {
            count(&mut self.counts.subscriptions, sub, change);
        }
    }

    /// Counts a consumer that `sub` has just attached (1) or detached (-1).
    pub(crate) fn count_consumer(&mut self, sub: &Subscription, change: i32) {
        count(&mut self.counts.consumers, sub.info(), change);
        let is_first_or_last = sub.ports().len() == usize::from(change > 0);
        if self.counts_only_attached() && is_first_or_last {
            count(&mut self.counts.subscriptions, sub.info(), change);
        }
    }

    pub(crate) fn check_new_sub(
        &self,
        name: &str,
        limits: SubscribeLimits,
    ) -> Result<(), RequestError> {
        limits.check_new_subscription(&self.info.name, name, self.counts.subscriptions)
    }

    /// Returns the subscription that must be deleted before a new one is created, if any.
    ///
    /// Idle subscriptions of a non-persistent topic do not count, but they take memory. So once the
    /// topic has as many subscriptions as its limit, a new one replaces the oldest idle one.
    pub(crate) fn sub_to_replace(
        &self,
        subs: &Subscriptions,
        limits: SubscribeLimits,
    ) -> Option<SubId> {
        let limit = limits.subscriptions as usize;
        if !self.counts_only_attached() || limit == 0 || self.subs().len() < limit {
            return None;
        }
        let own = || (self.subs_in(subs)).filter(|it| !is_internal_subscription(&it.info().name));
        own().nth(limit - 1)?;
        Some(own().find(|it| it.ports().is_empty())?.info().id)
    }

    /// Checks that there is room for a consumer of `existing`, or with `None` of a new subscription.
    pub(crate) fn check_new_consumer(
        &self,
        existing: Option<&Subscription>,
        limits: SubscribeLimits,
    ) -> Result<(), RequestError> {
        if self.counts_only_attached() && existing.is_some_and(|it| it.ports().is_empty()) {
            limits.check_room(&self.info.name, self.counts.subscriptions)?;
        }
        if limits.consumers > 0 && self.counts.consumers >= limits.consumers {
            let (topic, limit) = (self.info.name.to_string(), limits.consumers);
            return Err(RequestError::ConsumerLimit { topic, limit });
        }
        Ok(())
    }
}

fn count(total: &mut u32, sub: &SubInfo, change: i32) {
    if !is_internal_subscription(&sub.name) {
        *total = total.saturating_add_signed(change);
    }
}
