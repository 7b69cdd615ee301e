//! Counters and gauges of a log.

use std::ops::Range;

/// Counters (rising) and gauges of one log, taken by [`crate::Log::stats`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Blocks written, including footers, barriers and extensions.
    pub blocks_written: u64,
    /// Bytes written, padding included. The page of an extended block counts once.
    pub bytes_written: u64,
    /// Successful syncs and commits.
    pub syncs: u64,
    /// Entries that their senders have stored before the log did.
    pub entries_spooled: u64,
    /// Segments sealed.
    pub segments_sealed: u64,
    /// Segments created.
    pub segments_created: u64,
    /// Segments allocated without zeroing because a roll found no spare.
    pub segments_allocated: u64,
    /// Segments recycled.
    pub segments_recycled: u64,
    /// Segments unlinked.
    pub segments_unlinked: u64,
    /// Gauge: segments with live entries, the active one included.
    pub segments_in_use: u64,
    /// Gauge: spares ready.
    pub spares_ready: u64,
    /// Gauge: segments with unreadable entries.
    pub segments_quarantined: u64,
    /// Checkpoints of the ack state completed.
    pub checkpoints: u64,
    /// Bytes of cursor records and checkpoints written.
    pub cursor_bytes_written: u64,
    /// Completed reads.
    pub reads: u64,
    /// Entries read, including read-ahead and rereads.
    pub entries_read: u64,
    /// Messages in the entries read.
    pub messages_read: u64,
    /// Reads of a segment that is not sealed: the tail cache is too small.
    pub reads_active_segment: u64,
    /// Reads that were repeated.
    pub reads_repeated: u64,
    /// Entries found damaged.
    pub entries_failed: u64,
    /// Gauge: reads in flight.
    pub reads_in_flight: u64,
    /// Gauge: read buffers in flight or kept.
    pub read_buffers_out: u64,
    /// Gauge: memory of the tail cache, bytes.
    pub tail_bytes: u64,
    /// Gauge: memory of memory topics' backlog, bytes.
    pub memory_bytes: u64,
    /// Gauge: 1 while the disk is full.
    pub disk_full: u64,
    /// Gauge: size of all segments and packs, bytes.
    pub disk_bytes: u64,
    /// Gauge: stored size of the live entries, bytes.
    pub live_bytes: u64,
    /// Gauge: packs.
    pub packs: u64,
    /// Gauge: size of the packs, bytes.
    pub pack_bytes: u64,
    /// Gauge: memory of the index, bytes.
    pub index_bytes: u64,
    /// Packs written.
    pub packs_written: u64,
    /// Those of them that were made in place.
    pub packs_in_place: u64,
    /// Bytes of entries copied into packs.
    pub collected_bytes: u64,
    /// Packs that could not be written.
    pub collections_failed: u64,
    /// Index pages read from packs.
    pub index_pages_read: u64,
    /// Gauge: the monotonic time until which a read or a collection counts as failing. It rises only when
    /// a disk operation fails or is short.
    pub failing_until_ns: u64,
}

/// A request keeps failing once it has failed for this long. That holds for the disk, the catalog and a cluster's
/// services, and so it must outlast an election in NATS, which takes up to 9 s.
pub const PATIENCE_SECONDS: u32 = 10;
const PATIENCE_NS: u64 = PATIENCE_SECONDS as u64 * 1_000_000_000;
/// The time for a retry to start and to fail.
const ATTEMPT_NS: u64 = 10_000_000_000;

impl LogStats {
    /// Records another failure of a request that has been failing during `failing_ns`, and is repeated within
    /// `delay_ns`.
    ///
    /// Other requests say nothing about it, because the other blocks of a disk with a bad one are read as
    /// usual. And it can be given up in many ways, as by an ack. So it counts until its retry has not failed.
    pub(crate) fn on_repeated_failure(&mut self, failing_ns: Range<u64>, delay_ns: u64) {
        if failing_ns.end.saturating_sub(failing_ns.start) >= PATIENCE_NS {
            let until_ns = failing_ns.end + delay_ns + ATTEMPT_NS;
            self.failing_until_ns = self.failing_until_ns.max(until_ns);
        }
    }
}
