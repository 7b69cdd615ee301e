//! Partition counts. Each partition is an ordinary topic; its parent exists only here.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use pelton_shard::broker::{Resource, check_name};
use pelton_shard::partition::{self, CountError, PARTITIONS_MAX};
use pelton_wire::ServerError;

use crate::catalog::shards::Shards;
use crate::catalog::store::{Snapshot, Store};
use crate::error::Refusal;
use crate::topic::TopicPath;

const TABLE: &str = "partitions";

/// Partition counts by full topic name. A count never decreases until its topic is deleted.
///
/// A deleted topic keeps a count of 0.
#[derive(Debug, Default)]
pub(in crate::catalog) struct Partitions {
    stored: BTreeMap<String, u32>,
    /// The stored counts, raised by the partitions that the library has added.
    counts: BTreeMap<String, u32>,
    /// The topics that are named like partitions, but that no stored count covered when they were seen.
    undeclared: BTreeSet<String>,
}

impl Partitions {
    pub(in crate::catalog) fn load(snapshot: &Snapshot) -> io::Result<Partitions> {
        let stored = snapshot.table_where(TABLE, |key| !key.starts_with("spread/"))?;
        let counts = stored.clone();
        Ok(Partitions {
            stored,
            counts,
            undeclared: BTreeSet::new(),
        })
    }

    pub(in crate::catalog) fn any(&self) -> bool {
        !self.counts.is_empty()
    }

    /// Returns 0 if the topic is not partitioned.
    pub(in crate::catalog) fn count(&self, topic: &str) -> u32 {
        self.counts.get(topic).copied().unwrap_or(0)
    }

    /// Like [`Self::count`], without the partitions that the library has added.
    pub(in crate::catalog) fn stored_count(&self, topic: &str) -> u32 {
        self.stored.get(topic).copied().unwrap_or(0)
    }

    /// Sets the count up to the library's last partition, or 0 if it has added none.
    pub(in crate::catalog) fn set_library_count(&mut self, topic: &str, count: u32) {
        let stored = self.stored.get(topic).copied();
        match stored.max((count > 0).then_some(count)) {
            Some(count) => self.counts.insert(topic.to_owned(), count),
            None => self.counts.remove(topic),
        };
    }

    /// Makes a topic part of its parent's [family](Self::family).
    pub(in crate::catalog) fn note(&mut self, path: &TopicPath) {
        if (path.partition).is_some_and(|it| it.cast_unsigned() >= self.stored_count(&path.parent))
        {
            self.undeclared.insert(path.name.clone());
        }
    }

    pub(in crate::catalog) fn forget(&mut self, deleted: &str) {
        self.undeclared.remove(deleted);
    }

    /// Returns a topic and those that share its policies and schemas. Not all of them need exist.
    pub(in crate::catalog) fn family(&self, path: &TopicPath) -> Vec<TopicPath> {
        let prefix = format!("{}-partition-", path.name);
        let similar = self.undeclared.range(prefix.clone()..);
        let similar = similar
            .take_while(|it| it.starts_with(&prefix))
            .flat_map(|it| TopicPath::parse(it));
        let mut all = path.partitions(0..self.count(&path.name));
        all.extend(similar.filter(|it| it.parent == path.name && !self.contains(it)));
        all.push(path.clone());
        all
    }

    /// The names of all partitioned topics.
    pub(in crate::catalog) fn topics(&self) -> impl Iterator<Item = &String> {
        self.counts.keys().filter(|topic| self.count(topic) > 0)
    }

    /// Whether `path` is a partition that the library has added, and no stored count covers.
    pub(super) fn is_from_library(&self, path: &TopicPath) -> bool {
        let added = self.stored_count(&path.parent)..self.count(&path.parent);
        (path.partition).is_some_and(|number| added.contains(&number.cast_unsigned()))
    }

    /// Whether `path` is a declared partition.
    pub(in crate::catalog) fn contains(&self, path: &TopicPath) -> bool {
        path.partition
            .is_some_and(|number| number.cast_unsigned() < self.count(&path.parent))
    }

    /// The names of all partitions.
    pub(in crate::catalog) fn names(&self) -> impl Iterator<Item = String> {
        self.counts
            .iter()
            .flat_map(|(topic, &count)| (0..count).map(|index| partition::name(topic, index)))
            .filter(|name| check_name(Resource::Topic, name).is_ok())
    }

    /// Checks that clients may attach to a topic.
    ///
    /// Fails for the parent of partitions, a partition that no count covers and a missing topic.
    pub(in crate::catalog) fn admit(&self, path: &TopicPath, exists: bool) -> Result<(), Refusal> {
        let name = &path.name;
        if self.count(name) > 0 {
            return Err(Refusal::not_allowed(format!(
                "topic {name} has partitions; use one of them, such as {name}-partition-0"
            )));
        }
        let text = match (path.partition, self.count(&path.parent)) {
            _ if self.contains(path) => return Ok(()),
            (None, _) if exists => return Ok(()),
            (None, _) => format!("topic {name} does not exist"),
            (Some(_), 0) => format!(
                "topic {name} does not exist: {} has no partitions; create them first",
                path.parent
            ),
            (Some(_), count) => format!("topic {} has {count} partitions", path.parent),
        };
        Err(Refusal::new(ServerError::TopicNotFound, text))
    }

    /// Checks that a topic may have this many partitions.
    pub(in crate::catalog) fn check_growth(
        &self,
        path: &TopicPath,
        partitions: u32,
    ) -> Result<(), Refusal> {
        let (name, current) = (&path.name, self.count(&path.name));
        if path.partition.is_some() {
            let text = format!("topic {name} is a partition and cannot be partitioned");
            return Err(Refusal::not_allowed(text));
        }
        match partition::check_count(name, current, partitions) {
            Ok(()) if partitions <= PARTITIONS_MAX => Ok(()),
            Err(CountError::InvalidName(error)) if partitions <= PARTITIONS_MAX => {
                Err(Refusal::new(
                    ServerError::InvalidTopicName,
                    format!("with the suffix -partition-{}, {error}", partitions - 1),
                ))
            }
            _ => Err(Refusal::not_allowed(format!(
                "topic {name} has {current} partitions and cannot have {partitions}: expected {} to {PARTITIONS_MAX}",
                current.max(1)
            ))),
        }
    }

    /// Stores a new partition count, which is never lower than the current one.
    pub(in crate::catalog) fn grow(
        &mut self,
        store: &Store,
        path: &TopicPath,
        partitions: u32,
    ) -> Result<u32, Refusal> {
        self.check_growth(path, partitions)?;
        if partitions > self.stored_count(&path.name) {
            self.put(store, path, partitions)?;
        }
        Ok(partitions)
    }

    /// Records that a topic's partitions have been deleted.
    pub(in crate::catalog) fn remove(
        &mut self,
        store: &Store,
        path: &TopicPath,
    ) -> Result<(), Refusal> {
        self.put(store, path, 0)
    }

    fn put(&mut self, store: &Store, path: &TopicPath, count: u32) -> Result<(), Refusal> {
        store.put(TABLE, &path.name, &count)?;
        self.stored.insert(path.name.clone(), count);
        self.counts.insert(path.name.clone(), count);
        Ok(())
    }

    /// Returns whether a topic has partitions, or exists on a shard.
    pub(in crate::catalog) fn is_created(
        &self,
        shards: &Shards,
        topic: &TopicPath,
    ) -> Result<bool, Refusal> {
        Ok(self.count(&topic.name) > 0 || shards.exists(topic)?)
    }

    /// Fails if a topic has been deleted since its client was admitted. The client must not register a
    /// schema then, because no deletion would remove it.
    pub(in crate::catalog) fn check_not_deleted(
        &self,
        shards: &Shards,
        topic: &TopicPath,
    ) -> Result<(), Refusal> {
        match shards.exists(topic)? {
            true => Ok(()),
            false => self.admit(topic, false),
        }
    }

    /// Returns whether a topic has a partition count, but none of those partitions exists.
    pub(in crate::catalog) fn are_all_missing(
        &self,
        shards: &Shards,
        topic: &TopicPath,
    ) -> Result<bool, Refusal> {
        let partitions = topic.partitions(0..self.count(&topic.name));
        Ok(!partitions.is_empty() && shards.find(&partitions)?.is_empty())
    }

    /// Removes the counts of those of `topics` that the library has deleted while no server ran, and
    /// has created again without partitions.
    pub(in crate::catalog) fn remove_stale_counts(
        &mut self,
        store: &Store,
        shards: &Shards,
        topics: &[TopicPath],
    ) -> Result<(), Refusal> {
        for topic in topics {
            if self.are_all_missing(shards, topic)? {
                self.remove(store, topic)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(topic: &str) -> TopicPath {
        TopicPath::parse(topic).unwrap()
    }

    #[test]
    fn counts_only_grow_and_persist() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Some(dir.path())).unwrap();
        let mut partitions = Partitions::default();
        let mut grow = |to| partitions.grow(&store, &path("t"), to);
        assert_eq!(grow(3), Ok(3));
        assert_eq!(grow(5), Ok(5));
        for refused in [0, 4, PARTITIONS_MAX + 1] {
            assert!(grow(refused).is_err(), "{refused}");
        }
        let of_partition = partitions.grow(&store, &path("t-partition-1"), 2);
        assert!(of_partition.is_err());
        let stored = store.snapshot().unwrap();
        let stored = Partitions::load(&stored).unwrap();
        let topic = "persistent://public/default/t";
        assert_eq!(
            (stored.count(topic), stored.count("persistent://a/b/t")),
            (5, 0)
        );
        let names: Vec<String> = stored.names().collect();
        assert_eq!(names.len(), 5);
        assert_eq!(names[4], format!("{topic}-partition-4"));
        partitions.remove(&store, &path("t")).unwrap();
        let stored = Partitions::load(&store.snapshot().unwrap()).unwrap();
        assert_eq!((stored.count(topic), stored.topics().count()), (0, 0));
        assert!(stored.admit(&path("t-partition-1"), true).is_err());
    }

    #[test]
    fn clients_attach_to_partitions_but_not_to_their_parent() {
        let mut partitions = Partitions::default();
        partitions.grow(&Store::default(), &path("t"), 2).unwrap();
        let admit = |topic, exists| {
            let admitted = partitions.admit(&path(topic), exists);
            admitted.map_err(|refusal| refusal.code)
        };
        assert_eq!(admit("t", true), Err(ServerError::NotAllowed));
        assert_eq!(admit("t-partition-1", false), Ok(()));
        assert_eq!(
            admit("t-partition-2", true),
            Err(ServerError::TopicNotFound)
        );
        assert_eq!(
            admit("u-partition-2", true),
            Err(ServerError::TopicNotFound)
        );
        assert_eq!(admit("u", true), Ok(()));
        assert_eq!(admit("u", false), Err(ServerError::TopicNotFound));
    }
}
