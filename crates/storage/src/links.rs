//! Adopts the packs of a topic that arrives from another log.
//!
//! Each log has its own name for a pack and unlinks only that, so the file system counts the
//! references.

use crate::entry::{TopicKey, TopicSlot};
use crate::format::pack::PackRef;
use crate::op::{DiskDone, DiskError, DiskOpKind};
use crate::queue::{OpId, take_op};
use crate::segment::Io;
use crate::segment::packs::PackFile;
use crate::segment::slot::SegmentSlot;
use crate::write::Writer;

/// Packs are referenced and unlisted until their links exist.
#[derive(Debug, Default)]
pub(crate) struct Links {
    in_flight: Vec<(OpId, (TopicSlot, Vec<SegmentSlot>))>,
    failed: Vec<(TopicSlot, DiskError)>,
}

impl Links {
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Starts linking the packs of `shard`, in which the topic has the first of `keys` and here
    /// the second. Returns their slots.
    ///
    /// `packs` must be sorted by id, because recovery prefers the pack with the higher one.
    pub(crate) fn start(
        &mut self,
        slot: TopicSlot,
        (shard, packs): (u32, &[PackFile]),
        (theirs, ours): (TopicKey, TopicKey),
        io: &mut Io,
    ) -> Vec<SegmentSlot> {
        let (table, mut slots, mut ids) = (io.segments.packs_mut(), Vec::new(), Vec::new());
        for file in packs {
            let original = file
                .reference
                .alias
                .map_or(theirs, |(original, _)| original);
            let reference = PackRef {
                id: table.new_id(false),
                alias: Some((original, ours)),
                ..file.reference
            };
            slots.push(table.insert(PackFile { reference, ..*file }));
            ids.push((file.reference.id, reference.id));
        }
        if !slots.is_empty() {
            let op = io.ops.push(DiskOpKind::Link {
                shard: Some(shard),
                packs: ids,
            });
            self.in_flight.push((op, (slot, slots.clone())));
        }
        slots
    }

    pub(crate) fn on_done(&mut self, done: DiskDone, writer: &mut Writer, io: &mut Io) {
        let Some((slot, packs)) = take_op(&mut self.in_flight, OpId(done.id)) else {
            return;
        };
        for pack in packs {
            if done.result.is_ok() && writer.is_open() {
                writer.record_pack(io.segments.packs_mut().list(pack));
            }
            io.segments.end_read(pack);
        }
        match done.result {
            Err(error) => self.failed.push((slot, error)),
            Ok(_) if writer.is_open() => {}
            Ok(_) => {
                let text = "the log is closing".to_owned();
                self.failed.push((slot, DiskError { errno: 0, text }));
            }
        }
    }

    /// Returns the result of linking a topic's packs once, or `None` while that is in progress.
    pub(crate) fn poll(&mut self, slot: TopicSlot) -> Option<Result<(), DiskError>> {
        if self.in_flight.iter().any(|(_, (other, _))| *other == slot) {
            return None;
        }
        let mut failed = self.failed.extract_if(.., |(other, _)| *other == slot);
        Some(failed.next().map_or(Ok(()), |(_, error)| Err(error)))
    }
}
