//! Schemas of topics: one version after the other.
//!
//! The first schema of a topic is version 0; the same bytes are the same version; another type is
//! refused. A new version of a type is taken: whether readers of the old one understand it is not
//! compared. Source: wire spec 6.1.

use std::collections::BTreeMap;
use std::io;

use pelton_shard::{Kv, KvWrite};
use pelton_wire::{Schema, SchemaType, ServerError};
use serde::{Deserialize, Serialize};

use crate::catalog::not_kept;
use crate::error::Refusal;
use crate::topic::TopicPath;

/// Of keys in the server's store; behind it topic and version.
const KEY_PREFIX: &str = "schema/";

/// A schema and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) version: u64,
    pub(crate) schema: StoredSchema,
}

/// As it came.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredSchema {
    pub(crate) name: String,
    /// Its number in the protocol.
    pub(crate) type_number: i32,
    pub(crate) data: Vec<u8>,
    pub(crate) properties: Vec<(Vec<u8>, Vec<u8>)>,
}

impl StoredSchema {
    pub(crate) fn of(schema: &Schema<'_>) -> StoredSchema {
        let pairs = schema.properties.into_iter();
        StoredSchema {
            name: schema.name.to_owned(),
            type_number: schema.schema_type as i32,
            data: schema.schema_data.to_owned(),
            properties: pairs
                .map(|pair| (pair.key.to_owned(), pair.value.to_owned()))
                .collect(),
        }
    }

    pub(crate) fn schema_type(&self) -> SchemaType {
        SchemaType::from_number(self.type_number).unwrap_or_default()
    }
}

/// All versions of all topics, in order. `None` marks a deletion: earlier versions no longer constrain
/// new ones, but keep their numbers, because stored messages refer to them.
#[derive(Debug, Default)]
pub(crate) struct Schemas(BTreeMap<String, Vec<Option<StoredSchema>>>);

impl Schemas {
    /// Keys rise by topic, then version.
    pub(crate) fn load(kept: &[(String, Vec<u8>)]) -> io::Result<Schemas> {
        let mut topics: BTreeMap<String, Vec<Option<StoredSchema>>> = BTreeMap::new();
        for (key, value) in kept {
            let key = key.strip_prefix(KEY_PREFIX);
            if let Some((topic, _version)) = key.and_then(|key| key.rsplit_once('\n')) {
                let schema = serde_json::from_slice(value)?;
                topics.entry(topic.to_owned()).or_default().push(schema);
            }
        }
        Ok(Schemas(topics))
    }

    pub(crate) fn has(&self, topic: &str) -> bool {
        self.0.contains_key(topic)
    }

    /// Checks that a schema is compatible, and returns its version if it is already registered.
    pub(crate) fn check(
        &self,
        named: &TopicPath,
        schema: &StoredSchema,
    ) -> Result<Option<u64>, Refusal> {
        let versions = self.versions(&named.parent).iter().enumerate().rev();
        for (version, old) in versions.map_while(|(version, old)| Some((version, old.as_ref()?))) {
            if old.type_number != schema.type_number {
                let (has, asked) = (old.schema_type(), schema.schema_type());
                let text = format!("the topic has a schema of type {has:?}, not {asked:?}");
                return Err(Refusal::new(ServerError::IncompatibleSchema, text));
            }
            if old.data == schema.data {
                return Ok(Some(version as u64));
            }
        }
        Ok(None)
    }

    /// Returns the version of a schema, registering it if it is new.
    pub(crate) fn register(
        &mut self,
        store: Option<&Kv>,
        named: &TopicPath,
        schema: StoredSchema,
    ) -> Result<u64, Refusal> {
        match self.check(named, &schema)? {
            Some(version) => Ok(version),
            None => self.append(store, &named.parent, Some(schema)),
        }
    }

    /// Deletes the current schema, and returns its version if there was one.
    pub(crate) fn delete(
        &mut self,
        store: Option<&Kv>,
        topic: &str,
    ) -> Result<Option<u64>, Refusal> {
        let current = self.find(topic, None).map(|found| found.version);
        if current.is_some() {
            self.append(store, topic, None)?;
        }
        Ok(current)
    }

    /// Erases every version in one transaction, and returns the last one if there was any.
    pub(crate) fn purge(
        &mut self,
        store: Option<&Kv>,
        topic: &str,
    ) -> Result<Option<u64>, Refusal> {
        let versions = self.versions(topic);
        let last = versions.iter().rposition(Option::is_some);
        write(
            store,
            topic,
            (0..versions.len()).map(|version| (version, None)),
        )?;
        self.0.remove(topic);
        Ok(last.map(|version| version as u64))
    }

    /// The current schema of a topic, or one version.
    pub(crate) fn find(&self, topic: &str, version: Option<u64>) -> Option<Found> {
        let known = self.versions(topic);
        let index = match version {
            Some(version) => usize::try_from(version).ok()?,
            None => known.len().checked_sub(1)?,
        };
        Some(Found {
            version: index as u64,
            schema: known.get(index)?.clone()?,
        })
    }

    fn versions(&self, topic: &str) -> &[Option<StoredSchema>] {
        self.0.get(topic).map_or(&[], Vec::as_slice)
    }

    fn append(
        &mut self,
        store: Option<&Kv>,
        topic: &str,
        schema: Option<StoredSchema>,
    ) -> Result<u64, Refusal> {
        let version = self.versions(topic).len();
        let value = serde_json::to_vec(&schema).expect("a schema has no map keys");
        write(store, topic, [(version, Some(value))])?;
        self.0.entry(topic.to_owned()).or_default().push(schema);
        Ok(version as u64)
    }
}

fn write(
    store: Option<&Kv>,
    topic: &str,
    versions: impl IntoIterator<Item = (usize, Option<Vec<u8>>)>,
) -> Result<(), Refusal> {
    let writes: Vec<_> = versions
        .into_iter()
        .map(|(version, value)| KvWrite {
            key: format!("{KEY_PREFIX}{topic}\n{version:08}"),
            value,
        })
        .collect();
    let written = store.map_or(Ok(()), |store| store.apply(&writes));
    written.map_err(|error| not_kept("schema", &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schema(schema_type: SchemaType, data: &str) -> StoredSchema {
        StoredSchema {
            name: "s".into(),
            type_number: schema_type as i32,
            data: data.into(),
            properties: vec![(b"k".to_vec(), b"v".to_vec())],
        }
    }

    #[test]
    fn versions_rise_and_the_same_bytes_are_the_same_version_after_a_restart_too() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Kv::open(&dir.path().join("server.redb")).expect("a store");
        let topic = TopicPath::parse("t-partition-1").expect("a name");
        let register = |schemas: &mut Schemas, data| {
            let schema = schema(SchemaType::String, data);
            schemas.register(Some(&store), &topic, schema)
        };
        let mut schemas = Schemas::default();
        assert_eq!(register(&mut schemas, "a"), Ok(0));
        assert_eq!(register(&mut schemas, "b"), Ok(1));
        let mut schemas = Schemas::load(&store.load().expect("readable")).expect("readable");
        assert_eq!(register(&mut schemas, "a"), Ok(0));
        assert_eq!(register(&mut schemas, "c"), Ok(2));
        let refused = schemas.register(None, &topic, schema(SchemaType::Bool, "a"));
        let code = refused.map_err(|refusal| refusal.code);
        assert_eq!(code, Err(ServerError::IncompatibleSchema));
        // All partitions have the schemas of their topic.
        let last = schemas.find("persistent://public/default/t", None);
        let last = last.expect("there are three");
        assert_eq!((last.version, &last.schema.data[..]), (2, &b"c"[..]));
        assert_eq!(schemas.find("persistent://public/default/t", Some(3)), None);
        assert_eq!(schemas.find("u", None), None);
    }
}
