//! What operators ask for: a topic that exists, a backlog done away with, a pause.

use pelton_storage::{Durability, Position};

use crate::broker::SubIndex;
use crate::change::{Answer, Change};
use crate::{BacklogQuota, Broker, Policy, Reply, RequestError, RequestId, SkipTo, TopicId};

/// Entries that one request does away with at most: others have their turn too.
const SKIP_ENTRIES_MAX: u64 = 10_000;

/// A topic that exists.
#[derive(Clone, Debug, PartialEq)]
pub struct FoundTopic {
    /// Its id.
    pub id: TopicId,
    /// What it was made with.
    pub durability: Durability,
    /// What its subscriptions go by.
    pub policy: Policy,
    /// The override set by [`crate::Request::SetAgeQuota`].
    pub age_quota: Option<BacklogQuota>,
    /// Names of its durable subscriptions.
    pub subscriptions: Vec<String>,
}

impl Broker {
    /// A topic by name; none is made.
    pub(crate) fn found_topic(&self, name: String) -> Result<Reply, RequestError> {
        let Some(&index) = self.names.get(name.as_str()) else {
            return Err(RequestError::NotFound {
                what: "topic",
                name,
            });
        };
        let topic = self.topic_at(index);
        let subs = topic.subs.iter().map(|&sub| self.sub(sub));
        let durable = subs.filter(|sub| sub.durable);
        Ok(Reply::Found(Box::new(FoundTopic {
            id: TopicId(index),
            durability: topic.durability,
            policy: Policy::clone(&topic.policy),
            age_quota: topic.quota.age_override(),
            subscriptions: durable.map(|sub| sub.name.to_string()).collect(),
        })))
    }

    /// A pause is as durable as the subscription.
    pub(crate) fn set_paused(
        &mut self,
        id: RequestId,
        topic: TopicId,
        name: &str,
        paused: bool,
    ) -> Answer {
        let index = self.existing_sub(topic, name)?;
        let (key, durable) = (self.sub(index).key, self.sub(index).durable);
        let is_stored = self.topic_at(topic.0).durability.is_stored() && durable;
        let change = Change::Paused(index, paused);
        self.change(id, (topic, is_stored), change, |record| {
            if let Some(sub) = record.subscriptions.iter_mut().find(|sub| sub.key == key.0) {
                sub.paused = paused;
            }
        })
    }

    /// No consumer of a paused subscription is eligible; acks, timers and elections go on.
    pub(crate) fn look_at_pause(&mut self, index: SubIndex) {
        let sub = self.sub(index);
        let paused = sub.paused_by_operator || self.topic_at(sub.topic).policy.dispatch_paused;
        let now_ns = self.now.mono_ns;
        let sub = self.sub_mut(index);
        sub.paused_ns = paused.then(|| sub.paused_ns.unwrap_or(now_ns));
        for slot in sub.consumers.clone() {
            if let Some(consumer) = self.consumers[slot as usize].as_mut() {
                consumer.look_at_way(paused);
            }
            self.offer(index, slot);
        }
    }

    pub(crate) fn existing_sub(
        &self,
        topic: TopicId,
        name: &str,
    ) -> Result<SubIndex, RequestError> {
        let found = self.find_sub(topic, name)?;
        found.ok_or_else(|| RequestError::NotFound {
            what: "subscription",
            name: name.to_owned(),
        })
    }

    fn skippable_sub(&self, topic: TopicId, name: &str) -> Result<SubIndex, RequestError> {
        let index = self.existing_sub(topic, name)?;
        let refuse = |why| {
            Err(RequestError::NotPossible {
                what: "subscription",
                name: name.to_owned(),
                why,
            })
        };
        let sub = self.sub(index);
        if self.topic_at(topic.0).durability == Durability::NonPersistent {
            return refuse("is of a non-persistent topic: it has no backlog");
        }
        if sub.seeks > 0 {
            return refuse("is seeking: ask again once that is durable");
        }
        if let (Some(error), true) = (&self.poisoned, sub.durable) {
            let error = error.clone();
            return Err(RequestError::Poisoned { error });
        }
        Ok(index)
    }

    /// The ordinal at which a skip that starts at `from` ends, and what is left of it to count.
    fn skip_end(&self, index: SubIndex, from: u64, to: SkipTo) -> (u64, Option<SkipTo>) {
        let sub = self.sub(index);
        let (slot, ready_end) = (sub.slot, self.log.ready_end(sub.slot));
        let mut rest = None;
        let end = match to {
            SkipTo::End => ready_end,
            SkipTo::Through(last) => self.log.ordinal_after(slot, last),
            SkipTo::PublishedAt { unix_ms } => self.log.first_published_since(slot, unix_ms),
            SkipTo::Messages(mut left) => {
                let (mut at, most) = (from, (from + SKIP_ENTRIES_MAX).min(ready_end));
                while at < most && left > 0 {
                    if sub.window.get(at) != crate::window::State::Acked {
                        let whole = u64::from(self.log.messages(slot, at).unwrap_or(1));
                        left = left.saturating_sub(
                            sub.partial
                                .get(&at)
                                .map_or(whole, |set| u64::from(set.left())),
                        );
                    }
                    at += 1;
                }
                rest = (left > 0 && at < ready_end).then_some(SkipTo::Messages(left));
                at
            }
        };
        (end.min(ready_end), rest)
    }

    pub(crate) fn plan_skip(
        &self,
        topic: TopicId,
        name: &str,
        to: SkipTo,
        after: Option<Position>,
    ) -> Result<Reply, RequestError> {
        let index = self.skippable_sub(topic, name)?;
        let sub = self.sub(index);
        let from = after.map_or(0, |after| self.log.ordinal_after(sub.slot, after));
        let from = from.max(sub.window.floor());
        let (end, rest) = self.skip_end(index, from, to);
        let last = self
            .log
            .position_before(sub.slot, end)
            .filter(|_| end > from);
        Ok(Reply::SkipPlan { last, rest })
    }

    /// Acks the lowest entries of a subscription, held or not, as its consumers would.
    pub(crate) fn skip(
        &mut self,
        topic: TopicId,
        name: &str,
        to: SkipTo,
    ) -> Result<Reply, RequestError> {
        let index = self.skippable_sub(topic, name)?;
        let sub = self.sub(index);
        let (floor, before) = (sub.window.floor(), sub.acked_messages);
        let (target, rest) = self.skip_end(index, floor, to);
        let end = target.min(floor + SKIP_ENTRIES_MAX);
        if end > floor {
            self.ack_ordinals(index, floor..end);
            self.want(index);
        }
        let messages = self.sub(index).acked_messages - before;
        let more = end < target || rest.is_some();
        Ok(Reply::Skipped { messages, more })
    }
}
