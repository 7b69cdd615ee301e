//! JSON records in `server.redb`, or in a cluster.

pub(super) mod replicated;
pub(super) mod schema_keys;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use pelton_shard::{Kv, KvWrite, Runtime, SERVER_FILE, SERVER_MARK};
use pelton_wire::ServerError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Refusal;
use replicated::Replicated;

/// The catalog's database.
#[derive(Default)]
pub(super) enum Store {
    /// Writes succeed and store nothing.
    #[default]
    Memory,
    File(Arc<Kv>),
    Cluster(Replicated),
}

/// A copy of every record in the store.
pub(super) struct Snapshot(Vec<(String, Vec<u8>)>);

impl Store {
    /// Opens the store of an engine's directory, and creates it only if there has never been one.
    /// Starting without a lost store would silently drop partitions, permissions and schemas.
    pub(super) fn open_for(runtime: &Runtime) -> io::Result<Store> {
        let (Some(dir), Some(metadata)) = (runtime.data_dir(), runtime.metadata()) else {
            return Ok(Store::Memory);
        };
        let is_marked = metadata.load()?.iter().any(|(key, _)| key == SERVER_MARK);
        let path = dir.join(SERVER_FILE);
        let is_lost = match path.status() {
            Ok(file) => file.bytes == 0,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if is_marked && is_lost {
            let text = format!(
                "{} is missing or empty, but this directory has had one",
                path.display()
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        // The file is durable before the mark, so no crash looks like a loss.
        let store = Arc::new(match is_marked {
            true => Kv::open_at(&path)?,
            false => Kv::open_unused(&path)?,
        });
        runtime.watch_store(&store);
        if !is_marked {
            let (key, value) = (SERVER_MARK.to_owned(), Some(b"1".to_vec()));
            metadata.apply(&[KvWrite { key, value }])?;
        }
        Ok(Store::File(store))
    }

    /// Returns the database, for a backup.
    pub(super) fn database(&self) -> Option<Kv> {
        self.downgrade().upgrade().as_deref().cloned()
    }

    /// Returns the database for as long as the store is open.
    pub(super) fn downgrade(&self) -> Weak<Kv> {
        match self {
            Store::File(kv) => Arc::downgrade(kv),
            _ => Weak::new(),
        }
    }

    #[cfg(test)]
    pub(super) fn open(dir: Option<&std::path::Path>) -> io::Result<Store> {
        let open =
            |dir: &std::path::Path| Ok(Store::File(Kv::open(&dir.join(SERVER_FILE))?.into()));
        dir.map_or(Ok(Store::Memory), open)
    }

    pub(super) fn cluster(&self) -> Option<&Replicated> {
        match self {
            Store::Cluster(cluster) => Some(cluster),
            _ => None,
        }
    }

    pub(super) fn snapshot(&self) -> io::Result<Snapshot> {
        Ok(Snapshot(match self {
            Store::Memory => Vec::new(),
            Store::File(kv) => kv.load()?,
            Store::Cluster(cluster) => cluster.load(),
        }))
    }

    pub(super) fn put(
        &self,
        table: &str,
        key: &str,
        value: &impl Serialize,
    ) -> Result<(), Refusal> {
        let value = Some(serde_json::to_vec(value).expect("map keys are strings"));
        let key = format!("{table}/{key}");
        self.apply(table, &[KvWrite { key, value }])
    }

    /// Removes the keys in one transaction.
    pub(super) fn remove(
        &self,
        table: &str,
        keys: impl IntoIterator<Item: AsRef<str>>,
    ) -> Result<(), Refusal> {
        let writes = keys.into_iter().map(|key| KvWrite {
            key: format!("{table}/{}", key.as_ref()),
            value: None,
        });
        self.apply(table, &Vec::from_iter(writes))
    }

    fn apply(&self, table: &str, writes: &[KvWrite]) -> Result<(), Refusal> {
        let (result, remedy) = match self {
            _ if writes.is_empty() => return Ok(()),
            Store::Memory => return Ok(()),
            Store::File(kv) if kv.reflects(writes) => return Ok(()),
            Store::File(kv) => (
                kv.apply(writes),
                "free disk space, or make the data directory writable",
            ),
            Store::Cluster(cluster) => (cluster.apply(writes), "try again"),
        };
        result.map_err(|error| {
            let mut text = format!("cannot store the {table} record: {error}");
            // The error for a damaged file has its own.
            if error.kind() != io::ErrorKind::InvalidData {
                text = format!("{text}; {remedy}");
            }
            Refusal::new(ServerError::Metadata, text)
        })
    }
}

impl Snapshot {
    /// Decodes the records stored as `<table>/<key>`.
    pub(super) fn table<T: DeserializeOwned>(
        &self,
        table: &str,
    ) -> io::Result<BTreeMap<String, T>> {
        self.table_where(table, |_| true)
    }

    /// Like [`Self::table`], for the selected keys.
    pub(super) fn table_where<T: DeserializeOwned>(
        &self,
        table: &str,
        selects: impl Fn(&str) -> bool,
    ) -> io::Result<BTreeMap<String, T>> {
        let prefix = format!("{table}/");
        let mut records = BTreeMap::new();
        for (key, value) in &self.0 {
            if let Some(key) = key.strip_prefix(&prefix).filter(|it| selects(it)) {
                records.insert(key.to_owned(), serde_json::from_slice(value)?);
            }
        }
        Ok(records)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
