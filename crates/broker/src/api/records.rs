//! Metadata records: which topics exist, where, with which subscriptions.
//!
//! They sit behind a small key-value seam: the core emits a [`MetaOp`] and goes on when it is told
//! that it is done; operations are carried out in order. Data and cursors are in the log instead. What
//! a write makes true is in `change.rs`.

use std::collections::{BTreeMap, VecDeque};

use pelton_flow::DispatchRate;
use pelton_storage::{Durability, SubKey};
use serde::{Deserialize, Serialize};

use crate::change::Change;
use crate::{MetaOp, Policy, Request, RequestId};

/// Prefix of the keys of topic records; the topic's name follows.
pub const TOPIC_PREFIX: &str = "topic/";

/// Prefix of the keys that hold the next durable id of a shard, so that ids are never reused.
pub(crate) const NEXT_KEY_PREFIX: &str = "next-key/";

/// A durable topic, as stored in JSON under [`TOPIC_PREFIX`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicRecord {
    /// Its name.
    pub name: String,
    /// Its durable id: names it in the log.
    pub key: u64,
    /// The shard whose log holds it.
    pub shard: u32,
    /// "written" or "synced".
    pub durability: String,
    /// What its subscriptions go by; none: the engine's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<Policy>,
    /// How often producers were given the topic for themselves alone; none: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_epoch: Option<u64>,
    /// It takes nothing more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub terminated: bool,
    /// Its durable subscriptions.
    pub subscriptions: Vec<SubscriptionRecord>,
}

/// A durable subscription within a [`TopicRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionRecord {
    /// Its name.
    pub name: String,
    /// Its durable id: names its cursor records in the log.
    pub key: u64,
    /// Ledger and entry that it starts behind, unless the log has a cursor of it: that is written only
    /// after this record, which is all that its first consumer waits for (rule D136).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts_after: Option<(u64, u64)>,
    /// Its own rate limit; none: what the topic's policy says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dispatch_rate: Option<DispatchRate>,
    /// An operator has paused it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

impl SubscriptionRecord {
    pub(crate) fn new(name: &str, key: SubKey) -> Self {
        Self {
            name: name.to_owned(),
            key: key.0,
            starts_after: None,
            dispatch_rate: None,
            paused: false,
        }
    }
}

impl TopicRecord {
    /// Reads a record.
    ///
    /// # Errors
    /// [`RestoreError`] with what JSON or the durability said.
    pub fn decode(key: &str, value: &[u8]) -> Result<Self, RestoreError> {
        let error = |why: String| RestoreError {
            key: key.to_owned(),
            why,
        };
        let record: Self = serde_json::from_slice(value).map_err(|e| error(e.to_string()))?;
        if record.durable().is_none() {
            return Err(error(format!("unknown durability {:?}", record.durability)));
        }
        Ok(record)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a record of strings and numbers is always JSON")
    }

    pub(crate) fn durable(&self) -> Option<Durability> {
        match self.durability.as_str() {
            "written" => Some(Durability::Written),
            "synced" => Some(Durability::Synced),
            _ => None,
        }
    }
}

pub(crate) fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::NonPersistent => "non-persistent",
        Durability::Memory => "memory",
        Durability::Written => "written",
        Durability::Synced => "synced",
    }
}

/// A metadata record that cannot be read, or does not go with the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "reading metadata record {key:?} failed: {why}; put back a copy of the whole directory, as this version wrote it"
)]
pub struct RestoreError {
    /// Key of the record.
    pub key: String,
    /// What is wrong.
    pub why: String,
}

/// Writes under way, in the order of their operations, and what waits for them.
#[derive(Debug, Default)]
pub(crate) struct MetaWaits {
    last_token: u64,
    waits: VecDeque<MetaWait>,
    /// By name, each topic that a write is under way for: one at a time.
    busy: BTreeMap<Box<str>, Queue>,
}

/// Requests that wait until a write for their topic is answered, in order of arrival.
pub(crate) type Queue = VecDeque<(RequestId, Request)>;

/// A write, and what it makes true.
#[derive(Debug)]
pub(crate) struct MetaWait {
    token: u64,
    pub(crate) id: RequestId,
    /// Of the topic.
    pub(crate) name: String,
    pub(crate) change: Change,
}

impl MetaWaits {
    /// The operation to emit; its change is kept until it is done.
    pub(crate) fn begin(
        &mut self,
        writes: Vec<(String, Option<Vec<u8>>)>,
        wait: (RequestId, String, Change),
    ) -> MetaOp {
        let (id, name, change) = wait;
        self.last_token += 1;
        let token = self.last_token;
        let before = self.busy.insert(name.as_str().into(), Queue::new());
        assert!(before.is_none(), "two writes for {name:?} at a time");
        self.waits.push_back(MetaWait {
            token,
            id,
            name,
            change,
        });
        MetaOp { token, writes }
    }

    /// Whether a write for this topic is under way.
    pub(crate) fn is_busy(&self, name: &str) -> bool {
        self.busy.contains_key(name)
    }

    /// Puts a request at the end of the queue of a busy topic.
    pub(crate) fn queue(&mut self, name: &str, id: RequestId, request: Request) {
        let queue = self.busy.get_mut(name).expect("a write is under way");
        queue.push_back((id, request));
    }

    /// What waits at a topic that has become busy again goes on waiting, before what comes later.
    pub(crate) fn queue_again(&mut self, name: &str, queue: Queue) {
        let later = self.busy.get_mut(name).expect("a write is under way");
        assert!(later.is_empty(), "it became busy just now");
        *later = queue;
    }

    /// Takes the write of `token`, and the requests that waited for it: its topic is not busy any more.
    pub(crate) fn take(&mut self, token: u64) -> Option<(MetaWait, Queue)> {
        let at = self.waits.iter().position(|wait| wait.token == token)?;
        let wait = self.waits.remove(at)?;
        let queue = self.busy.remove(wait.name.as_str()).unwrap_or_default();
        Some((wait, queue))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }
}
