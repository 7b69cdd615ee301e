//! The subscriptions that operators have created on memory topics.
//!
//! A restart removes those subscriptions but keeps `autoSubscriptionCreation`, which would then lock
//! their consumers out. So their names are stored, and clients may create them again.

use std::collections::BTreeMap;
use std::io;

use pelton_shard::ReplyFrom;
use pelton_shard::broker::storage::Durability;

use crate::catalog::jobs::queue::Reach;
use crate::catalog::store::{Snapshot, Store};
use crate::catalog::{Catalog, Worker};
use crate::error::Refusal;
use crate::topic::TopicPath;

const TABLE: &str = "subscriptions";

/// Subscription names by full topic name. A partition has those of its topic, except the ones that its
/// own record marks with `false`, which were deleted from that partition alone.
#[derive(Debug)]
pub(in crate::catalog) struct Declared(BTreeMap<String, BTreeMap<String, bool>>);

impl Declared {
    pub(in crate::catalog) fn load(snapshot: &Snapshot) -> io::Result<Declared> {
        snapshot.table(TABLE).map(Declared)
    }

    pub(in crate::catalog) fn has(&self, topic: &str) -> bool {
        self.0.contains_key(topic)
    }

    pub(in crate::catalog) fn topics(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(in crate::catalog) fn contains(&self, topic: &TopicPath, name: &str) -> bool {
        let mark = self.get(&topic.name, name);
        mark.or(self.get(&topic.parent, name)) == Some(true)
    }

    /// Removes the records of deleted topics.
    pub(in crate::catalog) fn remove(
        &mut self,
        store: &Store,
        topics: &[&str],
    ) -> Result<(), Refusal> {
        store.remove(TABLE, topics.iter().filter(|it| self.has(it)))?;
        for &topic in topics {
            self.0.remove(topic);
        }
        Ok(())
    }

    fn get(&self, topic: &str, name: &str) -> Option<bool> {
        self.0.get(topic)?.get(name).copied()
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
        let mut names = self.0.get(topic).cloned().unwrap_or_default();
        match mark {
            Some(mark) => names.insert(name.to_owned(), mark),
            None => names.remove(name),
        };
        if names.is_empty() {
            return self.remove(store, &[topic]);
        }
        store.put(TABLE, topic, &names)?;
        self.0.insert(topic.to_owned(), names);
        Ok(())
    }
}

impl Catalog {
    /// Records that an operator creates a subscription. Returns whether that has changed anything.
    pub(crate) fn declare_subscription(
        &self,
        topic: TopicPath,
        name: String,
    ) -> ReplyFrom<Result<bool, Refusal>> {
        self.call(Reach::of(&topic.name), move |worker| {
            worker.declare_subscription(&topic, &name)
        })
    }

    /// Records that a subscription has been deleted.
    pub(crate) fn forget_subscription(
        &self,
        topic: TopicPath,
        name: String,
    ) -> ReplyFrom<Result<(), Refusal>> {
        self.call(Reach::of(&topic.name), move |worker| {
            worker.forget_subscription(&topic, &name)
        })
    }
}

impl Worker {
    /// Like [`Catalog::declare_subscription`]. A partitioned topic stands for all its partitions.
    pub(in crate::catalog) fn declare_subscription(
        &mut self,
        topic: &TopicPath,
        name: &str,
    ) -> Result<bool, Refusal> {
        let mut members = topic.or_partitions(self.partitions.count(&topic.name));
        members.retain(|it| self.placement().holds(it));
        // All partitions have one durability.
        let found = self.shards.find(&members[..members.len().min(1)])?;
        if !(found.iter()).any(|(_, it)| it.durability == Durability::Memory) {
            return Ok(false);
        }
        let is_new = !self.declared.contains(topic, name);
        self.mark_subscription(topic, name, Some(true))?;
        Ok(is_new)
    }

    /// Like [`Catalog::forget_subscription`]. A partitioned topic stands for all its partitions.
    pub(in crate::catalog) fn forget_subscription(
        &mut self,
        topic: &TopicPath,
        name: &str,
    ) -> Result<(), Refusal> {
        let is_inherited =
            topic.name != topic.parent && self.declared.get(&topic.parent, name).is_some();
        self.mark_subscription(topic, name, is_inherited.then_some(false))
    }

    fn mark_subscription(
        &mut self,
        topic: &TopicPath,
        name: &str,
        mark: Option<bool>,
    ) -> Result<(), Refusal> {
        self.declared.set(&self.store, &topic.name, name, mark)?;
        for partition in topic.partitions(0..self.partitions.count(&topic.name)) {
            (self.declared).set(&self.store, &partition.name, name, None)?;
        }
        Ok(())
    }
}
