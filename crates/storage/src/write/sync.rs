//! Tracks written blocks until they are synced, and makes their entries ready.

use std::collections::VecDeque;

use crate::entry::{Durability, Ticket};
use crate::event::Events;
use crate::op::DiskOpKind;
use crate::segment::Io;
use crate::topic::table::Topics;
use crate::write::batch::Batch;
use crate::write::batches::Batches;
use crate::write::chain::{NO_SYNC, PendingBlock};

/// The blocks that are written but not synced, oldest first.
///
/// At most one sync or commit is in flight, and the synced blocks are always a prefix of the chain.
#[derive(Debug, Default)]
pub(super) struct SyncTracker {
    blocks: VecDeque<PendingBlock>,
    bytes: u64,
    /// The earliest [`PendingBlock::sync_by_ns`] of `blocks`, if any needs a sync.
    sync_by_ns: Option<u64>,
    /// The last block that the sync or commit in flight covers.
    in_flight: Option<u64>,
    written: Ticket,
    synced: Ticket,
    /// A block of this epoch is synced, so the epoch cannot be reused. `Written` entries wait for
    /// this, because after a power loss their positions could otherwise be assigned again.
    epoch_synced: bool,
}

impl SyncTracker {
    pub(super) fn written(&self) -> Ticket {
        self.written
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

    fn add_deadline(&mut self, sync_by_ns: u64) {
        if sync_by_ns < self.sync_by_ns.unwrap_or(NO_SYNC) {
            self.sync_by_ns = Some(sync_by_ns);
        }
    }

    pub(super) fn is_all_synced(&self) -> bool {
        self.in_flight.is_none() && self.blocks.is_empty()
    }

    pub(super) fn on_written(
        &mut self,
        block: PendingBlock,
        topics: &mut Topics,
        io: &mut Io,
        events: &mut Events,
    ) {
        self.bytes += block.bytes as u64;
        self.add_deadline(block.sync_by_ns);
        if let Some(batch) = &block.batch {
            self.written = self.written.max(batch.ticket());
            if self.epoch_synced {
                make_ready(batch, Durability::Written, topics, io, events);
            }
        }
        self.blocks.push_back(block);
    }

    /// Syncs the oldest segment if a block requires it by now or more than `bytes_max` are unsynced. The
    /// sync covers only the blocks that are fully written by now.
    pub(super) fn submit(&mut self, bytes_max: u64, io: &mut Io) {
        let Some(first) = self.blocks.front() else {
            return;
        };
        let is_due = self.sync_by_ns.is_some_and(|ns| ns <= io.now_ns) || self.bytes > bytes_max;
        if self.in_flight.is_some() || !is_due {
            return;
        }
        let covered = self
            .blocks
            .iter()
            .take_while(|it| it.segment == first.segment);
        self.in_flight = covered.last().map(|block| block.seq);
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
        let is_first = !std::mem::replace(&mut self.epoch_synced, true);
        while let Some(block) = self.blocks.pop_front_if(|block| block.seq <= through) {
            self.bytes -= block.bytes as u64;
            let Some(batch) = block.batch else {
                io.segments.on_synced(block.segment);
                let segment = io.segments.id(block.segment);
                io.ops.push(DiskOpKind::DropCache { segment });
                continue;
            };
            self.synced = self.synced.max(batch.ticket());
            if is_first {
                make_ready(&batch, Durability::Written, topics, io, events);
            }
            make_ready(&batch, Durability::Synced, topics, io, events);
            batches.recycle(batch);
        }
        let deadlines = self.blocks.iter().map(|block| block.sync_by_ns);
        self.sync_by_ns = deadlines.min().filter(|&ns| ns != NO_SYNC);
        if is_first {
            for batch in self.blocks.iter().filter_map(|block| block.batch.as_ref()) {
                make_ready(batch, Durability::Written, topics, io, events);
            }
        }
        through
    }
}

fn make_ready(
    batch: &Batch,
    reached: Durability,
    topics: &mut Topics,
    io: &mut Io,
    events: &mut Events,
) {
    for group in batch.groups() {
        topics.advance_ready(group.topic, group.end(), reached, &mut io.segments, events);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::SegmentId;
    use crate::options::Options;
    use crate::segment::table::SegmentState;
    use crate::topic::recovered::RecoveredTopics;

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
                sync_by_ns: if seq == 3 { 0 } else { NO_SYNC },
                batch: Some(Batch::default()),
            };
            tracker.on_written(block, &mut topics, &mut io, &mut events);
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
