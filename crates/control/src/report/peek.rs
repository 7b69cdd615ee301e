//! The oldest unacked messages of subscriptions. Reading them changes nothing.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton_ordered::OrderedMap;
use pelton_shard::Caller;
use pelton_shard::ShardCall;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{ADMIN_READER_PREFIX, COMPACTION_SUBSCRIPTION, LetterSource};
use serde::{Deserialize, Serialize};

use crate::backlog::{Origin, PageReader, PageStart, PeekedMessage, jobs_of};

/// The most messages that are shown of one subscription.
pub const COUNT_MAX: u32 = 1_000;

/// The messages that a report has of each subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The most that it has.
    pub count: u32,
    /// The key of all of them.
    pub key: Option<Vec<u8>>,
    /// The position of the only entry.
    pub id: Option<Position>,
    /// The first position to consider.
    pub from: Option<Position>,
}

/// The start of a subscription's backlog.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backlog {
    /// The topic or partition.
    pub topic: String,
    /// The subscription.
    pub subscription: String,
    /// The size of the whole backlog.
    pub backlog_messages: u64,
    /// Its oldest messages.
    pub messages: Vec<Message>,
    /// Whether it lacks some that were asked for, because the report has reached its size.
    pub is_cut: bool,
    /// The entry at which the next page begins, if more messages may follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// An unacked message.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Message {
    /// Its entry, as `LEDGER:ENTRY`.
    pub id: String,
    /// Its place in that entry, if that is a batch.
    pub batch_index: Option<u32>,
    /// When it was stored.
    pub publish_unix_ms: u64,
    /// The [name](pelton_shard::broker::EntryState::name) of its state.
    pub state: String,
    /// When a worker of a pool started it, if it is running.
    pub started_unix_ms: Option<u64>,
    /// The end of its delay or backoff, if it waits and has one.
    pub due_unix_ms: Option<u64>,
    /// The consumer that has it, if that has a name.
    pub consumer: Option<String>,
    /// The deliveries of this subscription that have failed.
    pub attempts: u32,
    /// The error of the last of those.
    pub error: Option<String>,
    /// Where it comes from, if it is a dead letter.
    pub dead_letter: Option<Origin>,
    /// Its key.
    pub key: Option<Content>,
    /// Its properties.
    pub properties: BTreeMap<String, String>,
    /// Its payload, unless it is `unreadable`.
    pub payload: Option<Content>,
    /// Why its entry cannot be decoded.
    pub unreadable: Option<String>,
}

/// A key or a payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Content {
    /// UTF-8.
    Text(String),
    /// Anything else.
    Binary {
        /// The bytes.
        base64: String,
    },
}

impl Content {
    fn of(bytes: &[u8]) -> Content {
        match str::from_utf8(bytes) {
            Ok(text) => Content::Text(text.to_owned()),
            Err(_) => Content::Binary {
                base64: STANDARD.encode(bytes),
            },
        }
    }

    /// Returns the bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        match self {
            Content::Text(text) => text.clone().into_bytes(),
            Content::Binary { base64 } => STANDARD.decode(base64).unwrap_or_default(),
        }
    }
}

/// Returns the messages that `query` selects in each subscription of an unpartitioned topic, or in `only` one.
///
/// # Errors
/// Fails if the topic or the subscription does not exist, or a read fails.
pub async fn backlogs<C: Caller>(
    caller: &C,
    topic: &str,
    only: Option<&str>,
    query: &Query,
) -> Result<Vec<Backlog>, C::Error> {
    backlogs_from(caller, topic, only, query, None).await
}

/// Like [`backlogs`]. With a `source`, it has only the dead letters of that.
pub(super) async fn backlogs_from<C: Caller>(
    caller: &C,
    topic: &str,
    only: Option<&str>,
    query: &Query,
    source: Option<LetterSource>,
) -> Result<Vec<Backlog>, C::Error> {
    let jobs = jobs_of(query.key.as_deref(), query.id);
    let id = caller
        .call(topic, ShardCall::find_topic(topic.to_owned()))
        .await?
        .id;
    let stats = caller.call(topic, ShardCall::topic_stats(id)).await?.stats;
    let sizes = stats
        .subscriptions
        .into_iter()
        .map(|it| (it.name, it.backlog_messages));
    let mut sizes = OrderedMap::from_iter(sizes);
    match only {
        Some(name) => {
            sizes = OrderedMap::from_iter([(name.to_owned(), sizes.remove(name).unwrap_or(0))])
        }
        None => sizes
            .retain(|it, _| it != COMPACTION_SUBSCRIPTION && !it.starts_with(ADMIN_READER_PREFIX)),
    }
    let count = query.count.min(COUNT_MAX);
    let (mut reader, mut all) = (PageReader::new(count as usize), Vec::new());
    reader.source = source;
    for (subscription, backlog_messages) in sizes {
        let start = PageStart {
            position: query.from,
            ..PageStart::default()
        };
        reader
            .fill(caller, (topic, id), &subscription, jobs, start)
            .await?;
        let page = std::mem::take(&mut reader.page);
        let messages = Vec::from_iter(page.messages.into_iter().map(Message::from));
        all.push(Backlog {
            topic: topic.to_owned(),
            subscription,
            // Messages may have arrived since it was measured.
            backlog_messages: backlog_messages.max(messages.len() as u64),
            is_cut: page.next.is_some()
                && (messages.len() as u64) < backlog_messages.min(count.into()),
            next: page
                .next
                .and_then(|it| it.position)
                .map(|it| it.to_string()),
            messages,
        });
    }
    Ok(all)
}

/// Its JSON is that of `pelton peek`.
impl Serialize for PeekedMessage {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Message::from(self.clone()).serialize(to)
    }
}

impl From<PeekedMessage> for Message {
    fn from(it: PeekedMessage) -> Message {
        Message {
            id: it.position.to_string(),
            batch_index: it.index,
            publish_unix_ms: it.publish_unix_ms,
            state: it.state.name().to_owned(),
            started_unix_ms: it.started_unix_ms,
            due_unix_ms: it.due_unix_ms,
            consumer: it.consumer,
            attempts: it.attempts,
            error: it.error,
            dead_letter: it.dead_letter,
            key: it.key.as_deref().map(Content::of),
            properties: it.properties.into_iter().collect(),
            payload: it.unreadable.is_none().then(|| Content::of(&it.payload)),
            unreadable: it.unreadable,
        }
    }
}
