//! The stored metadata of topics and subscriptions. Entries and cursors are stored in the log.

use std::collections::BTreeSet;

use pelton_flow::DispatchRate;
use pelton_ordered::{CompactSort, OrderedMap};
use pelton_storage::{Durability, SubKey, TopicKey};
use serde::{Deserialize, Serialize};

use super::policy::is_default;
use super::{
    DeduplicationLimits, FoundTopic, IdWindow, KeepNewest, KeyOverride, KeyOverrides, LetterSource,
    Pause, Policy, SubscriptionProperties,
};

/// Prefix of the keys of topic records; the topic's name follows.
pub const TOPIC_PREFIX: &str = "topic/";

/// The key of the engine-wide dispatch rate.
pub const DISPATCH_RATE_KEY: &str = "dispatch-rate";

/// Prefix of the keys that hold each shard's next durable key in decimal; its index follows.
pub const NEXT_KEY_PREFIX: &str = "next-key/";

/// The JSON names of the policy's fields that can remove unacked entries.
const DISCARDING_FIELDS: [&str; 4] = [
    "messageTTL",
    "backlogQuota",
    "maxDeliveryLagMillis",
    "deadLetter",
];

/// Ends the durability of a topic that has ever had deduplication limits. Releases without them then
/// refuse the record. They would recover forgotten sequences, and drop new messages as duplicates.
const FORGETS_NAMES: &str = " with deduplicationLimits";

/// A durable topic, as stored in JSON under [`TOPIC_PREFIX`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicRecord {
    /// The name.
    pub name: String,
    /// The key that identifies it in the log.
    pub key: u64,
    /// The shard whose log holds it.
    pub shard: u32,
    /// Starts with "written" or "synced".
    pub durability: String,
    /// When it was created, in Unix milliseconds. 0 in the records of earlier releases.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_ms: u64,
    /// The policy without the fields of `settings`, or `None` for the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<Policy>,
    /// The rest of the policy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: StoredApart,
    /// The fields of the policy that the program has changed, by their JSON names. Absent if there
    /// are none and the name is a full one, and in the records of earlier releases.
    #[serde(rename = "pinned", default, skip_serializing_if = "Option::is_none")]
    pub overridden: Option<BTreeSet<String>>,
    /// Whether the library created it as part of a partitioned topic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partition: bool,
    /// The exclusive-producer epoch, if there ever was such a producer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_epoch: Option<u64>,
    /// Whether the topic is terminated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub terminated: bool,
    /// The subscription that owns it as its dead-letter topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub letters_of: Option<LetterSource>,
    /// Its durable subscriptions.
    pub subscriptions: Vec<SubscriptionRecord>,
    /// The stored amendments have numbers below this. Writing the whole record removes them.
    #[serde(skip)]
    pub amendments: u32,
}

/// The fields of a [`Policy`] that a [`TopicRecord`] stores under another key than the rest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoredApart {
    #[serde(skip_serializing_if = "is_default")]
    deduplication_limits: Option<DeduplicationLimits>,
    #[serde(skip_serializing_if = "is_default")]
    id_window: IdWindow,
}

/// A change to one subscription, stored after a record that is too large to write for each change.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Amendment {
    pub(crate) number: u32,
    pub(crate) subscription: String,
    /// `None` deletes it.
    pub(crate) becomes: Option<SubscriptionRecord>,
}

impl Amendment {
    /// No name has a line break. Releases without amendments take the key for that of a topic, and
    /// refuse its value.
    pub(crate) fn key(topic: &str, number: u32) -> String {
        format!("{TOPIC_PREFIX}{topic}\n{number:010}")
    }
}

/// Follows the name of the topic in the key of a [`KeyRecord`]. It sorts after the digits of amendments.
const KEY_RECORD_MARK: &str = "\nkey/";

/// The override of one key. Each has a record of its own, so that a change writes no other.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeyRecord {
    /// The [key](SubscriptionRecord::key) of its subscription. A write that has failed can leave a record behind,
    /// which must not apply to a later subscription of the same name.
    of: u64,
    #[serde(rename = "override")]
    content: KeyOverride,
}

impl KeyRecord {
    pub(crate) fn key(topic: &str, subscription: &str, hash: u32) -> String {
        format!("{TOPIC_PREFIX}{topic}{KEY_RECORD_MARK}{hash:08x}/{subscription}")
    }

    pub(crate) fn encode(of: u64, content: &KeyOverride) -> Vec<u8> {
        let content = content.clone();
        serde_json::to_vec(&KeyRecord { of, content })
            .expect("strings and numbers serialize to JSON")
    }
}

/// An amendment or an override that is [appended](join_amendments) to a topic's record.
#[derive(Deserialize)]
#[serde(untagged)]
enum Addition {
    Key(KeyRecord),
    Amendment(Amendment),
}

impl FoundTopic {
    /// Returns the keys of all records that are stored for the topic.
    #[must_use]
    pub fn record_keys(&self) -> Vec<String> {
        let topic = &self.name;
        let mut keys = Vec::from_iter((0..self.amendments).map(|it| Amendment::key(topic, it)));
        for (name, all) in &self.subscription_settings.key_overrides {
            keys.extend(
                all.iter()
                    .map(|(hash, _)| KeyRecord::key(topic, name, hash)),
            );
        }
        keys.push(format!("{TOPIC_PREFIX}{topic}"));
        keys
    }
}

/// Appends the amendments and the overrides of keys among stored `records` to the values of their topics,
/// which [`TopicRecord::decode`] then reads as one.
#[must_use]
pub fn join_amendments(mut records: Vec<(String, Vec<u8>)>) -> Vec<(String, Vec<u8>)> {
    records.compact_sort();
    records.dedup_by(|(key, amendment), (topic, value)| {
        let amends = key
            .split_once('\n')
            .is_some_and(|it| it.0 == topic.as_str());
        if amends {
            value.append(amendment);
        }
        amends
    });
    // Only a failed write leaves an override without its topic.
    records.retain(|(key, _)| !key.contains(KEY_RECORD_MARK));
    records
}

/// A durable subscription within a [`TopicRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionRecord {
    /// The name.
    pub name: String,
    /// The key that identifies its cursor in the log.
    pub key: u64,
    /// The ledger and entry after which it starts if the log has no cursor for it. The first
    /// consumer waits only for this record; the cursor is written later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts_after: Option<(u64, u64)>,
    /// Overrides the policy's per-subscription rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dispatch_rate: Option<DispatchRate>,
    /// Whether an operator has paused it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The end of that pause in Unix milliseconds, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_until_ms: Option<u64>,
    /// The overrides of its keys, which have [records of their own](TopicRecord::key_records).
    #[serde(skip)]
    pub key_overrides: KeyOverrides,
    /// The limits of a lossy subscription.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_newest: Option<KeepNewest>,
    /// The users' properties.
    #[serde(default, skip_serializing_if = "SubscriptionProperties::is_empty")]
    pub properties: SubscriptionProperties,
}

impl SubscriptionRecord {
    pub(crate) fn new(name: &str, key: SubKey) -> Self {
        Self {
            name: name.to_owned(),
            key: key.0,
            starts_after: None,
            dispatch_rate: None,
            paused: false,
            paused_until_ms: None,
            key_overrides: KeyOverrides::default(),
            keep_newest: None,
            properties: SubscriptionProperties::new(),
        }
    }

    /// `pause` must not be relative.
    pub(crate) fn with_pause(self, pause: Pause) -> Self {
        Self {
            paused: pause != Pause::Off,
            paused_until_ms: pause.until_ms(),
            ..self
        }
    }
}

impl TopicRecord {
    pub(crate) fn new(name: &str, key: TopicKey, shard: u32, durability: Durability) -> Self {
        let mut record = TopicRecord {
            name: name.to_owned(),
            key: key.0,
            shard,
            durability: durability_name(durability).to_owned(),
            created_ms: 0,
            policy: None,
            settings: StoredApart::default(),
            overridden: None,
            is_partition: false,
            topic_epoch: None,
            terminated: false,
            letters_of: None,
            subscriptions: Vec::new(),
            amendments: 0,
        };
        record.set_overridden(&BTreeSet::new());
        record
    }

    /// Decodes a record, and applies the amendments that follow it.
    ///
    /// # Errors
    /// Fails on invalid JSON or an unknown durability.
    pub fn decode(key: &str, value: &[u8]) -> Result<Self, RestoreError> {
        let error = |why: String| RestoreError {
            key: key.to_owned(),
            why,
        };
        let record = Self::parse(value).map_err(|e| error(e.to_string()))?;
        if record.durable().is_none() {
            return Err(error(format!("unknown durability {:?}", record.durability)));
        }
        Ok(record)
    }

    fn parse(value: &[u8]) -> serde_json::Result<Self> {
        let mut json = serde_json::Deserializer::from_slice(value);
        let mut record = Self::deserialize(&mut json)?;
        let mut additions = json.into_iter::<Addition>().peekable();
        if additions.peek().is_none() {
            return Ok(record);
        }
        let names = record.subscriptions.iter().map(|it| it.name.clone());
        let mut places = OrderedMap::from_iter(names.zip(0_usize..));
        let mut all = Vec::from_iter(record.subscriptions.into_iter().map(Some));
        let mut overrides = OrderedMap::<u64, KeyOverrides>::new();
        for addition in additions {
            let amendment = match addition? {
                Addition::Amendment(amendment) => amendment,
                Addition::Key(KeyRecord { of, content }) => {
                    overrides.entry(of).or_default().insert(content);
                    continue;
                }
            };
            record.amendments = amendment.number.saturating_add(1);
            match places.get(&amendment.subscription) {
                Some(&place) if all[place].is_some() => all[place] = amendment.becomes,
                _ => {
                    places.insert(amendment.subscription, all.len());
                    all.push(amendment.becomes);
                }
            }
        }
        record.subscriptions = all.into_iter().flatten().collect();
        for sub in &mut record.subscriptions {
            sub.key_overrides = overrides.remove(&sub.key).unwrap_or_default();
        }
        Ok(record)
    }

    /// Returns the whole policy, or `None` if the topic has none of its own.
    pub(crate) fn own_policy(&self) -> Option<Policy> {
        Some(Policy {
            deduplication_limits: self.settings.deduplication_limits,
            id_window: self.settings.id_window,
            ..self.policy.clone()?
        })
    }

    pub(crate) fn set_policy(&mut self, policy: &Policy) {
        let mut rest = policy.clone();
        self.settings = StoredApart {
            deduplication_limits: rest.deduplication_limits.take(),
            id_window: std::mem::take(&mut rest.id_window),
        };
        self.policy = Some(rest);
        if policy.deduplication_limits.is_some() {
            self.set_forgets_names();
        }
    }

    /// Returns whether the log may have erased sequences of the topic's producers.
    pub(crate) fn forgets_names(&self) -> bool {
        self.durability.ends_with(FORGETS_NAMES)
    }

    pub(crate) fn set_forgets_names(&mut self) {
        if !self.forgets_names() {
            self.durability += FORGETS_NAMES;
        }
    }

    pub(crate) fn set_overridden(&mut self, overridden: &BTreeSet<String>) {
        self.overridden =
            (!overridden.is_empty() || self.has_short_name()).then(|| overridden.clone());
    }

    /// Returns the overridden fields. Earlier releases stored none, but their server could not reach a
    /// topic with a short name. The program has therefore set all of such a policy, and what the
    /// namespace has was meant for other topics and must not delete this one's backlog.
    pub(crate) fn overridden_fields(&self) -> BTreeSet<String> {
        let mut fields = self.overridden.clone().unwrap_or_default();
        if self.overridden.is_none() && self.has_short_name() {
            fields.extend((self.policy.iter()).flat_map(|it| it.differences(&Policy::default())));
            fields.extend(DISCARDING_FIELDS.map(String::from));
        }
        // Only a program sets the window, but releases up to 0.7.0 did not list it.
        if !is_default(&self.settings.id_window) {
            fields.insert("idWindow".to_owned());
        }
        fields
    }

    fn has_short_name(&self) -> bool {
        !self.name.contains("://")
    }

    /// Encodes the record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a record of strings and numbers is always JSON")
    }

    /// Returns the keys and values that store the overrides of its subscriptions.
    pub fn key_records(&self) -> impl Iterator<Item = (String, Vec<u8>)> {
        self.subscriptions.iter().flat_map(|sub| {
            sub.key_overrides.iter().map(|(hash, it)| {
                (
                    KeyRecord::key(&self.name, &sub.name, hash),
                    KeyRecord::encode(sub.key, it),
                )
            })
        })
    }

    /// Returns all keys and values that a new store needs for the topic.
    pub fn all_records(&self) -> impl Iterator<Item = (String, Vec<u8>)> {
        let own = (format!("{TOPIC_PREFIX}{}", self.name), self.encode());
        std::iter::once(own).chain(self.key_records())
    }

    /// Encodes the record without the policy's default values, which are most of its size.
    pub(crate) fn encode_short(&self) -> Vec<u8> {
        if self.policy.is_none() {
            return self.encode();
        }
        let (mut record, default) = (
            serde_json::json!(self),
            serde_json::json!(Policy::default()),
        );
        if let Some(policy) = record["policy"].as_object_mut() {
            policy.retain(|key, value| default.get(key) != Some(value));
        }
        record.to_string().into_bytes()
    }

    pub(crate) fn durable(&self) -> Option<Durability> {
        match self.durability.trim_end_matches(FORGETS_NAMES) {
            "written" => Some(Durability::Written),
            "synced" => Some(Durability::Synced),
            _ => None,
        }
    }
}

fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::NonPersistent => "non-persistent",
        Durability::Memory => "memory",
        Durability::Written => "written",
        Durability::Synced => "synced",
    }
}

/// A metadata record is unreadable or does not match the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "reading metadata record {key:?} failed: {why}; restore the whole directory from a backup written by this version"
)]
pub struct RestoreError {
    /// Key of the record.
    pub key: String,
    /// The cause.
    pub why: String,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// These are the bytes of the first release with overrides, which later ones have to read.
    #[test]
    fn stored_overrides_join_their_subscription_and_those_without_one_are_ignored() {
        let topic = r#"{"name":"t","key":1,"shard":0,"durability":"synced","subscriptions":[{"name":"s","key":2,"paused":true,"paused_until_ms":9}]}"#;
        let own = r#"{"of":2,"override":{"key":"a","rate":{"dispatchThrottlingRateInMsg":5,"dispatchThrottlingRateInByte":0,"ratePeriodInSecond":1,"relativeToPublishRate":false},"concurrency":3,"pausedUntilMs":7}}"#;
        let stale = r#"{"of":9,"override":{"key":[255],"concurrency":1}}"#;
        let stored = [
            ("topic/t", topic),
            ("topic/t\nkey/3c2569b2/s", own),
            ("topic/t\nkey/fd6cf10d/s", stale),
            ("topic/t2\nkey/3c2569b2/s", own),
        ];
        let stored = stored.map(|(key, value)| (key.to_owned(), Vec::from(value)));
        let [(key, value)] = &join_amendments(stored.to_vec())[..] else {
            panic!("an override without a topic remains")
        };
        let record = TopicRecord::decode(key, value).unwrap();
        assert_eq!(Vec::from_iter(record.all_records()), stored[..2]);
    }

    #[test]
    fn the_window_and_the_limits_keep_their_stored_keys_and_the_window_is_the_programs() {
        let policy = Policy {
            deduplication_limits: Some(DeduplicationLimits::default()),
            id_window: IdWindow {
                millis: Some(5),
                ids: Some(7),
            },
            ..Policy::default()
        };
        let mut record = TopicRecord::new("t", TopicKey(1), 0, Durability::Synced);
        record.set_policy(&policy);
        let stored: Value = serde_json::from_slice(&record.encode_short()).unwrap();
        let limits = json!({"maxIdleNames": 10_000, "maxIdleSeconds": 21_600});
        let apart = json!({"deduplicationLimits": limits, "idWindow": {"millis": 5, "ids": 7}});
        assert_eq!(
            (&stored["policy"], &stored["settings"]),
            (&json!({}), &apart)
        );

        let read = TopicRecord::decode("t", &record.encode()).unwrap();
        assert_eq!(read.own_policy(), Some(policy));
        assert_eq!(Vec::from_iter(read.overridden_fields()), ["idWindow"]);
    }
}
