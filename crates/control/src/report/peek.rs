//! The oldest unacked messages of subscriptions. Reading them changes nothing.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton_codec::native::Frame;
use pelton_codec::{Decoder, Stored};
use pelton_ordered::OrderedMap;
use pelton_shard::ShardCall;

use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{
    ADMIN_READER_PREFIX, ATTEMPTS_PROPERTY, CHUNK_PROPERTY, COMPACTION_SUBSCRIPTION,
    ERROR_PROPERTY, EntryStatus, Properties, Run,
};
use pelton_shard::returns::Caller;
use serde::{Deserialize, Serialize};

/// The most messages that are shown of one subscription.
pub const COUNT_MAX: u32 = 1_000;

/// A report ends with the message that reaches about this size as JSON, because it is built in the engine's process.
const BYTES_MAX: usize = 8 << 20;

/// An estimate for a message without its content.
const OVERHEAD_BYTES: usize = 512;

/// The entries of one request, to keep the shard's turn short.
const READ_ENTRIES_MAX: u32 = 64;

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
    /// See [`EntryStatus::state`].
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

/// The past of a dead letter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// Its source.
    pub topic: String,
    /// The subscription that gave it up.
    pub subscription: String,
    /// The limit that it reached, or that it was rejected.
    pub reason: String,
    /// The deliveries that had failed.
    pub attempts: u32,
    /// The error of the last of those.
    pub error: Option<String>,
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

impl Origin {
    fn of(annotations: &[u8]) -> Option<Origin> {
        let text = |name| Properties::of(annotations).get(name).map(str::to_owned);
        let number = |name| text(name)?.parse::<u32>().ok();
        let redeliveries = number("PELTON_REDELIVERY_COUNT")?;
        Some(Origin {
            topic: text("REAL_TOPIC")?,
            subscription: text("REAL_SUBSCRIPTION")?,
            reason: text("PELTON_REASON")?,
            attempts: number(ATTEMPTS_PROPERTY).unwrap_or(redeliveries.saturating_add(1)),
            error: text(ERROR_PROPERTY),
        })
    }
}

/// Returns up to `count` messages of each subscription of an unpartitioned topic, or of `only` one.
/// With an `entry`, returns only messages of that.
///
/// # Errors
/// Fails if the topic or the subscription does not exist, or a read fails.
pub async fn backlogs<C: Caller>(
    caller: &C,
    topic: &str,
    only: Option<&str>,
    entry: Option<Position>,
    count: u32,
) -> Result<Vec<Backlog>, C::Error> {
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
    let mut page = Page {
        messages: Vec::new(),
        count: count.min(COUNT_MAX),
        bytes: 0,
    };
    let mut all = Vec::new();
    for (subscription, backlog_messages) in sizes {
        let mut from = entry;
        while page.room() > 0 {
            let most = page.room().min(entry.map_or(READ_ENTRIES_MAX, |_| 1));
            let read = ShardCall::read_backlog(id, &subscription, from, most);
            let entries = caller.call(topic, read).await?;
            let slots = entries
                .runs
                .iter()
                .flat_map(|run| (0..run.count).map(move |it| (run, run.first_slot + it)));
            for ((run, slot), status) in slots.zip(entries.statuses) {
                if entry.is_none_or(|it| it == run.block.position(slot)) {
                    page.add(run, slot, status);
                }
            }
            from = entries
                .next
                .filter(|&next| entry.is_none_or(|it| it == next));
            if from.is_none() {
                break;
            }
        }
        let messages = std::mem::take(&mut page.messages);
        all.push(Backlog {
            topic: topic.to_owned(),
            subscription,
            // Messages may have arrived since it was measured.
            backlog_messages: backlog_messages.max(messages.len() as u64),
            is_cut: page.bytes >= BYTES_MAX
                && (messages.len() as u64) < backlog_messages.min(page.count.into()),
            messages,
        });
    }
    Ok(all)
}

/// The messages of one subscription, within the limits of a report.
struct Page {
    messages: Vec<Message>,
    count: u32,
    /// Includes those of earlier subscriptions.
    bytes: usize,
}

impl Page {
    fn room(&self) -> u32 {
        match self.bytes < BYTES_MAX {
            true => self.count - self.messages.len() as u32,
            false => 0,
        }
    }

    /// Adds the unacked messages of an entry, as far as there is room.
    fn add(&mut self, run: &Run, slot: u32, status: EntryStatus) {
        if self.room() == 0 {
            return;
        }
        let stored = Stored::at(&run.block, slot);

        let common_bytes = OVERHEAD_BYTES + stored.annotations.len();
        let mut common = Message {
            id: stored.meta.position.to_string(),
            publish_unix_ms: stored.meta.publish_ms,
            state: status.state.to_owned(),
            consumer: status.consumer.filter(|it| !it.is_empty()),
            attempts: status.attempts,
            started_unix_ms: status.started_unix_ms,
            due_unix_ms: status.due_unix_ms,
            error: status.error,
            dead_letter: Origin::of(stored.annotations),
            ..Message::default()
        };
        let converted = (!stored.is_native()).then(|| convert(stored));
        let mut rest = match &converted {
            None => stored.body,
            Some(Ok(body)) => body,
            Some(Err(why)) => {
                common.unreadable = Some(why.clone());
                self.bytes += common_bytes;
                return self.messages.push(common);
            }
        };
        let (unacked, mut index) = (run.unacked_at(slot), 0);
        while self.room() > 0
            && let Some((frame, after)) = Frame::split(rest)
        {
            if unacked.contains(index) {
                let properties = frame.properties.iter();
                self.bytes += common_bytes + escaped_bytes(&rest[..rest.len() - after.len()]);
                self.messages.push(Message {
                    batch_index: (stored.meta.messages > 1).then_some(index),
                    key: frame.key.map(Content::of),
                    properties: properties
                        .map(|(name, it)| (name.into(), it.into()))
                        .collect(),
                    payload: Some(Content::of(frame.payload)),
                    ..common.clone()
                });
            }
            (rest, index) = (after, index + 1);
        }
    }
}

/// Estimates the size of `bytes` in JSON, which takes up to six for a control character.
fn escaped_bytes(bytes: &[u8]) -> usize {
    bytes.len() + 5 * bytes.iter().filter(|it| it.is_ascii_control()).count()
}

/// Returns the body of a Pulsar client's entry in the library's format.
fn convert(stored: Stored<'_>) -> Result<Vec<u8>, String> {
    if Properties::of(stored.annotations)
        .get(CHUNK_PROPERTY)
        .is_some()
    {
        return Err("it is one chunk of a larger message".to_owned());
    }
    let decoded = Decoder::decode_whole([stored].into_iter());
    decoded.map(|it| it.body).map_err(|error| error.to_string())
}
