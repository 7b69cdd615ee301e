//! The subscriptions that operators have created on memory topics.
//!
//! A restart removes those subscriptions but keeps `autoSubscriptionCreation`, which would then lock
//! their consumers out. So their names are stored, and clients may create them again.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use pelton_shard::broker::storage::Durability;

use super::partitions::Partitions;
use crate::catalog::placement::Placement;
use crate::catalog::policies::Policies;
use crate::catalog::policies::auto_creation::{AUTO_SUBSCRIPTION_POLICY, AutoSubscription};
use crate::catalog::shards::Shards;
use crate::catalog::store::{Snapshot, Store};
use crate::error::Refusal;
use crate::topic::TopicPath;

const TABLE: &str = "subscriptions";

/// The declared subscriptions of all topics.
pub(in crate::catalog) struct Declared {
    /// Subscription names by full topic name. A partition has those of its topic, except the ones that
    /// its own record marks with `false`, which were deleted from that partition alone.
    marks: BTreeMap<String, BTreeMap<String, bool>>,
    shards: Shards,
    placement: Arc<Placement>,
}

impl Declared {
    pub(in crate::catalog) fn load(
        snapshot: &Snapshot,
        shards: Shards,
        placement: Arc<Placement>,
    ) -> io::Result<Declared> {
        Ok(Declared {
            marks: snapshot.table(TABLE)?,
            shards,
            placement,
        })
    }

    pub(in crate::catalog) fn has(&self, topic: &str) -> bool {
        self.marks.contains_key(topic)
    }

    pub(in crate::catalog) fn topics(&self) -> impl Iterator<Item = &String> {
        self.marks.keys()
    }

    fn contains(&self, topic: &TopicPath, name: &str) -> bool {
        let mark = self.get(&topic.name, name);
        mark.or(self.get(&topic.parent, name)) == Some(true)
    }

    /// Returns whether only an operator may create the durable subscription `name`. A client may
    /// re-create one that an operator has created on a memory topic, which loses it in a restart.
    pub(in crate::catalog) fn forbids_creation(
        &self,
        policies: &Policies,
        topic: &TopicPath,
        name: &str,
    ) -> bool {
        let policy = policies.of_topic(topic, AUTO_SUBSCRIPTION_POLICY);
        topic.persistent
            && !policy.is_none_or(AutoSubscription::is_allowed)
            && !self.contains(topic, name)
    }

    /// Records that an operator creates a subscription, if the topic is a memory topic. Returns whether
    /// the record is new. A partitioned topic stands for all its partitions.
    pub(in crate::catalog) fn declare(
        &mut self,
        store: &Store,
        partitions: &Partitions,
        topic: &TopicPath,
        name: &str,
    ) -> Result<bool, Refusal> {
        let mut members = topic.or_partitions(partitions.count(&topic.name));
        members.retain(|it| self.placement.holds(it));
        // All partitions have the same durability, so it is enough to ask for the first.
        let found = self.shards.find(&members[..members.len().min(1)])?;
        if !(found.iter()).any(|(_, it)| it.durability == Durability::Memory) {
            return Ok(false);
        }
        let is_new = !self.contains(topic, name);
        self.set_for_all(store, partitions, topic, name, Some(true))?;
        Ok(is_new)
    }

    /// Records that a subscription has been deleted. A partitioned topic stands for all its partitions.
    pub(in crate::catalog) fn forget(
        &mut self,
        store: &Store,
        partitions: &Partitions,
        topic: &TopicPath,
        name: &str,
    ) -> Result<(), Refusal> {
        let is_inherited = topic.name != topic.parent && self.get(&topic.parent, name).is_some();
        self.set_for_all(
            store,
            partitions,
            topic,
            name,
            is_inherited.then_some(false),
        )
    }

    /// Removes the records of deleted topics.
    pub(in crate::catalog) fn remove(
        &mut self,
        store: &Store,
        topics: &[&str],
    ) -> Result<(), Refusal> {
        store.remove(TABLE, topics.iter().filter(|it| self.has(it)))?;
        for &topic in topics {
            self.marks.remove(topic);
        }
        Ok(())
    }

    fn get(&self, topic: &str, name: &str) -> Option<bool> {
        self.marks.get(topic)?.get(name).copied()
    }

    /// Sets a topic's mark, and clears those of its partitions so that they inherit it.
    fn set_for_all(
        &mut self,
        store: &Store,
        partitions: &Partitions,
        topic: &TopicPath,
        name: &str,
        mark: Option<bool>,
    ) -> Result<(), Refusal> {
        self.set(store, &topic.name, name, mark)?;
        for partition in topic.partitions(0..partitions.count(&topic.name)) {
            self.set(store, &partition.name, name, None)?;
        }
        Ok(())
    }

    fn set(
        &mut self,
        store: &Store,
        topic: &str,
        name: &str,
        mark: Option<bool>,
    ) -> Result<(), Refusal> {
        if self.get(topic, name) == mark {
            return Ok(());
        }
        let mut names = self.marks.get(topic).cloned().unwrap_or_default();
        match mark {
            Some(mark) => names.insert(name.to_owned(), mark),
            None => names.remove(name),
        };
        if names.is_empty() {
            return self.remove(store, &[topic]);
        }
        store.put(TABLE, topic, &names)?;
        self.marks.insert(topic.to_owned(), names);
        Ok(())
    }
}
