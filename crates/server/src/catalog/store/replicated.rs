//! The catalog's records in a cluster.
//!
//! Those of a topic are in its logical shard's volume, where the fence protects them. The others are
//! shared by all nodes, and change by compare-and-set.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;

use pelton_shard::{KvWrite, Table, wait_for};

use super::schema_keys;
use crate::member::Member;

/// Every node needs the permissions on a topic, to authorize its lookups.
const SHARED_TOPIC_TABLE: &str = "permissions";

/// Returns the topic with whose logical shard a record of `server.redb` is stored in a cluster, or `None`
/// if all nodes share it.
#[must_use]
pub fn topic_of_record(key: &str) -> Option<&str> {
    let (table, name) = key.split_once('/')?;
    let name = schema_keys::topic_of_key(name)
        .filter(|_| table == schema_keys::TABLE)
        .unwrap_or(name);
    (table != SHARED_TOPIC_TABLE && name.contains("://")).then_some(name)
}

pub(in crate::catalog) struct Replicated {
    member: Member,
    /// The revisions of the shared records that the catalog holds in memory.
    revisions: RefCell<BTreeMap<String, u64>>,
    /// The revision of the node's copy up to which the catalog knows every change.
    loaded: Cell<Option<u64>>,
}

impl Replicated {
    pub(in crate::catalog) fn new(member: Member) -> Replicated {
        Replicated {
            member,
            revisions: RefCell::default(),
            loaded: Cell::new(None),
        }
    }

    pub(in crate::catalog) fn member(&self) -> &Member {
        &self.member
    }

    /// Makes changes to existing shared records fail until the next load, because the catalog could not
    /// take over the last one.
    pub(in crate::catalog) fn invalidate(&self) {
        self.revisions.take();
        self.loaded.take();
    }

    /// Returns whether another catalog has changed a shared record since the last load.
    pub(in crate::catalog) fn is_stale(&self) -> bool {
        self.loaded.get() != Some(self.member.cluster.records_revision())
    }

    pub(in crate::catalog) fn load(&self) -> Vec<(String, Vec<u8>)> {
        // The revision is read first, so that a change in between causes another load.
        self.loaded
            .set(Some(self.member.cluster.records_revision()));
        let shared = self.member.cluster.records();
        self.revisions
            .replace(shared.iter().map(|(key, it)| (key.clone(), it.1)).collect());
        let shared = shared.into_iter().map(|(key, (value, _))| (key, value));
        let own = self
            .member
            .shard
            .iter()
            .flat_map(|(_, volume)| volume.records(Table::Server));
        shared
            .filter(|(_, value)| !value.is_empty())
            .chain(own)
            .collect()
    }

    /// The changes to the records of topics are atomic, and those to shared ones are not.
    pub(in crate::catalog) fn apply(&self, writes: &[KvWrite]) -> io::Result<()> {
        let (own, shared): (Vec<_>, Vec<_>) = writes
            .iter()
            .cloned()
            .partition(|it| topic_of_record(&it.key).is_some());
        let mut known = self.loaded.get();
        for write in shared {
            let key = write.key.clone();
            let revision = self.revisions.borrow().get(&key).copied().unwrap_or(0);
            let written = self.member.cluster.write_record(write, revision).wait();
            let revision = written
                .map_err(io::Error::other)?
                .map_err(io::Error::other)?;
            self.revisions.borrow_mut().insert(key, revision);
            // Revisions are consecutive, so a gap is somebody else's change.
            known = known.map(|it| if it + 1 == revision { revision } else { it });
        }
        if !own.is_empty() {
            let (_, volume) = self
                .member
                .shard
                .as_ref()
                .ok_or_else(|| io::Error::other("its topic is not served here"))?;
            wait_for(|done| volume.write_records(Table::Server, own, done))
                .map_err(io::Error::other)?;
        }
        // After a failure the catalog must load the changes that were made before it.
        self.loaded.set(known);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use pelton_shard::cluster::{
        Cluster, Directive, DirectiveError, Endpoints, NodeKeys, ShardStatus, SharedRecords, Status,
    };
    use pelton_shard::{Done, ReplyFrom, reply};

    use super::*;

    /// Counts writes, and refuses those that remove a record.
    #[derive(Debug, Default)]
    struct Revisions(AtomicU64);

    impl Cluster for Revisions {
        fn records(&self) -> SharedRecords {
            SharedRecords::new()
        }

        fn records_revision(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }

        fn write_record(&self, write: KvWrite, _: u64) -> ReplyFrom<Result<u64, String>> {
            let (to, from) = reply();
            let revision = write
                .value
                .map(|_| self.0.fetch_add(1, Ordering::Relaxed) + 1);
            to.send(revision.ok_or_else(|| "refused".to_owned()));
            from
        }

        fn shards(&self) -> u32 {
            unreachable!()
        }

        fn spreads_partitions(&self) -> bool {
            unreachable!()
        }

        fn has_ownership_lease(&self) -> bool {
            unreachable!()
        }

        fn is_full(&self) -> bool {
            unreachable!()
        }

        fn shard_endpoints(&self) -> Vec<Endpoints> {
            unreachable!()
        }

        fn status(&self) -> Status {
            unreachable!()
        }

        fn shard_status(&self, _: u32) -> ShardStatus {
            unreachable!()
        }

        fn keys_of_owner(&self, _: u32) -> Option<NodeKeys> {
            unreachable!()
        }

        fn direct(&self, _: Directive) -> ReplyFrom<Result<bool, DirectiveError>> {
            unreachable!()
        }

        fn call(&self, _: u32, _: Vec<u8>, _: Done<Result<Vec<u8>, String>>) {
            unreachable!()
        }

        fn refresh_records(&self) -> ReplyFrom<Result<(), String>> {
            unreachable!()
        }
    }

    #[test]
    fn only_changes_that_a_catalog_does_not_know_make_it_stale() {
        let member = Member {
            cluster: Arc::new(Revisions::default()),
            shard: None,
        };
        let [own, other] = [member.clone(), member].map(Replicated::new);
        let write = |value| KvWrite {
            key: "tenant/a".into(),
            value,
        };
        let put = || write(Some(vec![1]));
        own.load();
        own.apply(&[put(), put()]).unwrap();
        assert!(!own.is_stale());

        other.apply(&[put()]).unwrap();
        own.apply(&[put()]).unwrap();
        assert!(own.is_stale());

        own.load();
        own.apply(&[put(), write(None)]).unwrap_err();
        assert!(own.is_stale());
    }

    #[test]
    fn the_records_of_a_topic_go_with_it_except_its_permissions() {
        for key in [
            "partitions/persistent://a/b/t",
            "schema/persistent://a/b/t\n00000002",
            "policies/persistent://a/b/t",
        ] {
            assert_eq!(topic_of_record(key), Some("persistent://a/b/t"), "{key}");
        }
        for key in ["permissions/persistent://a/b/t", "policies/a/b", "tenant/a"] {
            assert_eq!(topic_of_record(key), None, "{key}");
        }
    }
}
