//! Works out the metadata that matches the logs of a directory, for repair.
//!
//! An engine drops what its metadata does not name, so the result has to name every topic whose entries are still wanted.
//! A name comes from the first of three sources that can be trusted:
//!
//! 1. The stored records, if all are valid and no log shows a key that was issued after them.
//! 2. Otherwise the descriptions in the logs, each of which replaces its topic's record. An empty one stands for a
//!    deleted topic. Of two with the same name, the one whose log has got further wins.
//! 3. A placeholder, for a topic that has entries and still no name. If the stored records are trusted, only a
//!    [stray](FoundTopic::is_stray) topic gets one, because any other that they lack was deleted or has moved.
//!
//! Whenever the second or third source is used, every shard's next key moves past all keys in use, so that none is issued twice.

use std::cmp::Reverse;

use pelton_flow::DispatchRate;
use pelton_ordered::{CompactSort, OrderedMap, OrderedSet};
use pelton_storage::{Durability, FoundTopic, KeptTopic, SubKey, TopicKey};

use crate::api::{
    DISPATCH_RATE_KEY, NEXT_KEY_PREFIX, SubscriptionRecord, TOPIC_PREFIX, TopicRecord,
    join_amendments,
};
use crate::metadata::{KEY_BITS, KEY_MASK, newer_subscriptions};

/// Keys to skip, because some may have been issued that no log shows.
const KEY_MARGIN: u64 = 1 << 20;
/// Starts the names of topics and subscriptions whose own are lost.
const PLACEHOLDER: &str = "recovered";

/// The metadata of a repaired directory.
#[derive(Clone, Debug, Default)]
pub struct RebuiltMetadata {
    /// The records other than those of topics.
    others: OrderedMap<String, Vec<u8>>,
    topics: OrderedMap<String, TopicRecord>,
    placeholders: Vec<String>,
    is_from_logs: bool,
}

impl RebuiltMetadata {
    /// Merges the `stored` records, if there are any, with what each shard's log says.
    ///
    /// Records that an engine would accept are kept. Otherwise the logs' descriptions take their
    /// place. A topic with entries and without a name gets one that starts with `prefix`.
    #[must_use]
    pub fn new(
        stored: Option<&[(String, Vec<u8>)]>,
        logs: &[Vec<FoundTopic>],
        prefix: &str,
    ) -> Self {
        let mut metadata = RebuiltMetadata {
            is_from_logs: stored.is_none(),
            ..RebuiltMetadata::default()
        };
        for (key, value) in &join_amendments(stored.unwrap_or_default().to_vec()) {
            metadata.is_from_logs |= metadata.restore(key, value).is_none();
        }
        let found = (0..)
            .zip(logs)
            .flat_map(|(shard, log)| log.iter().map(move |it| (shard, it)));
        let found = Vec::from_iter(found);
        let is_newer = |&(shard, topic): &(u32, &FoundTopic)| {
            let has_state = topic.last.is_some() || !topic.subs.is_empty();
            let (next_key, text) = (metadata.next_key(shard), topic.description.as_deref());
            has_state && !topic.is_stray && topic.key.0 & KEY_MASK >= next_key
                || text.is_some_and(|it| !newer_subscriptions(it, shard, next_key).is_empty())
        };
        metadata.is_from_logs = metadata.is_from_logs || found.iter().any(is_newer);
        let mut nameless = match metadata.is_from_logs {
            true => metadata.take_descriptions(&found),
            false => found
                .iter()
                .copied()
                .filter(|(_, it)| it.is_stray)
                .collect(),
        };
        // A linked pack also has entries of the topics that stayed behind.
        let named = OrderedSet::from_iter(metadata.topics.values().map(|it| it.key));
        nameless.retain(|(_, it)| it.has_entries && !named.contains(&it.key.0));
        if metadata.is_from_logs || !nameless.is_empty() {
            metadata.add_placeholders(&nameless, &found, logs.len(), prefix);
        }
        metadata
    }

    /// Returns `None` if the record is invalid.
    fn restore(&mut self, key: &str, value: &[u8]) -> Option<()> {
        if key.starts_with(TOPIC_PREFIX) {
            let record = TopicRecord::decode(key, value).ok()?;
            self.topics.insert(record.name.clone(), record);
            return Some(());
        }
        if key.starts_with(NEXT_KEY_PREFIX) {
            number(value)?;
        } else if key == DISPATCH_RATE_KEY {
            serde_json::from_slice::<DispatchRate>(value).ok()?;
        }
        self.others.insert(key.to_owned(), value.to_vec());
        Some(())
    }

    fn next_key(&self, shard: u32) -> u64 {
        let stored = self.others.get(&format!("{NEXT_KEY_PREFIX}{shard}"));
        stored.and_then(|value| number(value)).unwrap_or(1)
    }

    /// Replaces the records of the topics that the logs describe. Returns the topics without a name.
    fn take_descriptions<'a>(
        &mut self,
        found: &[(u32, &'a FoundTopic)],
    ) -> Vec<(u32, &'a FoundTopic)> {
        let (mut described, mut nameless) = (Vec::new(), Vec::new());
        let mut outdated = OrderedSet::new();
        for &(shard, topic) in found {
            let text = topic.description.as_deref();
            outdated.extend(text.map(|_| (shard, topic.key.0)));
            match text.map(|text| TopicRecord::decode("", text)) {
                Some(Ok(record)) => described.push((record, shard, topic)),
                _ if text == Some(&[]) => {}
                _ => nameless.push((shard, topic)),
            }
        }
        // A description lacks the overrides of keys, so those that are stored stay.
        let stored = self.topics.values().flat_map(|it| &it.subscriptions);
        let overrides = OrderedMap::from_iter(stored.map(|it| (it.key, it.key_overrides.clone())));
        for sub in described.iter_mut().flat_map(|it| &mut it.0.subscriptions) {
            sub.key_overrides = overrides.get(&sub.key).cloned().unwrap_or_default();
        }
        self.topics
            .retain(|_, it| !outdated.contains(&(it.shard, it.key)));
        // After a crash during a move, two logs describe the topic. The one in use has got further.
        described.compact_sort_by_key(|(_, _, it)| Reverse((it.last, it.last_acked)));
        let mut ends = OrderedMap::new();
        for (record, shard, topic) in described {
            match ends.get(&record.name) {
                Some(&last) if last == topic.last => {}
                // Probably an earlier copy, but the name may also have been used again.
                Some(_) => nameless.push((shard, topic)),
                None => {
                    let (name, key) = (record.name.clone(), topic.key.0);
                    ends.insert(name.clone(), topic.last);
                    self.topics.insert(
                        name,
                        TopicRecord {
                            key,
                            shard,
                            ..record
                        },
                    );
                }
            }
        }
        nameless
    }

    /// Names the `nameless` topics, and moves every shard's next key past all keys in use.
    fn add_placeholders(
        &mut self,
        nameless: &[(u32, &FoundTopic)],
        found: &[(u32, &FoundTopic)],
        shards: usize,
        prefix: &str,
    ) {
        let mut keys = Vec::new();
        for (_, topic) in found {
            keys.extend(topic.subs.iter().map(|sub| sub.0).chain([topic.key.0]));
        }
        for record in self.topics.values() {
            keys.extend(
                record
                    .subscriptions
                    .iter()
                    .map(|sub| sub.key)
                    .chain([record.key]),
            );
        }
        let mut next = keys.iter().map(|key| key & KEY_MASK).max().unwrap_or(0) + KEY_MARGIN;
        for &(shard, topic) in nameless {
            let mut name = format!("{prefix}{PLACEHOLDER}-{shard}-{:x}", topic.key.0);
            while self.topics.contains_key(&name) {
                name.push('_');
            }
            let mut record = TopicRecord::new(&name, topic.key, shard, Durability::Synced);
            let named =
                |&key: &SubKey| SubscriptionRecord::new(&format!("{PLACEHOLDER}-{:x}", key.0), key);
            record.subscriptions.extend(topic.subs.iter().map(named));
            if topic.subs.is_empty() {
                // Without a subscription, the entries would be trimmed at once.
                let key = SubKey(u64::from(shard) << KEY_BITS | next);
                record
                    .subscriptions
                    .push(SubscriptionRecord::new(PLACEHOLDER, key));
                next += 1;
            }
            self.placeholders.push(name.clone());
            self.topics.insert(name, record);
        }
        // Subscriptions keep the keys of shards that have been removed.
        let issuers = keys
            .iter()
            .filter_map(|key| u8::try_from(key >> KEY_BITS).ok());
        for shard in OrderedSet::from_iter(issuers.map(u32::from).chain(0..shards as u32)) {
            let value = next.max(self.next_key(shard)).to_string().into_bytes();
            self.others
                .insert(format!("{NEXT_KEY_PREFIX}{shard}"), value);
        }
    }

    /// Returns whether the stored records were missing, invalid or older than the logs.
    #[must_use]
    pub fn is_from_logs(&self) -> bool {
        self.is_from_logs
    }

    /// Returns the names given to topics whose own are lost.
    #[must_use]
    pub fn placeholders(&self) -> &[String] {
        &self.placeholders
    }

    /// Returns the topics of a shard by name, each with what its log has to keep.
    pub fn topics_of(&self, shard: u32) -> impl Iterator<Item = (&TopicRecord, KeptTopic)> {
        let records = self.topics.values().filter(move |it| it.shard == shard);
        records.map(|record| {
            let kept = KeptTopic {
                key: TopicKey(record.key),
                description: record.encode(),
                forgets_sequences: record.forgets_names(),
                subs: record
                    .subscriptions
                    .iter()
                    .map(|it| SubKey(it.key))
                    .collect(),
            };
            (record, kept)
        })
    }

    /// Returns all keys and values.
    pub fn records(&self) -> impl Iterator<Item = (String, Vec<u8>)> {
        let topics = self.topics.values();
        let topics = topics.flat_map(TopicRecord::all_records);
        self.others.clone().into_iter().chain(topics)
    }
}

fn number(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use pelton_storage::Position;

    use super::*;

    fn found(key: u64, name: Option<&str>, last: u64) -> FoundTopic {
        let record = |name| TopicRecord::new(name, TopicKey(key), 9, Durability::Written).encode();
        FoundTopic {
            key: TopicKey(key),
            description: name.map(|name| {
                if name.is_empty() {
                    Vec::new()
                } else {
                    record(name)
                }
            }),
            has_entries: true,
            last: Some(Position {
                ledger: 1,
                entry: last,
            }),
            ..FoundTopic::default()
        }
    }

    fn names(metadata: &RebuiltMetadata) -> Vec<(&str, u32, u64)> {
        let topics = metadata.topics.values();
        topics.map(|it| (&*it.name, it.shard, it.key)).collect()
    }

    #[test]
    fn descriptions_name_the_topics_and_the_further_of_two_copies_wins() {
        let logs = [
            vec![
                found(1, Some("moved"), 5),
                found(2, Some(""), 5),
                found(3, None, 5),
                found(4, Some("same"), 5),
            ],
            vec![found(7, Some("moved"), 9), found(8, Some("same"), 5)],
        ];
        let metadata = RebuiltMetadata::new(None, &logs, "p/");
        let expected = [
            ("moved", 1, 7),
            ("p/recovered-0-1", 0, 1),
            ("p/recovered-0-3", 0, 3),
            ("same", 0, 4),
        ];
        assert_eq!(names(&metadata), expected);
        assert_eq!(
            metadata.topics["p/recovered-0-3"].subscriptions[0].name,
            "recovered"
        );
        assert_eq!(metadata.topics["moved"].durability, "written");
        // The result is accepted as it is.
        let records = Vec::from_iter(metadata.records());
        let again = RebuiltMetadata::new(Some(&records), &logs, "p/");
        assert!(!again.is_from_logs() && again.placeholders().is_empty());
        assert!(again.records().eq(records));
    }

    #[test]
    fn outdated_records_give_way_to_descriptions_but_name_the_rest() {
        let old = [vec![
            found(1, Some("deleted"), 0),
            found(2, Some("undescribed"), 0),
        ]];
        let records = Vec::from_iter(RebuiltMetadata::new(None, &old, "").records());
        let logs = [vec![
            found(1, Some(""), 0),
            found(2, None, 0),
            found(1 << 30, Some("new"), 0),
        ]];
        let metadata = RebuiltMetadata::new(Some(&records), &logs, "");
        assert!(metadata.is_from_logs() && metadata.next_key(0) > 1 << 30);
        assert_eq!(
            names(&metadata),
            [("new", 0, 1 << 30), ("undescribed", 0, 2)]
        );
    }

    #[test]
    fn with_valid_records_only_stray_topics_get_a_placeholder() {
        let records = Vec::from_iter(
            RebuiltMetadata::new(None, &[vec![found(1, Some("a"), 0)]], "").records(),
        );
        let stray = |key| FoundTopic {
            is_stray: true,
            ..found(key, None, 0)
        };
        let logs = [vec![found(2, None, 0)], vec![stray(1), stray(3)]];
        let metadata = RebuiltMetadata::new(Some(&records), &logs, "");
        assert!(!metadata.is_from_logs());
        assert_eq!(names(&metadata), [("a", 0, 1), ("recovered-1-3", 1, 3)]);
    }
}
