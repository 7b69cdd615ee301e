//! Decides whether a segment becomes a pack where it lies.
//!
//! The file then gets a second name, and only the index is written, after its end. The segment is freed
//! as usual, but its file is never reused. A copy is worth its writes only if it reclaims much space, or
//! gathers topics that would be slow to read.

use std::ops::Range;

use crate::segment::table::{SegmentSlot, Segments};
use crate::topic::index::dense::Dense;

/// A gap between two entries of a topic costs a read as much as its length, up to this.
const GAP_BYTES_MAX: u64 = 32 << 10;
/// A pack's offsets have 32 bits, and its index follows the segment.
const SEGMENT_BYTES_MAX: u64 = 2 << 30;

/// The live entries of a segment, as far as they are counted.
#[derive(Debug)]
pub(super) struct Layout {
    segment_bytes: u64,
    /// The size of their copy.
    live_bytes: u64,
    /// The lowest offset.
    first: u64,
    /// What the gaps would cost if each topic were read once.
    gap_bytes: u64,
    /// Where the last entry ends.
    end: u64,
}

impl Layout {
    /// Returns `None` if the segment has to be copied, however its entries lie.
    pub(super) fn new(segment: SegmentSlot, segments: &Segments) -> Option<Layout> {
        let segment_bytes = segments.bytes(segment);
        let is_candidate = !segments.is_shared(segment)
            && segment_bytes <= SEGMENT_BYTES_MAX
            && segments.live_bytes_in(segment) >= segment_bytes / 2;
        is_candidate.then_some(Layout {
            segment_bytes,
            live_bytes: 0,
            first: segment_bytes,
            gap_bytes: 0,
            end: 0,
        })
    }

    /// Counts entries whose copy takes `bytes`. With `continues`, they follow the last ones in their topic.
    pub(super) fn add(
        &mut self,
        (page, records): (&Dense, Range<u64>),
        bytes: u64,
        continues: bool,
    ) {
        self.live_bytes += bytes;
        if !continues {
            self.end = 0;
        }
        for at in records {
            let location = page.get(at).expect("the page has its records");
            let offset = u64::from(location.offset);
            self.first = self.first.min(offset);
            if self.end > 0 {
                self.gap_bytes += offset.saturating_sub(self.end).min(GAP_BYTES_MAX);
            }
            self.end = page.stored_end(at, &location);
        }
    }

    /// Returns whether the entries should stay. The space before the first does not count against that,
    /// because a backlog that is being consumed in order soon frees the rest.
    pub(super) fn stays(&self) -> bool {
        self.live_bytes >= self.segment_bytes / 2
            && self.live_bytes >= (self.segment_bytes - self.first) / 4 * 3
            && self.gap_bytes <= self.live_bytes / 3
    }
}
