//! Sets the properties of topics.

use super::lifecycle::{Operation, Outcome, no_topic};
use crate::catalog::Worker;
use crate::error::Refusal;
use crate::properties::Properties;
use crate::topic::TopicPath;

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
        if self.partitions.is_created(&self.shards, topic)? {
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
        if !self.partitions.is_created(&self.shards, topic)? {
            return Err(no_topic(topic));
        }
        let mut properties = self.properties.get(&topic.name);
        change(&mut properties);
        self.properties.put(&self.store, &topic.name, properties)
    }

    /// Removes the properties that a crash or the end of a memory topic has left behind.
    pub(in crate::catalog) fn remove_orphaned_properties(&mut self) -> Result<(), Refusal> {
        self.properties.retain(&self.store, |name| {
            Ok(self.intents.get(name).is_some()
                || self
                    .partitions
                    .is_created(&self.shards, &TopicPath::parse(name)?)?)
        })
    }
}
