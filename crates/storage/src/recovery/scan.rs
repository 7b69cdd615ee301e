//! Reads and validates one segment, from its footer or block by block.

use std::ops::Range;

use pelton_ordered::OrderedMap;

use crate::format::ack_set::decode_fragment;
use crate::format::attempts::Attempts;
use crate::format::description::DescriptionPart;
use crate::format::footer::{FooterBuilder, GroupHead, Summary, decode_summary};
use crate::format::ids::{PackedId, SentId};
use crate::format::pack::PackRef;
use crate::format::places::GroupEntry;
use crate::format::run::Shape;
use crate::format::{
    BLOCK_HEADER_BYTES, BlockHeader, BlockKind, ENTRIES_HEADER_BYTES, Reader, Section,
    SegmentHeader, Trailer, section,
};
use crate::op::{DiskError, SegmentId};
use crate::page::{PAGE_BYTES, PageBuf};
use crate::recovery::{RecoverError, SegmentInfo};

/// Reads whole pages of a segment at a byte offset. Returns the bytes read, or 0 at the end of the
/// file.
pub type ReadAt<'a> = dyn FnMut(SegmentId, u64, &mut [u8]) -> Result<usize, DiskError> + 'a;

/// Bytes read at once while scanning.
const WINDOW_BYTES: usize = 512 << 10;

/// A read-ahead buffer over a segment. A partial last page is padded with zeros.
pub(crate) struct Window<'a, 'b> {
    read: &'a mut ReadAt<'b>,
    segment: SegmentId,
    /// Bytes of the file, rounded up to a page.
    end: u64,
    at: u64,
    buffer: PageBuf,
}

impl<'a, 'b> Window<'a, 'b> {
    pub(crate) fn new(read: &'a mut ReadAt<'b>, info: SegmentInfo) -> Window<'a, 'b> {
        let end = info.bytes.next_multiple_of(PAGE_BYTES as u64);
        Window {
            read,
            segment: info.id,
            end,
            at: 0,
            buffer: PageBuf::new(0),
        }
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the file. Both are page-aligned.
    pub(crate) fn get(&mut self, offset: u64, len: usize) -> Result<&[u8], RecoverError> {
        let len = len.min(usize::try_from(self.end.saturating_sub(offset)).unwrap_or(usize::MAX));
        let have = self.at..self.at + self.buffer.len() as u64;
        if !(have.start <= offset && offset + len as u64 <= have.end) {
            let ahead = usize::try_from(self.end - offset.min(self.end)).unwrap_or(usize::MAX);
            self.fill(offset, len.max(WINDOW_BYTES.min(ahead)))?;
        }
        let from = (offset - self.at) as usize;
        Ok(&self.buffer.as_slice()[from..from + len])
    }

    /// Like [`Window::get`], without reading ahead. The range must be within the file.
    pub(crate) fn get_exact(&mut self, range: Range<u64>) -> Result<&[u8], RecoverError> {
        self.fill(range.start, (range.end - range.start) as usize)?;
        Ok(self.buffer.as_slice())
    }

    fn fill(&mut self, offset: u64, len: usize) -> Result<(), RecoverError> {
        // Clear first, so that growing does not copy stale bytes.
        self.buffer.set_len(0);
        self.buffer.set_len(len);
        self.at = offset;
        let mut done = 0;
        while done < len {
            let into = &mut self.buffer.as_mut_slice()[done..];
            let at = offset + done as u64;
            let read = (self.read)(self.segment, at, into).map_err(|error| RecoverError::Read {
                segment: self.segment,
                offset: at,
                error,
            })?;
            if read == 0 {
                break;
            }
            done += read.min(len - done);
        }
        self.buffer.as_mut_slice()[done..].fill(0);
        Ok(())
    }
}

/// A section with cursor or segment records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) seq: u64,
    pub(crate) kind: u32,
    pub(crate) payload: Vec<u8>,
}

/// An intact block after the end of the chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Orphan {
    pub(crate) header: BlockHeader,
    pub(crate) ledgers: Vec<u64>,
}

/// The contents of a segment.
#[derive(Debug, Default)]
pub(crate) struct SegmentScan {
    /// The index of its entries, kept encoded because most may turn out to be trimmed.
    pub(crate) footer: FooterBuilder,
    pub(crate) records: Vec<Record>,
    /// Block, topic, producer, and the highest sequence of its numbered entries in a group. Not in
    /// the footer.
    pub(crate) numbered: Vec<(u64, u64, u64, u64)>,
    /// Header of the first and last block of the chain.
    pub(crate) first: Option<BlockHeader>,
    pub(crate) last: Option<BlockHeader>,
    pub(crate) blocks: u32,
    pub(crate) starts: Vec<u64>,
    pub(crate) ends: Vec<u64>,
    /// The footer's summary, if the segment is sealed.
    pub(crate) sealed: Option<Summary>,
    /// Only the footer was read.
    pub(crate) by_footer: bool,
    /// The file has a trailer with its current id.
    pub(crate) has_trailer: bool,
    /// Page the chain ends at.
    pub(crate) end_page: u32,
    /// The page after the last block beyond the chain, whether that is torn or intact.
    pub(crate) remains_end: Option<u32>,
    /// The header that the last block needs, because an incomplete extension has overwritten it.
    pub(crate) restored: Option<[u8; BLOCK_HEADER_BYTES]>,
    pub(crate) orphans: Vec<Orphan>,
}

impl SegmentScan {
    /// Returns the highest `synced_through` of any intact block.
    pub(crate) fn synced_through(&self) -> u64 {
        let orphans = self
            .orphans
            .iter()
            .map(|orphan| orphan.header.synced_through);
        orphans
            .chain(self.last.map(|last| last.synced_through))
            .max()
            .unwrap_or(0)
    }

    /// Returns whether the last block of the chain is not the version of it that was written last.
    pub(crate) fn lacks_extension(&self) -> bool {
        let pair = self.last.zip(self.orphans.first().map(|it| it.header));
        self.restored.is_some() || pair.is_some_and(|(last, next)| last.was_extended_before(&next))
    }

    /// Returns whether the file has blocks with its current id.
    pub(crate) fn has_blocks(&self) -> bool {
        self.first.is_some() || !self.orphans.is_empty()
    }

    /// Returns the lowest sequence number found.
    pub(crate) fn order(&self) -> u64 {
        let orphan = self.orphans.iter().map(|orphan| orphan.header.seq).min();
        self.first
            .map(|first| first.seq)
            .or(orphan)
            .unwrap_or(u64::MAX)
    }

    /// Returns up to 64 ledgers in the segment, those of orphans first.
    pub(crate) fn ledgers(&self) -> Vec<u64> {
        let orphans = self
            .orphans
            .iter()
            .flat_map(|orphan| orphan.ledgers.iter().copied());
        let mut ledgers = Vec::new();
        for ledger in orphans.chain(self.footer.groups().map(|(head, _)| head.ledger)) {
            if !ledgers.contains(&ledger) && ledgers.len() < 64 {
                ledgers.push(ledger);
            }
        }
        ledgers
    }
}

/// Reads a sealed segment from its footer. Returns `None` if it has no valid one.
pub(crate) fn read_footer(
    window: &mut Window<'_, '_>,
    header: &SegmentHeader,
) -> Result<Option<SegmentScan>, RecoverError> {
    let page_bytes = PAGE_BYTES as u64;
    let last_page = header.bytes / page_bytes - 1;
    let Some(trailer) = Trailer::decode(window.get(last_page * page_bytes, PAGE_BYTES)?) else {
        return Ok(None);
    };
    let belongs = trailer.log_id == header.log_id && trailer.segment == header.segment;
    let (page, pages) = (u64::from(trailer.page), u64::from(trailer.pages));
    if !belongs || page == 0 || pages == 0 || page + pages > last_page {
        return Ok(None);
    }
    let offset = page * page_bytes;
    let Some(block) = BlockHeader::peek(window.get(offset, PAGE_BYTES)?) else {
        return Ok(None);
    };
    let same = (block.kind, block.crc, block.seq, block.pages, block.page)
        == (
            BlockKind::Footer,
            trailer.crc,
            trailer.seq,
            trailer.pages,
            trailer.page,
        );
    if !same || block.log_id != header.log_id || block.segment != header.segment {
        return Ok(None);
    }
    let bytes = window.get(offset, pages as usize * PAGE_BYTES)?;
    let mut scan = SegmentScan {
        by_footer: true,
        has_trailer: true,
        ..SegmentScan::default()
    };
    if !block.is_intact(bytes) || scan.accept_footer(&block, bytes, header.bytes).is_none() {
        return Ok(None);
    }
    let Some(summary) = &scan.sealed else {
        return Ok(None);
    };
    scan.first = Some(BlockHeader {
        seq: summary.first_seq,
        prev_crc: summary.first_prev_crc,
        ..block
    });
    scan.last = Some(block);
    scan.blocks = summary.blocks;
    scan.starts.clone_from(&summary.starts);
    scan.ends.clone_from(&summary.ends);
    scan.end_page = trailer.page + trailer.pages;
    Ok(Some(scan))
}

/// Follows the chain from the segment's first block, then searches for orphans.
pub(crate) fn scan_blocks(
    window: &mut Window<'_, '_>,
    header: &SegmentHeader,
) -> Result<SegmentScan, RecoverError> {
    let page_bytes = PAGE_BYTES as u64;
    let pages = (window.end.min(header.bytes) / page_bytes) as u32;
    let mut scan = SegmentScan::default();
    let mut page = 1;
    while page < pages && scan.sealed.is_none() {
        let Some(block) = peek_block(window, header, page, pages)? else {
            break;
        };
        let bytes = window.get(
            u64::from(page) * page_bytes,
            block.pages as usize * PAGE_BYTES,
        )?;
        if scan.accept_next(&block, bytes, header.bytes).is_none() {
            break;
        }
        page += block.pages;
    }
    if page < pages && scan.sealed.is_none() {
        let bytes = window.get(u64::from(page) * page_bytes, 2 * PAGE_BYTES)?;
        if scan.undo_extension(bytes, header, page).is_some() {
            page += 1;
        }
    }
    scan.end_page = page;
    let last_page = header.bytes / page_bytes - 1;
    let trailer = window.get(last_page * page_bytes, PAGE_BYTES)?;
    scan.has_trailer = Trailer::decode(trailer).is_some_and(|trailer| {
        trailer.log_id == header.log_id && trailer.segment == header.segment
    });
    if scan.sealed.is_none() {
        find_orphans(window, header, pages, &mut scan)?;
    }
    Ok(scan)
}

fn find_orphans(
    window: &mut Window<'_, '_>,
    header: &SegmentHeader,
    pages: u32,
    scan: &mut SegmentScan,
) -> Result<(), RecoverError> {
    let mut page = scan.end_page;
    while page < pages {
        let mut step = 1;
        if let Some(block) = peek_block(window, header, page, pages)? {
            scan.remains_end = scan.remains_end.max(Some(page + block.pages));
            let offset = u64::from(page) * PAGE_BYTES as u64;
            let bytes = window.get(offset, block.pages as usize * PAGE_BYTES)?;
            if block.is_intact(bytes) {
                step = block.pages;
                let ledgers = ledgers_of(&block, bytes);
                scan.orphans.push(Orphan {
                    header: block,
                    ledgers,
                });
            }
        }
        page += step;
    }
    Ok(())
}

/// Returns the header at `page` if it belongs to this segment and its lengths fit.
fn peek_block(
    window: &mut Window<'_, '_>,
    header: &SegmentHeader,
    page: u32,
    pages: u32,
) -> Result<Option<BlockHeader>, RecoverError> {
    let bytes = window.get(u64::from(page) * PAGE_BYTES as u64, PAGE_BYTES)?;
    Ok(BlockHeader::peek(bytes).filter(|block| belongs(block, header, page, pages)))
}

fn belongs(block: &BlockHeader, header: &SegmentHeader, page: u32, pages: u32) -> bool {
    block.log_id == header.log_id
        && block.segment == header.segment
        && block.page == page
        && block.pages <= pages - page
        && (block.kind == BlockKind::Footer || u64::from(block.used) <= header.block_bytes_max)
}

fn ledgers_of(block: &BlockHeader, bytes: &[u8]) -> Vec<u64> {
    let mut ledgers = Vec::new();
    for section in block.sections(bytes).flatten() {
        let mut r = Reader::new(section.payload);
        if section.entries().is_some()
            && let (Some(_), Some(ledger)) = (r.u64(), r.u64())
            && !ledgers.contains(&ledger)
        {
            ledgers.push(ledger);
        }
    }
    ledgers
}

impl SegmentScan {
    /// Adds a block if it is intact and continues the chain.
    fn accept_next(&mut self, block: &BlockHeader, bytes: &[u8], segment_bytes: u64) -> Option<()> {
        let follows = self.last.is_none_or(|last| {
            block.seq == last.seq.wrapping_add(1)
                && block.prev_crc == last.crc
                && block.epoch >= last.epoch
        });
        if !follows || !block.is_intact(bytes) {
            return None;
        }
        self.accept(block, bytes, segment_bytes)
    }

    /// Adds the block that the invalid `page` held before a write that extended it was cut short.
    /// Its entries have receipts, and only its header has been lost.
    fn undo_extension(&mut self, bytes: &[u8], segment: &SegmentHeader, page: u32) -> Option<()> {
        let (block, restored) =
            BlockHeader::from_copy(bytes).filter(|(it, _)| belongs(it, segment, page, page + 1))?;
        // If the next block continues this version, its write was complete, and it was damaged later.
        let next = BlockHeader::peek(bytes.get(PAGE_BYTES..)?);
        if next.is_some_and(|it| it.prev_crc == block.crc) {
            return None;
        }

        self.accept_next(&block, &restored, segment.bytes)?;
        self.restored = restored.first_chunk().copied();
        Some(())
    }

    /// Adds an intact block to the chain. Returns `None` and adds nothing if it is malformed.
    fn accept(&mut self, block: &BlockHeader, bytes: &[u8], segment_bytes: u64) -> Option<()> {
        let (footer, records) = (self.footer.save(), self.records.len());
        let lengths = (self.starts.len(), self.ends.len());
        let numbered = self.numbered.len();
        let accepted = match block.kind {
            BlockKind::Commit => self.accept_sections(block, bytes),
            BlockKind::Footer => self.check_footer(block, bytes, segment_bytes),
        };
        if accepted.is_none() {
            self.footer.roll_back(footer);
            self.records.truncate(records);
            self.starts.truncate(lengths.0);
            self.ends.truncate(lengths.1);
            self.numbered.truncate(numbered);
            self.sealed = None;
            return None;
        }
        self.first.get_or_insert(*block);
        self.last = Some(*block);
        self.blocks += 1;
        Some(())
    }

    fn accept_sections(&mut self, block: &BlockHeader, bytes: &[u8]) -> Option<()> {
        let base = block.page.checked_mul(PAGE_BYTES as u32)?;
        for section in block.sections(bytes) {
            let section = section?;
            match section.kind {
                section::ENTRIES | section::RUNS => {
                    let at = base.checked_add(u32::try_from(section.at).ok()?)?;
                    self.accept_entries(block.seq, &section, at)?;
                }
                section::CHECKPOINT_START | section::CHECKPOINT_END => {
                    let number = Reader::new(section.payload).u64()?;
                    if section.kind == section::CHECKPOINT_START {
                        self.starts.push(number);
                    } else {
                        self.ends.push(number);
                    }
                    self.accept_record(block.seq, section.kind, section.payload);
                }
                section::SUMMARY | section::GROUP => return None,
                kind => {
                    check_record(kind, section.payload)?;
                    self.accept_record(block.seq, kind, section.payload);
                }
            }
        }
        Some(())
    }

    fn accept_record(&mut self, seq: u64, kind: u32, payload: &[u8]) {
        self.records.push(Record {
            seq,
            kind,
            payload: payload.to_vec(),
        });
    }

    /// `at` is the payload's offset in the segment.
    fn accept_entries(&mut self, seq: u64, section: &Section<'_>, at: u32) -> Option<()> {
        let mut r = Reader::new(section.payload);
        let (topic, ledger, first_entry) = (r.u64()?, r.u64()?, r.u64()?);
        let (epoch, count) = (r.u32()?, r.u32()?);
        first_entry.checked_add(u64::from(count))?;
        let offset = at + ENTRIES_HEADER_BYTES as u32;
        let head = GroupHead {
            topic,
            ledger,
            first_entry,
            offset,
            count,
            epoch,
            has_runs: section.kind == section::RUNS,
        };
        self.footer.begin_group(&head);
        let (mut highest, mut entries, mut lead) = (OrderedMap::new(), section.entries()?, 0);
        for index in 0..u64::from(count) {
            let walked = entries.next()?;
            let stored = walked.entry?;
            let position = stored.meta.position;
            if (position.ledger, position.entry, stored.epoch)
                != (ledger, first_entry + index, epoch)
            {
                return None;
            }
            let shape =
                (walked.fields).map_or(Some(Shape::FULL), |it| Shape::follower(lead, it))?;
            lead = shape.lead() as usize + walked.stored.len();
            if stored.meta.is_numbered {
                let sequence = highest.entry(stored.meta.producer).or_default();
                *sequence = stored.meta.sequence.max(*sequence);
            }
            let meta = stored.meta;
            self.footer
                .entry(meta.payload_bytes(), meta.messages, shape, &meta.hints());
        }
        if entries.next().is_some() || count == 0 || ledger == 0 {
            return None;
        }
        self.footer.end_group();
        let numbered = highest.into_iter();
        self.numbered
            .extend(numbered.map(|(producer, sequence)| (seq, topic, producer, sequence)));
        Some(())
    }

    /// Checks that a footer agrees with the blocks scanned before it.
    fn check_footer(&mut self, block: &BlockHeader, bytes: &[u8], segment: u64) -> Option<()> {
        let mut footer = SegmentScan::default();
        footer.accept_footer(block, bytes, segment)?;
        if !footer.footer.has_same_groups(&self.footer) {
            return None;
        }
        self.sealed = footer.sealed;
        Some(())
    }

    fn accept_footer(&mut self, block: &BlockHeader, bytes: &[u8], segment: u64) -> Option<()> {
        for section in block.sections(bytes) {
            let section = section?;
            match section.kind {
                section::SUMMARY => self.sealed = Some(decode_summary(section.payload)?),
                section::GROUP => self
                    .footer
                    .push_group(section.payload, |entry| is_inside(entry, segment))?,
                _ => return None,
            }
        }
        self.sealed.is_some().then_some(())
    }
}

/// Returns whether an entry lies within the data area of a segment.
fn is_inside(entry: &GroupEntry, segment_bytes: u64) -> bool {
    u64::from(entry.offset) >= (PAGE_BYTES + BLOCK_HEADER_BYTES) as u64
        && entry.end() <= segment_bytes
}

/// Checks a record's length against its counts.
fn check_record(kind: u32, payload: &[u8]) -> Option<()> {
    let words = |each: usize| (payload.len().is_multiple_of(each * 8)).then_some(());
    match kind {
        section::MARKS => words(4),
        section::FREED | section::LIVE_SEGMENTS => words(1),
        section::RESET => (payload.len() == 40).then_some(()),
        section::PACKS => words(PackRef::PAYLOAD_BYTES / 8),
        section::ATTEMPTS => (payload.len() == Attempts::PAYLOAD_BYTES).then_some(()),
        section::IDS => (payload.len() % SentId::BYTES == 8).then_some(()),
        section::PACKED_IDS => words(PackedId::BYTES / 8).filter(|()| payload.len() > 32),
        section::TRIMMED | section::LOGGED => (payload.len() == 24).then_some(()),
        section::DESCRIPTION => DescriptionPart::decode(payload).map(drop),
        section::PARTIAL => decode_fragment(payload).map(|_| ()),
        section::SEQUENCES => (payload.len() % 16 == 8).then_some(()),
        section::ACKED => {
            let mut r = Reader::new(payload);
            r.bytes(32)?;
            let count = r.u32()?;
            r.u32()?;
            (u64::from(count) * 8 == r.rest.len() as u64).then_some(())
        }
        section::CURSOR => {
            let mut r = Reader::new(payload);
            r.bytes(20)?;
            let bitmaps = r.u32()?;
            r.bytes(16)?;
            for _ in 0..bitmaps {
                r.bytes(16)?;
                let words = u64::from(r.u32()?);
                r.u32()?;
                if words * 8 > r.rest.len() as u64 {
                    return None;
                }
                r.bytes(words as usize * 8)?;
            }
            r.rest.is_empty().then_some(())
        }
        // An unknown record cannot safely be skipped.
        _ => None,
    }
}
