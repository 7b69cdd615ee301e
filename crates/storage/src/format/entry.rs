//! Encoding of a stored entry.

use crate::entry::{Encoding, EntryMeta, Hints, NewEntry};
use crate::format::Reader;
use crate::position::Position;

/// Bytes of the full header. Only a [follower](super::run) has a shorter one.
///
/// ```text
///  0 u32 crc32c of all bytes from 4 on              32 u64 producer
///  4 u32 length of the body                         40 u64 sequence
///  8 u64 ledger                                     48 u64 publish time, ms
/// 16 u64 entry                                      56 u32 hash of the key
/// 24 u32 epoch of the ledger                        60 u32 length of the properties; the top bit
/// 28 u32 messages                                          is set if the times follow, the next
///                                                          if the sequence is deduplicated; the
///                                                          next two are the body's encoding
/// 64 .. optional: u64 deliver-at, u64 deadline, ms; then the properties; then the body
/// ```
/// All numbers are little endian. The checksum covers the position and the epoch, so an entry that
/// is intact but in the wrong place is not accepted.
pub(crate) const ENTRY_HEADER_BYTES: usize = 64;
const TIMES_BYTES: usize = 16;
/// Flag at offset 60: the delivery time and deadline follow the header.
const HAS_TIMES: u32 = 1 << 31;
/// Flag at offset 60: the sequence is tracked for deduplication.
const IS_NUMBERED: u32 = 1 << 30;
/// Position of the encoding's two bits at offset 60.
const ENCODING_SHIFT: u32 = 28;
/// The largest payload whose length does not overlap the flags.
pub(crate) const PAYLOAD_BYTES_MAX: usize = (1 << ENCODING_SHIFT) - 1;

/// Returns the size of the optional times.
#[inline]
pub(crate) fn times_bytes(is_timed: bool) -> usize {
    if is_timed { TIMES_BYTES } else { 0 }
}

/// Returns the encoded size of an entry whose properties and body take `payload_bytes`.
#[inline]
pub(crate) fn stored_bytes(payload_bytes: u32, hints: &Hints) -> usize {
    ENTRY_HEADER_BYTES + times_bytes(hints.is_timed()) + payload_bytes as usize
}

impl NewEntry<'_> {
    /// Returns the encoded size with the full header.
    #[inline]
    pub(crate) fn stored_bytes(&self) -> usize {
        let times = times_bytes(self.hints().is_timed());
        ENTRY_HEADER_BYTES + times + self.payload_bytes()
    }
}

impl EntryMeta {
    /// Returns the encoded size with the full header.
    #[inline]
    pub(crate) fn stored_bytes(&self) -> usize {
        stored_bytes(self.payload_bytes(), &self.hints())
    }
}

/// Encodes an entry into `out`, which must have exactly its size.
pub(crate) fn encode_entry(out: &mut [u8], meta: &EntryMeta, epoch: u32, payload: &[u8]) {
    let is_timed = meta.hints().is_timed();
    let (header, rest) = out.split_at_mut(ENTRY_HEADER_BYTES);
    header[4..8].copy_from_slice(&meta.bytes.to_le_bytes());
    header[8..16].copy_from_slice(&meta.position.ledger.to_le_bytes());
    header[16..24].copy_from_slice(&meta.position.entry.to_le_bytes());
    header[24..28].copy_from_slice(&epoch.to_le_bytes());
    header[28..32].copy_from_slice(&meta.messages.to_le_bytes());
    header[32..40].copy_from_slice(&meta.producer.to_le_bytes());
    header[40..48].copy_from_slice(&meta.sequence.to_le_bytes());
    header[48..56].copy_from_slice(&meta.publish_ms.to_le_bytes());
    header[56..60].copy_from_slice(&meta.key_hash.to_le_bytes());
    let flag = |is_set: bool, bit: u32| if is_set { bit } else { 0 };
    let flags = flag(is_timed, HAS_TIMES) | flag(meta.is_numbered, IS_NUMBERED);
    let extra = meta.properties_bytes | flags | (meta.encoding as u32) << ENCODING_SHIFT;
    header[60..64].copy_from_slice(&extra.to_le_bytes());
    let (times, rest) = rest.split_at_mut(times_bytes(is_timed));
    if is_timed {
        times[..8].copy_from_slice(&meta.deliver_at_ms.to_le_bytes());
        times[8..].copy_from_slice(&meta.deadline_ms.to_le_bytes());
    }
    rest.copy_from_slice(payload);
    let crc = crc_fast::crc32_iscsi(&out[4..]);
    out[0..4].copy_from_slice(&crc.to_le_bytes());
}

/// The decoded header of a stored entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredEntry {
    pub(crate) meta: EntryMeta,
    pub(crate) epoch: u32,
}

/// Returns the size that the header at the start of `bytes` gives its entry.
#[inline]
pub(crate) fn declared_bytes(bytes: &[u8]) -> Option<usize> {
    let meta = decode_header(bytes.first_chunk()?).meta;
    (meta.offset as usize).checked_add(meta.bytes as usize)
}

/// Decodes a header without the times that may follow it, and verifies nothing.
#[inline(always)]
pub(crate) fn decode_header(header: &[u8; ENTRY_HEADER_BYTES]) -> StoredEntry {
    let u32_at = |at: usize| u32::from_le_bytes(header.as_chunks().0[at / 4]);
    let u64_at = |at: usize| u64::from_le_bytes(header.as_chunks().0[at / 8]);
    let properties_bytes = u32_at(60) & PAYLOAD_BYTES_MAX as u32;
    let header_bytes = ENTRY_HEADER_BYTES + times_bytes(u32_at(60) & HAS_TIMES != 0);
    let meta = EntryMeta {
        position: Position {
            ledger: u64_at(8),
            entry: u64_at(16),
        },
        offset: header_bytes as u32 + properties_bytes,
        bytes: u32_at(4),
        messages: u32_at(28),
        key_hash: u32_at(56),
        producer: u64_at(32),
        sequence: u64_at(40),
        publish_ms: u64_at(48),
        deliver_at_ms: 0,
        deadline_ms: 0,
        properties_bytes,
        is_numbered: u32_at(60) & IS_NUMBERED != 0,
        encoding: match u32_at(60) >> ENCODING_SHIFT & 3 {
            1 => Encoding::Native,
            2 => Encoding::Pulsar,
            _ => Encoding::Unknown,
        },
        arrived_ns: 0,
        appended_ns: 0,
    };
    StoredEntry {
        meta,
        epoch: u32_at(24),
    }
}

/// Decodes the entry at the start of `bytes`, with `offset` relative to `bytes`. Returns `None` if
/// it is truncated or fails its checksum.
pub(crate) fn decode_entry(bytes: &[u8]) -> Option<StoredEntry> {
    let header = bytes.first_chunk()?;
    let mut entry = decode_header(header);
    let meta = &mut entry.meta;
    if meta.bytes > PAYLOAD_BYTES_MAX as u32 - meta.properties_bytes {
        return None;
    }
    let covered = bytes.get(4..(meta.offset + meta.bytes) as usize)?;
    if crc_fast::crc32_iscsi(covered) != Reader::new(header).u32()? {
        return None;
    }
    if (meta.offset - meta.properties_bytes) as usize > ENTRY_HEADER_BYTES {
        let mut times = Reader::new(&bytes[ENTRY_HEADER_BYTES..]);
        (meta.deliver_at_ms, meta.deadline_ms) = (times.u64()?, times.u64()?);
        // The encoder never produces other times, and their length would disagree with the index.
        meta.hints().is_timed().then_some(())?;
    }
    Some(entry)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_entry_round_trips_and_a_flipped_bit_is_detected(
            (deliver_at_ms, deadline_ms) in (prop::option::of(any::<u64>()), prop::option::of(any::<u64>())),
            (key_hash, publish_ms, messages) in (any::<u32>(), any::<u64>(), any::<u32>()),
            is_numbered in any::<bool>(),
            encoding in prop::sample::select(&[Encoding::Unknown, Encoding::Native, Encoding::Pulsar][..]),
            properties in prop::collection::vec(any::<u8>(), 0..40),
            body in prop::collection::vec(any::<u8>(), 0..200),
            flip in any::<prop::sample::Index>(),
        ) {
            let meta = EntryMeta {
                position: Position { ledger: 3, entry: 4 },
                bytes: body.len() as u32,
                properties_bytes: properties.len() as u32,
                deliver_at_ms: deliver_at_ms.unwrap_or(0),
                deadline_ms: deadline_ms.unwrap_or(0),
                key_hash,
                publish_ms,
                messages,
                is_numbered,
                encoding,
                ..EntryMeta::default()
            };
            let payload = [&properties[..], &body].concat();
            let mut stored = vec![0; meta.stored_bytes()];
            encode_entry(&mut stored, &meta, 9, &payload);
            stored.extend_from_slice(b"what follows");
            let back = decode_entry(&stored).unwrap();
            let start = back.meta.offset as usize;
            prop_assert_eq!(EntryMeta { offset: 0, ..back.meta }, meta);
            prop_assert_eq!(&stored[start - properties.len()..start], &properties[..]);
            prop_assert_eq!(&stored[start..start + body.len()], &body[..]);
            let bit = flip.index(meta.stored_bytes() * 8);
            stored[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(decode_entry(&stored), None);
        }
    }
}
