//! Encodes blocks and links them into the checksum chain.

use crate::entry::TopicKey;
use crate::format::builder::BlockBuilder;
use crate::format::entry::encode_entry;
use crate::format::footer::{FooterBuilder, GroupHead};
use crate::format::{BLOCK_HEADER_BYTES, BlockHeader, BlockKind, Trailer, pages, section};
use crate::op::SegmentId;
use crate::page::{PAGE_BYTES, PageBuf};
use crate::segment::Io;
use crate::segment::slot::Live;
use crate::segment::table::{SegmentSlot, SegmentState, Segments};
use crate::topic::TopicState;
use crate::topic::table::Topics;
use crate::write::batch::{Batch, Group};
use crate::write::snapshot::Part;

/// Space in the active segment that is reserved for records while there is no spare.
const RESERVE_BYTES: u64 = 1 << 20;

/// See [`PendingBlock::sync_by_ns`].
pub(super) const NO_SYNC: u64 = u64::MAX;

/// The space that a block needs in its segment and in the footer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BlockSize {
    pub(super) pages: usize,
    pub(super) groups: usize,
    pub(super) entries: usize,
}

impl BlockSize {
    pub(super) fn of(batch: &Batch) -> BlockSize {
        BlockSize {
            pages: pages(batch.encoded_bytes()),
            groups: batch.groups().len(),
            entries: batch.groups().iter().map(|it| it.count as usize).sum(),
        }
    }
}

/// A block that is encoded but not synced.
#[derive(Debug)]
pub(super) struct PendingBlock {
    pub(super) seq: u64,
    pub(super) segment: SegmentSlot,
    pub(super) offset: u64,
    pub(super) bytes: usize,
    /// When its sync has to start, in monotonic nanoseconds: 0 for at once, and [`NO_SYNC`] if it
    /// can wait for that of a later block.
    pub(super) sync_by_ns: u64,
    /// `None` for a footer.
    pub(super) batch: Option<Batch>,
}

/// The end of the block chain.
///
/// Each block has the next sequence number and its predecessor's checksum. The active segment
/// always has room left for its footer and trailer.
#[derive(Debug)]
pub(crate) struct Chain {
    log_id: u128,
    epoch: u32,
    next_seq: u64,
    prev_crc: u32,
    synced_seq: u64,
    /// Where the next block starts in the active segment.
    page: u32,
    footer: FooterBuilder,
}

impl Chain {
    /// Continues after `last`, which must be synced before the next block is written.
    pub(crate) fn new(log_id: u128, epoch: u32, last: Option<BlockHeader>) -> Chain {
        let (seq, prev_crc) = last.map_or((0, 0), |last| (last.seq, last.crc));
        Chain {
            log_id,
            epoch,
            next_seq: seq + 1,
            prev_crc,
            synced_seq: seq,
            page: 1,
            footer: FooterBuilder::default(),
        }
    }

    /// Continues in a partly written segment.
    pub(crate) fn resume(&mut self, page: u32, footer: FooterBuilder) {
        (self.page, self.footer) = (page, footer);
    }

    pub(crate) fn page(&self) -> u32 {
        self.page
    }

    pub(super) fn synced_seq(&self) -> u64 {
        self.synced_seq
    }

    pub(super) fn on_synced(&mut self, seq: u64) {
        self.synced_seq = seq;
    }

    /// Returns whether a block fits the active segment and leaves `reserve` pages free.
    pub(super) fn fits(&self, size: BlockSize, reserve: usize, segments: &Segments) -> bool {
        let footer = BLOCK_HEADER_BYTES + self.footer.bytes_with(size.groups, size.entries);
        let needed = self.page as usize + size.pages + pages(footer) + 1 + reserve;
        segments
            .active()
            .is_some_and(|slot| needed as u64 * PAGE_BYTES as u64 <= segments.bytes(slot))
    }

    /// Encodes the batch's records, the checkpoint part and the batch's entries into `buffer`, and
    /// indexes the entries. They must be frozen. Acks that need no sync at once get one by
    /// `acks_due_ns`.
    pub(super) fn append(
        &mut self,
        buffer: &mut [u8],
        batch: Batch,
        part: &Part,
        acks_due_ns: u64,
        topics: &mut Topics,
        io: &mut Io,
    ) -> PendingBlock {
        let segment = io.segments.active().expect("the block fits a segment");
        let mut out = BlockBuilder::new(buffer);
        batch.encode_records(&mut out, &io.segments);
        part.encode(&mut out, &mut self.footer);
        let (mut entries, mut payload_bytes) = (0, 0);
        for group in batch.groups() {
            let key = topics.key(group.topic.slot());
            // Skipping a removed topic leaves a gap in a ledger that is never read again.
            if let Some(topic) = topics.resolve(group.topic) {
                entries += u64::from(group.count);
                payload_bytes += self.put_group(&mut out, group, key, topic, segment);
                if let timed @ 1.. = topic.index().tail().count_timed(group.first..group.end()) {
                    io.segments.note_timed(segment, timed);
                }
            }
        }
        self.footer.note_block(self.next_seq, self.prev_crc);
        let id = io.segments.id(segment);
        let header = self.link(out, BlockKind::Commit, id, topics.next_ledger());
        io.segments.extend(segment, header.seq, entries > 0);
        io.segments
            .acquire(segment, Live::new(entries, payload_bytes));
        for &freed in batch.freed() {
            io.segments.on_freed(freed, header.seq);
        }
        io.stats.cursor_bytes_written += (part.len() + batch.record_bytes()) as u64;
        PendingBlock {
            seq: header.seq,
            segment,
            offset: u64::from(header.page) * PAGE_BYTES as u64,
            bytes: header.pages as usize * PAGE_BYTES,
            sync_by_ns: match batch.needs_sync() || part.len() > 0 {
                true => 0,
                false if batch.has_records() => acks_due_ns,
                false => NO_SYNC,
            },
            batch: Some(batch),
        }
    }

    /// Encodes one group and returns its payload bytes.
    fn put_group(
        &mut self,
        out: &mut BlockBuilder<'_>,
        group: &Group,
        key: TopicKey,
        topic: &mut TopicState,
        segment: SegmentSlot,
    ) -> u64 {
        let span = topic.ledgers().span_of(group.first);
        let span = *span.expect("an unwritten entry has a ledger");
        let first_entry = span.position(group.first).entry;
        let (base, footer) = (self.page as usize * PAGE_BYTES, &mut self.footer);
        let mut payload_bytes = 0;
        out.section(section::ENTRIES, |out| {
            let epoch_and_count = u64::from(span.epoch) | u64::from(group.count) << 32;
            out.put_words([key.0, span.ledger, first_entry, epoch_and_count]);
            footer.begin_group(&GroupHead {
                topic: key.0,
                ledger: span.ledger,
                first_entry,
                offset: (base + out.offset()) as u32,
                count: group.count,
                epoch: span.epoch,
            });
            topic.store(group.first..group.end(), segment, |meta, payload| {
                let offset = (base + out.offset()) as u32;
                encode_entry(out.reserve(meta.stored_bytes()), meta, span.epoch, payload);
                footer.entry(meta.payload_bytes(), meta.messages, &meta.hints());
                payload_bytes += payload.len() as u64;
                offset
            });
            footer.end_group();
        });
        payload_bytes
    }

    /// Encodes the footer and trailer of the active segment, and activates `next`.
    pub(super) fn seal(
        &mut self,
        next: SegmentSlot,
        next_ledger: u64,
        footer: &mut PageBuf,
        trailer: &mut PageBuf,
        io: &mut Io,
    ) -> PendingBlock {
        let segment = io.segments.active().expect("a segment is active");
        let id = io.segments.id(segment);
        if self.page == 1 {
            // The segment was too small for its first block, so the footer takes that place.
            self.footer.note_block(self.next_seq, self.prev_crc);
        }
        footer.set_len(pages(BLOCK_HEADER_BYTES + self.footer.bytes_with(0, 0)) * PAGE_BYTES);
        let mut out = BlockBuilder::new(footer.as_mut_slice());
        self.footer.encode(io.segments.id(next).0, &mut out);
        let header = self.link(out, BlockKind::Footer, id, next_ledger);
        footer.set_len(header.pages as usize * PAGE_BYTES);
        Trailer {
            log_id: self.log_id,
            segment: id.0,
            page: header.page,
            pages: header.pages,
            crc: header.crc,
            seq: header.seq,
        }
        .encode(trailer.as_mut_slice());
        io.segments.extend(segment, header.seq, false);
        io.segments.activate(next);
        io.stats.segments_sealed += 1;
        self.page = 1;
        self.footer.clear();
        PendingBlock {
            seq: header.seq,
            segment,
            offset: u64::from(header.page) * PAGE_BYTES as u64,
            bytes: footer.len() + PAGE_BYTES,
            // Blocks of the next segment only count as synced once this one is.
            sync_by_ns: 0,
            batch: None,
        }
    }

    /// Writes the block's header and advances the chain past it.
    fn link(
        &mut self,
        block: BlockBuilder<'_>,
        kind: BlockKind,
        segment: SegmentId,
        next_ledger: u64,
    ) -> BlockHeader {
        let mut header = BlockHeader {
            kind,
            epoch: self.epoch,
            log_id: self.log_id,
            segment: segment.0,
            seq: self.next_seq,
            synced_through: self.synced_seq,
            next_ledger,
            prev_crc: self.prev_crc,
            page: self.page,
            crc: 0,
            used: 0,
            pages: 0,
            sections: 0,
        };
        block.finish(&mut header);
        self.next_seq += 1;
        self.prev_crc = header.crc;
        self.page += header.pages;
        header
    }
}

/// Returns the pages of the active segment that entries must leave to records. The reserve applies
/// whenever no spare is ready, because a creation in flight may still fail.
pub(super) fn reserve_pages(segments: &Segments) -> usize {
    match segments.active() {
        Some(slot) if segments.count(SegmentState::Ready) == 0 => {
            RESERVE_BYTES.min(segments.bytes(slot) / 4) as usize / PAGE_BYTES
        }
        _ => 0,
    }
}
