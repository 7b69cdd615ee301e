//! The requests that the nodes of a cluster send to each other, and their encoding.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton_control::letters::Store;
use pelton_control::report::letters::Task;
use pelton_shard::broker::flow::DispatchRate;
use pelton_shard::broker::storage::{Durability, Encoding};
use pelton_shard::broker::{
    InitialPosition, KeyChange, Letter, LetterSource, Letters, Pause, SeekKind, SubscriptionOp,
};
use pelton_wire::ServerError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Refusal;
use crate::properties::Properties;
use crate::topic::Role;

/// A request to the owner of a logical shard. Nodes of different releases exchange these, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Returns the partition count.
    Partitions { topic: String, may_create: bool },
    /// Returns a version of a schema, or the current one.
    Schema { topic: String, version: Option<u64> },
    /// Returns a [`Listing`].
    Topics,
    /// Returns the number of topics and partitions that the shard holds in a namespace.
    CountTopics { namespace: String },
    /// Returns nothing, or 0 if the topic's owner is not the one that the letter requires.
    Letter(RemoteLetter),
    /// Runs the part of an admin request for the dead letters in one topic. An error has an HTTP status.
    Letters {
        store: Store,
        task: Task,
        restricted_to: Option<String>,
    },
    /// Gives dead letters back to a subscription, and returns how many it has taken. An error has an HTTP status.
    TakeBack {
        topic: String,
        subscription: String,
        letters: Vec<LetterContent>,
        restricted_to: Option<String>,
    },
    /// Returns the version of a dead letter's schema, registering it if it is new.
    ImportSchema {
        topic: String,
        /// As the catalog stores it.
        schema: serde_json::Value,
    },
    /// Changes all topics of a namespace. `query` is that of the admin request.
    Namespace {
        name: String,
        change: NamespaceChange,
        query: String,
    },
    /// Returns the logical shard of a partition.
    FindShard { topic: String },
    /// Checks the schema of a partition's client at the home, and returns the version that it uses.
    AdmitSchema {
        topic: String,
        schema: serde_json::Value,
        role: Role,
        /// Leaves a new schema unregistered.
        is_trial: bool,
    },
    /// Runs a step of the catalog's operation on a spread topic.
    Step {
        topic: String,
        step: serde_json::Value,
    },
    /// Asks the catalog about the partitions of a spread topic.
    Query {
        topic: String,
        query: serde_json::Value,
    },
    /// Runs a part of an admin request. Returns its result, in which an error has an HTTP status.
    Visit {
        topic: String,
        incarnation: u64,
        /// That of the home's owner.
        epoch: u64,
        visit: Visit,
        query: String,
        restricted_to: Option<String>,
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
    /// Removes the schemas and policies of topics that do not exist.
    PurgeRecords,
}

/// The part of an admin request that covers the partitions on one logical shard.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Visit {
    /// Only shows that the shard answers.
    Ping,
    Stats,
    InternalStats,
    InternalInfo,
    Explain,
    Subscriptions,
    CheckTruncate,
    Trim,
    Terminate,
    Unload,
    Compact,
    CompactionStatus,
    SubscriptionProperties(String),
    SubscriptionRate(String),
    ChangeSubscription(String, SubscriptionChange),
}

/// A change to a subscription that can apply to all partitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SubscriptionChange {
    SetPaused(bool),
    /// With the end in Unix milliseconds.
    PauseUntil(u64),
    SetKey(String, KeyChange),
    SetRate(Option<DispatchRate>),
    SetProperties(Properties),
    SeekToEarliest,
    SeekToLatest,
    SeekToTime(u64),
    RewindToTime(u64),
}

impl From<SubscriptionChange> for SubscriptionOp {
    fn from(change: SubscriptionChange) -> SubscriptionOp {
        let seek = |to: InitialPosition| SubscriptionOp::Seek(to.into(), SeekKind::Plain);
        match change {
            SubscriptionChange::SetPaused(it) => SubscriptionOp::SetPaused(it.into()),
            SubscriptionChange::PauseUntil(it) => SubscriptionOp::SetPaused(Pause::UntilMs(it)),
            SubscriptionChange::SetKey(key, it) => {
                SubscriptionOp::SetKey(key.into_bytes().into(), it)
            }
            SubscriptionChange::SetRate(it) => SubscriptionOp::SetRate(it),
            SubscriptionChange::SetProperties(it) => SubscriptionOp::SetProperties(it),
            SubscriptionChange::SeekToEarliest => seek(InitialPosition::Earliest),
            SubscriptionChange::SeekToLatest => seek(InitialPosition::Latest),
            SubscriptionChange::SeekToTime(unix_ms) => seek(InitialPosition::Since(unix_ms)),
            SubscriptionChange::RewindToTime(unix_ms) => {
                SubscriptionOp::Seek(InitialPosition::Since(unix_ms).into(), SeekKind::Rewind)
            }
        }
    }
}

/// Full topic names.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) topics: Vec<String>,
    pub(crate) partitioned: Vec<String>,
    /// Their partitions, including those that no client has used.
    pub(crate) partitions: Vec<String>,
    /// See [`pelton_shard::Router::recent_deletions`].
    pub(crate) deletions: Vec<(u64, String)>,
}

/// Returns the answer to a call that a node cannot decode.
pub(crate) fn unknown() -> Refusal {
    Refusal::not_ready("the owner does not know this call; upgrade all nodes")
}

pub(crate) fn encode(call: &Call) -> Vec<u8> {
    serde_json::to_vec(call).expect("map keys are strings")
}

pub(crate) fn decode<T: DeserializeOwned>(answer: Result<Vec<u8>, String>) -> Result<T, Refusal> {
    let answer: Answer<T> =
        serde_json::from_slice(&answer.map_err(Refusal::not_ready)?).map_err(|error| {
            Refusal::not_ready(format!("another node's answer is not valid: {error}"))
        })?;
    answer.map_err(|(code, text)| {
        Refusal::new(ServerError::from_number(code).unwrap_or_default(), text)
    })
}

/// The first of some [`Letters`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RemoteLetter {
    topic: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    required_owner: Option<LetterSource>,
    /// An index into [`DURABILITIES`].
    durability: usize,
    initial_subscription: String,
    #[serde(flatten)]
    content: LetterContent,
}

/// A [`Letter`], with its bytes in base64.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LetterContent {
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

impl From<Letter> for LetterContent {
    fn from(letter: Letter) -> LetterContent {
        LetterContent {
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

impl LetterContent {
    pub(crate) fn decode(self) -> Option<Letter> {
        Some(Letter {
            messages: self.messages,
            key_hash: self.key_hash,
            properties: STANDARD.decode(self.properties).ok()?,
            body: STANDARD.decode(self.body).ok()?,
            encoding: *ENCODINGS.get(self.encoding)?,
        })
    }
}

impl From<Letters> for RemoteLetter {
    fn from(mut letters: Letters) -> RemoteLetter {
        RemoteLetter {
            content: letters.all.swap_remove(0).into(),
            topic: letters.topic,
            required_owner: letters.required_owner,
            durability: DURABILITIES
                .iter()
                .take_while(|it| **it != letters.durability)
                .count(),
            initial_subscription: letters.initial_subscription,
        }
    }
}

impl RemoteLetter {
    pub(crate) fn topic(&self) -> &str {
        &self.topic
    }

    pub(crate) fn decode(self) -> Option<Letters> {
        Some(Letters {
            topic: self.topic,
            required_owner: self.required_owner,
            durability: *DURABILITIES.get(self.durability)?,
            initial_subscription: self.initial_subscription,
            all: vec![self.content.decode()?],
            ..Letters::default()
        })
    }
}
