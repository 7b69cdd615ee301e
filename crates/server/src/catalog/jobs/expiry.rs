//! Deletes inactive topics and expired subscriptions.
//!
//! A sweep checks one topic at a time, between the catalog's other jobs.

use pelton_shard::log;

use super::pause::BATCH_TOPICS;
use super::query::Query;
use super::queue::Reach;
use crate::catalog::Worker;
use crate::catalog::topics::intents::Intent;
use crate::error::Refusal;
use crate::registry::NameGuard;
use crate::topic::TopicPath;

impl Worker {
    /// Checks the next topic of the current sweep, or starts a new sweep.
    pub(in crate::catalog) fn expire_next(&mut self) {
        let result = match self.expiry.pop() {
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
        self.expiry.end_step();
    }

    fn begin_sweep(&mut self) -> Result<(), Refusal> {
        let mut gone = self.expiry.begin_sweep();
        for topic in self.list_topics(&Reach::Nothing, |it, topic| it.policies.expires(topic))? {
            gone.remove(&topic.name);
            self.expiry.push(match self.partitions.contains(&topic) {
                true => topic.parent,
                false => topic.name,
            });
            self.pause(Reach::Nothing);
        }
        gone.iter().for_each(|it| self.expiry.remove_timers(it));
        Ok(())
    }

    /// Deletes the expired subscriptions of a topic, and the topic itself if it is inactive. A
    /// partitioned topic is deleted as a whole, once all its partitions are inactive.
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
            let expired = self.expiry.check(&self.policies, member)?;
            is_inactive &= expired.is_topic;
            if !expired.subscriptions.is_empty() {
                let forget = |name: &str| {
                    self.declared
                        .forget(&self.store, &self.partitions, member, name)
                };
                self.expiry.delete_subscriptions(
                    &self.policies,
                    member,
                    &expired.subscriptions,
                    forget,
                )?;
            }
        }
        match is_inactive && self.is_inactive_elsewhere(&topic)? {
            true => self.expire_topic(&topic, partitions, &members),
            false => Ok(()),
        }
    }

    /// Deletes a topic that a sweep has found inactive. `members` are its partitions on this server,
    /// or the topic itself.
    ///
    /// A client may have attached since the sweep's check. So the members are fenced, and then checked again.
    fn expire_topic(
        &mut self,
        topic: &TopicPath,
        partitions: u32,
        members: &[TopicPath],
    ) -> Result<(), Refusal> {
        let fence = |it: &TopicPath| self.registry.fence(&it.name, None);
        let _fences: Vec<NameGuard> = members.iter().map(fence).collect();
        // Fences keep only Pulsar clients out, and the library can still use the topic. So its state
        // is read before the last check, and the deletion fails if it has changed since.
        let found = self.shards.find(members)?;
        for member in members {
            if !self.expiry.is_inactive(&self.policies, member)? {
                return Ok(());
            }
        }
        for member in members {
            self.expiry.remove_timers(&member.name);
        }
        let is_deleted = match self.placement().is_spread(&topic.name) {
            true => self.expire_spread(topic, partitions)?,
            // No intent is stored. If the library attached in the meantime, an intent would be retried
            // until it detached, and would then delete the messages that it had sent.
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

    /// Fences the partitions of a spread topic on its other shards, and deletes the topic if they are
    /// still inactive. Returns whether it did.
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
}
