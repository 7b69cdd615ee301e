//! The source side of copying a durable topic to another shard's log.

use pelton_storage::{Fetch, Log, Place};

use super::Topic;
use crate::api::{CopyHead, CopyId, CopyStep};
use crate::context::Ctx;

/// The size of one read.
const READ_ENTRIES: u32 = 4_096;
const READ_BYTES: u64 = 1 << 20;

/// The progress of a copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Export {
    /// The first entry that is not linked or copied yet. Trimming stops here.
    next: u64,
    /// True while publishes are held.
    frozen: bool,
}

impl Topic {
    pub(super) fn is_frozen(&self) -> bool {
        self.gate.export.is_some_and(|export| export.frozen)
    }

    #[inline]
    pub(super) fn exported_to(&self) -> u64 {
        self.gate.export.map_or(u64::MAX, |export| export.next)
    }

    pub(crate) fn begin_export(&mut self, shard: u32, log: &mut Log) -> CopyHead {
        let start = log.copy_start(self.info.slot, shard);
        self.gate.export = Some(Export {
            next: log.first(self.info.slot),
            frozen: false,
        });
        CopyHead {
            name: self.info.name.to_string(),
            durability: self.info.durability,
            start,
        }
    }

    pub(crate) fn export_from(&mut self, next: u64, log: &mut Log) -> CopyStep {
        let slot = self.info.slot;
        let Some(export) = &mut self.gate.export else {
            return CopyStep::Damaged;
        };
        export.next = next;
        if next >= log.ready_end(slot) {
            return CopyStep::Nothing;
        }
        if let Some((block, first, count)) = log.run(slot, next, READ_ENTRIES) {
            return CopyStep::Run {
                block,
                first,
                count,
                topic_end: log.ready_end(slot),
            };
        }
        match log.locate(slot, next) {
            Place::Damaged | Place::Backoff | Place::Absent => CopyStep::Damaged,
            Place::Memory(..) | Place::Reading => CopyStep::Later,
            Place::OnDisk => {
                let _: Fetch = log.fetch(slot, next, READ_ENTRIES, READ_BYTES);
                CopyStep::Later
            }
        }
    }

    pub(crate) fn freeze(&mut self, cx: &mut Ctx) {
        if let Some(export) = &mut self.gate.export {
            export.frozen = true;
        }
        self.update_gate();
        self.schedule_trim(cx);
    }

    pub(crate) fn cancel_export(&mut self, cx: &mut Ctx) {
        self.gate.export = None;
        cx.log.resume_collection(self.info.slot);
        self.update_gate();
        self.schedule_trim(cx);
    }

    /// Points the topic at its copy. Returns the original.
    pub(crate) fn switch_to(&mut self, copy: CopyId) -> CopyId {
        CopyId {
            slot: std::mem::replace(&mut self.info.slot, copy.slot),
            key: std::mem::replace(&mut self.key, copy.key),
        }
    }
}
