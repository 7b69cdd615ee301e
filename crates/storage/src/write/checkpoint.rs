//! Decides when to checkpoint the cursors, so that older cursor records can be discarded.
//!
//! A checkpoint starts when the log rolls to a new segment. It is spread over the following blocks,
//! one part per block, to keep turns short. With many ids, several rolls pass between two checkpoints.

use crate::format::builder::CursorKey;
use crate::format::ids::PackedId;
use crate::segment::table::Segments;
use crate::topic::table::Topics;
use crate::write::snapshot::{Part, Snapshot};

/// The least that is written between two checkpoints, as a multiple of the ids in one.
const ID_SPACING: u64 = 3;

/// The state of checkpointing.
///
/// Recovery needs every block from `floor_seq` on, which advances only when the end of a checkpoint
/// is synced. Numbers are never reused.
#[derive(Debug, Default)]
pub(crate) struct Checkpoint {
    snapshot: Option<Snapshot>,
    number: u64,
    /// The block in which the last complete and synced checkpoint starts.
    floor_seq: u64,
    /// The block in which the latest checkpoint starts.
    start_seq: u64,
    /// First and last block of a checkpoint that is complete but not synced.
    unsynced: Option<(u64, u64)>,
    /// The log rolled during the checkpoint, so another one follows.
    roll_pending: bool,
    /// Something waits for the checkpoint, such as a full disk for the segments that it frees.
    is_awaited: bool,
    /// Size of the latest checkpoint.
    bytes: u64,
    log_bytes_since_start: u64,
    /// What the ids would have taken of a checkpoint at the last roll.
    id_bytes: u64,
}

impl Checkpoint {
    pub(crate) fn new(last_number: u64, floor_seq: u64) -> Checkpoint {
        Checkpoint {
            number: last_number,
            floor_seq,
            // The real number is not known, and a log that is often restarted needs checkpoints too.
            log_bytes_since_start: u64::MAX / 2,
            ..Checkpoint::default()
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.snapshot.is_some()
    }

    pub(super) fn floor_seq(&self) -> u64 {
        self.floor_seq
    }

    /// Returns whether the checkpoint may take until the next roll, and so leave the disk to entries.
    pub(super) fn has_time(&self) -> bool {
        !self.is_awaited && !self.roll_pending
    }

    pub(super) fn start(&mut self) {
        self.is_awaited = true;
        self.number += 1;
        self.roll_pending = false;
        self.bytes = 0;
        self.log_bytes_since_start = 0;
        self.snapshot = Some(Snapshot::new(self.number));
    }

    pub(super) fn set_ids(&mut self, count: u64) {
        self.id_bytes = count * PackedId::BYTES as u64;
    }

    /// Returns whether so much has been written since the latest checkpoint that the ids in another add at most
    /// a third to it.
    pub(super) fn are_ids_due(&self) -> bool {
        self.log_bytes_since_start.saturating_sub(self.bytes) >= ID_SPACING * self.id_bytes
    }

    /// Returns a bound on the part of the log from one checkpoint to the next that is due to ids, with their padding.
    pub(super) fn spacing_bytes(&self) -> u64 {
        (ID_SPACING + 2) * self.id_bytes
    }

    /// Starts or schedules a checkpoint, unless checkpoints would take more than half of the log, or their ids more
    /// than a quarter.
    pub(super) fn on_roll(&mut self) {
        if self.is_active() || self.unsynced.is_some() {
            self.roll_pending = true;
        } else if self.log_bytes_since_start >= 2 * self.bytes && self.are_ids_due() {
            self.start();
            self.is_awaited = false;
        }
    }

    /// Starts a checkpoint if one is needed to free the blocks up to `seq`.
    pub(super) fn start_after(&mut self, seq: u64) {
        self.is_awaited = true;
        if !self.is_active() && self.unsynced.is_none() && self.start_seq <= seq {
            self.start();
        }
    }

    /// Writes the next part. See [`Snapshot::fill`].
    pub(super) fn fill(
        &mut self,
        part: &mut Part,
        topics: &Topics,
        segments: &Segments,
        resets: &[CursorKey],
    ) {
        self.snapshot
            .take_if(|it| it.fill(part, topics, segments, resets).is_ok());
    }

    /// Records an encoded block and its part, which may be empty.
    pub(super) fn on_block(&mut self, seq: u64, bytes: usize, part: &Part) {
        self.log_bytes_since_start += bytes as u64;
        self.bytes += part.len() as u64;
        if part.is_first() {
            self.start_seq = seq;
        }
        if part.is_last() {
            self.unsynced = Some((self.start_seq, seq));
        }
    }

    /// Returns whether syncing the blocks up to `seq` completed a checkpoint.
    pub(super) fn on_synced(&mut self, seq: u64) -> bool {
        let Some((start, _)) = self.unsynced.take_if(|(_, end)| *end <= seq) else {
            return false;
        };
        self.floor_seq = start;
        if std::mem::take(&mut self.roll_pending) {
            self.on_roll();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use crate::topic::recovered::RecoveredTopics;

    #[test]
    fn the_floor_advances_when_the_end_is_synced_and_a_roll_waits_for_it() {
        let topics = Topics::new(&Options::default(), RecoveredTopics::new(), 1, 1);
        let (mut checkpoint, mut part) = (Checkpoint::new(3, 2), Part::default());
        checkpoint.on_roll();
        part.reset(1024);
        checkpoint.fill(&mut part, &topics, &Segments::default(), &[]);
        checkpoint.on_block(7, 4096, &part);
        checkpoint.on_roll();
        assert!(!checkpoint.on_synced(6));
        assert_eq!((checkpoint.floor_seq(), checkpoint.is_active()), (2, false));
        assert!(checkpoint.on_synced(7));
        assert_eq!((checkpoint.floor_seq(), checkpoint.is_active()), (7, true));
    }
}
