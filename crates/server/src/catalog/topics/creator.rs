//! Creates missing topics and partitions on the shards.

use std::collections::BTreeSet;
use std::sync::Arc;

use pelton_shard::broker::storage::Durability;
use pelton_shard::partition::Inherited;

use super::partitions::Partitions;
use crate::catalog::placement::Placement;
use crate::catalog::shards::Shards;
use crate::error::Refusal;
use crate::topic::TopicPath;

/// Creates topics, and remembers those whose missing partitions it cannot create yet.
pub(in crate::catalog) struct Creator {
    /// The durability of new persistent topics.
    durability: Durability,
    /// The spread topics that lack partitions here. A new partition inherits the subscriptions of the
    /// others, so it cannot be created until their shards have answered.
    unrepaired: BTreeSet<String>,
    shards: Shards,
    placement: Arc<Placement>,
}

impl Creator {
    pub(in crate::catalog) fn new(
        durability: Durability,
        shards: Shards,
        placement: Arc<Placement>,
    ) -> Creator {
        Creator {
            durability,
            unrepaired: BTreeSet::new(),
            shards,
            placement,
        }
    }

    pub(in crate::catalog) fn durability(&self) -> Durability {
        self.durability
    }

    /// Records that the missing partitions of a topic must be created later.
    pub(in crate::catalog) fn defer_repair(&mut self, topic: String) {
        self.unrepaired.insert(topic);
    }

    pub(in crate::catalog) fn any_unrepaired(&self) -> bool {
        !self.unrepaired.is_empty()
    }

    /// Removes and returns the topics whose repair was deferred.
    pub(in crate::catalog) fn take_unrepaired(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.unrepaired)
    }

    /// Returns whether a partition that belongs on this server does not exist.
    pub(in crate::catalog) fn lacks_partitions(
        &self,
        partitions: &Partitions,
        topic: &TopicPath,
    ) -> Result<bool, Refusal> {
        let held = self.placement.held(topic, 0..partitions.count(&topic.name));
        Ok(self.shards.find(&held)?.len() < held.len())
    }

    /// Creates those of `topics` that belong on this server and do not exist.
    pub(in crate::catalog) fn create(
        &self,
        partitions: &Partitions,
        topics: &[TopicPath],
        inherited: &Inherited,
    ) -> Result<(), Refusal> {
        let existing: BTreeSet<_> = self
            .shards
            .find(topics)?
            .into_iter()
            .map(|(it, _)| &it.name)
            .collect();
        let missing = topics
            .iter()
            .filter(|it| !existing.contains(&it.name) && self.placement.holds(it));
        self.shards
            .run(missing.map(|topic| {
                // The library opens all partitions of a topic with the same durability, so a new one gets
                // that of the first, whatever the server's default.
                let durability = match inherited.first() {
                    Some(first) => first.durability,
                    None if topic.persistent => self.durability,
                    None => Durability::NonPersistent,
                };
                let is_partition = partitions.is_from_library(topic);
                (
                    topic,
                    inherited.create_request(&topic.name, durability, is_partition),
                )
            }))
            .map(drop)
    }
}
