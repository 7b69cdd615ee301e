//! Reads the unacked messages of a subscription in pages, which changes nothing.

use pelton_codec::native::Frame;
use pelton_codec::{Decoder, Stored};
use pelton_shard::Caller;
use pelton_shard::ShardCall;
use pelton_shard::broker::keys::{may_have_key, stored_hash};
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{
    ATTEMPTS_PROPERTY, CHUNK_PROPERTY, ERROR_PROPERTY, EntryState, EntryStatus, LetterSource,
    Properties, Run, TopicId, given_up_by,
};
use serde::{Deserialize, Serialize};

/// A page ends with the message that reaches about this size as JSON, because it is built in the engine's process.
const BYTES_MAX: usize = 8 << 20;

/// An estimate for a message without its content.
const OVERHEAD_BYTES: usize = 512;

/// The entries of one request, to keep the shard's turn short.
const READ_ENTRIES_MAX: usize = 64;

/// Some of the unacked messages of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Jobs<'a> {
    /// All of them.
    All,
    /// Those with this key. A batch counts under the key of its first message.
    Key(&'a [u8]),
    /// Those of the entry at this position, which needs one partition.
    At(Position),
}

impl<'a> Jobs<'a> {
    /// Returns [`Jobs::Key`], for bytes or a string.
    pub fn key(key: &'a (impl AsRef<[u8]> + ?Sized)) -> Jobs<'a> {
        Jobs::Key(key.as_ref())
    }

    pub(crate) fn key_hash(self) -> Option<u32> {
        match self {
            Jobs::Key(key) => Some(stored_hash(key)),
            Jobs::All | Jobs::At(_) => None,
        }
    }

    pub(crate) fn position(self) -> Option<Position> {
        match self {
            Jobs::At(position) => Some(position),
            Jobs::All | Jobs::Key(_) => None,
        }
    }
}

/// Selects by the position if there is one, or else by the key.
// As a method of `Jobs`, it would be part of the library's API.
pub fn jobs_of(key: Option<&(impl AsRef<[u8]> + ?Sized)>, position: Option<Position>) -> Jobs<'_> {
    position.map_or(key.map_or(Jobs::All, Jobs::key), Jobs::At)
}

/// The place at which a [`Page`] begins. It stays valid while messages come and go, and after a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageStart {
    /// The index of the partition.
    pub partition: usize,
    /// The first entry, or `None` for the oldest.
    pub position: Option<Position>,
    /// The first message of that entry.
    pub index: u32,
}

impl PageStart {
    /// Returns the start of a partition.
    #[must_use]
    pub fn of_partition(partition: usize) -> PageStart {
        PageStart {
            partition,
            ..PageStart::default()
        }
    }
}

/// Some unacked messages of a subscription, by partition and then from the oldest on.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Page {
    /// The messages.
    pub messages: Vec<PeekedMessage>,
    /// The start of the next page, which may turn out to be empty. It is `None` on the last page.
    pub next: Option<PageStart>,
}

/// Fills a page, within its limits.
#[derive(Debug)]
pub struct PageReader {
    /// The page so far.
    pub page: Page,
    /// If present, the page gets only the dead letters of this source.
    pub(crate) source: Option<LetterSource>,
    count: usize,
    /// Includes the messages that were taken out.
    bytes: usize,
}

/// A copy of an unacked message, with its state in one subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeekedMessage {
    /// The index of its partition.
    pub partition: usize,
    /// Its entry.
    pub position: Position,
    /// Its place in that entry, if that is a batch.
    pub index: Option<u32>,
    /// When it was stored.
    pub publish_unix_ms: u64,
    /// Its delivery state.
    pub state: EntryState,
    /// When a worker of a pool started it, if it is running.
    pub started_unix_ms: Option<u64>,
    /// The end of its delay or backoff, if it waits and has one.
    pub due_unix_ms: Option<u64>,
    /// The consumer that has it, if that has a name.
    pub consumer: Option<String>,
    /// The deliveries of this subscription that have failed.
    pub attempts: u32,
    /// The error of the last of those. A restart forgets it.
    pub error: Option<String>,
    /// Where it comes from, if it is a dead letter.
    pub dead_letter: Option<Origin>,
    /// Its key.
    pub key: Option<Vec<u8>>,
    /// Its properties, in the order in which they were set.
    pub properties: Vec<(String, String)>,
    /// Its payload, which is empty if it is `unreadable`.
    pub payload: Vec<u8>,
    /// Why the entry of a Pulsar client cannot be decoded.
    pub unreadable: Option<String>,
}

/// The past of a dead letter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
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

impl Origin {
    fn of(annotations: &[u8]) -> Option<Origin> {
        let text = |name| Properties::of(annotations).get(name).map(str::to_owned);
        let number = |name| text(name)?.parse::<u32>().ok();
        let redeliveries = number("PELTON_REDELIVERY_COUNT")?;
        let (topic, subscription) = given_up_by(annotations)?;
        Some(Origin {
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
            reason: text("PELTON_REASON")?,
            attempts: number(ATTEMPTS_PROPERTY).unwrap_or(redeliveries.saturating_add(1)),
            error: text(ERROR_PROPERTY),
        })
    }
}

impl PageReader {
    /// Begins a page with room for `count` messages.
    #[must_use]
    pub fn new(count: usize) -> PageReader {
        PageReader {
            page: Page::default(),
            source: None,
            count,
            bytes: 0,
        }
    }

    /// Adds the messages of one partition. Sets [`Page::next`] if they may not all have had room.
    ///
    /// # Errors
    /// Fails if the topic or the subscription does not exist, or a read fails.
    pub async fn fill<C: Caller>(
        &mut self,
        caller: &C,
        (topic, id): (&str, TopicId),
        subscription: &str,
        jobs: Jobs<'_>,
        mut start: PageStart,
    ) -> Result<(), C::Error> {
        let only = jobs.position();
        start.position = start.position.max(only);
        while self.room() > 0 {
            let most = self.room().min(only.map_or(READ_ENTRIES_MAX, |_| 1)) as u32;
            let read =
                ShardCall::read_backlog(id, subscription, start.position, most, jobs.key_hash());
            let mut entries = caller.call(topic, read).await?;
            let statuses = std::mem::take(&mut entries.statuses);
            for ((run, slot), status) in entries.slots().zip(statuses) {
                self.page.next = self.add((run, slot), status, jobs, start);
                if self.page.next.is_some() {
                    return Ok(());
                }
            }
            match entries
                .next
                .filter(|&next| only.is_none_or(|it| it == next))
            {
                None => return Ok(()),
                next if next == start.position => {}
                next => (start.position, start.index) = (next, 0),
            }
        }
        self.page.next = Some(start);
        Ok(())
    }

    fn room(&self) -> usize {
        match self.bytes < BYTES_MAX {
            true => self.count - self.page.messages.len(),
            false => 0,
        }
    }

    /// Adds the unacked messages of an entry from `start` on. Returns the first that has no room.
    fn add(
        &mut self,
        (run, slot): (&Run, u32),
        status: EntryStatus,
        jobs: Jobs<'_>,
        start: PageStart,
    ) -> Option<PageStart> {
        let stored = Stored::at(&run.block, slot);
        let (partition, position) = (start.partition, stored.meta.position);
        let place = |index| PageStart {
            partition,
            position: Some(position),
            index,
        };
        let first = if start.position == Some(position) {
            start.index
        } else {
            0
        };
        let is_foreign =
            self.source.is_some() && self.source != LetterSource::of_letter(stored.annotations);
        if is_foreign || jobs.position().is_some_and(|it| it != position) {
            return None;
        }
        if self.room() == 0 {
            return Some(place(first));
        }
        let common_bytes = OVERHEAD_BYTES + stored.annotations.len();
        let mut common = PeekedMessage {
            partition,
            position,
            index: None,
            publish_unix_ms: stored.meta.publish_ms,
            state: status.state,
            started_unix_ms: status.started_unix_ms,
            due_unix_ms: status.due_unix_ms,
            consumer: status.consumer.filter(|it| !it.is_empty()),
            attempts: status.attempts,
            error: status.error,
            dead_letter: Origin::of(stored.annotations),
            key: None,
            properties: Vec::new(),
            payload: Vec::new(),
            unreadable: None,
        };
        let converted = (!stored.is_native()).then(|| convert(stored));
        let mut rest = match &converted {
            None => stored.body,
            Some(Ok(body)) => body,
            Some(Err(why)) => {
                common.unreadable = Some(why.clone());
                self.bytes += common_bytes;
                self.page.messages.push(common);
                return None;
            }
        };
        if matches!(jobs, Jobs::Key(key) if only_shares_hash(rest, stored.meta.key_hash, key)) {
            return None;
        }
        let (unacked, mut index) = (run.unacked_at(slot), 0);
        while let Some((frame, after)) = Frame::split(rest) {
            if index >= first && unacked.contains(index) {
                if self.room() == 0 {
                    return Some(place(index));
                }
                let properties = frame.properties.iter();
                self.bytes += common_bytes + escaped_bytes(&rest[..rest.len() - after.len()]);
                self.page.messages.push(PeekedMessage {
                    index: (stored.meta.messages > 1).then_some(index),
                    key: frame.key.map(<[u8]>::to_vec),
                    properties: (properties.map(|(name, it)| (name.into(), it.into()))).collect(),
                    payload: frame.payload.to_vec(),
                    ..common.clone()
                });
            }
            (rest, index) = (after, index + 1);
        }
        None
    }
}

/// Returns whether an entry with the hash of `key` has that key, as far as that can be told.
pub(crate) fn is_of_key(entry: Stored<'_>, key: &[u8]) -> bool {
    let is_own = |body: &[u8]| !only_shares_hash(body, entry.meta.key_hash, key);
    match entry.is_native() {
        true => is_own(entry.body),
        false => convert(entry).ok().is_none_or(|it| is_own(&it)),
    }
}

/// Returns whether an entry has its hash from another key than `wanted`. That cannot be told for a Pulsar
/// message with an ordering key, which gives the hash but is not in the `body`.
fn only_shares_hash(body: &[u8], hash: u32, wanted: &[u8]) -> bool {
    let first = Frame::split(body).and_then(|it| it.0.key);
    first.is_some_and(|key| key != wanted && may_have_key(hash, stored_hash(key)))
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
