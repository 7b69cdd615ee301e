//! The handle of a segment or pack, and the measure of its live entries.

use std::ops::{AddAssign, SubAssign};

use crate::format::entry::ENTRY_HEADER_BYTES;

const PACK_BIT: u32 = 1 << 31;

/// A file's key in its table. Unlike a [`crate::SegmentId`], it is reused and never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentSlot(u32);

impl SegmentSlot {
    /// Placeholder for an entry that is not in a block yet.
    pub(crate) const PENDING: SegmentSlot = SegmentSlot(PACK_BIT - 1);
    #[cfg(test)]
    pub(crate) const FIRST: SegmentSlot = SegmentSlot(0);

    pub(super) fn segment(index: usize) -> SegmentSlot {
        SegmentSlot(index as u32)
    }

    pub(super) fn pack(index: usize) -> SegmentSlot {
        SegmentSlot(index as u32 | PACK_BIT)
    }

    pub(crate) fn is_pack(self) -> bool {
        self.0 & PACK_BIT != 0
    }

    pub(super) fn index(self) -> usize {
        (self.0 & !PACK_BIT) as usize
    }
}

/// A number of entries and their size with full headers, which is what a copy of them takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Live {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

impl Live {
    #[inline]
    pub(crate) fn new(entries: u64, payload_bytes: u64) -> Live {
        let bytes = payload_bytes + entries * ENTRY_HEADER_BYTES as u64;
        Live { entries, bytes }
    }
}

impl AddAssign for Live {
    #[inline]
    fn add_assign(&mut self, more: Live) {
        self.entries += more.entries;
        self.bytes += more.bytes;
    }
}

impl SubAssign for Live {
    #[inline]
    fn sub_assign(&mut self, less: Live) {
        self.entries -= less.entries;
        self.bytes -= less.bytes;
    }
}
