//! A server's place in a cluster, and its calls to the owners of other logical shards.
//!
//! A node runs one server for each logical shard that it owns, and a front server without topics,
//! which has the node's well-known ports.

use std::future::poll_fn;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton_shard::broker::Letter;
use pelton_shard::broker::storage::{Durability, Encoding};
use pelton_shard::cluster::{Cluster, ShardStatus, logical_shard};
use pelton_shard::{Done, LetterRoute, Volume, reply};
use pelton_wire::ServerError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Refusal;

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) cluster: Arc<dyn Cluster>,
    /// The logical shard that this server runs, or `None` for the front.
    pub(crate) shard: Option<(u32, Arc<dyn Volume>)>,
}

/// A request to the owner of a logical shard. Nodes of different releases exchange these, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Returns the partition count.
    Partitions {
        topic: String,
        may_create: bool,
    },
    /// Returns a version of a schema, or the current one.
    Schema {
        topic: String,
        version: Option<u64>,
    },
    /// Returns a [`Listing`].
    Topics,
    Letter(RemoteLetter),
    /// Changes all topics of a namespace. `query` is that of the admin request.
    Namespace {
        name: String,
        change: NamespaceChange,
        query: String,
    },
}

/// The result of a call. An error is the number of a `ServerError` and a message.
pub(crate) type Answer<T> = Result<T, (i32, String)>;

/// An operation on each topic of a namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NamespaceChange {
    /// Of every durable subscription, or of those with one name.
    ClearBacklog(Option<String>),
    Unsubscribe(String),
    Unload,
    DeleteTopics,
}

/// Full topic names.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) topics: Vec<String>,
    pub(crate) partitioned: Vec<String>,
    /// Their partitions, including those that no client has used.
    pub(crate) partitions: Vec<String>,
}

impl Member {
    pub(crate) fn shard_of(&self, topic: &str) -> u32 {
        logical_shard(topic, self.cluster.shards())
    }

    pub(crate) fn is_front(&self) -> bool {
        self.shard.is_none()
    }

    pub(crate) fn serves(&self, topic: &str) -> bool {
        self.shard
            .as_ref()
            .is_some_and(|(own, _)| *own == self.shard_of(topic))
    }

    /// Returns the logical shard of a topic, or fails while no node serves it.
    pub(crate) fn locate(&self, topic: &str) -> Result<ShardStatus, Refusal> {
        let status = self.cluster.shard_status(self.shard_of(topic));
        let ShardStatus {
            shard,
            owner,
            error,
            ..
        } = &status;
        let state = match (status.is_serving, error, owner) {
            (true, ..) => return Ok(status),
            (_, Some(error), _) => format!("has failed: {error}"),
            (_, _, Some(owner)) => {
                format!("is assigned to node {owner:?}, which does not serve it now")
            }
            _ => "has no owner now".to_owned(),
        };
        Err(Refusal::not_ready(format!(
            "logical shard {shard} of topic {topic} {state}"
        )))
    }

    /// Sends a call at once, and returns its result.
    pub(crate) fn call<T: DeserializeOwned>(
        &self,
        shard: u32,
        call: &Call,
    ) -> impl Future<Output = Result<T, Refusal>> + use<T> {
        let (to, from) = reply();
        self.cluster
            .call(shard, encode(call), Box::new(|answer| to.send(answer)));
        async move { decode(poll_fn(|task| from.poll(task.waker())).await?) }
    }

    /// Fails if any logical shard does.
    pub(crate) async fn call_all<T: DeserializeOwned>(
        &self,
        call: &Call,
    ) -> Result<Vec<T>, Refusal> {
        let mut answers = Vec::new();
        for answer in Vec::from_iter((0..self.cluster.shards()).map(|shard| self.call(shard, call)))
        {
            answers.push(answer.await?);
        }
        Ok(answers)
    }

    /// Lists the topics of the whole cluster.
    pub(crate) async fn list(&self) -> Result<Listing, Refusal> {
        let mut all = Listing::default();
        for listing in self.call_all::<Listing>(&Call::Topics).await? {
            all.topics.extend(listing.topics);
            all.partitioned.extend(listing.partitioned);
            all.partitions.extend(listing.partitions);
        }
        Ok(all)
    }
}

/// It has no state of its own that a panic could leave half changed.
impl RefUnwindSafe for Member {}

impl LetterRoute for Member {
    fn is_local(&self, topic: &str) -> bool {
        self.serves(topic)
    }

    fn send(&self, letter: Box<Letter>, done: Done<Result<(), String>>) {
        let (shard, call) = (self.shard_of(&letter.topic), Call::Letter((*letter).into()));
        let done = |answer| done(decode(answer).map_err(|it| it.text));
        self.cluster.call(shard, encode(&call), Box::new(done));
    }
}

fn encode(call: &Call) -> Vec<u8> {
    serde_json::to_vec(call).expect("a call has no maps")
}

fn decode<T: DeserializeOwned>(answer: Result<Vec<u8>, String>) -> Result<T, Refusal> {
    let answer: Answer<T> =
        serde_json::from_slice(&answer.map_err(Refusal::not_ready)?).map_err(|error| {
            Refusal::not_ready(format!("another node's answer is not valid: {error}"))
        })?;
    answer.map_err(|(code, text)| {
        Refusal::new(ServerError::from_number(code).unwrap_or_default(), text)
    })
}

/// A [`Letter`] with its bytes in base64.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RemoteLetter {
    topic: String,
    /// An index into [`DURABILITIES`].
    durability: usize,
    initial_subscription: String,
    messages: u32,
    key_hash: u32,
    properties: String,
    body: String,
    /// An index into [`ENCODINGS`].
    encoding: usize,
}

const DURABILITIES: [Durability; 4] = [
    Durability::NonPersistent,
    Durability::Memory,
    Durability::Written,
    Durability::Synced,
];
const ENCODINGS: [Encoding; 3] = [Encoding::Unknown, Encoding::Native, Encoding::Pulsar];

impl From<Letter> for RemoteLetter {
    fn from(letter: Letter) -> RemoteLetter {
        RemoteLetter {
            topic: letter.topic,
            durability: DURABILITIES
                .iter()
                .take_while(|it| **it != letter.durability)
                .count(),
            initial_subscription: letter.initial_subscription,
            messages: letter.messages,
            key_hash: letter.key_hash,
            properties: STANDARD.encode(letter.properties),
            body: STANDARD.encode(letter.body),
            encoding: ENCODINGS
                .iter()
                .take_while(|it| **it != letter.encoding)
                .count(),
        }
    }
}

impl RemoteLetter {
    pub(crate) fn decode(self) -> Option<Letter> {
        Some(Letter {
            topic: self.topic,
            durability: *DURABILITIES.get(self.durability)?,
            initial_subscription: self.initial_subscription,
            messages: self.messages,
            key_hash: self.key_hash,
            properties: STANDARD.decode(self.properties).ok()?,
            body: STANDARD.decode(self.body).ok()?,
            encoding: *ENCODINGS.get(self.encoding)?,
        })
    }
}
