//! Removes messages from a batch: the acked ones of a dead letter, or the superseded ones in a view.

use pelton_broker::storage::{Encoding, EntryBuf, EntryMeta};
use pelton_broker::{ACK_SET_PROPERTY, AckSet, Letter, Properties, keys, push_property};
use pelton_wire::{
    Batch, Entry, MessageMetadata, SingleMessageMetadata, encode_entry, push_single,
};

use crate::compression::{compress, decompress};
use crate::native::Frame;
use crate::stored::Stored;

/// How much a batch may grow because our compressor is weaker than its producer's. An entry must
/// keep fitting the size limit, which allows more than this for metadata.
const GROWTH_BYTES_MAX: usize = 1 << 10;

/// Removes the acked messages of a batch. A batch that cannot be rewritten, such as an encrypted
/// one, keeps them and its [`ACK_SET_PROPERTY`].
///
/// Delivering the whole batch with an ack set is worse: some clients then wait for acks of the
/// messages that they have skipped, and never ack the entry.
pub fn remove_acked(letter: &mut Letter) {
    let Some(kept) = AckSet::of_letter(letter.messages, &letter.properties) else {
        return;
    };
    let Some(body) = keep_only(letter.encoding, &letter.body, &kept) else {
        return;
    };
    if letter.encoding == Encoding::Native {
        let key = Frame::split(&body).and_then(|(first, _)| first.key);
        letter.key_hash = key.map_or(0, keys::stored_hash);
    }
    let mut properties = Vec::new();
    Properties::of(&letter.properties)
        .filter(|(name, _)| *name != ACK_SET_PROPERTY)
        .for_each(|(name, value)| push_property(&mut properties, name, value));
    (letter.messages, letter.properties, letter.body) = (kept.left(), properties, body);
}

/// Returns the metadata and the body of a [thinned](thin_batch) entry with only its real messages, or
/// `None` if it has no others or cannot be rewritten.
#[must_use]
pub fn without_placeholders(stored: Stored<'_>) -> Option<(EntryMeta, Vec<u8>)> {
    let kept = AckSet::of_letter(stored.meta.messages, stored.annotations)?;
    let body = keep_only(stored.meta.encoding, stored.body, &kept)?;
    let meta = EntryMeta {
        messages: kept.left(),
        bytes: body.len() as u32,
        ..stored.meta
    };
    Some((meta, body))
}

fn keep_only(encoding: Encoding, body: &[u8], kept: &AckSet) -> Option<Vec<u8>> {
    match encoding {
        _ if kept.left() == 0 => None,
        Encoding::Native => keep_frames(body, kept, Others::Omitted),
        Encoding::Pulsar => keep_singles(body, kept, Others::Omitted),
        Encoding::Unknown => None,
    }
}

/// A [`pelton_broker::ThinBatchFn`] for both formats.
#[must_use]
pub fn thin_batch(block: &EntryBuf, slot: u32, kept: &AckSet) -> Option<Vec<u8>> {
    match block.encoding(slot) {
        Encoding::Native => keep_frames(block.body(slot), kept, Others::Emptied),
        Encoding::Pulsar => keep_singles(block.body(slot), kept, Others::Emptied),
        Encoding::Unknown => None,
    }
}

/// The handling of messages that are removed from a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Others {
    Omitted,
    /// Each becomes a message without a key or a payload, so the kept ones have their old indexes.
    Emptied,
}

fn keep_frames(mut rest: &[u8], kept: &AckSet, others: Others) -> Option<Vec<u8>> {
    let (mut body, mut index) = (Vec::new(), 0);
    while !rest.is_empty() {
        let (_, after) = Frame::split(rest)?;
        if kept.contains(index) {
            body.extend_from_slice(&rest[..rest.len() - after.len()]);
        } else if others == Others::Emptied {
            Frame::default().encode(&mut body);
        }
        (rest, index) = (after, index + 1);
    }
    (index >= AckSet::end_of(kept.words())).then_some(body)
}

fn keep_singles(stored: &[u8], kept: &AckSet, others: Others) -> Option<Vec<u8>> {
    let entry = Entry::decode_trusted(stored).ok()?;
    let (all, mut batch) = (decompress(&entry.metadata, entry.payload).ok()?, Vec::new());
    for (index, single) in (0..).zip(Batch::new(&all, entry.metadata.message_count())) {
        let single = single.ok()?;
        if kept.contains(index) {
            push_single(&single.metadata, single.payload, &mut batch);
        } else if others == Others::Emptied {
            let empty = SingleMessageMetadata {
                compacted_out: Some(true),
                ..SingleMessageMetadata::default()
            };
            push_single(&empty, &[], &mut batch);
        }
    }
    let metadata = MessageMetadata {
        num_messages_in_batch: match others {
            Others::Omitted => Some(kept.left().cast_signed()),
            Others::Emptied => entry.metadata.num_messages_in_batch,
        },
        uncompressed_size: Some(batch.len() as u32),
        ..entry.metadata
    };
    let (payload, mut body) = (compress(&batch, &entry)?, Vec::new());
    encode_entry(&metadata, &mut body, |out| out.extend_from_slice(&payload));
    (body.len() <= stored.len() + GROWTH_BYTES_MAX).then_some(body)
}
