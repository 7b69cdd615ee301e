//! The journal of admin operations that take several steps.
//!
//! Storing an intent commits its operation. Every step is idempotent, and the intent is removed after
//! the last one, so an interrupted operation is completed by running it again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use pelton_shard::broker::SubscriptionSettings;
use serde::{Deserialize, Serialize};

use crate::catalog::placement::Fence;
use crate::catalog::shards::skip::Target;
use crate::catalog::store::{Snapshot, Store};
use crate::error::Refusal;
use crate::registry::NameGuard;
use crate::topic::TopicPath;

const TABLE: &str = "intent";

/// A committed operation on a topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::catalog) enum Intent {
    /// Raises the partition count.
    Grow {
        from: u32,
        to: u32,
        /// Set only in a step that a home sends, where nodes of earlier releases expect the settings
        /// of its subscriptions. The home reads them from the partitions for each attempt.
        #[serde(default, skip_serializing_if = "SubscriptionSettings::is_empty")]
        settings: SubscriptionSettings,
    },
    /// Deletes this many partitions, or with 0 the topic itself.
    Delete {
        partitions: u32,
        keep_schema: bool,
        /// Set for a single partition of a spread topic.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        siblings: Option<Siblings>,
    },
    /// Creates a subscription on every partition.
    Subscribe { name: String, earliest: bool },
    /// Deletes a subscription from every partition.
    Unsubscribe { name: String },
    /// Acks the backlog of each subscription through its target.
    Skip(Vec<Target>),
    /// Copies the policies of a spread topic to its other shards, and lifts their fences.
    Sync,
}

impl Intent {
    /// Returns what the other shards of a spread topic must keep clients from.
    pub(in crate::catalog) fn fence(&self) -> Option<Fence> {
        match self {
            Intent::Delete { .. } => Some(Fence::Topic),
            Intent::Unsubscribe { name } => Some(Fence::Subscription(name.clone())),
            _ => None,
        }
    }
}

/// The durable subscriptions of a topic's partitions on other shards.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::catalog) struct Siblings {
    /// The topic's step before they were read. A later one may have changed them.
    pub(in crate::catalog) step: u64,
    pub(in crate::catalog) subscriptions: BTreeSet<String>,
    /// The settings that those partitions have in common. Earlier releases did not store them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::catalog) settings: Option<SubscriptionSettings>,
}

/// Unfinished operations by topic, each with the fences that keep clients out until it is done.
#[derive(Debug)]
pub(in crate::catalog) struct Intents(BTreeMap<String, (Intent, Vec<NameGuard>)>);

impl Intents {
    pub(in crate::catalog) fn load(snapshot: &Snapshot) -> io::Result<Intents> {
        let stored = snapshot.table(TABLE)?.into_iter();
        let pending = stored.map(|(topic, intent)| (topic, (intent, Vec::new())));
        Ok(Intents(pending.collect()))
    }

    pub(in crate::catalog) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::catalog) fn topics(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    pub(in crate::catalog) fn get(&self, topic: &str) -> Option<&Intent> {
        self.0.get(topic).map(|(intent, _)| intent)
    }

    pub(in crate::catalog) fn insert(
        &mut self,
        store: &Store,
        topic: &str,
        intent: Intent,
        fences: Vec<NameGuard>,
    ) -> Result<(), Refusal> {
        store.put(TABLE, topic, &intent)?;
        self.0.insert(topic.to_owned(), (intent, fences));
        Ok(())
    }

    pub(in crate::catalog) fn remove(&mut self, store: &Store, topic: &str) -> Result<(), Refusal> {
        store.remove(TABLE, [topic])?;
        self.0.remove(topic);
        Ok(())
    }

    /// Refuses a client of a topic that is being deleted or created. While partitions are added, the
    /// earlier ones stay available; `is_counted` says whether `topic` is one of those.
    pub(in crate::catalog) fn check_client(
        &self,
        topic: &TopicPath,
        is_counted: bool,
    ) -> Result<(), Refusal> {
        for name in [&topic.name, &topic.parent] {
            let is_blocked = match self.get(name) {
                Some(Intent::Delete { .. }) => true,
                Some(Intent::Grow { .. }) => !is_counted,
                _ => false,
            };
            if is_blocked {
                return Err(Refusal::not_ready(format!(
                    "topic {name} is being created or deleted; try again"
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An upgrade after a crash finds these records, so their encoding cannot change.
    #[test]
    fn the_records_of_earlier_releases_decode_whole() {
        for stored in [
            r#"{"grow":{"from":1,"to":2}}"#,
            r#"{"grow":{"from":1,"to":2,"settings":{"rates":{},"properties":{"s":{"k":"v"}}}}}"#,
            r#"{"delete":{"partitions":2,"keep_schema":true}}"#,
            r#"{"delete":{"partitions":0,"keep_schema":true,"siblings":{"step":4,"subscriptions":["s"]}}}"#,
            r#"{"subscribe":{"name":"s","earliest":true}}"#,
            r#"{"unsubscribe":{"name":"s"}}"#,
            r#""sync""#,
            r#"{"skip":[{"subscription":"s","ledger":1,"entry":2}]}"#,
            r#"{"skip":[{"partition":3,"subscription":"s","ledger":1,"entry":2}]}"#,
        ] {
            let intent: Intent = serde_json::from_str(stored).unwrap();
            assert_eq!(serde_json::to_string(&intent).unwrap(), stored);
        }
    }
}
