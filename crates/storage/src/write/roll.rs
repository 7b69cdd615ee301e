//! Ends the active segment: plans its footer, writes the pieces and seals it.

use super::Writer;
use crate::segment::Io;
use crate::segment::allocator::Allocator;
use crate::segment::table::SegmentSlot;
use crate::topic::table::Topics;
use crate::write::footer_plan::LEAD_DIVISOR;
use crate::write::snapshot::Part;

impl Writer {
    /// Seals the active segment early if its entries are all consumed. On a full disk entries may
    /// not use the last spare, so nothing else would roll the log and free that segment.
    pub(crate) fn roll_if_consumed(
        &mut self,
        allocator: &mut Allocator,
        topics: &Topics,
        io: &mut Io,
    ) {
        // Entries that have been accepted may be waiting for that very space.
        let is_blocked = self.schedule.segment_wait_ns.is_some()
            && self.buffered.is_idle()
            && self.direct.is_idle()
            && self.syncs.is_idle();
        if self.is_open()
            && (self.is_idle() || is_blocked)
            && io.segments.is_active_consumed()
            && let Some(spare) = io.segments.next_spare()
            && allocator.writable_pages(self.position(), io).is_none()
        {
            self.seal(spare, topics.next_ledger(), io);
        }
    }

    /// Fixes the place of the footer if the segment will soon be full, or reach its share of the index.
    #[inline(never)]
    pub(super) fn plan_footer(&mut self, allocator: &Allocator, io: &Io) {
        let (index_bytes, log_bytes) = self.index_budget;
        let index_bytes = index_bytes - index_bytes / LEAD_DIVISOR as u64;
        let ends_early = io.segments.exceeds_index_share(index_bytes, log_bytes);
        if let Some(plan) = self.chain.draft_plan(ends_early, &io.segments)
            && self.is_open()
            && allocator.has_spare_for_entries(&io.segments)
            // Zeros in flight could land on the pieces.
            && allocator.writable_pages(self.position(), io).is_none()
        {
            self.chain.set_plan(Some(plan));
        }
    }

    /// Starts writing the piece of the footer that is due, unless a block is in the way.
    ///
    /// Between direct commits a piece is a commit too. In the page cache, it would be left for the roll
    /// to sync.
    #[inline(never)]
    pub(super) fn write_footer_piece(&mut self, io: &Io) {
        let is_free = match io.uses_page_cache {
            true => self.direct.is_idle(),
            false => self.direct.staged_bytes() == 0,
        };
        if is_free
            && self.buffered.is_idle()
            && let Some((block, piece)) = self.chain.take_piece(self.piece_pages, &io.segments)
        {
            if io.uses_page_cache {
                let buffer = self.buffered.copy(piece);
                self.buffered.start(block, buffer, false);
            } else {
                self.direct.stage(piece.len(), 0, |buffer| {
                    buffer.copy_from_slice(piece);
                    block
                });
            }
        }
    }

    pub(super) fn seal(&mut self, next: SegmentSlot, next_ledger: u64, io: &mut Io) {
        let take_buffer = |len| self.buffered.take_buffer(len);
        let (block, extents) = self.chain.seal(next, next_ledger, take_buffer, io);
        self.checkpoint
            .on_block(block.seq, block.bytes, &Part::default());
        (self.schedule.segment_wait_ns, self.schedule.last_block_ns) = (None, io.now_ns);
        self.buffered
            .start_seal(block, extents.into_iter().flatten());
    }
}
