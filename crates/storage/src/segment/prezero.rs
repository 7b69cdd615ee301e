//! Zeroes the first segment of a log ahead of the writer.
//!
//! Syncing extents that were never written takes about twice as long, but zeroing a whole segment
//! would delay the first receipt by a second or more. The first segment is therefore only
//! allocated, then zeroed in chunks while it is in use.
//!
//! A block that would overlap the chunk in flight waits for it, and zeroing stops there. It also
//! stops after an error, which only costs speed. Allocated space reads as zeros either way, so
//! recovery is not affected.

use crate::op::DiskOpKind;
use crate::page::PAGE_BYTES;
use crate::queue::OpId;
use crate::segment::Io;
use crate::segment::table::{SegmentSlot, SegmentState, Segments};

/// Size of a chunk and of the initial lead, which bounds the wait of a block. A segment no larger
/// than this is zeroed on creation.
pub(super) const PREZERO_BYTES: u64 = 256 << 10;

/// Progress of zeroing. No block extends past `offset`.
#[derive(Debug)]
pub(super) struct Prezero {
    slot: SegmentSlot,
    /// Start of the chunk in flight, or of the next one.
    offset: u64,
    in_flight: bool,
    /// A block waits for the chunk in flight.
    caught_up: bool,
}

impl Prezero {
    pub(super) fn new(slot: SegmentSlot) -> Prezero {
        Prezero {
            slot,
            offset: PREZERO_BYTES,
            in_flight: false,
            caught_up: false,
        }
    }

    pub(super) fn slot(&self) -> SegmentSlot {
        self.slot
    }

    pub(super) fn is_finished(&self, segments: &Segments) -> bool {
        self.offset >= segments.bytes(self.slot)
    }

    /// Issues the next chunk, unless one is in flight or the file does not exist yet.
    pub(super) fn submit(&mut self, io: &mut Io) -> Option<OpId> {
        if self.in_flight || io.segments.state(self.slot) == SegmentState::Preparing {
            return None;
        }
        self.in_flight = true;
        Some(io.ops.push(DiskOpKind::Prewrite {
            segment: io.segments.id(self.slot),
            offset: self.offset,
            bytes: PREZERO_BYTES.min(io.segments.bytes(self.slot) - self.offset),
        }))
    }

    /// Returns the number of pages that may be written from `page` on.
    pub(super) fn lead(&self, page: u32) -> usize {
        ((self.offset / PAGE_BYTES as u64) as usize).saturating_sub(page as usize)
    }

    /// Records that the writer has caught up. Returns whether it must wait for a chunk.
    pub(super) fn catch_up(&mut self) -> bool {
        self.caught_up = true;
        self.in_flight
    }

    /// Completes the chunk in flight. Returns whether zeroing should continue.
    pub(super) fn complete(&mut self, segments: &Segments) -> bool {
        self.in_flight = false;
        self.offset = (self.offset + PREZERO_BYTES).min(segments.bytes(self.slot));
        !self.caught_up
    }
}
