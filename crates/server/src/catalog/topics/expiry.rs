//! Finds the topics and subscriptions that have been unused for longer than their policies allow.
//!
//! The time counts from the first sweep that finds one unused, and starts again after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pelton_shard::log;

use crate::catalog::policies::Policies;
use crate::catalog::policies::inactivity::{Expired, Timers};
use crate::catalog::shards::Shards;
use crate::error::Refusal;
use crate::registry::Registry;
use crate::topic::TopicPath;

/// The pause after a sweep is this many times as long as the sweep, and at least the minimum.
const PAUSE_FACTOR: u64 = 10;
const PAUSE_NS_MIN: u64 = 1_000_000_000;

/// The inactivity timers of all topics, and the progress of the sweep that checks them.
pub(in crate::catalog) struct Expiry {
    timers: BTreeMap<String, Timers>,
    /// The topics that the current sweep has yet to check. A partitioned topic stands for its
    /// partitions.
    queue: BTreeSet<String>,
    began_ns: u64,
    next_step_ns: u64,
    shards: Shards,
    registry: Arc<Registry>,
}

impl Expiry {
    pub(in crate::catalog) fn new(shards: Shards, registry: Arc<Registry>) -> Expiry {
        Expiry {
            timers: BTreeMap::new(),
            queue: BTreeSet::new(),
            began_ns: 0,
            next_step_ns: 0,
            shards,
            registry,
        }
    }

    /// Returns the time until the next step of a sweep, or `None` if no sweep is needed.
    pub(in crate::catalog) fn delay(&self, policies: &Policies) -> Option<Duration> {
        // Timers remain when the last policy is removed. One more sweep discards them.
        let is_needed = policies.any_expiry() || !self.timers.is_empty();
        is_needed
            .then(|| Duration::from_nanos(self.next_step_ns.saturating_sub(self.shards.now_ns())))
    }

    /// Starts a sweep, and returns the topics that have timers.
    pub(in crate::catalog) fn begin_sweep(&mut self) -> BTreeSet<String> {
        self.began_ns = self.shards.now_ns();
        self.timers.keys().cloned().collect()
    }

    /// Adds a topic to the current sweep.
    pub(in crate::catalog) fn push(&mut self, topic: String) {
        self.queue.insert(topic);
    }

    /// Removes the next topic to check, or returns `None` between two sweeps.
    pub(in crate::catalog) fn pop(&mut self) -> Option<String> {
        self.queue.pop_first()
    }

    /// Schedules the next sweep if the current one has no topic left.
    pub(in crate::catalog) fn end_step(&mut self) {
        if self.queue.is_empty() {
            let now_ns = self.shards.now_ns();
            let pause_ns = PAUSE_FACTOR * (now_ns - self.began_ns);
            self.next_step_ns = now_ns + pause_ns.max(PAUSE_NS_MIN);
        }
    }

    /// Discards the timers of a topic that is deleted or no longer has a policy.
    pub(in crate::catalog) fn remove_timers(&mut self, topic: &str) {
        self.timers.remove(topic);
    }

    /// Restarts the timer of a topic that a client or the library opens.
    pub(in crate::catalog) fn postpone(&mut self, policies: &Policies, topic: &TopicPath) {
        if policies.expires(topic) {
            self.timers
                .entry(topic.name.clone())
                .or_default()
                .on_opened();
        }
    }

    /// Keeps a new subscription from inheriting the timer of a deleted one with its name.
    pub(in crate::catalog) fn reset(&mut self, topics: &[TopicPath], subscription: &str) {
        for topic in topics {
            if let Some(timers) = self.timers.get_mut(&topic.name) {
                timers.reset_subscription(subscription);
            }
        }
    }

    /// Advances a topic's timers by its current statistics, and returns what has expired.
    pub(in crate::catalog) fn check(
        &mut self,
        policies: &Policies,
        topic: &TopicPath,
    ) -> Result<Expired, Refusal> {
        let Some((found, stats)) = self.shards.stats(topic)? else {
            return Ok(Expired::default());
        };
        let timers = self.timers.entry(topic.name.clone()).or_default();
        Ok(timers.check(policies.expiry(topic), &found, &stats, self.shards.now_ns()))
    }

    /// Returns whether a topic has expired, and no client is attached to it or about to be.
    pub(in crate::catalog) fn is_inactive(
        &mut self,
        policies: &Policies,
        topic: &TopicPath,
    ) -> Result<bool, Refusal> {
        Ok(!self.registry.has_clients(&topic.name) && self.check(policies, topic)?.is_topic)
    }

    /// Deletes those of the subscriptions `names` that are still expired, and calls `on_deleted` for each.
    ///
    /// A client may have subscribed since [`Self::check`] returned the names. So they are fenced, and
    /// then checked again. A client registers before it looks for a fence, so either its registration is
    /// seen here, or it sees the fence and is told to retry.
    pub(in crate::catalog) fn delete_subscriptions(
        &mut self,
        policies: &Policies,
        topic: &TopicPath,
        names: &[String],
        mut on_deleted: impl FnMut(&str) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let fence = |name: &String| self.registry.fence(&topic.name, Some(name));
        let _fences = Vec::from_iter(names.iter().map(fence));
        let mut unused = BTreeSet::from_iter(names);
        unused.retain(|name| self.registry.consumers().of(&topic.name, name).is_empty());
        let mut expired = BTreeSet::from_iter(self.check(policies, topic)?.subscriptions);
        expired.retain(|name| unused.contains(name));
        let topics = std::slice::from_ref(topic);
        self.shards.unsubscribe(topics, |it| expired.contains(it))?;
        for name in &expired {
            self.reset(topics, name);
            on_deleted(name)?;
            log!(
                INFO,
                "subscription_expired",
                "deleted the unused subscription {name:?} of {:?}",
                topic.name
            );
        }
        Ok(())
    }
}
