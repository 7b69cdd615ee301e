//! Lets segments grow with the use of the log.

use std::ops::RangeInclusive;

use crate::page::PAGE_BYTES;
use crate::segment::Io;
use crate::segment::table::Segments;

/// Segments grow if more than a few are filled in this time, so that rolls stay rare.
const PERIOD_NS: u64 = 60_000_000_000;
/// Delay after the disk had no room for larger segments.
const RETRY_NS: u64 = 1_000_000_000;
/// The header, footer and trailer of a segment with one block.
const OVERHEAD_BYTES: usize = 4 * PAGE_BYTES;

/// Returns the largest block that fits an empty segment.
pub(crate) fn block_bytes_max(segment_bytes: u64) -> usize {
    segment_bytes as usize - OVERHEAD_BYTES
}

/// The size of new segments.
///
/// No spare is smaller than `current`, so every admitted entry fits any of them. `goal` becomes
/// current only once a whole set of such spares exists, so a failure to grow loses no reserved space.
#[derive(Debug)]
pub(crate) struct SegmentSize {
    current: u64,
    goal: u64,
    max: u64,
    retry_ns: u64,
    /// The start of the period, and the bytes written before it.
    period: (u64, u64),
    /// The number of rolls, and the bytes of records written before the last.
    roll: (u64, u64),
    /// The size that the log's use last called for.
    wanted: u64,
}

impl SegmentSize {
    pub(super) fn new(sizes: &RangeInclusive<u64>, segments: &Segments) -> SegmentSize {
        let spares = segments.spares().map(|slot| segments.bytes(slot));
        let active = segments.active().map_or(0, |slot| segments.bytes(slot));
        let current = (spares.min().unwrap_or(active)).clamp(*sizes.start(), *sizes.end());
        SegmentSize {
            current,
            goal: current,
            max: *sizes.end(),
            retry_ns: 0,
            period: (0, 0),
            roll: (0, 0),
            wanted: 0,
        }
    }

    pub(crate) fn current(&self) -> u64 {
        self.current
    }

    pub(super) fn goal(&self) -> u64 {
        self.goal
    }

    pub(crate) fn max(&self) -> u64 {
        self.max
    }

    /// Returns whether a block of `bytes` fits every spare.
    pub(crate) fn holds(&self, bytes: usize) -> bool {
        bytes <= block_bytes_max(self.current)
    }

    pub(crate) fn can_grow(&self) -> bool {
        self.current < self.max
    }

    pub(super) fn is_growing(&self) -> bool {
        self.current < self.goal
    }

    /// Raises the goal to between a quarter and half of what the log holds or has recently written.
    pub(super) fn follow_use(&mut self, io: &Io) {
        let stats = &io.stats;
        let mut used = io.segments.live_bytes();
        if stats.segments_sealed != self.roll.0 {
            if io.now_ns.saturating_sub(self.period.0) > PERIOD_NS {
                self.period = (io.now_ns, stats.bytes_written);
            }
            (self.roll, self.wanted) = ((stats.segments_sealed, stats.cursor_bytes_written), 0);
            used = used.max(stats.bytes_written - self.period.1);
            used = used.max(io.segments.sealed_bytes_kept());
        }
        // On a full disk, a spare has to hold a checkpoint and still have room for acks.
        let records = stats.cursor_bytes_written - self.roll.1;
        let wanted = (used / 4).max(3 * records).next_power_of_two();
        if wanted > self.wanted && self.request(wanted, io.now_ns) {
            self.wanted = wanted;
        }
    }

    /// Raises the goal to at least `bytes`. Returns false if growing has just failed.
    pub(super) fn request(&mut self, bytes: u64, now_ns: u64) -> bool {
        let may_grow = now_ns >= self.retry_ns;
        if may_grow {
            self.goal = bytes.next_power_of_two().clamp(self.goal, self.max);
        }
        may_grow
    }

    pub(super) fn reach_goal(&mut self) {
        self.current = self.goal;
    }

    pub(super) fn abandon_goal(&mut self, now_ns: u64) {
        (self.goal, self.retry_ns) = (self.current, now_ns.saturating_add(RETRY_NS));
    }
}
