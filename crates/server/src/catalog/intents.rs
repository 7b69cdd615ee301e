//! The journal of admin operations that take several steps.
//!
//! Storing an intent commits its operation. Every step is idempotent, and the intent is removed after
//! the last one, so an interrupted operation is completed by running it again.

use std::collections::BTreeMap;
use std::io;

use pelton_shard::{Kv, KvWrite};
use serde::{Deserialize, Serialize};

use super::not_kept;
use super::skip::Target;
use crate::error::Refusal;
use crate::registry::Claim;

/// Key prefix in the server's store, followed by the topic name.
const KEY_PREFIX: &str = "intent/";

/// A committed operation on a topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Intent {
    /// Raises the partition count.
    Grow { from: u32, to: u32 },
    /// Deletes this many partitions, or with 0 the topic itself.
    Delete { partitions: u32, keep_schema: bool },
    /// Creates a subscription on every partition.
    Subscribe { name: String, earliest: bool },
    /// Deletes a subscription from every partition.
    Unsubscribe { name: String },
    /// Acks the backlog of each subscription through its target.
    Skip(Vec<Target>),
}

/// Unfinished operations by topic, each with the bars that keep clients out until it is done.
#[derive(Debug)]
pub(super) struct Intents(BTreeMap<String, (Intent, Vec<Claim>)>);

impl Intents {
    pub(super) fn load(records: &[(String, Vec<u8>)]) -> io::Result<Intents> {
        let mut pending = BTreeMap::new();
        for (key, value) in records {
            if let Some(topic) = key.strip_prefix(KEY_PREFIX) {
                pending.insert(
                    topic.to_owned(),
                    (serde_json::from_slice(value)?, Vec::new()),
                );
            }
        }
        Ok(Intents(pending))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn topics(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    pub(super) fn get(&self, topic: &str) -> Option<&Intent> {
        self.0.get(topic).map(|(intent, _)| intent)
    }

    pub(super) fn insert(
        &mut self,
        store: Option<&Kv>,
        topic: &str,
        intent: Intent,
        bars: Vec<Claim>,
    ) -> Result<(), Refusal> {
        write(store, topic, Some(&intent))?;
        self.0.insert(topic.to_owned(), (intent, bars));
        Ok(())
    }

    pub(super) fn remove(&mut self, store: Option<&Kv>, topic: &str) -> Result<(), Refusal> {
        write(store, topic, None)?;
        self.0.remove(topic);
        Ok(())
    }
}

fn write(store: Option<&Kv>, topic: &str, intent: Option<&Intent>) -> Result<(), Refusal> {
    let key = format!("{KEY_PREFIX}{topic}");
    let value = intent.map(|intent| serde_json::json!(intent).to_string().into_bytes());
    let written = store.map_or(Ok(()), |store| store.apply(&[KvWrite { key, value }]));
    written.map_err(|error| not_kept("record of the operation", &error))
}
