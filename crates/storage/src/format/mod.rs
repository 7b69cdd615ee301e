//! The on-disk format. Everything read is bounds-checked before use or allocation.
//!
//! Format 4 adds packs (`pack.rs`), the sections from 14 on and the encoding of entries. Segments and
//! blocks of format 3 are read as they are, and a log may hold both.
//!
//! Format 5 adds the sections 17 and 18, and changes no layout. The version fields stay 4, because a
//! cluster's log must be readable by earlier releases until all nodes are upgraded. Those would take a
//! block with a new section for an incomplete write, so the format of the directory or of the cluster
//! keeps them out.
//!
//! Format 6 adds section 19 with its [runs](run), the footer groups of such sections, the sections 20 and 21, and packs that are
//! made [in place](pack). It keeps earlier releases out in the same way.
//!
//! A segment file is a sequence of 4 KiB pages; all numbers are little endian.
//!
//! ```text
//! page 0            segment header
//! page 1 ..         consecutive blocks of whole pages
//! then              the footer block, if the segment is sealed
//! last page         the trailer: where the footer is, if the segment is sealed
//! ```
//!
//! Segment header (64 bytes used):
//! ```text
//!  0 u32 magic "PSG1"      16 u128 identity of the log     48 u64 longest block, bytes
//!  4 u32 crc32c of 8..64   32 u64  segment number          56 u64 zero
//!  8 u32 version           40 u64  segment length, bytes
//! 12 u32 zero
//! ```
//!
//! Block (a chain over all segments of a log):
//! ```text
//!  0 u32 magic "PBK1"                       48 u64 sequence number of the block, rising by 1
//!  4 u32 crc32c of bytes 8..used            56 u64 last sequence known to be synced
//!  8 u16 kind: 1 commit, 2 footer           64 u64 next ledger id
//! 10 u16 version                            72 u32 crc of the block before (0 for the first)
//! 12 u32 bytes used, header included        76 u32 page it starts at
//! 16 u32 length in pages                    80 u32 number of sections
//! 20 u32 epoch: count of opens              84 u32 zero
//! 24 u128 identity of the log               88 ..  sections, then padding to the page boundary
//! 40 u64 segment number
//! ```
//! Segment number, page and epoch distinguish a stale block from a live one: a recycled segment has
//! another number, and every open writes with a higher epoch than any block it saw. Padding is written as
//! zeros, except for a [copy of the header](HEADER_COPY_AT).
//!
//! Section: `u32 kind, u32 bytes of payload, payload`. Payloads:
//! ```text
//!  1 entries      u64 topic, u64 ledger, u64 first entry, u32 epoch, u32 count, stored entries
//!                 (`entry.rs`)
//!  2 marks        n x (u64 topic, u64 subscription, u64 ledger, u64 entry): mark-delete positions
//!  3 acked        u64 topic, u64 subscription, u64 ledger, u64 base, u32 count, u32 zero,
//!                 count x (u32 first entry - base, u32 entries)
//!  4 reset        u64 topic, u64 subscription, u64 1 if there is a position, u64 ledger, u64 entry
//!  5 freed        n x u64 segment or pack: reusable once this block is synced
//!  6 checkpoint starts   u64 number
//!  7 live segments       n x u64 segment: must exist (part of a checkpoint). A block that pads the space
//!                 before a footer repeats its own segment here.
//!  8 cursor       u64 topic, u64 subscription, u32 1 if it has a mark, u32 bitmaps, u64 ledger,
//!                 u64 entry of the mark,
//!                 bitmaps x (u64 ledger, u64 first entry, u32 words, u32 zero, words x u64 bits)
//!  9 checkpoint ends     u64 number
//! 10 summary      (footer) u64 first sequence, u64 next segment, u32 crc before the first block,
//!                 u32 blocks, u32 checkpoints started here, u32 ended here, their u64 numbers
//! 11 group        (footer) u64 topic, u64 ledger, u64 first entry, u32 offset of the first stored
//!                 entry, u32 count, u32 epoch, u32 0, count x (varint bytes of properties and
//!                 body, varint 2 x messages + 1 if hints follow; then u8 flags: 1 u32 hash of
//!                 the key, 2 zigzag varint publish time - that of the entry before in this
//!                 footer, 4 u64 deliver-at, u64 deadline). For section 19, the 0 is a 1 and the
//!                 records are those of `places.rs`.
//! 12 partial      u64 topic, u64 subscription, u64 ledger, u64 entry, u32 number of the first
//!                 word, u32 words of the whole set, words x u64 bits: 1 is a message not acked
//! 13 sequences    u64 topic, n x (u64 producer, u64 highest sequence); see also `dedup::FORGET`
//! 14 packs        n x (u64 pack, u64 crc of its directory, u64 a topic's key in the pack, u64 its
//!                 key here): must exist. With keys other than 0, only that topic's entries count.
//! 15 trimmed      u64 topic, u64 ledger, u64 entry: no entry up to here is live
//! 16 description  u64 topic, u32 crc and u32 length of the whole text, u32 offset, a part of the
//!                 text: the topic's metadata record, or nothing once it is deleted. Parts that
//!                 start at the end of the previous text extend it.
//! 17 attempts     u64 topic, u64 subscription, u64 ledger, u64 entry, u32 nacks, u32 deliveries,
//!                 u64 Unix ms of the redelivery or 0, u16 crashes, u16 of those alone, u32 1 if it
//!                 may be running, 2 if alone. The last record of an entry applies.
//! 18 ids          u64 topic, n x (u128 hash of the id, u64 ledger, u64 entry, u64 publish time)
//! 19 runs         like 1, but an entry may be a follower (`run.rs`)
//! 20 logged       u64 topic, u64 ledger, u64 entry: the log has had the entries up to here (`spool.rs`)
//! 21 packed ids   u64 topic, u64 ledger, u64 entry, u64 publish time, n x (the first 12 bytes of the hash of
//!                 the id, u16 its entry - that entry, u16 its publish time - that time, below 2^15)
//! ```
//!
//! Trailer (last page of a sealed segment, 64 bytes used):
//! ```text
//!  0 u32 magic "PTR1"      24 u64 segment number        40 u32 crc of the footer block
//!  4 u32 crc32c of 8..64   32 u32 page of the footer    44 u32 zero
//!  8 u128 identity         36 u32 its pages             48 u64 its sequence number
//! ```

pub(crate) mod ack_set;
pub(crate) mod attempts;
pub(crate) mod builder;
mod crc;
pub(crate) mod description;
pub(crate) mod entry;
pub(crate) mod footer;
pub(crate) mod gate;
pub(crate) mod ids;
pub(crate) mod pack;
pub(crate) mod places;
pub(crate) mod run;
pub(crate) mod spool;
pub(crate) mod tail;

use crate::format::run::Walk;
use crate::page::PAGE_BYTES;
use crate::position::Position;

pub(crate) const BLOCK_HEADER_BYTES: usize = 88;
pub(crate) const SECTION_HEADER_BYTES: usize = 8;
pub(crate) const ENTRIES_HEADER_BYTES: usize = 32;
pub(crate) const GROUP_HEADER_BYTES: usize = 40;
/// Longest entry in a footer group: two varints, and hints of every kind.
pub(crate) const GROUP_ENTRY_BYTES_MAX: usize = 5 + 5 + 1 + 4 + 10 + 16;

const SEGMENT_MAGIC: u32 = u32::from_le_bytes(*b"PSG1");
const BLOCK_MAGIC: u32 = u32::from_le_bytes(*b"PBK1");
const TRAILER_MAGIC: u32 = u32::from_le_bytes(*b"PTR1");
pub(crate) const VERSION: u16 = 4;
/// The formats that can be read.
pub(crate) const VERSIONS: std::ops::RangeInclusive<u32> = 3..=VERSION as u32;
const SMALL_BYTES: usize = 64;

/// Kinds of sections.
pub(crate) mod section {
    pub(crate) const ENTRIES: u32 = 1;
    pub(crate) const MARKS: u32 = 2;
    pub(crate) const ACKED: u32 = 3;
    pub(crate) const RESET: u32 = 4;
    pub(crate) const FREED: u32 = 5;
    pub(crate) const CHECKPOINT_START: u32 = 6;
    pub(crate) const LIVE_SEGMENTS: u32 = 7;
    pub(crate) const CURSOR: u32 = 8;
    pub(crate) const CHECKPOINT_END: u32 = 9;
    pub(crate) const SUMMARY: u32 = 10;
    pub(crate) const GROUP: u32 = 11;
    pub(crate) const PARTIAL: u32 = 12;
    pub(crate) const SEQUENCES: u32 = 13;
    pub(crate) const PACKS: u32 = 14;
    pub(crate) const TRIMMED: u32 = 15;
    pub(crate) const DESCRIPTION: u32 = 16;
    pub(crate) const ATTEMPTS: u32 = 17;
    pub(crate) const IDS: u32 = 18;
    pub(crate) const RUNS: u32 = 19;
    pub(crate) const LOGGED: u32 = 20;
    pub(crate) const PACKED_IDS: u32 = 21;
}

/// Returns the number of pages needed for `bytes`.
pub(crate) fn pages(bytes: usize) -> usize {
    bytes.div_ceil(PAGE_BYTES)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlockKind {
    Commit = 1,
    Footer = 2,
}

/// Where a block that may still be extended has a copy of its header: at the end of its only page.
/// The checksum does not cover it, and recovery and salvage read it only if the block is invalid.
pub(crate) const HEADER_COPY_AT: usize = PAGE_BYTES - BLOCK_HEADER_BYTES;

/// Header of a block, as laid out above.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockHeader {
    pub(crate) kind: BlockKind,
    pub(crate) crc: u32,
    pub(crate) used: u32,
    pub(crate) pages: u32,
    pub(crate) epoch: u32,
    pub(crate) log_id: u128,
    pub(crate) segment: u64,
    pub(crate) seq: u64,
    pub(crate) synced_through: u64,
    pub(crate) next_ledger: u64,
    pub(crate) prev_crc: u32,
    pub(crate) page: u32,
    pub(crate) sections: u32,
}

impl BlockHeader {
    /// Writes the header of a block whose sections are in place, and returns the checksum.
    pub(crate) fn seal(&self, block: &mut [u8]) -> u32 {
        self.seal_with(block, crc_fast::crc32_iscsi)
    }

    /// Like [`BlockHeader::seal`], with another way to compute the checksum of the bytes that it covers.
    #[inline(always)]
    fn seal_with(&self, block: &mut [u8], checksum: impl FnOnce(&[u8]) -> u32) -> u32 {
        let used = self.used as usize;
        block[used..].fill(0);
        self.encode(block);
        let crc = checksum(&block[8..used]);
        put_u32(block, 4, crc);
        crc
    }

    /// Writes all fields but the checksum.
    #[inline(always)]
    fn encode(&self, block: &mut [u8]) {
        put_u32(block, 0, BLOCK_MAGIC);
        block[8..10].copy_from_slice(&(self.kind as u16).to_le_bytes());
        block[10..12].copy_from_slice(&VERSION.to_le_bytes());
        put_u32(block, 12, self.used);
        put_u32(block, 16, self.pages);
        put_u32(block, 20, self.epoch);
        block[24..40].copy_from_slice(&self.log_id.to_le_bytes());
        put_u64(block, 40, self.segment);
        put_u64(block, 48, self.seq);
        put_u64(block, 56, self.synced_through);
        put_u64(block, 64, self.next_ledger);
        put_u32(block, 72, self.prev_crc);
        put_u32(block, 76, self.page);
        put_u32(block, 80, self.sections);
        put_u32(block, 84, 0);
    }

    /// Decodes a header and validates its magic, version and lengths. The checksum is not verified,
    /// because the rest of the block may not have been read.
    pub(crate) fn peek(bytes: &[u8]) -> Option<BlockHeader> {
        let mut r = Reader::new(bytes);
        if r.u32()? != BLOCK_MAGIC {
            return None;
        }
        let crc = r.u32()?;
        let kind = match r.u16()? {
            1 => BlockKind::Commit,
            2 => BlockKind::Footer,
            _ => return None,
        };
        if !VERSIONS.contains(&r.u16()?.into()) {
            return None;
        }
        let header = BlockHeader {
            kind,
            crc,
            used: r.u32()?,
            pages: r.u32()?,
            epoch: r.u32()?,
            log_id: r.u128()?,
            segment: r.u64()?,
            seq: r.u64()?,
            synced_through: r.u64()?,
            next_ledger: r.u64()?,
            prev_crc: r.u32()?,
            page: r.u32()?,
            sections: r.u32()?,
        };
        r.u32()?;
        let used = header.used as usize;
        (used >= BLOCK_HEADER_BYTES && header.pages as usize == pages(used)).then_some(header)
    }

    /// Returns the [copy of the header](HEADER_COPY_AT) in the first page of `bytes`, and that page
    /// with the copy as its header, if that is an intact block.
    pub(crate) fn from_copy(bytes: &[u8]) -> Option<(BlockHeader, Vec<u8>)> {
        let mut page = bytes.get(..PAGE_BYTES)?.to_vec();
        page.copy_within(HEADER_COPY_AT.., 0);
        let header = BlockHeader::peek(&page).filter(|it| it.is_intact(&page))?;
        Some((header, page))
    }

    /// Returns whether `next` continues a later version of this block, which the disk has lost.
    pub(crate) fn was_extended_before(&self, next: &BlockHeader) -> bool {
        (next.epoch, next.seq) == (self.epoch, self.seq.wrapping_add(1))
            && next.prev_crc != self.crc
    }

    /// Verifies the checksum of the whole block.
    pub(crate) fn is_intact(&self, block: &[u8]) -> bool {
        block
            .get(8..self.used as usize)
            .is_some_and(|bytes| crc_fast::crc32_iscsi(bytes) == self.crc)
    }

    /// Returns the sections of an intact block.
    pub(crate) fn sections<'a>(&self, block: &'a [u8]) -> Sections<'a> {
        let bytes = block
            .get(BLOCK_HEADER_BYTES..self.used as usize)
            .unwrap_or(&[]);
        Sections {
            at: BLOCK_HEADER_BYTES,
            rest: bytes,
            left: self.sections,
        }
    }
}

/// One section of a block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Section<'a> {
    pub(crate) kind: u32,
    /// Offset of the payload in the block.
    pub(crate) at: usize,
    pub(crate) payload: &'a [u8],
}

impl<'a> Section<'a> {
    /// Returns the stored entries, if it has any.
    pub(crate) fn entries(&self) -> Option<Walk<'a>> {
        let stored = self.payload.get(ENTRIES_HEADER_BYTES..)?;
        matches!(self.kind, section::ENTRIES | section::RUNS)
            .then(|| Walk::new(stored, self.kind == section::RUNS))
    }
}

/// An iterator over sections, which yields `None` for a malformed one.
#[derive(Debug)]
pub(crate) struct Sections<'a> {
    at: usize,
    rest: &'a [u8],
    left: u32,
}

impl<'a> Iterator for Sections<'a> {
    type Item = Option<Section<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            let clean = self.rest.is_empty();
            self.rest = &[];
            return if clean { None } else { Some(None) };
        }
        self.left -= 1;
        let mut r = Reader::new(self.rest);
        let section = (|| {
            let kind = r.u32()?;
            let bytes = r.u32()?;
            let payload = r.bytes(usize::try_from(bytes).ok()?)?;
            let at = self.at + SECTION_HEADER_BYTES;
            self.at = at + payload.len();
            self.rest = r.rest;
            Some(Section { kind, at, payload })
        })();
        if section.is_none() {
            self.left = 0;
            self.rest = &[];
        }
        Some(section)
    }
}

/// Header page of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) log_id: u128,
    pub(crate) segment: u64,
    pub(crate) bytes: u64,
    pub(crate) block_bytes_max: u64,
}

impl SegmentHeader {
    pub(crate) fn encode(&self, page: &mut [u8]) {
        page.fill(0);
        put_u32(page, 0, SEGMENT_MAGIC);
        put_u32(page, 8, u32::from(VERSION));
        page[16..32].copy_from_slice(&self.log_id.to_le_bytes());
        put_u64(page, 32, self.segment);
        put_u64(page, 40, self.bytes);
        put_u64(page, 48, self.block_bytes_max);
        let crc = crc_fast::crc32_iscsi(&page[8..SMALL_BYTES]);
        put_u32(page, 4, crc);
    }

    /// Returns the version of an intact header, even if it is unsupported.
    pub(crate) fn version(page: &[u8]) -> Option<u32> {
        let mut r = Reader::new(page.get(..SMALL_BYTES)?);
        if r.u32()? != SEGMENT_MAGIC || r.u32()? != crc_fast::crc32_iscsi(&page[8..SMALL_BYTES]) {
            return None;
        }
        r.u32()
    }

    pub(crate) fn decode(page: &[u8]) -> Option<SegmentHeader> {
        if !VERSIONS.contains(&SegmentHeader::version(page)?) {
            return None;
        }
        let mut r = Reader::new(&page[16..SMALL_BYTES]);
        let header = SegmentHeader {
            log_id: r.u128()?,
            segment: r.u64()?,
            bytes: r.u64()?,
            block_bytes_max: r.u64()?,
        };
        let page_bytes = PAGE_BYTES as u64;
        let sane = header.bytes <= u64::from(u32::MAX)
            && header.bytes.is_multiple_of(page_bytes)
            && header.bytes >= 4 * page_bytes
            && header.block_bytes_max <= header.bytes;
        sane.then_some(header)
    }
}

/// Trailer page of a sealed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub(crate) log_id: u128,
    pub(crate) segment: u64,
    pub(crate) page: u32,
    pub(crate) pages: u32,
    pub(crate) crc: u32,
    pub(crate) seq: u64,
}

impl Trailer {
    pub(crate) fn encode(&self, page: &mut [u8]) {
        page.fill(0);
        put_u32(page, 0, TRAILER_MAGIC);
        page[8..24].copy_from_slice(&self.log_id.to_le_bytes());
        put_u64(page, 24, self.segment);
        put_u32(page, 32, self.page);
        put_u32(page, 36, self.pages);
        put_u32(page, 40, self.crc);
        put_u64(page, 48, self.seq);
        let crc = crc_fast::crc32_iscsi(&page[8..SMALL_BYTES]);
        put_u32(page, 4, crc);
    }

    pub(crate) fn decode(page: &[u8]) -> Option<Trailer> {
        let mut r = Reader::new(page.get(..SMALL_BYTES)?);
        if r.u32()? != TRAILER_MAGIC || r.u32()? != crc_fast::crc32_iscsi(&page[8..SMALL_BYTES]) {
            return None;
        }
        let (log_id, segment, at, pages, crc) = (r.u128()?, r.u64()?, r.u32()?, r.u32()?, r.u32()?);
        r.u32()?;
        Some(Trailer {
            log_id,
            segment,
            page: at,
            pages,
            crc,
            seq: r.u64()?,
        })
    }
}

/// A bounds-checked decoder. Its methods return `None` at the end of the input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(rest: &'a [u8]) -> Reader<'a> {
        Reader { rest }
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(count)?;
        self.rest = rest;
        Some(bytes)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        let (&byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(byte)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(u16::from_le_bytes(*bytes))
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(u32::from_le_bytes(*bytes))
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(u64::from_le_bytes(*bytes))
    }

    pub(crate) fn u128(&mut self) -> Option<u128> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(u128::from_le_bytes(*bytes))
    }

    pub(crate) fn position(&mut self) -> Option<Position> {
        let (ledger, entry) = (self.u64()?, self.u64()?);
        Some(Position { ledger, entry })
    }

    #[inline]
    pub(crate) fn varint_u32(&mut self) -> Option<u32> {
        self.varint()?.try_into().ok()
    }

    /// Reads an unsigned LEB128 number.
    #[inline]
    pub(crate) fn varint(&mut self) -> Option<u64> {
        // An index page has thousands of numbers, and nearly all take one byte.
        if let [byte @ ..0x80, rest @ ..] = self.rest {
            self.rest = rest;
            return Some(u64::from(*byte));
        }
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = self.rest.split_first()?;
            self.rest = rest;
            let part = u64::from(byte & 0x7f);
            if shift == 63 && part > 1 {
                return None;
            }
            value |= part << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }
}

#[inline]
pub(crate) fn push_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(crate) fn put_u32(out: &mut [u8], at: usize, value: u32) {
    out[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

pub(crate) fn put_u64(out: &mut [u8], at: usize, value: u64) {
    out[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

/// Appends a section whose payload is `words`.
pub(crate) fn push_section(out: &mut Vec<u8>, kind: u32, words: &[u64]) {
    out.extend_from_slice(&kind.to_le_bytes());
    out.extend_from_slice(&((words.len() * 8) as u32).to_le_bytes());
    for word in words {
        out.extend_from_slice(&word.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn varints_round_trip() {
        for value in [0, 1, 127, 128, 16_383, 16_384, u64::MAX >> 1, u64::MAX] {
            let mut bytes = Vec::new();
            push_varint(&mut bytes, value);
            assert_eq!(Reader::new(&bytes).varint(), Some(value));
            assert_eq!(Reader::new(&bytes[..bytes.len() - 1]).varint(), None);
        }
        let mut too_long = [0xff; 10];
        too_long[9] = 2;
        assert_eq!(Reader::new(&too_long).varint(), None);
    }

    #[test]
    fn headers_and_trailers_round_trip_and_a_flipped_bit_is_detected() {
        let mut page = [0u8; PAGE_BYTES];
        let header = SegmentHeader {
            log_id: 7,
            segment: 3,
            bytes: 1 << 16,
            block_bytes_max: 1 << 15,
        };
        header.encode(&mut page);
        assert_eq!(SegmentHeader::decode(&page), Some(header));
        for bit in 0..SMALL_BYTES * 8 {
            let mut bad = page;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&bad), None, "bit {bit}");
        }
        let trailer = Trailer {
            log_id: 7,
            segment: 3,
            page: 9,
            pages: 2,
            crc: 5,
            seq: 11,
        };
        trailer.encode(&mut page);
        assert_eq!(Trailer::decode(&page), Some(trailer));
    }

    proptest! {
        #[test]
        fn any_bytes_are_walked_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let mut bytes = bytes;
            if bytes.len() >= 12 {
                bytes[..4].copy_from_slice(b"PBK1");
                bytes[8..12].copy_from_slice(&[1, 0, VERSION as u8, 0]);
            }
            if let Some(header) = BlockHeader::peek(&bytes) {
                let _ = header.is_intact(&bytes);
                prop_assert!(header.sections(&bytes).count() <= header.sections as usize + 1);
            }
            let sections = Sections { at: 0, rest: &bytes, left: u32::MAX };
            prop_assert!(sections.count() <= bytes.len() / SECTION_HEADER_BYTES + 1);
        }
    }
}
