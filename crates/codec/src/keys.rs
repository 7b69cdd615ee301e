//! Reads which keys an entry sets or deletes.

use pelton_broker::KeyUpdate;
use pelton_broker::storage::{Encoding, EntryBuf};
use pelton_wire::{Batch, Compression, Entry, MessageMetadata, SingleMessageMetadata};

use crate::decode::key_of;
use crate::native::Frame;
use crate::{Stored, decompress};

/// A larger batch counts as unreadable, because decompressing it would make a shard's turn long.
const DECOMPRESSED_BYTES_MAX: u32 = 8 << 20;

/// A [`pelton_broker::ReadKeysFn`] for both formats. The key of a chunk counts as unreadable, since
/// its message may never be complete.
pub fn read_keys(
    block: &EntryBuf,
    slot: u32,
    visit: &mut dyn FnMut(KeyUpdate<'_>),
) -> Option<usize> {
    let (body, messages) = (block.body(slot), block.messages(slot));
    if block.encoding(slot) != Encoding::Native && !Stored::at(block, slot).is_native() {
        return read_pulsar(body, messages, visit);
    }
    let mut rest = body;
    for index in 0..messages {
        let frame;
        (frame, rest) = Frame::split(rest)?;
        if let Some(key) = frame.key {
            visit(KeyUpdate {
                key,
                index,
                is_tombstone: frame.payload.is_empty(),
            });
        }
    }
    Some(body.len())
}

fn read_pulsar(body: &[u8], messages: u32, visit: &mut dyn FnMut(KeyUpdate<'_>)) -> Option<usize> {
    let Entry {
        metadata, payload, ..
    } = Entry::decode_trusted(body).ok()?;
    if metadata.message_count() != messages || metadata.chunk().is_some() {
        return None;
    }
    let mut update = |single: &SingleMessageMetadata<'_>, index, is_empty: bool| {
        let has_key = single.partition_key.is_some() && !single.null_partition_key();
        if let Some(key) = key_of(single).as_deref().filter(|_| has_key) {
            visit(KeyUpdate {
                key,
                index,
                is_tombstone: is_empty || single.null_value(),
            });
        }
    };
    if !metadata.is_batch() {
        update(
            &metadata.as_single(),
            0,
            has_empty_value(&metadata, payload),
        );
        return Some(body.len());
    }
    if metadata.uncompressed_size() > DECOMPRESSED_BYTES_MAX {
        return None;
    }
    let payload = decompress(&metadata, payload).ok()?;
    // No consumer gets any message of a malformed batch, so none may supersede another.
    let singles: Result<Vec<_>, _> = Batch::new(&payload, messages).collect();
    for (single, index) in singles.ok()?.iter().zip(0..) {
        update(&single.metadata, index, single.payload.is_empty());
    }
    Some(payload.len())
}

/// Returns whether a Pulsar message that is not a batch has an empty value.
///
/// Compression and encryption turn an empty payload into a few bytes. Without them, a client need not
/// declare the true size.
#[must_use]
pub fn has_empty_value(metadata: &MessageMetadata<'_>, payload: &[u8]) -> bool {
    let is_encoded = metadata.payload_compression() != Some(Compression::None)
        || metadata.encryption_keys.into_iter().next().is_some();
    payload.is_empty() || is_encoded && metadata.uncompressed_size == Some(0)
}
