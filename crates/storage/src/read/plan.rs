//! Merges nearby entries into page-aligned reads.

use std::ops::Range;

use crate::page::PAGE_BYTES;
use crate::segment::table::SegmentSlot;
use crate::topic::index::{Index, Location};

/// The largest gap between two entries for which one read is cheaper than two.
const GAP_BYTES_MAX: u64 = 24 << 10;

/// Bounds on a read that spans holes, because all but one of its runs are copied.
const HOLES_MAX: u32 = 128;
const HOLED_BYTES_MAX: u64 = 64 << 10;

/// The amount to read. Reading continues until both minimums are met.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    pub(crate) entries: u32,
    pub(crate) bytes: u64,
}

/// Ordinals that start and end with an entry, and the page-aligned range of one file that holds them.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadPlan {
    pub(super) first: u64,
    pub(super) count: u32,
    /// `count` without the holes.
    pub(super) entries: u32,
    pub(super) segment: SegmentSlot,
    pub(super) offset: u64,
    pub(super) len: u32,
}

impl ReadPlan {
    /// Plans a read of a prefix of `ordinals`. It exceeds `len_max` only for a single large entry.
    pub(super) fn new(
        index: &Index,
        ordinals: Range<u64>,
        demand: Demand,
        len_max: u64,
    ) -> Option<ReadPlan> {
        let (first, page) = (ordinals.start, PAGE_BYTES as u64);
        let location = index.get(first)?;
        let segment = location.segment;
        if ordinals.is_empty() || segment == SegmentSlot::PENDING {
            return None;
        }
        let offset = u64::from(location.start()) / page * page;
        let (mut stop, mut next) = (index.stored_end(first, &location), first + 1);
        let (mut entries, mut holes) = (1, 0);
        for (live, indexed) in index.live_in(next..ordinals.end) {
            holes += u32::from(live > next);
            let len_max = match holes {
                0 => len_max,
                _ => len_max.min(HOLED_BYTES_MAX),
            };
            if holes <= HOLES_MAX
                && live - first < u64::from(u32::MAX)
                && (live - first < u64::from(demand.entries) || stop - offset < demand.bytes)
                && let Some(indexed) = indexed
                && is_near(segment, stop, &indexed.location)
                && let end = indexed.stored_end()
                && end.next_multiple_of(page) - offset <= len_max
            {
                (stop, next, entries) = (end, live + 1, entries + 1);
            } else {
                break;
            }
        }
        Some(ReadPlan {
            first,
            count: (next - first) as u32,
            entries,
            segment,
            offset,
            len: (stop.next_multiple_of(page) - offset) as u32,
        })
    }

    pub(super) fn ordinals(&self) -> Range<u64> {
        self.first..self.first + u64::from(self.count)
    }
}

/// Returns whether a read that ends at `end` in `segment` should be extended to the entry `next`.
#[inline]
pub(crate) fn is_near(segment: SegmentSlot, end: u64, next: &Location) -> bool {
    let gap = u64::from(next.offset).checked_sub(end);
    next.segment == segment && gap.is_some_and(|gap| gap <= GAP_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::entry::Hints;
    use crate::format::entry::{ENTRY_HEADER_BYTES, times_bytes};

    proptest! {
        #[test]
        fn merged_ranges_cover_every_wanted_byte_once_within_the_bounds(
            entries in prop::collection::vec((0u32..60_000, 1u32..40_000, any::<bool>()), 1..80),
            want in 1u32..80,
            ahead in 0u64..2_000_000,
        ) {
            let mut index = Index::default();
            let mut offset = 4096u32;
            for &(gap, bytes, is_timed) in &entries {
                offset += gap;
                let hints = Hints { deadline_ms: u64::from(is_timed), ..Hints::default() };
                index.push(Location::new(SegmentSlot::FIRST, offset, bytes, 1), &hints);
                let header = ENTRY_HEADER_BYTES + times_bytes(is_timed);
                offset += header as u32 + bytes;
            }
            let end = entries.len() as u64;
            let mut next = 0;
            while next < end {
                let demand = Demand { entries: want, bytes: ahead };
                let plan = ReadPlan::new(&index, next..end, demand, 256 << 10).unwrap();
                prop_assert_eq!(plan.first, next);
                prop_assert_eq!(plan.offset % 4096, 0);
                prop_assert_eq!(plan.len % 4096, 0);
                prop_assert!(plan.len <= 256 << 10);
                let mut last_end = None;
                for ordinal in plan.first..plan.first + u64::from(plan.count) {
                    let location = index.get(ordinal).unwrap();
                    let (from, to) =
                        (u64::from(location.offset), index.stored_end(ordinal, &location));
                    prop_assert!(plan.offset <= from && to <= plan.offset + u64::from(plan.len));
                    if let Some(before) = last_end {
                        prop_assert!(from - before <= GAP_BYTES_MAX);
                    }
                    last_end = Some(to);
                }
                next += u64::from(plan.count);
            }
        }
    }
}
