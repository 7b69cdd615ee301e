//! Run records: small entries that share one header.
//!
//! A *run* starts with its *leader*, which has the [full header](super::entry). Each *follower* has only
//! what differs from that:
//!
//! ```text
//! 0 u32 crc32c of all bytes from 4 on, xor the crc32c of bytes 8..64 of the leader
//! 4 u24 bits 0..12 length of the properties and body, 12..15 the optional fields,
//!       15..18 publish time - the leader's, 18..24 entry number - the leader's, which is never 0
//! 7 ..  optional: 1 u32 hash of the key; 2 u16 messages, u16 length of the properties, i32 publish
//!       time - the leader's; 4 u64 producer, u64 sequence. Then the properties and the body.
//! ```
//!
//! A field that is left out is the leader's, and the sequence rises by the leader's messages with each
//! entry. A follower has no delivery time or deadline. Its checksum covers its position and every other
//! field, but not the leader's body. So only damage to a leader's header costs more than one entry.

use crate::entry::EntryMeta;
use crate::format::Reader;
use crate::format::builder::BlockBuilder;
use crate::format::entry::{
    ENTRY_HEADER_BYTES, StoredEntry, declared_bytes, decode_entry, decode_header, encode_entry,
    times_bytes,
};

/// A follower starts less than this after its leader.
pub(crate) const RUN_BYTES: usize = 8 << 10;
/// The shortest header. A read may move a payload this far back, to align it.
pub(crate) const FOLLOWER_HEADER_BYTES: usize = 7;
/// The bodies in a `runs` section are shorter than this. A full header then has zeros in place of a
/// follower's number, which tells the two apart.
pub(crate) const RUNS_BODY_LIMIT: usize = 1 << NUMBER_SHIFT;

/// The properties and body of a follower are shorter than this.
pub(crate) const PAYLOAD_LIMIT: usize = 1 << FIELDS_SHIFT;

const FIELDS_SHIFT: u32 = 12;
const TIME_SHIFT: u32 = 15;
const NUMBER_SHIFT: u32 = 18;
const NUMBER_LIMIT: u64 = 64;

/// The optional fields. Each takes four times its value in bytes.
const KEY: u8 = 1;
const DETAILS: u8 = 2;
const ORIGIN: u8 = 4;

/// How an entry is stored: the distance back to its leader and its optional fields, or 0 if it has the
/// full header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shape(pub(crate) u16);

impl Shape {
    pub(crate) const FULL: Shape = Shape(0);

    /// Returns `None` if no follower can start `lead` bytes after its leader.
    #[inline]
    pub(crate) fn follower(lead: usize, fields: u8) -> Option<Shape> {
        (ENTRY_HEADER_BYTES..RUN_BYTES)
            .contains(&lead)
            .then_some(Shape((lead as u16) << 3 | u16::from(fields)))
    }

    #[inline]
    pub(crate) fn is_follower(self) -> bool {
        self != Shape::FULL
    }

    /// Returns the distance back to the leader, or 0.
    #[inline]
    pub(crate) fn lead(self) -> u32 {
        u32::from(self.0 >> 3)
    }

    #[inline]
    pub(crate) fn fields(self) -> u8 {
        self.0 as u8 & 7
    }

    /// Returns the bytes before the properties and body.
    #[inline]
    pub(crate) fn header_bytes(self, is_timed: bool) -> usize {
        match self.is_follower() {
            true => header_bytes(self.fields()),
            false => ENTRY_HEADER_BYTES + times_bytes(is_timed),
        }
    }
}

#[inline]
fn header_bytes(fields: u8) -> usize {
    FOLLOWER_HEADER_BYTES + 4 * usize::from(fields)
}

/// Bytes 4..7 of a follower.
#[derive(Clone, Copy, Debug)]
struct Word(u32);

impl Word {
    /// Returns `None` if `bytes` start with no follower.
    #[inline]
    fn of(bytes: &[u8]) -> Option<Word> {
        let &[.., low, middle, high] = bytes.first_chunk::<FOLLOWER_HEADER_BYTES>()?;
        Some(Word(u32::from_le_bytes([low, middle, high, 0]))).filter(|it| it.number() > 0)
    }

    fn payload_bytes(self) -> u32 {
        self.0 % PAYLOAD_LIMIT as u32
    }

    fn fields(self) -> u8 {
        (self.0 >> FIELDS_SHIFT) as u8 & 7
    }

    fn later_ms(self) -> u64 {
        u64::from(self.0 >> TIME_SHIFT & 7)
    }

    fn number(self) -> u64 {
        u64::from(self.0 >> NUMBER_SHIFT)
    }

    fn stored_bytes(self) -> usize {
        header_bytes(self.fields()) + self.payload_bytes() as usize
    }
}

/// Returns the [seed](Leader::seed) with which the follower at the start of `bytes` would be intact.
#[inline]
pub(crate) fn seed_of(bytes: &[u8]) -> Option<u32> {
    let (crc, covered) = (bytes.get(..Word::of(bytes)?.stored_bytes())?).split_first_chunk()?;
    Some(u32::from_le_bytes(*crc) ^ crc_fast::crc32_iscsi(covered))
}

/// The header that a run shares.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leader {
    pub(crate) entry: StoredEntry,
    /// Its part of each follower's checksum.
    pub(crate) seed: u32,
}

impl Leader {
    /// Decodes the header at the start of `bytes`. Only a follower can tell whether it is intact.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Leader> {
        let header = bytes.first_chunk()?;
        Some(Leader::new(decode_header(header), header))
    }

    fn new(entry: StoredEntry, stored: &[u8]) -> Leader {
        let seed = crc_fast::crc32_iscsi(&stored[8..ENTRY_HEADER_BYTES]);
        Leader { entry, seed }
    }

    #[inline]
    fn sequence_of(&self, number: u64) -> u64 {
        let meta = &self.entry.meta;
        meta.sequence
            .wrapping_add(number * u64::from(meta.messages))
    }

    /// Like [`decode_entry`], for a follower.
    #[inline]
    pub(crate) fn decode_follower(&self, bytes: &[u8]) -> Option<StoredEntry> {
        let word = Word::of(bytes).filter(|_| seed_of(bytes) == Some(self.seed))?;
        let (mut meta, mut r) = (
            self.entry.meta,
            Reader::new(&bytes[FOLLOWER_HEADER_BYTES..]),
        );
        meta.position.entry = meta.position.entry.checked_add(word.number())?;
        meta.sequence = self.sequence_of(word.number());
        meta.publish_ms = meta.publish_ms.wrapping_add(word.later_ms());
        if word.fields() & KEY != 0 {
            meta.key_hash = r.u32()?;
        }
        if word.fields() & DETAILS != 0 {
            (meta.messages, meta.properties_bytes) = (r.u16()?.into(), r.u16()?.into());
            meta.publish_ms = (meta.publish_ms).wrapping_add_signed(r.u32()?.cast_signed().into());
        }
        if word.fields() & ORIGIN != 0 {
            (meta.producer, meta.sequence) = (r.u64()?, r.u64()?);
        }
        meta.bytes = word.payload_bytes().checked_sub(meta.properties_bytes)?;
        meta.offset = header_bytes(word.fields()) as u32 + meta.properties_bytes;
        Some(StoredEntry { meta, ..self.entry })
    }

    /// Appends a later entry of the same ledger, `lead` bytes after this one, unless it cannot follow it.
    #[inline(always)]
    fn encode_follower(
        &self,
        lead: usize,
        (meta, payload): (&EntryMeta, &[u8]),
        out: &mut BlockBuilder<'_>,
    ) -> Option<Shape> {
        let first = &self.entry.meta;
        let number = meta.position.entry.wrapping_sub(first.position.entry);
        if number >= NUMBER_LIMIT
            || payload.len() >= PAYLOAD_LIMIT
            || meta.hints().is_timed()
            || (meta.is_numbered, meta.encoding) != (first.is_numbered, first.encoding)
        {
            return None;
        }
        let (mut fields, mut later_ms) = (0, meta.publish_ms.wrapping_sub(first.publish_ms));
        let mut details = 0;
        if meta.key_hash != first.key_hash {
            fields |= KEY;
        }
        if later_ms > 7
            || (meta.messages, meta.properties_bytes) != (first.messages, first.properties_bytes)
        {
            let time = i32::try_from(std::mem::take(&mut later_ms).cast_signed()).ok()?;
            details = u64::from(u16::try_from(meta.messages).ok()?)
                | u64::from(meta.properties_bytes) << 16
                | u64::from(time.cast_unsigned()) << 32;
            fields |= DETAILS;
        }
        if (meta.producer, meta.sequence) != (first.producer, self.sequence_of(number)) {
            fields |= ORIGIN;
        }
        let shape = Shape::follower(lead, fields)?;
        let word = payload.len() as u32
            | u32::from(fields) << FIELDS_SHIFT
            | (later_ms as u32) << TIME_SHIFT
            | (number as u32) << NUMBER_SHIFT;
        let (crc, covered) = (out.reserve(header_bytes(fields) + payload.len())).split_at_mut(4);
        let mut at = 0;
        let mut put = |bytes: &[u8]| {
            covered[at..at + bytes.len()].copy_from_slice(bytes);
            at += bytes.len();
        };
        put(&word.to_le_bytes()[..3]);
        if fields & KEY != 0 {
            put(&meta.key_hash.to_le_bytes());
        }
        if fields & DETAILS != 0 {
            put(&details.to_le_bytes());
        }
        if fields & ORIGIN != 0 {
            put(&meta.producer.to_le_bytes());
            put(&meta.sequence.to_le_bytes());
        }
        put(payload);
        crc.copy_from_slice(&(crc_fast::crc32_iscsi(covered) ^ self.seed).to_le_bytes());
        Some(shape)
    }
}

/// Appends the entries of one section to a block.
#[derive(Debug)]
pub(crate) struct Encoder {
    epoch: u32,
    has_runs: bool,
    /// The last full header, and its offset in the block.
    leader: Option<(usize, Leader)>,
}

impl Encoder {
    #[inline]
    pub(crate) fn new(epoch: u32, has_runs: bool) -> Encoder {
        Encoder {
            epoch,
            has_runs,
            leader: None,
        }
    }

    #[inline(always)]
    pub(crate) fn push(
        &mut self,
        out: &mut BlockBuilder<'_>,
        meta: &EntryMeta,
        payload: &[u8],
    ) -> Shape {
        let at = out.offset();
        if let Some((start, leader)) = &self.leader
            && let Some(shape) = leader.encode_follower(at - start, (meta, payload), out)
        {
            return shape;
        }
        let (stored, epoch) = (out.reserve(meta.stored_bytes()), self.epoch);
        encode_entry(stored, meta, epoch, payload);
        if self.has_runs {
            self.leader = Some((at, Leader::new(StoredEntry { meta: *meta, epoch }, stored)));
        }
        Shape::FULL
    }
}

/// Decodes the entries of one read at the places that an index gives.
#[derive(Debug)]
pub(crate) struct Decoder<'a> {
    bytes: &'a [u8],
    /// The leader of the last follower, and its offset.
    leader: Option<(usize, Leader)>,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Decoder<'a> {
        let leader = None;
        Decoder { bytes, leader }
    }

    /// Like [`decode_entry`], for the entry at offset `at`. The result's `offset` is relative to the read.
    #[inline]
    pub(crate) fn decode(&mut self, at: usize, shape: Shape) -> Option<StoredEntry> {
        let stored = self.bytes.get(at..)?;
        let mut entry = if shape.is_follower() {
            let start = at.checked_sub(shape.lead() as usize)?;
            if self.leader.as_ref().is_none_or(|it| it.0 != start) {
                self.leader = Some((start, Leader::decode(&self.bytes[start..])?));
            }
            self.leader.as_ref()?.1.decode_follower(stored)?
        } else {
            decode_entry(stored)?
        };
        entry.meta.offset += at as u32;
        Some(entry)
    }
}

/// An entry of a [`Walk`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Walked<'a> {
    pub(crate) stored: &'a [u8],
    /// `None` if it is damaged.
    pub(crate) entry: Option<StoredEntry>,
    /// The optional fields, if it is a follower.
    pub(crate) fields: Option<u8>,
}

/// Splits adjacent stored entries by the lengths in their headers.
#[derive(Debug)]
pub(crate) struct Walk<'a> {
    rest: &'a [u8],
    has_runs: bool,
    /// The last full header, or the one before the first entry.
    pub(crate) leader: Option<Leader>,
}

impl<'a> Walk<'a> {
    pub(crate) fn new(rest: &'a [u8], has_runs: bool) -> Walk<'a> {
        Walk {
            rest,
            has_runs,
            leader: None,
        }
    }
}

impl<'a> Iterator for Walk<'a> {
    type Item = Walked<'a>;

    #[inline]
    fn next(&mut self) -> Option<Walked<'a>> {
        let word = Word::of(self.rest).filter(|_| self.has_runs);
        let bytes = word.map_or_else(|| declared_bytes(self.rest), |it| Some(it.stored_bytes()));
        let bytes = bytes.unwrap_or(usize::MAX).min(self.rest.len());
        let stored = self.rest.split_off(..bytes).filter(|it| !it.is_empty())?;
        let entry = match word {
            Some(_) => (self.leader.as_ref()).and_then(|it| it.decode_follower(stored)),
            None => decode_entry(stored),
        };
        if word.is_none() && self.has_runs {
            self.leader = Leader::decode(stored);
        }
        Some(Walked {
            stored,
            entry,
            fields: word.map(Word::fields),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::entry::Encoding;
    use crate::format::BLOCK_HEADER_BYTES;
    use crate::position::Position;

    fn mostly<T: Clone + std::fmt::Debug + 'static>(
        usual: T,
        other: impl Strategy<Value = T> + 'static,
    ) -> impl Strategy<Value = T> {
        prop_oneof![8 => Just(usual), 1 => other]
    }

    prop_compose! {
        fn entry()(
            (key_hash, producer) in (mostly(5, any::<u32>()), mostly(6, any::<u64>())),
            sequence in mostly(0, any::<u64>()),
            publish_ms in mostly(900, prop_oneof![890..920u64, any::<u64>()]),
            messages in mostly(1, prop_oneof![0..9u32, 65_530..65_540u32]),
            (deadline_ms, is_numbered) in (mostly(0, 0..2u64), mostly(true, any::<bool>())),
            encoding in mostly(Encoding::Native, Just(Encoding::Pulsar)),
            (properties_bytes, bytes) in (mostly(0, 0..9u32), mostly(9, prop_oneof![0..3u32, 4_085..4_100u32])),
        ) -> EntryMeta {
            EntryMeta {
                key_hash, producer, sequence, publish_ms, messages, deadline_ms, is_numbered, encoding,
                properties_bytes, bytes, ..EntryMeta::default()
            }
        }
    }

    proptest! {
        #[test]
        fn runs_round_trip_and_a_flipped_bit_yields_no_wrong_entry(
            mut metas in prop::collection::vec(entry(), 1..100),
            flip in any::<prop::sample::Index>(),
        ) {
            let payload = |meta: &EntryMeta| vec![meta.position.entry as u8; meta.payload_bytes() as usize];
            let mut block = vec![0; BLOCK_HEADER_BYTES + metas.iter().map(EntryMeta::stored_bytes).sum::<usize>()];
            let (mut out, mut encoder) = (BlockBuilder::new(&mut block), Encoder::new(9, true));
            let mut places = Vec::new();
            for (entry, meta) in (7..).zip(&mut metas) {
                meta.position = Position { ledger: 3, entry };
                meta.sequence = meta.sequence.wrapping_add(entry);
                let (at, shape) = (out.offset(), encoder.push(&mut out, meta, &payload(meta)));
                meta.offset = (at + shape.header_bytes(meta.hints().is_timed())) as u32 + meta.properties_bytes;
                places.push((at..out.offset(), shape));
            }
            let used = out.offset();
            let walked = Walk::new(&block[BLOCK_HEADER_BYTES..used], true);
            let walked = walked.map(|it| (it.stored.len(), it.entry.map(|it| it.meta.position)));
            prop_assert!(walked.eq(places.iter().zip(&metas).map(|(it, meta)| (it.0.len(), Some(meta.position)))));

            let bit = BLOCK_HEADER_BYTES * 8 + flip.index((used - BLOCK_HEADER_BYTES) * 8);
            for ((bytes, _), meta) in places.iter().zip(&metas) {
                prop_assert!(block[..bytes.end].ends_with(&payload(meta)));
            }
            block[bit / 8] ^= 1 << (bit % 8);
            let mut decoder = Decoder::new(&block);
            for ((bytes, shape), &meta) in places.into_iter().zip(&metas) {
                let leader = bytes.start - shape.lead() as usize;
                let is_hit = bytes.contains(&(bit / 8)) || (leader + 8..leader + 64).contains(&(bit / 8));
                let expected = (!is_hit).then_some(StoredEntry { meta, epoch: 9 });
                prop_assert_eq!(decoder.decode(bytes.start, shape), expected);
            }
        }
    }
}
