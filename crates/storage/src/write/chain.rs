//! Encodes blocks and links them into the checksum chain.

use crate::entry::TopicKey;
use crate::format::builder::{BlockBuilder, EarlyPages};
use crate::format::footer::{FooterBuilder, GroupHead};
use crate::format::gate::FormatGate;
use crate::format::run::{Encoder, RUNS_BODY_LIMIT};
use crate::format::{
    BLOCK_HEADER_BYTES, BlockHeader, BlockKind, SECTION_HEADER_BYTES, Trailer, pages, section,
};
use crate::op::SegmentId;
use crate::page::{PAGE_BYTES, PageBuf, offset_of};
use crate::segment::Io;
use crate::segment::slot::Live;
use crate::segment::table::{SegmentSlot, SegmentState, Segments};
use crate::topic::TopicState;
use crate::topic::table::Topics;
use crate::write::batch::{Batch, Group};
use crate::write::footer_plan::{FooterPlan, Fullness};
use crate::write::last_block::LastBlock;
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
    /// It replaces the previous block, whose contents it includes; see [`LastBlock`].
    pub(super) is_extension: bool,
    /// When its sync has to start, in monotonic nanoseconds: 0 for at once, and [`NO_SYNC`] if it
    /// can wait for that of a later block.
    pub(super) sync_by_ns: u64,
    pub(super) content: Content,
}

impl PendingBlock {
    /// Returns by how many bytes the log grows.
    pub(super) fn added_bytes(&self) -> usize {
        if self.is_extension { 0 } else { self.bytes }
    }
}

#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all are batches, and a box would allocate for each commit"
)]
pub(super) enum Content {
    Batch(Batch),
    /// All that a roll writes to the old segment.
    Footer,
    /// See [`FooterPlan`]. It is no block of the chain, and has the sequence number of the last one.
    FooterPiece,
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
    /// No block extends beyond the place that it gives the footer.
    plan: Option<Box<FooterPlan>>,
    last: LastBlock,
    gate: FormatGate,
}

impl Chain {
    /// Continues after `last`, which must be synced before the next block is written.
    pub(crate) fn new(
        log_id: u128,
        epoch: u32,
        last: Option<BlockHeader>,
        gate: FormatGate,
    ) -> Chain {
        let (seq, prev_crc) = last.map_or((0, 0), |last| (last.seq, last.crc));
        Chain {
            log_id,
            epoch,
            next_seq: seq + 1,
            prev_crc,
            synced_seq: seq,
            page: 1,
            footer: FooterBuilder::default(),
            plan: None,
            last: LastBlock::default(),
            gate,
        }
    }

    /// Continues in a partly written segment.
    pub(crate) fn resume(&mut self, page: u32, footer: FooterBuilder) {
        (self.page, self.footer) = (page, footer);
    }

    pub(crate) fn page(&self) -> u32 {
        self.page
    }

    pub(super) fn last_block(&mut self) -> &mut LastBlock {
        &mut self.last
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
        let needs_sync = batch.needs_sync() || part.len() > 0;
        let (mut out, extended) = self.last.begin(&batch, needs_sync, buffer);
        match extended {
            Some(last) => {
                (self.next_seq, self.prev_crc, self.page) = (last.seq, last.prev_crc, last.page)
            }
            None => self.footer.note_block(self.next_seq, self.prev_crc),
        }
        batch.encode_records(&mut out, &io.segments);
        part.encode(&mut out, &mut self.footer);
        let (mut entries, mut payload_bytes) = (0, 0);
        for group in batch.groups().iter().filter(|it| it.count > 0) {
            let key = topics.key(group.topic.slot());
            // Skipping a removed topic leaves a gap in a ledger that is never read again.
            if let Some(topic) = topics.resolve(group.topic) {
                entries += u64::from(group.count);
                let has_runs = group.count > 1
                    && batch.entry_bytes() <= RUNS_BODY_LIMIT
                    && self.gate.allows(6);
                payload_bytes += self.put_group(&mut out, (group, has_runs), key, topic, segment);
                if let timed @ 1.. = topic.index().tail().count_timed(group.first..group.end()) {
                    io.segments.note_timed(segment, timed);
                }
            }
        }
        let id = io.segments.id(segment);
        let header = self.link(BlockKind::Commit, id, topics.next_ledger(), |it| {
            out.finish_encoded(it)
        });
        if !needs_sync && io.uses_page_cache {
            self.last.keep(header, buffer);
        }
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
            is_extension: extended.is_some(),
            sync_by_ns: match needs_sync {
                true => 0,
                false if batch.has_records() => acks_due_ns,
                false => NO_SYNC,
            },
            content: Content::Batch(batch),
        }
    }

    /// Encodes one group and returns its payload bytes.
    fn put_group(
        &mut self,
        out: &mut BlockBuilder<'_>,
        (group, has_runs): (&Group, bool),
        key: TopicKey,
        topic: &mut TopicState,
        segment: SegmentSlot,
    ) -> u64 {
        let span = topic.ledgers().span_of(group.first);
        let span = *span.expect("an unwritten entry has a ledger");
        let first_entry = span.position(group.first).entry;
        let (base, footer) = (self.page as usize * PAGE_BYTES, &mut self.footer);
        let (mut payload_bytes, mut encoder) = (0, Encoder::new(span.epoch, has_runs));
        let kind = if has_runs {
            section::RUNS
        } else {
            section::ENTRIES
        };
        out.section(kind, |out| {
            let epoch_and_count = u64::from(span.epoch) | u64::from(group.count) << 32;
            out.put_words([key.0, span.ledger, first_entry, epoch_and_count]);
            footer.begin_group(&GroupHead {
                topic: key.0,
                ledger: span.ledger,
                first_entry,
                offset: (base + out.offset()) as u32,
                count: group.count,
                epoch: span.epoch,
                has_runs,
            });
            topic.store(
                group.first..group.end(),
                segment,
                #[inline(always)]
                |meta, payload| {
                    let offset = (base + out.offset()) as u32;
                    let shape = encoder.push(out, meta, payload);
                    footer.entry(meta.payload_bytes(), meta.messages, shape, &meta.hints());
                    payload_bytes += payload.len() as u64;
                    (offset, shape)
                },
            );
            footer.end_group();
        });
        payload_bytes
    }

    /// Allocates and touches the memory for a footer of `bytes`.
    pub(super) fn prepare_footer(&mut self, bytes: usize) {
        self.footer.prepare(bytes);
    }

    /// Returns the page at which the footer is planned to start.
    pub(super) fn footer_page(&self) -> Option<u32> {
        self.plan.as_ref().map(|it| it.page() as u32)
    }

    /// Returns the number of pages that are left for blocks before the planned footer.
    pub(super) fn pages_before_footer(&self) -> usize {
        self.footer_page()
            .map_or(usize::MAX, |it| (it - self.page) as usize)
    }

    /// Returns whether the footer has no plan, although `pages` of it could be written.
    pub(super) fn lacks_plan_for(&self, pages: usize) -> bool {
        self.footer.final_pages().len() >= pages && self.plan.is_none()
    }

    /// Returns a plan for the footer if it is time for one. See [`FooterPlan::new`].
    pub(super) fn draft_plan(&self, ends_early: bool, segments: &Segments) -> Option<FooterPlan> {
        FooterPlan::new(self.fullness(segments.active()?, segments), ends_early)
    }

    pub(super) fn set_plan(&mut self, plan: Option<FooterPlan>) {
        self.plan = plan.map(Box::new);
    }

    fn fullness(&self, active: SegmentSlot, segments: &Segments) -> Fullness {
        Fullness {
            page: self.page as usize,
            footer_pages: pages(BLOCK_HEADER_BYTES + self.footer.bytes_with(0, 0)),
            trailer_page: segments.bytes(active) as usize / PAGE_BYTES - 1,
        }
    }

    /// Returns the piece of the planned footer that is due, which the caller has to write.
    pub(super) fn take_piece(
        &mut self,
        pages_min: usize,
        segments: &Segments,
    ) -> Option<(PendingBlock, &[u8])> {
        let (plan, segment) = self.plan.as_mut().zip(segments.active())?;
        let (page, piece) =
            plan.take_piece(self.footer.final_pages(), self.page as usize, pages_min)?;
        let block = PendingBlock {
            seq: self.next_seq - 1,
            segment,
            offset: offset_of(page),
            bytes: piece.len(),
            is_extension: false,
            sync_by_ns: NO_SYNC,
            content: Content::FooterPiece,
        };
        Some((block, piece))
    }

    /// Fills `buffer` with a block that changes nothing: it only says that its own segment exists.
    fn pad(&mut self, buffer: &mut [u8], id: SegmentId, next_ledger: u64) {
        let words = (buffer.len() - BLOCK_HEADER_BYTES - SECTION_HEADER_BYTES) / 8;
        let mut out = BlockBuilder::new(buffer);
        out.section(section::LIVE_SEGMENTS, |out| {
            (0..words).for_each(|_| out.put_words([id.0]))
        });
        self.footer.note_block(self.next_seq, self.prev_crc);
        self.link(BlockKind::Commit, id, next_ledger, |it| out.finish(it));
    }

    /// Encodes what the active segment lacks of its footer and trailer, and activates `next`. Returns the
    /// bytes to write, each with their offset. `take_buffer` returns a buffer of the given length.
    pub(super) fn seal(
        &mut self,
        next: SegmentSlot,
        next_ledger: u64,
        mut take_buffer: impl FnMut(usize) -> PageBuf,
        io: &mut Io,
    ) -> (PendingBlock, [Option<(u64, PageBuf)>; 3]) {
        let segment = io.segments.active().expect("a segment is active");
        let (id, now) = (
            io.segments.id(segment),
            self.fullness(segment, &io.segments),
        );
        if self.page == 1 {
            // The segment was too small for its first block, so the footer takes that place.
            self.footer.note_block(self.next_seq, self.prev_crc);
        }
        let planned = self.plan.take().and_then(|it| it.finish(now));
        let (gap, early): (usize, EarlyPages) = planned.unwrap_or_default();
        let mut front = take_buffer((gap + now.footer_pages - early.count()) * PAGE_BYTES);
        let (padding, footer) = front.as_mut_slice().split_at_mut(gap * PAGE_BYTES);
        if gap > 0 {
            self.pad(padding, id, next_ledger);
        }
        let mut out = BlockBuilder::new(footer);
        self.footer
            .encode(io.segments.id(next).0, early.count(), &mut out);
        let header = self.link(BlockKind::Footer, id, next_ledger, |it| {
            out.finish_around(&early, it)
        });
        front.set_len((gap + header.pages as usize - early.count()) * PAGE_BYTES);
        // The pieces lie between the footer's first page and its last ones.
        let back = (early.count() > 0).then(|| {
            let split = (gap + 1) * PAGE_BYTES;
            let mut back = take_buffer(front.len() - split);
            back.as_mut_slice()
                .copy_from_slice(&front.as_slice()[split..]);
            front.set_len(split);
            (offset_of(header.page as usize + 1 + early.count()), back)
        });
        let mut trailer = take_buffer(PAGE_BYTES);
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
        self.last.close();
        let offset = offset_of(now.page);
        let block = PendingBlock {
            seq: header.seq,
            segment,
            offset,
            bytes: (gap + header.pages as usize + 1) * PAGE_BYTES,
            is_extension: false,
            // Blocks of the next segment only count as synced once this one is.
            sync_by_ns: 0,
            content: Content::Footer,
        };
        let trailer = (offset_of(now.trailer_page), trailer);
        (block, [Some((offset, front)), back, Some(trailer)])
    }

    /// Has `finish` complete and write the header of a block, and advances the chain past that block.
    fn link(
        &mut self,
        kind: BlockKind,
        segment: SegmentId,
        next_ledger: u64,
        finish: impl FnOnce(&mut BlockHeader),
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
        finish(&mut header);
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
