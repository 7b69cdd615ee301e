//! The properties of topics: text that operators attach, and that the server does not interpret.

use std::collections::BTreeMap;
use std::io;

use crate::catalog::store::{Snapshot, Store};
use crate::error::Refusal;
use crate::properties::Properties;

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

    /// Removes the properties of the topics for which `keeps` returns `false`.
    ///
    /// They are removed from memory even if the store fails, as it does on a full disk, so that a new
    /// topic of such a name does not get them.
    pub(in crate::catalog) fn retain(
        &mut self,
        store: &Store,
        keeps: impl Fn(&str) -> Result<bool, Refusal>,
    ) -> Result<(), Refusal> {
        let mut removed = Vec::new();
        for name in self.0.keys() {
            if !keeps(name)? {
                removed.push(name.clone());
            }
        }
        self.0.retain(|it, _| removed.binary_search(it).is_err());
        match removed.is_empty() {
            true => Ok(()),
            false => store.remove(TABLE, removed),
        }
    }
}
