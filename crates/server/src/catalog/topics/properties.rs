//! The properties of topics: text that operators attach, and that the server does not interpret.

use std::collections::BTreeMap;
use std::io;

use crate::catalog::Worker;
use crate::catalog::jobs::lifecycle::{Operation, Outcome, no_topic};
use crate::catalog::store::{Snapshot, Store};
use crate::error::Refusal;
use crate::properties::Properties;
use crate::topic::TopicPath;

const TABLE: &str = "properties";

/// The limit on the keys and values of one topic together.
const BYTES_MAX: usize = 64 << 10;

/// Properties by full topic name.
#[derive(Debug)]
pub(in crate::catalog) struct TopicProperties(BTreeMap<String, Properties>);

impl TopicProperties {
    pub(in crate::catalog) fn load(snapshot: &Snapshot) -> io::Result<TopicProperties> {
        snapshot.table(TABLE).map(TopicProperties)
    }

    pub(in crate::catalog) fn has(&self, topic: &str) -> bool {
        self.0.contains_key(topic)
    }

    pub(in crate::catalog) fn get(&self, topic: &str) -> Properties {
        self.0.get(topic).cloned().unwrap_or_default()
    }

    pub(in crate::catalog) fn put(
        &mut self,
        store: &Store,
        topic: &str,
        new: Properties,
    ) -> Result<(), Refusal> {
        let bytes: usize = new.iter().map(|(key, value)| key.len() + value.len()).sum();
        if bytes > BYTES_MAX {
            return Err(Refusal::not_allowed(format!(
                "the topic's properties would have {bytes} bytes, and the limit is {BYTES_MAX}"
            )));
        }
        if !new.is_empty() {
            store.put(TABLE, topic, &new)?;
            self.0.insert(topic.to_owned(), new);
        } else if self.has(topic) {
            store.remove(TABLE, [topic])?;
            self.0.remove(topic);
        }
        Ok(())
    }
}

impl Worker {
    /// Runs an operation that creates `topic`. The properties are stored first, so that no crash
    /// leaves the topic without them.
    pub(in crate::catalog) fn create_with_properties(
        &mut self,
        topic: &TopicPath,
        create: Operation,
        properties: Properties,
    ) -> Result<Outcome, Refusal> {
        if properties.is_empty() {
            return self.operate(topic, create);
        }
        self.operate(topic, Operation::Resume)?;
        if self.is_created(topic)? {
            return Ok(Outcome::Exists);
        }
        self.properties.put(&self.store, &topic.name, properties)?;
        let result = self.operate(topic, create);
        if !matches!(result, Ok(Outcome::Done)) && self.intents.get(&topic.name).is_none() {
            (self.properties).put(&self.store, &topic.name, Properties::new())?;
        }
        result
    }

    pub(in crate::catalog) fn change_properties(
        &mut self,
        topic: &TopicPath,
        change: impl FnOnce(&mut Properties),
    ) -> Result<(), Refusal> {
        if !self.is_created(topic)? {
            return Err(no_topic(topic));
        }
        let mut properties = self.properties.get(&topic.name);
        change(&mut properties);
        self.properties.put(&self.store, &topic.name, properties)
    }

    /// Removes the properties that a crash or the end of a memory topic has left behind.
    pub(in crate::catalog) fn remove_orphaned_properties(&mut self) -> Result<(), Refusal> {
        let mut orphans = Vec::new();
        for name in self.properties.0.keys() {
            if self.intents.get(name).is_none() && !self.is_created(&TopicPath::parse(name)?)? {
                orphans.push(name.clone());
            }
        }
        self.properties
            .0
            .retain(|it, _| orphans.binary_search(it).is_err());
        match orphans.is_empty() {
            true => Ok(()),
            false => self.store.remove(TABLE, orphans),
        }
    }

    fn is_created(&self, topic: &TopicPath) -> Result<bool, Refusal> {
        Ok(self.partitions.count(&topic.name) > 0 || self.shards.exists(topic)?)
    }
}
