//! Deletes inactive topics and expired subscriptions.
//!
//! A sweep checks one topic at a time, between the catalog's other jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pelton_shard::log;

use super::peer::Query;
use super::queue::{BATCH_TOPICS, Reach};
use crate::catalog::Worker;
use crate::catalog::policies::inactivity::{Expired, Timers};
use crate::catalog::topics::intents::Intent;
use crate::error::Refusal;
use crate::registry::Claim;
use crate::topic::TopicPath;

/// The pause after a sweep is this many times as long as the sweep, and at least the minimum.
const PAUSE_FACTOR: u64 = 10;
const PAUSE_NS_MIN: u64 = 1_000_000_000;

/// The progress of the sweeps.
#[derive(Debug, Default)]
pub(in crate::catalog) struct Expiry {
    timers: BTreeMap<String, Timers>,
    /// The topics that the current sweep has yet to check. A partitioned topic stands for its
    /// partitions.
    queue: BTreeSet<String>,
    began_ns: u64,
    next_step_ns: u64,
}

impl Worker {
    /// Returns the time until [`Self::expire_next`] is due, or `None` if there is nothing to expire.
    pub(in crate::catalog) fn expiry_delay(&self) -> Option<Duration> {
        // One more sweep discards the timers of a policy that was removed.
        let is_needed = self.policies.any_expiry() || !self.expiry.timers.is_empty();
        is_needed.then(|| {
            Duration::from_nanos((self.expiry.next_step_ns).saturating_sub(self.shards.now_ns()))
        })
    }

    pub(in crate::catalog) fn expire_next(&mut self) {
        let result = match self.expiry.queue.pop_first() {
            Some(topic) => self.expire(&topic),
            None => self.begin_sweep(),
        };
        if let Err(Refusal { text, .. }) = result {
            log!(
                WARN,
                "expiry_failed",
                "an unused topic or subscription may be deleted late: {text}"
            );
        }
        if self.expiry.queue.is_empty() {
            let now_ns = self.shards.now_ns();
            let pause_ns = PAUSE_FACTOR * (now_ns - self.expiry.began_ns);
            self.expiry.next_step_ns = now_ns + pause_ns.max(PAUSE_NS_MIN);
        }
    }

    /// Restarts the timer of a topic that a client or the library opens.
    pub(in crate::catalog) fn postpone_expiry(&mut self, topic: &TopicPath) {
        if self.policies.expires(topic) {
            let timers = self.expiry.timers.entry(topic.name.clone());
            timers.or_default().on_opened();
        }
    }

    /// Keeps a new subscription from inheriting the timer of a deleted one with its name.
    pub(in crate::catalog) fn reset_expiry(&mut self, topics: &[TopicPath], subscription: &str) {
        for topic in topics {
            if let Some(timers) = self.expiry.timers.get_mut(&topic.name) {
                timers.reset_subscription(subscription);
            }
        }
    }

    fn begin_sweep(&mut self) -> Result<(), Refusal> {
        self.expiry.began_ns = self.shards.now_ns();
        let mut gone = BTreeSet::from_iter(self.expiry.timers.keys().cloned());
        for topic in self.list_topics(&Reach::Nothing, |it, topic| it.policies.expires(topic))? {
            gone.remove(&topic.name);
            self.expiry
                .queue
                .insert(match self.partitions.contains(&topic) {
                    true => topic.parent,
                    false => topic.name,
                });
            self.pause(Reach::Nothing);
        }
        self.expiry.timers.retain(|name, _| !gone.contains(name));
        Ok(())
    }

    /// A partitioned topic is deleted as a whole, once all its partitions are inactive.
    fn expire(&mut self, name: &str) -> Result<(), Refusal> {
        let (topic, partitions) = (TopicPath::parse(name)?, self.partitions.count(name));
        if self.intents.get(name).is_some() || self.intents.get(&topic.parent).is_some() {
            return Ok(());
        }
        let (mut members, mut is_inactive) = (
            topic.or_partitions(partitions),
            self.placement().is_home(name),
        );
        members.retain(|it| self.placement().holds(it));
        for member in &members {
            if members.len() > BATCH_TOPICS {
                self.pause(Reach::of(name));
            }
            let expired = self.check_timers(member)?;
            is_inactive &= expired.is_topic;
            if !expired.subscriptions.is_empty() {
                self.expire_subscriptions(member, &expired.subscriptions)?;
            }
        }
        match is_inactive && self.is_inactive_elsewhere(&topic)? {
            true => self.expire_topic(&topic, partitions, &members),
            false => Ok(()),
        }
    }

    /// Checks again behind the fences. A client registers before it checks for a fence, so it is
    /// either seen here or told to retry.
    fn expire_subscriptions(&mut self, topic: &TopicPath, names: &[String]) -> Result<(), Refusal> {
        let fence = |name: &String| self.registry.fence(&topic.name, Some(name));
        let _fences = Vec::from_iter(names.iter().map(fence));
        let mut unclaimed = BTreeSet::from_iter(names);
        unclaimed.retain(|name| self.registry.consumers().of(&topic.name, name).is_empty());
        let mut expired = BTreeSet::from_iter(self.check_timers(topic)?.subscriptions);
        expired.retain(|name| unclaimed.contains(name));
        let topics = std::slice::from_ref(topic);
        self.shards.unsubscribe(topics, |it| expired.contains(it))?;
        for name in &expired {
            self.reset_expiry(topics, name);
            self.forget_subscription(topic, name)?;
            log!(
                INFO,
                "subscription_expired",
                "deleted the unused subscription {name:?} of {:?}",
                topic.name
            );
        }
        Ok(())
    }

    /// Checks again behind the fences, like [`Self::expire_subscriptions`].
    fn expire_topic(
        &mut self,
        topic: &TopicPath,
        partitions: u32,
        members: &[TopicPath],
    ) -> Result<(), Refusal> {
        let fence = |it: &TopicPath| self.registry.fence(&it.name, None);
        let _fences: Vec<Claim> = members.iter().map(fence).collect();
        // Fences do not keep the library out, so the deletion fails if this has changed by then.
        let found = self.shards.find(members)?;
        for member in members {
            if !self.is_inactive(member)? {
                return Ok(());
            }
        }
        for member in members {
            self.expiry.timers.remove(&member.name);
        }
        let is_deleted = match self.placement().is_spread(&topic.name) {
            true => self.expire_spread(topic, partitions)?,
            // An intent would be retried until the program detaches, and then delete its new messages.
            false if self.shards.delete_unchanged(&found)? => {
                self.remove_records(topic, partitions, false)?;
                true
            }
            false => false,
        };
        if !is_deleted {
            return Ok(());
        }
        log!(
            INFO,
            "topic_expired",
            "deleted the inactive topic {:?}",
            topic.name
        );
        Ok(())
    }

    /// Returns whether the other shards were still inactive behind their fences.
    fn expire_spread(&mut self, topic: &TopicPath, partitions: u32) -> Result<bool, Refusal> {
        let delete = Intent::Delete {
            partitions,
            keep_schema: false,
            siblings: None,
        };
        self.behind_fence(topic, delete.fence(), |it| {
            match it.is_inactive_elsewhere(topic)? {
                true => it.commit(topic, delete, Vec::new()).map(|_| true),
                false => Ok(false),
            }
        })
    }

    fn is_inactive_elsewhere(&mut self, topic: &TopicPath) -> Result<bool, Refusal> {
        Ok(!self.ask_peers(topic, &Query::IsInactive)?.contains(&false))
    }

    pub(in crate::catalog) fn is_inactive(&mut self, topic: &TopicPath) -> Result<bool, Refusal> {
        Ok(!self.registry.has_clients(&topic.name) && self.check_timers(topic)?.is_topic)
    }

    fn check_timers(&mut self, topic: &TopicPath) -> Result<Expired, Refusal> {
        let Some((found, stats)) = self.shards.stats(topic)? else {
            return Ok(Expired::default());
        };
        let (policies, now_ns) = (self.policies.expiry(topic), self.shards.now_ns());
        let timers = self.expiry.timers.entry(topic.name.clone()).or_default();
        Ok(timers.check(policies, &found, &stats, now_ns))
    }
}
