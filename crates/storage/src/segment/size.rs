//! Lets segments grow with the use of the log.

use std::ops::RangeInclusive;

use crate::page::PAGE_BYTES;
use crate::segment::Io;
use crate::segment::table::Segments;

/// Segments grow if more than a few are filled in this time, so that rolls stay rare.
const PERIOD_NS: u64 = 60_000_000_000;
/// A segment that lasts for this many commits is large enough, however soon it is full. Its roll
/// delays few of them, while larger segments would have to be zeroed before any is reused.
const COMMITS_MIN: u64 = 200;
/// Delay after the disk had no room for larger segments.
const RETRY_NS: u64 = 1_000_000_000;
/// The header, footer and trailer of a segment with one block.
const OVERHEAD_BYTES: usize = 4 * PAGE_BYTES;

/// Returns the largest block that fits an empty segment.
pub(crate) fn block_bytes_max(segment_bytes: u64) -> usize {
    segment_bytes as usize - OVERHEAD_BYTES
}

/// The log's totals at its last roll.
#[derive(Clone, Copy, Debug, Default)]
struct Roll {
    count: u64,
    record_bytes: u64,
    syncs: u64,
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
    roll: Roll,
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
            roll: Roll::default(),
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
    /// Only records raise it beyond `affordable`.
    pub(super) fn follow_use(&mut self, affordable: u64, io: &Io) {
        let stats = &io.stats;
        let mut used = io.segments.live_bytes();
        if stats.segments_sealed != self.roll.count {
            if io.now_ns.saturating_sub(self.period.0) > PERIOD_NS {
                self.period = (io.now_ns, stats.bytes_written);
            }
            let roll = Roll {
                count: stats.segments_sealed,
                record_bytes: stats.cursor_bytes_written,
                syncs: stats.syncs,
            };
            let commits = roll.syncs - std::mem::replace(&mut self.roll, roll).syncs;
            // Blocks in the page cache need no zeros, and larger spares outlast a longer stall of the disk.
            if commits < COMMITS_MIN || io.uses_page_cache {
                used = used.max(stats.bytes_written - self.period.1);
            }
            self.wanted = 0;
            used = used.max(io.segments.sealed_bytes_kept());
        }
        // On a full disk, a spare has to hold a checkpoint and still have room for acks.
        let records = stats.cursor_bytes_written - self.roll.record_bytes;
        let wanted = (used / 4)
            .min(affordable)
            .max(3 * records)
            .next_power_of_two();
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

    /// Lets segments grow beyond their configured size if a block needs that, until the next restart.
    pub(super) fn raise_max(&mut self, block_bytes: usize) {
        if block_bytes > block_bytes_max(self.max) {
            let bytes = (block_bytes + OVERHEAD_BYTES).next_power_of_two() as u64;
            self.max = bytes.min((1 << u32::BITS) - PAGE_BYTES as u64);
        }
    }

    pub(super) fn reach_goal(&mut self) {
        self.current = self.goal;
    }

    pub(super) fn abandon_goal(&mut self, now_ns: u64) {
        (self.goal, self.retry_ns) = (self.current, now_ns.saturating_add(RETRY_NS));
    }
}
