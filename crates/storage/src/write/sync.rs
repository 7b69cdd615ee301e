//! Tracks written blocks until they are synced, and makes their entries ready.

use std::collections::VecDeque;

use crate::entry::{Durability, Ticket};
use crate::event::Events;
use crate::op::DiskOpKind;
use crate::options::Options;
use crate::segment::Io;
use crate::segment::table::SegmentSlot;
use crate::topic::table::{TopicRef, Topics};
use crate::write::batches::Batches;
use crate::write::chain::{Content, NO_SYNC, PendingBlock};

/// Synced pages leave the page cache in steps of at least this size. Dropping 64 MiB at once takes a CPU
/// for up to 8 ms, and the next writes then need memory that is in no cache.
const DROP_BYTES: u64 = 1 << 20;
/// A segment with more live bytes has consumers that lag, and will read it through the page cache.
const BACKLOG_BYTES: u64 = 8 << 20;

/// Consecutive blocks of a segment that the same sync will cover. A slow disk can leave 100,000 small
/// blocks unsynced, so they are not kept one by one.
#[derive(Debug)]
struct Span {
    /// The sequence number of the last block.
    seq: u64,
    segment: SegmentSlot,
    offset: u64,
    bytes: u64,
    sync_by_ns: u64,
    ticket: Ticket,
    /// The number of its items in [`SyncTracker::ends`].
    ends: usize,
    /// The bytes of its entries that still count in [`Batches::waiting_bytes`], and of the others.
    waiting_bytes: u64,
    cached_bytes: u64,
    has_footer: bool,
}

impl Span {
    /// Drops the pages up to the end of a synced span, if that completes a step or the segment.
    /// `seen_reads` counts the reads of open segments before the last step.
    #[inline(never)]
    fn drop_cache(&self, seen_reads: &mut u64, io: &mut Io) {
        let end = self.offset + self.bytes;
        let bytes = match self.has_footer {
            true => io.segments.bytes(self.segment),
            false if end / DROP_BYTES > self.offset / DROP_BYTES => {
                let reads = io.stats.reads_active_segment;
                let is_read = std::mem::replace(seen_reads, reads) != reads;
                if is_read || io.segments.live_bytes_in(self.segment) > BACKLOG_BYTES {
                    return;
                }
                end
            }
            false => return,
        };
        let segment = io.segments.id(self.segment);
        io.ops.push(DiskOpKind::DropCache { segment, bytes });
    }
}

/// The blocks that are written but not synced, oldest first.
///
/// At most one sync or commit is in flight, and the synced blocks are always a prefix of the chain.
#[derive(Debug, Default)]
pub(super) struct SyncTracker {
    spans: VecDeque<Span>,
    /// The topics with entries in `spans`, each with the ordinal after those entries.
    ends: VecDeque<(TopicRef, u64)>,
    bytes: u64,
    /// The bytes of `Written` entries that no longer hold appends back, and their limit.
    cached_bytes: u64,
    cached_bytes_max: u64,
    /// Whether synced pages stay in the page cache, for the writes after their segment is reused.
    keeps_cache: bool,
    /// See [`Span::drop_cache`].
    seen_reads: u64,
    /// The earliest [`PendingBlock::sync_by_ns`] of `spans`, if any needs a sync.
    sync_by_ns: Option<u64>,
    /// The last block that the sync or commit in flight covers.
    in_flight: Option<u64>,
    written: Ticket,
    /// The ticket of the last written batch with entries. Records can overtake replayed ones.
    entries_written: Ticket,
    synced: Ticket,
    /// A block of this epoch is synced, so the epoch cannot be reused. `Written` entries wait for
    /// this, because after a power loss their positions could otherwise be assigned again.
    epoch_synced: bool,
}

impl SyncTracker {
    pub(super) fn new(options: &Options) -> SyncTracker {
        SyncTracker {
            cached_bytes_max: options.cached_bytes_max(),
            keeps_cache: options.prepare,
            ..SyncTracker::default()
        }
    }

    pub(super) fn cached_bytes(&self) -> u64 {
        self.cached_bytes
    }

    /// Sets the limit on cached bytes, unless more than that are cached. Returns whether it did.
    pub(super) fn limit_cached(&mut self, bytes_max: u64) -> bool {
        let fits = self.cached_bytes <= bytes_max;
        if fits {
            self.cached_bytes_max = bytes_max;
        }
        fits
    }

    /// Returns the last ticket whose `Written` entries are ready.
    pub(super) fn written(&self) -> Ticket {
        if self.epoch_synced {
            self.written
        } else {
            Ticket(0)
        }
    }

    pub(super) fn entries_written(&self) -> Ticket {
        self.entries_written
    }

    pub(super) fn synced(&self) -> Ticket {
        self.synced
    }

    pub(super) fn is_epoch_synced(&self) -> bool {
        self.epoch_synced
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Returns whether no sync is in flight or required at once.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.sync_by_ns != Some(0)
    }

    /// Returns when the next sync has to be submitted, unless one is in flight.
    pub(super) fn due_ns(&self) -> Option<u64> {
        self.sync_by_ns.filter(|_| self.in_flight.is_none())
    }

    /// Makes the sync that a written block needs due at once.
    pub(super) fn expedite(&mut self) {
        let unsynced = self.spans.iter_mut().filter(|it| it.sync_by_ns != NO_SYNC);
        unsynced.for_each(|it| it.sync_by_ns = 0);
        self.sync_by_ns = self.sync_by_ns.map(|_| 0);
    }

    fn add_deadline(&mut self, sync_by_ns: u64) {
        if sync_by_ns < self.sync_by_ns.unwrap_or(NO_SYNC) {
            self.sync_by_ns = Some(sync_by_ns);
        }
    }

    /// Returns whether a sync of the last written block has started or completed.
    pub(super) fn covers_last_block(&self) -> bool {
        (self.spans.back()).is_none_or(|last| self.in_flight == Some(last.seq))
    }

    pub(super) fn is_all_synced(&self) -> bool {
        self.in_flight.is_none() && self.spans.is_empty()
    }

    /// Makes the `Written` entries of a block ready, and keeps what its sync has to complete.
    pub(super) fn on_written(
        &mut self,
        block: PendingBlock,
        batches: &mut Batches,
        topics: &mut Topics,
        io: &mut Io,
        events: &mut Events,
    ) {
        // The sync of its footer covers it.
        if matches!(block.content, Content::FooterPiece) {
            return;
        }
        io.stats.blocks_written += 1;
        self.add_block(&block);
        let span = self.spans.back_mut().expect("the block has a span");
        let Content::Batch(batch) = block.content else {
            span.has_footer = true;
            return;
        };
        self.written = self.written.max(batch.ticket());
        if batch.has_entries() {
            self.entries_written = batch.ticket();
        }
        span.ticket = self.written;
        let is_ready = self.epoch_synced && batch.has_written();
        for group in batch.groups() {
            let (topic, end) = (group.topic, group.end());
            match self.ends.back_mut() {
                Some(last) if span.ends > 0 && last.0 == topic => last.1 = end,
                _ => {
                    self.ends.push_back((topic, end));
                    span.ends += 1;
                }
            }
            if is_ready {
                topics.advance_ready(topic, end, Durability::Written, &mut io.segments, events);
            }
        }
        span.waiting_bytes += batch.entry_bytes() as u64;
        if is_ready {
            let bytes =
                (batch.written_bytes() as u64).min(self.cached_bytes_max - self.cached_bytes);
            self.cached_bytes += bytes;
            span.cached_bytes += bytes;
            span.waiting_bytes -= bytes;
            batches.release(bytes);
        }
        batches.recycle(batch);
    }

    /// Extends the last span by a block, or starts a new one if another sync will cover the block.
    fn add_block(&mut self, block: &PendingBlock) {
        let PendingBlock {
            seq,
            segment,
            sync_by_ns,
            ..
        } = *block;
        let bytes = block.added_bytes() as u64;
        self.bytes += bytes;
        self.add_deadline(sync_by_ns);
        match self.spans.back_mut() {
            Some(last) if last.segment == segment && self.in_flight != Some(last.seq) => {
                last.seq = seq;
                last.bytes += bytes;
                last.sync_by_ns = last.sync_by_ns.min(sync_by_ns);
            }
            _ => self.spans.push_back(Span {
                seq,
                segment,
                offset: block.offset,
                bytes,
                sync_by_ns,
                ticket: self.written,
                ends: 0,
                waiting_bytes: 0,
                cached_bytes: 0,
                has_footer: false,
            }),
        }
    }

    /// Syncs the oldest segment if a block requires it by now or more than `bytes_max` are unsynced. The
    /// sync covers only the blocks that are fully written by now.
    pub(super) fn submit(&mut self, bytes_max: u64, io: &mut Io) {
        let Some(first) = self.spans.front() else {
            return;
        };
        let is_due = self.sync_by_ns.is_some_and(|ns| ns <= io.now_ns) || self.bytes > bytes_max;
        if self.in_flight.is_some() || !is_due {
            return;
        }
        self.in_flight = Some(first.seq);
        let segment = io.segments.id(first.segment);
        io.ops.push(DiskOpKind::Sync { segment });
    }

    /// Records a commit of the blocks up to and including `through`.
    pub(super) fn on_commit_submitted(&mut self, through: u64) {
        self.in_flight = Some(through);
    }

    /// Completes the blocks that a successful sync or commit covers. Returns the sequence number of
    /// the last.
    pub(super) fn on_synced(
        &mut self,
        batches: &mut Batches,
        topics: &mut Topics,
        io: &mut Io,
        events: &mut Events,
    ) -> u64 {
        let through = self.in_flight.take().expect("a sync is in flight");
        if !std::mem::replace(&mut self.epoch_synced, true) {
            for &(topic, end) in &self.ends {
                topics.advance_ready(topic, end, Durability::Written, &mut io.segments, events);
            }
        }
        while let Some(span) = self.spans.pop_front_if(|span| span.seq <= through) {
            self.bytes -= span.bytes;
            self.cached_bytes -= span.cached_bytes;
            batches.release(span.waiting_bytes);
            self.synced = span.ticket;
            for _ in 0..span.ends {
                let (topic, end) = self.ends.pop_front().expect("the span has counted it");
                topics.advance_ready(topic, end, Durability::Synced, &mut io.segments, events);
            }
            if span.has_footer {
                io.segments.on_synced(span.segment);
            }
            // Between direct commits, only a footer goes through the page cache.
            if io.uses_page_cache && !self.keeps_cache || !io.uses_page_cache && span.has_footer {
                span.drop_cache(&mut self.seen_reads, io);
            }
        }
        let deadlines = self.spans.iter().map(|span| span.sync_by_ns);
        self.sync_by_ns = deadlines.min().filter(|&ns| ns != NO_SYNC);
        through
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::SegmentId;
    use crate::segment::table::SegmentState;
    use crate::topic::recovered::RecoveredTopics;
    use crate::write::batch::Batch;

    #[test]
    fn a_sync_covers_only_the_oldest_segment() {
        let mut topics = Topics::new(&Options::default(), RecoveredTopics::new(), 1, 1);
        let (mut io, mut events) = (Io::default(), Events::new());
        let (mut tracker, mut batches) = (SyncTracker::default(), Batches::new(4096));
        let [old, new] =
            [1, 2].map(|id| io.segments.insert(SegmentId(id), 0, SegmentState::Sealed));
        for (seq, segment) in [(1, old), (2, old), (3, new)] {
            let block = PendingBlock {
                seq,
                segment,
                offset: 0,
                bytes: 4096,
                is_extension: false,
                sync_by_ns: if seq == 3 { 0 } else { NO_SYNC },
                content: Content::Batch(Batch::default()),
            };
            tracker.on_written(block, &mut batches, &mut topics, &mut io, &mut events);
        }
        for expected in [2, 3] {
            assert!(!tracker.is_idle());
            tracker.submit(u64::MAX, &mut io);
            let through = tracker.on_synced(&mut batches, &mut topics, &mut io, &mut events);
            assert_eq!(through, expected);
        }
        assert!(tracker.is_all_synced());
    }
}
