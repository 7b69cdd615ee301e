//! Removes the acked messages from a dead letter before it is stored.

use pelton_broker::storage::Encoding;
use pelton_broker::{ACK_SET_PROPERTY, AckSet, Letter, Properties, keys, push_property};
use pelton_wire::{Batch, Entry, MessageMetadata, encode_entry, push_single};

use crate::compression::{compress, decompress};
use crate::native::Frame;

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
    let body = match letter.encoding {
        _ if kept.left() == 0 => None,
        Encoding::Native => keep_frames(&letter.body, &kept),
        Encoding::Pulsar => keep_singles(&letter.body, &kept),
        Encoding::Unknown => None,
    };
    let Some(body) = body else {
        return;
    };
    if letter.encoding == Encoding::Native {
        let key = Frame::split(&body).and_then(|(first, _)| first.key);
        letter.key_hash = key.map_or(0, keys::key_hash).into();
    }
    let mut properties = Vec::new();
    Properties::of(&letter.properties)
        .filter(|(name, _)| *name != ACK_SET_PROPERTY)
        .for_each(|(name, value)| push_property(&mut properties, name, value));
    (letter.messages, letter.properties, letter.body) = (kept.left(), properties, body);
}

fn keep_frames(mut rest: &[u8], kept: &AckSet) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    for index in 0..AckSet::end_of(kept.words()) {
        let (_, after) = Frame::split(rest)?;
        if kept.contains(index) {
            body.extend_from_slice(&rest[..rest.len() - after.len()]);
        }
        rest = after;
    }
    Some(body)
}

fn keep_singles(stored: &[u8], kept: &AckSet) -> Option<Vec<u8>> {
    let entry = Entry::decode_trusted(stored).ok()?;
    let (all, mut batch) = (decompress(&entry.metadata, entry.payload).ok()?, Vec::new());
    for (index, single) in (0..).zip(Batch::new(&all, entry.metadata.message_count())) {
        let single = single.ok()?;
        if kept.contains(index) {
            push_single(&single.metadata, single.payload, &mut batch);
        }
    }
    let metadata = MessageMetadata {
        num_messages_in_batch: Some(kept.left().cast_signed()),
        uncompressed_size: Some(batch.len() as u32),
        ..entry.metadata
    };
    let (payload, mut body) = (compress(&batch, &entry)?, Vec::new());
    encode_entry(&metadata, &mut body, |out| out.extend_from_slice(&payload));
    (body.len() <= stored.len() + GROWTH_BYTES_MAX).then_some(body)
}
