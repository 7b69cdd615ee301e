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
    /// The value of each record that exists. It is `None` for a schema, and after a write that may have failed.
    values: RefCell<BTreeMap<String, Option<Vec<u8>>>>,
}

impl Replicated {
    pub(in crate::catalog) fn new(member: Member) -> Replicated {
        Replicated {
            member,
            revisions: RefCell::default(),
            loaded: Cell::new(None),
            values: RefCell::default(),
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
        let records = Vec::from_iter(shared.filter(|(_, value)| !value.is_empty()).chain(own));
        self.values.take();
        (records.iter()).for_each(|(key, value)| self.remember(key, Some(value)));
        records
    }

    fn remember(&self, key: &str, value: Option<&[u8]>) {
        let mut values = self.values.borrow_mut();
        // Schemas are large, and each is written only once.
        let is_schema = key.split('/').next() == Some(schema_keys::TABLE);
        match value {
            Some(value) => values.insert(key.to_owned(), (!is_schema).then(|| value.to_vec())),
            None => values.remove(key),
        };
    }

    /// Returns whether `writes` would change nothing.
    fn reflects(&self, writes: &[KvWrite]) -> bool {
        let Member { cluster, shard } = &self.member;
        let is_known = |write: &KvWrite| match self.values.borrow().get(&write.key) {
            Some(value) => value.is_some() && *value == write.value,
            None => write.value.is_none(),
        };
        if self.loaded.get().is_none() || !writes.iter().all(is_known) {
            return false;
        }
        // Another node may have changed a shared record just now, or have taken over the logical shard.
        let is_own = |it: &KvWrite| topic_of_record(&it.key).is_some();
        let is_current =
            || matches!(cluster.refresh_records().wait(), Ok(Ok(()))) && !self.is_stale();
        let is_owner =
            || shard.as_ref().is_some_and(|it| !it.1.is_closed()) && cluster.has_ownership_lease();
        (writes.iter().all(is_own) || is_current()) && (!writes.iter().any(is_own) || is_owner())
    }

    /// The changes to the records of topics are atomic, and those to shared ones are not.
    pub(in crate::catalog) fn apply(&self, writes: &[KvWrite]) -> io::Result<()> {
        if self.reflects(writes) {
            return Ok(());
        }
        (self.values.borrow_mut()).extend(writes.iter().map(|it| (it.key.clone(), None)));
        self.write(writes)?;
        (writes.iter()).for_each(|it| self.remember(&it.key, it.value.as_deref()));
        Ok(())
    }

    fn write(&self, writes: &[KvWrite]) -> io::Result<()> {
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
            let (to, from) = reply();
            to.send(Ok(()));
            from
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
    fn an_unchanged_record_is_written_only_if_the_cluster_may_have_another_value() {
        let member = Member {
            cluster: Arc::new(Revisions::default()),
            shard: None,
        };
        let [own, other] = [member.clone(), member.clone()].map(Replicated::new);
        let write = |value: Option<u8>| KvWrite {
            key: "policies/a/b".into(),
            value: value.map(|it| vec![it]),
        };
        let writes = |value| {
            let before = member.cluster.records_revision();
            own.apply(&[write(value)]).unwrap();
            member.cluster.records_revision() != before
        };
        own.load();
        let values = [None, Some(1), Some(1), Some(2), Some(2)];
        assert_eq!(values.map(writes), [false, true, false, true, false]);

        own.apply(&[write(None)]).unwrap_err();
        assert_eq!([Some(2); 2].map(writes), [true, false]);

        other.apply(&[write(Some(3))]).unwrap();
        assert!(writes(Some(2)));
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
