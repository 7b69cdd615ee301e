//! Reads which keys the entries of a topic set or delete.

use std::collections::BTreeMap;

use pelton_codec::{Content, Stored, decompress, has_empty_value, to_pulsar};
use pelton_shard::broker::AckSet;
use pelton_shard::broker::storage::Position;
use pelton_wire::{Batch, Chunk, Entry, MessageMetadata, SingleMessageMetadata};
use ring::digest::{SHA256, digest};

/// The most chunks of incomplete messages that are remembered.
const OPEN_CHUNKS_MAX: usize = 1 << 16;

/// Stands for a key of any length. It is cryptographic, so that no producer can make up a key that
/// supersedes another.
pub(super) type Digest = u128;

/// A message with a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Update {
    pub(super) key: Digest,
    /// Its place in its entry.
    pub(super) index: u32,
    pub(super) is_tombstone: bool,
}

/// The key updates in one entry.
#[derive(Debug, Default)]
pub(super) struct Parsed {
    pub(super) updates: Vec<Update>,
    /// If the entry completes a chunked message, the other chunks of that.
    pub(super) chunks: Vec<Position>,
}

/// Parses the entries of a topic, in order.
#[derive(Default)]
pub(super) struct Parser {
    /// Incomplete chunked messages, by the digest of their UUID and their publish time.
    open: BTreeMap<(Digest, u64), Open>,
    open_chunks: usize,
    /// The first entry that may set keys which could not be read.
    first_unknown: Option<Position>,
}

#[derive(Default)]
struct Open {
    /// All chunks before this one have been seen.
    next_id: u32,
    chunks: Vec<Position>,
}

impl Parser {
    /// Returns whether an earlier entry may set keys that could not be read.
    pub(super) fn has_unknown_keys(&self) -> bool {
        self.first_unknown.is_some()
    }

    pub(super) fn open_chunks(&self) -> usize {
        self.open_chunks
    }

    /// Returns the first entry that affects how later ones are understood.
    pub(super) fn first_remembered(&self) -> Option<Position> {
        let chunks = self.open.values().map(|it| it.chunks[0]);
        chunks.chain(self.first_unknown).min()
    }

    /// Parses those messages of an entry that are in `kept`.
    pub(super) fn parse(&mut self, stored: Stored<'_>, kept: &AckSet) -> Parsed {
        let parsed = self.try_parse(stored);
        if parsed.is_none() {
            self.first_unknown.get_or_insert(stored.meta.position);
        }
        let mut parsed = parsed.unwrap_or_default();
        parsed.updates.retain(|it| kept.contains(it.index));
        parsed
    }

    fn try_parse(&mut self, stored: Stored<'_>) -> Option<Parsed> {
        let mut converted = Vec::new();
        let body = match to_pulsar(stored, &mut converted).ok()? {
            Content::Stored => stored.body,
            Content::Converted => &converted,
        };
        let Entry {
            metadata, payload, ..
        } = Entry::decode_trusted(body).ok()?;
        if metadata.message_count() != stored.meta.messages {
            return None;
        }
        let mut parsed = Parsed::default();
        if let Some(chunk) = metadata.chunk() {
            let update = update(&metadata.as_single(), 0, false);
            if let Some(chunks) = self.add_chunk(chunk, &metadata, stored.meta.position) {
                (parsed.updates, parsed.chunks) = (Vec::from_iter(update), chunks);
            }
        } else if metadata.is_batch() {
            let payload = decompress(&metadata, payload).ok()?;
            for (single, index) in Batch::new(&payload, stored.meta.messages).zip(0..) {
                let single = single.ok()?;
                let update = update(&single.metadata, index, single.payload.is_empty());
                parsed.updates.extend(update);
            }
        } else {
            let update = update(
                &metadata.as_single(),
                0,
                has_empty_value(&metadata, payload),
            );
            parsed.updates.extend(update);
        }
        Some(parsed)
    }

    /// Returns the earlier chunks if this one completes its message. A message that lacks a chunk is
    /// never received, so it must not supersede any.
    fn add_chunk(
        &mut self,
        chunk: Chunk<'_>,
        metadata: &MessageMetadata<'_>,
        position: Position,
    ) -> Option<Vec<Position>> {
        if self.open_chunks == OPEN_CHUNKS_MAX {
            *self = Parser {
                first_unknown: self.first_remembered(),
                ..Parser::default()
            };
        }
        let id = (digest_of(chunk.uuid.as_bytes()), metadata.publish_time);
        let open = self.open.entry(id).or_default();
        open.next_id += u32::from(chunk.id == open.next_id);
        if open.next_id < chunk.count {
            open.chunks.push(position);
            self.open_chunks += 1;
            return None;
        }
        let chunks = self.open.remove(&id)?.chunks;
        self.open_chunks -= chunks.len();
        Some(chunks)
    }
}

fn update(metadata: &SingleMessageMetadata<'_>, index: u32, is_empty: bool) -> Option<Update> {
    let key = metadata.partition_key;
    Some(Update {
        key: digest_of(key.filter(|_| !metadata.null_partition_key())?),
        index,
        is_tombstone: is_empty || metadata.null_value(),
    })
}

fn digest_of(bytes: &[u8]) -> Digest {
    let digest = digest(&SHA256, bytes);
    let first = digest.as_ref().first_chunk();
    Digest::from_le_bytes(*first.expect("SHA-256 has 32 bytes"))
}
