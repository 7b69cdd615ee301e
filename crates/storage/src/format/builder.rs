//! Encoders for blocks and for the sections that both batches and checkpoints write.

use crc_fast::{CrcAlgorithm, Digest};

use crate::entry::{SubKey, TopicKey};
use crate::format::crc::concatenate;
use crate::format::{
    BLOCK_HEADER_BYTES, BlockHeader, ENTRIES_HEADER_BYTES, SECTION_HEADER_BYTES, pages,
    push_section, put_u32, section,
};
use crate::page::PAGE_BYTES;
use crate::position::Position;

/// Identifies a cursor within the log.
pub(crate) type CursorKey = (TopicKey, SubKey);

/// Size of a section written by [`push_cursor_section`].
pub(crate) const CURSOR_SECTION_BYTES: usize = SECTION_HEADER_BYTES + 40;
/// Size of a section written by [`push_acked_section`].
pub(crate) const ACKED_SECTION_BYTES: usize = SECTION_HEADER_BYTES + 48;

/// Appends a `reset` section, or a `cursor` section without bitmaps. They share a layout.
pub(crate) fn push_cursor_section(
    out: &mut Vec<u8>,
    kind: u32,
    (topic, sub): CursorKey,
    mark: Option<Position>,
) {
    let (has_mark, at) = (u64::from(mark.is_some()), mark.unwrap_or_default());
    push_section(out, kind, &[topic.0, sub.0, has_mark, at.ledger, at.entry]);
}

/// Appends an `acked` section with one range.
pub(crate) fn push_acked_section(
    out: &mut Vec<u8>,
    (topic, sub): CursorKey,
    first: Position,
    count: u32,
) {
    let range = u64::from(count) << 32;
    let words = [topic.0, sub.0, first.ledger, first.entry, 1, range];
    push_section(out, section::ACKED, &words);
}

/// Size of a section written by [`push_trimmed_section`] or [`push_logged_section`].
pub(crate) const TRIMMED_SECTION_BYTES: usize = SECTION_HEADER_BYTES + 24;

pub(crate) fn push_trimmed_section(out: &mut Vec<u8>, topic: TopicKey, last: Position) {
    push_section(out, section::TRIMMED, &[topic.0, last.ledger, last.entry]);
}

pub(crate) fn push_logged_section(out: &mut Vec<u8>, topic: TopicKey, last: Position) {
    push_section(out, section::LOGGED, &[topic.0, last.ledger, last.entry]);
}

/// Appends a `sequences` section of `(producer, sequence)` pairs.
pub(crate) fn push_sequences_section(
    out: &mut Vec<u8>,
    topic: TopicKey,
    sequences: impl Iterator<Item = (u64, u64)>,
) {
    let mut words = vec![topic.0];
    words.extend(sequences.flat_map(<[u64; 2]>::from));
    push_section(out, section::SEQUENCES, &words);
}

/// The length and checksum of whole pages that follow the first page of a block, and are written before
/// the rest of it.
#[derive(Debug)]
pub(crate) struct EarlyPages(Digest);

impl Default for EarlyPages {
    fn default() -> EarlyPages {
        EarlyPages(Digest::new(CrcAlgorithm::Crc32Iscsi))
    }
}

impl EarlyPages {
    pub(crate) fn count(&self) -> usize {
        self.0.get_amount() as usize / PAGE_BYTES
    }

    pub(crate) fn extend(&mut self, pages: &[u8]) {
        self.0.update(pages);
    }
}

/// For a smaller entry, summing its bytes again is about as fast as reusing its checksum.
const SUMMED_ONCE_BYTES_MIN: usize = 16 << 10;

/// Fills a buffer, which must be large enough, with the sections of a block.
pub(crate) struct BlockBuilder<'a> {
    bytes: &'a mut [u8],
    len: usize,
    sections: u32,
    /// Where the last section from [`BlockBuilder::section`] starts.
    last_section: usize,
}

impl<'a> BlockBuilder<'a> {
    pub(crate) fn new(bytes: &'a mut [u8]) -> BlockBuilder<'a> {
        BlockBuilder {
            bytes,
            len: BLOCK_HEADER_BYTES,
            sections: 0,
            last_section: 0,
        }
    }

    /// Returns the offset of the next byte in the block.
    pub(crate) fn offset(&self) -> usize {
        self.len
    }

    /// Returns the next `count` bytes for the caller to fill.
    pub(crate) fn reserve(&mut self, count: usize) -> &mut [u8] {
        let at = self.len;
        self.len += count;
        &mut self.bytes[at..self.len]
    }

    pub(crate) fn put_words<const N: usize>(&mut self, words: [u64; N]) {
        self.reserve(N * 8)
            .copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
    }

    /// Appends `count` sections that are already encoded.
    pub(crate) fn put_sections(&mut self, bytes: &[u8], count: u32) {
        self.reserve(bytes.len()).copy_from_slice(bytes);
        self.sections += count;
    }

    /// Appends a section whose payload is written by `fill`.
    #[inline]
    pub(crate) fn section(&mut self, kind: u32, fill: impl FnOnce(&mut Self)) {
        let at = self.len;
        put_u32(self.reserve(SECTION_HEADER_BYTES), 0, kind);
        fill(self);
        let payload = self.len - at - SECTION_HEADER_BYTES;
        put_u32(self.bytes, at + 4, payload as u32);
        self.last_section = at;
        self.sections += 1;
    }

    /// Sets the lengths and the section count in the `header` of a block of `used` bytes. Returns its padded size.
    #[inline(always)]
    fn set_counts(&self, used: usize, header: &mut BlockHeader) -> usize {
        let pages = pages(used);
        (header.used, header.pages) = (used as u32, pages as u32);
        header.sections = self.sections;
        pages * PAGE_BYTES
    }

    /// Sets the lengths, section count and checksum of `header`, and writes it.
    pub(crate) fn finish(self, header: &mut BlockHeader) {
        let padded = self.set_counts(self.len, header);
        header.crc = header.seal(&mut self.bytes[..padded]);
    }

    /// Like [`BlockBuilder::finish`], for a block whose entries have just been encoded. If it ends with a lone large
    /// one, the checksum of that stands in for its bytes.
    pub(crate) fn finish_encoded(self, header: &mut BlockHeader) {
        let (at, used) = (self.last_section, self.len);
        let entry_at = at + SECTION_HEADER_BYTES + ENTRIES_HEADER_BYTES;
        let u32_at = |at: usize| {
            self.bytes[at..]
                .first_chunk()
                .map(|it| u32::from_le_bytes(*it))
        };
        let is_lone = used >= entry_at + SUMMED_ONCE_BYTES_MIN
            && u32_at(at) == Some(section::ENTRIES)
            && u32_at(at + 4) == Some((used - at - SECTION_HEADER_BYTES) as u32)
            && u32_at(entry_at - 4) == Some(1);
        let Some(entry_crc) = is_lone.then(|| u32_at(entry_at)).flatten() else {
            return self.finish(header);
        };
        let (padded, entry_bytes) = (self.set_counts(used, header), used - (entry_at + 4));
        header.crc = header.seal_with(&mut self.bytes[..padded], |covered| {
            let head_crc = crc_fast::crc32_iscsi(&covered[..covered.len() - entry_bytes]);
            let crc = concatenate(head_crc, entry_crc, entry_bytes);
            debug_assert_eq!(crc, crc_fast::crc32_iscsi(covered));
            crc
        });
    }

    /// Like [`BlockBuilder::finish`], for a block whose `early` pages were left out of the buffer.
    pub(crate) fn finish_around(self, early: &EarlyPages, header: &mut BlockHeader) {
        if early.count() == 0 {
            return self.finish(header);
        }
        self.set_counts(self.len + early.count() * PAGE_BYTES, header);
        header.encode(self.bytes);
        self.bytes[self.len..].fill(0);
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        digest.update(&self.bytes[8..PAGE_BYTES]);
        digest.combine(&early.0);
        digest.update(&self.bytes[PAGE_BYTES..self.len]);
        header.crc = digest.finalize() as u32;
        put_u32(self.bytes, 4, header.crc);
    }
}
