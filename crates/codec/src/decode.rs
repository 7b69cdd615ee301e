//! Converts Pulsar entries to the library's format.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton_broker::storage::{Encoding, EntryMeta, Position};
use pelton_broker::{CHUNK_PROPERTY, Properties, push_property};
use pelton_wire::{Batch, Entry, MessageMetadata, SingleMessageMetadata};

use crate::chunks::{Chunks, Failures};
use crate::compression::{self, decompress};
use crate::error::{DecodeError, check_size};
use crate::native::{Frame, KEY_BYTES_MAX};
use crate::{MessageProperties, Stored};

/// An entry in the library's format that was made from one or more Pulsar entries.
#[derive(Debug)]
pub struct Decoded {
    /// The metadata. A chunked message has the position of its last chunk.
    pub meta: EntryMeta,
    /// See [`Stored::annotations`].
    pub annotations: Vec<u8>,
    /// The frames.
    pub body: Vec<u8>,
    /// The entries of a chunked message in log order, or else none.
    pub chunks: Box<[Position]>,
}

/// Decodes the Pulsar entries of one consumer.
///
/// Each entry becomes part of a [`Decoded`], or is reported by [`Decoder::next_failure`], or waits
/// for the other chunks of its message.
#[derive(Debug, Default)]
pub struct Decoder {
    chunks: Chunks,
    failures: Failures,
}

impl Decoder {
    /// Decodes an entry that is not [native](Stored::is_native). `now_ns` is a monotonic time.
    ///
    /// Whatever the result, there may be new failures, also of earlier entries.
    pub fn decode(&mut self, stored: Stored<'_>, now_ns: u64) -> Option<Decoded> {
        let decoded = self.try_decode(stored, now_ns).unwrap_or_else(|error| {
            self.failures.push_back((stored.meta.position, error));
            None
        });
        self.expire(&stored.meta, now_ns);
        decoded
    }

    /// Decodes one entry, or all chunks of one message.
    ///
    /// # Errors
    /// Fails if an entry cannot be decoded, or a chunk is missing.
    pub fn decode_whole<'a>(
        entries: impl Iterator<Item = Stored<'a>>,
    ) -> Result<Decoded, DecodeError> {
        let mut decoder = Decoder::default();
        for stored in entries {
            if let Some(decoded) = decoder.try_decode(stored, 0)? {
                return Ok(decoded);
            }
        }
        decoder
            .chunks
            .expire(u64::MAX, u64::MAX, &mut decoder.failures);
        Err(decoder
            .next_failure()
            .map_or_else(|| DecodeError::corrupt("it has no entry"), |it| it.1))
    }

    /// Gives up the messages that `later`, an entry of any format, shows to be abandoned.
    pub fn expire(&mut self, later: &EntryMeta, now_ns: u64) {
        (self.chunks).expire(later.publish_ms, now_ns, &mut self.failures);
    }

    /// Returns `true` if any entry waits for other chunks.
    #[must_use]
    #[inline(always)]
    pub fn is_waiting(&self) -> bool {
        !self.chunks.is_empty()
    }

    /// Removes the oldest unreported entry that cannot be decoded.
    pub fn next_failure(&mut self) -> Option<(Position, DecodeError)> {
        self.failures.pop_front()
    }

    /// Returns the entries that wait for other chunks.
    pub fn waiting(&self) -> impl Iterator<Item = Position> {
        self.chunks.entries()
    }

    fn try_decode(
        &mut self,
        stored: Stored<'_>,
        now_ns: u64,
    ) -> Result<Option<Decoded>, DecodeError> {
        let entry = Entry::decode_trusted(stored.body).map_err(DecodeError::corrupt)?;
        let metadata = &entry.metadata;
        let Some(mut chunk) = metadata.chunk() else {
            return convert(stored, metadata, entry.payload).map(Some);
        };
        chunk.uuid = stored.copy_uuid().unwrap_or(chunk.uuid);
        compression::check(metadata)?;
        check_size(metadata.total_chunk_msg_size.unwrap_or(0).max(0) as usize)?;
        let failures = &mut self.failures;
        let added = self
            .chunks
            .add(chunk, &entry, &stored.meta, now_ns, failures);
        let Some((payload, chunks)) = added else {
            return Ok(None);
        };
        match convert(stored, metadata, &payload) {
            Ok(mut decoded) => {
                decoded.meta.position = *chunks.last().expect("a chunk was just added");
                Ok(Some(Decoded { chunks, ..decoded }))
            }
            Err(error) => {
                failures.extend(chunks.iter().map(|&it| (it, error.clone())));
                Ok(None)
            }
        }
    }
}

fn convert(
    stored: Stored<'_>,
    metadata: &MessageMetadata<'_>,
    payload: &[u8],
) -> Result<Decoded, DecodeError> {
    let count = metadata.message_count();
    if count != stored.meta.messages || (count > 1 && metadata.chunk().is_some()) {
        return Err(DecodeError::corrupt("its message count is inconsistent"));
    }
    let payload = decompress(metadata, payload)?;
    let (mut body, mut scratch) = (Vec::with_capacity(payload.len() + 64), Vec::new());
    if metadata.is_batch() {
        for single in Batch::new(&payload, count) {
            let single = single.map_err(DecodeError::corrupt)?;
            push_frame(&single.metadata, single.payload, &mut scratch, &mut body)?;
        }
    } else {
        push_frame(&metadata.as_single(), &payload, &mut scratch, &mut body)?;
    }
    let mut annotations = Vec::new();
    Properties::of(stored.annotations)
        .filter(|(name, _)| *name != CHUNK_PROPERTY)
        .for_each(|(name, value)| push_property(&mut annotations, name, value));
    // The server spreads entries without a key by a hash of their producer and sequence.
    let has_key = metadata.partition_key.or(metadata.ordering_key).is_some();
    let meta = EntryMeta {
        key_hash: if has_key { stored.meta.key_hash } else { 0 },
        sequence: metadata.last_sequence_id(),
        offset: 0,
        bytes: body.len() as u32,
        properties_bytes: annotations.len() as u32,
        encoding: Encoding::Native,
        ..stored.meta
    };
    Ok(Decoded {
        meta,
        annotations,
        body,
        chunks: Box::default(),
    })
}

fn push_frame(
    metadata: &SingleMessageMetadata<'_>,
    payload: &[u8],
    properties: &mut Vec<u8>,
    body: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    let key = key_of(metadata);
    if let Some(bytes) = key.as_ref().map(|it| it.len())
        && bytes > KEY_BYTES_MAX
    {
        return Err(DecodeError::KeyTooLong { bytes });
    }
    properties.clear();
    for property in metadata.properties {
        let [name, value] = [property.key, property.value].map(String::from_utf8_lossy);
        push_property(properties, &name, &value);
    }
    let frame = Frame {
        key: key.as_deref(),
        payload,
        properties: MessageProperties::encoded(properties),
        event_time_ms: metadata.event_time.unwrap_or(0),
    };
    frame.encode(body);
    Ok(())
}

/// Invalid base64 is used as it is, as in routing.
pub(crate) fn key_of<'a>(metadata: &SingleMessageMetadata<'a>) -> Option<Cow<'a, [u8]>> {
    match metadata.partition_key {
        Some(key) if metadata.partition_key_b64_encoded() => {
            Some(STANDARD.decode(key).map_or(key.into(), Cow::from))
        }
        key => key.or(metadata.ordering_key).map(Cow::from),
    }
}
