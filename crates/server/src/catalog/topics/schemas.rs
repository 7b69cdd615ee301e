//! Schema versions of topics.
//!
//! Versions count from 0. An identical definition keeps its version, and the topic's [`Strategy`]
//! decides on a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use pelton_shard::Clock;
use pelton_wire::{Schema, SchemaType, ServerError};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::catalog::compatibility::{Definition, Strategy};
use crate::catalog::policies::Policies;
use crate::catalog::policies::schemas::AUTO_UPDATE_POLICY;
use crate::catalog::store::schema_keys::{TABLE, key, topic_of_key};
use crate::catalog::store::{Snapshot, Store};
use crate::error::Refusal;
use crate::topic::{Role, TopicPath};

/// A schema and its version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionedSchema {
    pub(crate) version: u64,
    pub(crate) schema: StoredSchema,
}

/// A schema as the client sent it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredSchema {
    pub(crate) name: String,
    /// The protocol's number for the schema type.
    pub(crate) type_number: i32,
    pub(crate) data: Vec<u8>,
    pub(crate) properties: Vec<(Vec<u8>, Vec<u8>)>,
    /// When the version was registered. It is 0 until then, and in the records of earlier releases.
    #[serde(default)]
    pub(crate) registered_unix_ms: u64,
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
            registered_unix_ms: 0,
        }
    }

    pub(crate) fn schema_type(&self) -> SchemaType {
        SchemaType::from_number(self.type_number).unwrap_or_default()
    }

    /// Returns a hash of the definition that its layout does not affect.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        match serde_json::from_slice::<Value>(&self.data) {
            Ok(json) => json.hash(&mut hasher),
            Err(_) => self.data.hash(&mut hasher),
        }
        hasher.finish()
    }

    fn definition(&self) -> Definition<'_> {
        Definition {
            kind: self.schema_type(),
            data: &self.data,
            properties: &self.properties,
        }
    }
}

/// The versions of one topic.
#[derive(Debug, Default)]
struct Versions {
    /// `None` marks a deletion: earlier versions no longer constrain new ones, but keep their numbers,
    /// because stored messages refer to them.
    all: Vec<Option<StoredSchema>>,
    /// The fingerprint and number of each version since the last deletion.
    live: BTreeSet<(u64, usize)>,
}

impl Versions {
    fn push(&mut self, schema: Option<StoredSchema>) {
        match &schema {
            Some(it) => _ = self.live.insert((it.fingerprint(), self.all.len())),
            None => self.live.clear(),
        }
        self.all.push(schema);
    }
}

/// The versions of all topics.
#[derive(Debug, Default)]
pub(in crate::catalog) struct Schemas(BTreeMap<String, Versions>);

impl Schemas {
    pub(in crate::catalog) fn load(snapshot: &Snapshot) -> io::Result<Schemas> {
        let mut topics: BTreeMap<_, Versions> = BTreeMap::new();
        for (key, schema) in snapshot.table(TABLE)? {
            if let Some(topic) = topic_of_key(&key) {
                topics.entry(topic.to_owned()).or_default().push(schema);
            }
        }
        Ok(Schemas(topics))
    }

    pub(in crate::catalog) fn has(&self, topic: &str) -> bool {
        self.0.contains_key(topic)
    }

    pub(in crate::catalog) fn topics(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Returns the version of a schema, unless it is new.
    fn version_of(&self, path: &TopicPath, schema: &StoredSchema) -> Option<u64> {
        // A strategy must not refuse a definition for its layout alone.
        let json = |it: &StoredSchema| serde_json::from_slice::<Value>(&it.data).ok();
        let parsed = json(schema);
        let is_same = |old: &StoredSchema| {
            old.type_number == schema.type_number
                && (old.data == schema.data || (parsed.is_some() && json(old) == parsed))
        };
        let (versions, hash) = (self.0.get(&path.parent)?, schema.fingerprint());
        let mut similar = versions.live.range((hash, 0)..=(hash, usize::MAX));
        let found = similar.rfind(|it| versions.all[it.1].as_ref().is_some_and(is_same));
        found.map(|&(_, version)| version as u64)
    }

    /// Checks that a schema is compatible, and returns its version if it is already registered.
    pub(in crate::catalog) fn check(
        &self,
        path: &TopicPath,
        schema: &StoredSchema,
        strategy: Strategy,
    ) -> Result<Option<u64>, Refusal> {
        let version = self.version_of(path, schema);
        if version.is_none() {
            let earlier = self.live(&path.parent).map(|(n, it)| (n, it.definition()));
            (strategy.check(schema.definition(), earlier))
                .map_err(|text| Refusal::new(ServerError::IncompatibleSchema, text))?;
        }
        Ok(version)
    }

    /// Checks that a consumer with this schema can read a topic that has one.
    pub(in crate::catalog) fn check_reader(
        &self,
        path: &TopicPath,
        schema: &StoredSchema,
        strategy: Strategy,
    ) -> Result<(), Refusal> {
        let mut versions = self.live(&path.parent).peekable();
        let current = versions.peek().map(|&(version, _)| version);
        if let Some(version) = self.version_of(path, schema)
            && (Some(version) == current || !strategy.compares(schema.schema_type()))
        {
            return Ok(());
        }
        let versions = versions.map(|(n, it)| (n, it.definition()));
        (strategy.check_reader(schema.definition(), versions))
            .map_err(|text| Refusal::new(ServerError::IncompatibleSchema, text))
    }

    /// Acts on the verdict on a schema, and returns the version to use.
    pub(in crate::catalog) fn accept(
        &mut self,
        store: &Store,
        path: &TopicPath,
        schema: &StoredSchema,
        verdict: Verdict,
    ) -> Result<Option<u64>, Refusal> {
        match verdict {
            Verdict::New => (self.append(store, &path.parent, Some(schema.clone()))).map(Some),
            verdict => Ok(verdict.version()),
        }
    }

    /// Returns the versions since the last deletion, newest first.
    pub(in crate::catalog) fn live(
        &self,
        topic: &str,
    ) -> impl Iterator<Item = (u64, &StoredSchema)> {
        let versions = self.versions(topic).iter().enumerate().rev();
        versions.map_while(|(version, schema)| Some((version as u64, schema.as_ref()?)))
    }

    /// Deletes the current schema, and returns its version if there was one.
    pub(in crate::catalog) fn delete(
        &mut self,
        store: &Store,
        topic: &str,
    ) -> Result<Option<u64>, Refusal> {
        let current = self.find(topic, None).map(|found| found.version);
        if current.is_some() {
            self.append(store, topic, None)?;
        }
        Ok(current)
    }

    /// Erases every version in one transaction, and returns the last one if there was any.
    pub(in crate::catalog) fn purge(
        &mut self,
        store: &Store,
        topic: &str,
    ) -> Result<Option<u64>, Refusal> {
        let last = self.versions(topic).iter().rposition(Option::is_some);
        self.purge_all(store, &[topic])?;
        Ok(last.map(|version| version as u64))
    }

    pub(in crate::catalog) fn purge_all(
        &mut self,
        store: &Store,
        topics: &[&str],
    ) -> Result<(), Refusal> {
        let keys = topics
            .iter()
            .flat_map(|topic| (0..self.versions(topic).len()).map(|it| key(topic, it)));
        store.remove(TABLE, keys)?;
        for &topic in topics {
            self.0.remove(topic);
        }
        Ok(())
    }

    /// The current schema of a topic, or one version.
    pub(in crate::catalog) fn find(
        &self,
        topic: &str,
        version: Option<u64>,
    ) -> Option<VersionedSchema> {
        let known = self.versions(topic);
        let index = match version {
            Some(version) => usize::try_from(version).ok()?,
            None => known.len().checked_sub(1)?,
        };
        Some(VersionedSchema {
            version: index as u64,
            schema: known.get(index)?.clone()?,
        })
    }

    fn versions(&self, topic: &str) -> &[Option<StoredSchema>] {
        self.0.get(topic).map_or(&[], |it| it.all.as_slice())
    }

    fn append(
        &mut self,
        store: &Store,
        topic: &str,
        mut schema: Option<StoredSchema>,
    ) -> Result<u64, Refusal> {
        if let Some(schema) = &mut schema {
            schema.registered_unix_ms = Clock::new().wall_ms();
        }
        let version = self.versions(topic).len();
        store.put(TABLE, &key(topic, version), &schema)?;
        self.0.entry(topic.to_owned()).or_default().push(schema);
        Ok(version as u64)
    }

    /// Returns the version of a client's schema, or `None` if it is new and the client may add it.
    pub(in crate::catalog) fn check_auto_update(
        &self,
        policies: &Policies,
        path: &TopicPath,
        schema: &StoredSchema,
    ) -> Result<Option<u64>, Refusal> {
        if policies.of_topic(path, AUTO_UPDATE_POLICY).unwrap_or(true) {
            let strategy = policies.schema_strategy(path);
            return self.check(path, schema, strategy);
        }
        // The client may only use a registered version.
        let version = self.version_of(path, schema);
        version.map(Some).ok_or_else(|| {
            // Clients match on the start of this text.
            let text = format!(
                "Schema not found and schema auto updating is disabled. Upload it to {}, or set {AUTO_UPDATE_POLICY}",
                path.parent
            );
            Refusal::new(ServerError::IncompatibleSchema, text)
        })
    }
}

/// Where a schema comes from, which decides how it is checked.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    Client(Role),
    /// A client whose schema was found new and acceptable, and which has held a
    /// [`Reservation`](crate::catalog::Reservation) since.
    Reserved,
    /// The admin API.
    Upload,
    /// No strategy applies: a dead-letter topic has to hold whatever its sources have accepted.
    DeadLetter,
}

/// What it takes to admit a client whose schema is acceptable.
#[derive(Clone, Copy, Debug)]
pub(in crate::catalog) enum Verdict {
    /// Nothing. The client writes or reads this version.
    Uses(u64),
    /// Its schema must be registered.
    New,
    /// Nothing. It is a consumer of a topic that stays without a schema.
    Unregistered,
}

impl Verdict {
    /// Takes the version of an acceptable schema, which is `None` if it is new.
    pub(in crate::catalog) fn of(version: Option<u64>) -> Verdict {
        version.map_or(Verdict::New, Verdict::Uses)
    }

    pub(in crate::catalog) fn version(self) -> Option<u64> {
        match self {
            Verdict::Uses(version) => Some(version),
            Verdict::New | Verdict::Unregistered => None,
        }
    }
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
            registered_unix_ms: 0,
        }
    }

    #[test]
    fn identical_definitions_keep_their_version_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Some(dir.path())).unwrap();
        let topic = TopicPath::parse("t-partition-1").unwrap();
        let register = |schemas: &mut Schemas, data| {
            let schema = schema(SchemaType::String, data);
            let verdict =
                Verdict::of(schemas.check(&topic, &schema, Strategy::AlwaysCompatible)?);
            (schemas.accept(&store, &topic, &schema, verdict)).map(Option::unwrap)
        };
        let mut schemas = Schemas::default();
        assert_eq!(register(&mut schemas, "a"), Ok(0));
        assert_eq!(register(&mut schemas, "b"), Ok(1));
        let mut schemas = Schemas::load(&store.snapshot().unwrap()).unwrap();
        assert_eq!(register(&mut schemas, "a"), Ok(0));
        assert_eq!(register(&mut schemas, "c"), Ok(2));
        let refused = schemas.check(&topic, &schema(SchemaType::Bool, "a"), Strategy::default());
        let code = refused.map_err(|refusal| refusal.code);
        assert_eq!(code, Err(ServerError::IncompatibleSchema));
        // All partitions have the schemas of their topic.
        let last = schemas.find("persistent://public/default/t", None);
        let last = last.unwrap();
        assert_eq!((last.version, &last.schema.data[..]), (2, &b"c"[..]));
        assert_eq!(schemas.find("persistent://public/default/t", Some(3)), None);
        assert_eq!(schemas.find("u", None), None);
    }
}
