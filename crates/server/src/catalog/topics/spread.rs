//! Changes the records of spread topics, and keeps clients away from those that are being deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use pelton_shard::ReplyFrom;

use super::intents::Intent;
use super::partitions::Partitions;
use crate::catalog::placement::{Fence, Placement, Spread};
use crate::catalog::shards::Shards;
use crate::catalog::store::Store;
use crate::error::Refusal;
use crate::registry::{NameGuard, OwnerRequest, Registration, Registry};
use crate::topic::TopicPath;

/// This logical shard's part of the topics whose partitions are spread over a cluster.
pub(in crate::catalog) struct SpreadTopics {
    /// The guards that enforce the stored fences, by topic.
    fences: BTreeMap<String, Vec<NameGuard>>,
    is_recovered: bool,
    shards: Shards,
    placement: Arc<Placement>,
    registry: Arc<Registry>,
}

impl SpreadTopics {
    pub(in crate::catalog) fn new(
        shards: Shards,
        placement: Arc<Placement>,
        registry: Arc<Registry>,
    ) -> SpreadTopics {
        SpreadTopics {
            fences: BTreeMap::new(),
            is_recovered: false,
            shards,
            placement,
            registry,
        }
    }

    /// Sets the fences that an earlier owner of this shard has stored.
    pub(in crate::catalog) fn restore_fences(&mut self) -> Result<(), Refusal> {
        for topic in self.placement.topics() {
            self.update_fence(&TopicPath::parse(&topic)?);
        }
        Ok(())
    }

    pub(in crate::catalog) fn on_recovered(&mut self) {
        self.is_recovered = true;
    }

    /// Fails during recovery, which must not call other shards. They may be recovering too, and two
    /// shards that waited for each other would never start.
    pub(in crate::catalog) fn check_recovered(&self) -> Result<(), Refusal> {
        match self.is_recovered {
            true => Ok(()),
            false => Err(Refusal::not_ready("the logical shard is starting")),
        }
    }

    /// Returns whether an operation involves other shards. Fails if one of those has no owner, or if a
    /// new partition would take the name of an existing topic.
    pub(in crate::catalog) fn involves_peers(
        &self,
        partitions: &Partitions,
        topic: &TopicPath,
        intent: &Intent,
    ) -> Result<bool, Refusal> {
        let Some(member) = self.placement.member() else {
            return Ok(false);
        };
        let mut count = self.placement.get(&topic.name).partitions;
        if let Intent::Grow { from, to, .. } = *intent
            && (count > 0 || (from == 0 && member.cluster.spreads_partitions()))
        {
            // An existing topic with the name of a new partition becomes that partition, but its messages
            // cannot move to another logical shard. So a new topic is not spread if it has such a
            // namesake, and one that is spread already cannot grow.
            let mut namesakes = partitions.family(topic);
            namesakes.retain(|_| count == 0);
            namesakes.extend(topic.partitions(count..to));
            match self.shards.find(&namesakes)?.first() {
                None => count = to,
                Some(_) if count == 0 => {}
                Some((TopicPath { name, .. }, _)) => {
                    return Err(Refusal::not_allowed(format!(
                        "topic {name} exists and is not a partition; delete it first"
                    )));
                }
            }
        }
        for shard in member.spread_peers(&topic.name, count) {
            member.locate(shard, &topic.name)?;
        }
        Ok(count > 0)
    }

    /// Stores a topic's record, and sets or lifts its fence.
    pub(in crate::catalog) fn put(
        &mut self,
        store: &Store,
        topic: &TopicPath,
        record: Spread,
    ) -> Result<(), Refusal> {
        self.placement.put(store, &topic.name, record)?;
        self.update_fence(topic);
        Ok(())
    }

    /// Records that a topic is no longer spread. Its step number remains, so that late steps are still refused.
    pub(in crate::catalog) fn end(
        &mut self,
        store: &Store,
        topic: &TopicPath,
    ) -> Result<(), Refusal> {
        let step = self.placement.get(&topic.name).step;
        self.put(
            store,
            topic,
            Spread {
                step,
                ..Spread::default()
            },
        )
    }

    /// Makes the registry enforce the fence in a topic's record. The new guards are made before the old
    /// ones are dropped, so no client can attach in between.
    fn update_fence(&mut self, topic: &TopicPath) {
        let subscription = match self.placement.get(&topic.name).fence {
            None => return drop(self.fences.remove(&topic.name)),
            Some(Fence::Topic) => None,
            Some(Fence::Subscription(name)) => Some(name),
        };
        let fence = |it: &TopicPath| self.registry.fence(&it.name, subscription.as_deref());
        let guards = self.placement.all_held(topic).iter().map(fence).collect();
        self.fences.insert(topic.name.clone(), guards);
    }

    /// Returns the consumers and the producers that attached before the fence was set.
    fn fenced_clients(&self, topic: &TopicPath) -> [Vec<Arc<Registration>>; 2] {
        let (mut consumers, mut producers) = (Vec::new(), Vec::new());
        let fence = self.placement.get(&topic.name).fence;
        for TopicPath { name, .. } in &self.placement.all_held(topic) {
            if let Some(Fence::Subscription(subscription)) = &fence {
                consumers.extend(self.registry.consumers().of(name, subscription));
            } else {
                consumers.extend(self.registry.consumers().of_topic(name));
                producers.extend(self.registry.producers().of_topic(name));
            }
        }
        [consumers, producers]
    }

    /// Returns the number of clients that a deletion behind the fence would have to close.
    pub(in crate::catalog) fn count_fenced_clients(&self, topic: &TopicPath) -> usize {
        self.fenced_clients(topic).iter().map(Vec::len).sum()
    }

    /// Closes the consumers behind the fence, or if there are none, the producers.
    pub(in crate::catalog) fn close_clients(
        &self,
        topic: &TopicPath,
    ) -> Result<Vec<ReplyFrom<bool>>, Refusal> {
        let [mut clients, producers] = self.fenced_clients(topic);
        if clients.is_empty() && !producers.is_empty() {
            // A producer that waits for backlog space cannot close until the subscriptions are gone.
            self.shards
                .unsubscribe(&self.placement.all_held(topic), |_| true)?;
            clients = producers;
        }
        let close = |client| self.registry.request(client, OwnerRequest::Close);
        Ok(clients.into_iter().map(close).collect())
    }
}
