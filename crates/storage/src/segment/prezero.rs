//! Zeroes new segments just ahead of the writer.
//!
//! A sync of extents that were never written must also update the file's metadata, and takes up to
//! twice as long. Zeroing whole segments avoids that, but competes with commits for seconds.
//! Segments are therefore only allocated, and zeroed chunk by chunk as fast as commits use them up.
//! A chunk starts when a commit has just completed, so it usually ends before the next one.
//!
//! A block that would overlap the chunk in flight waits for it. Large commits do not gain from
//! zeros, so zeroing pauses while the writer is fast. It ends once the log writes through the page
//! cache, because those receipts must not wait for the disk. An error ends it for the segment, which
//! only costs speed. Recovery is not affected, because only space after the last block is zeroed.

use crate::op::DiskOpKind;
use crate::page::{PAGE_BYTES, offset_of};
use crate::queue::OpId;
use crate::segment::Io;
use crate::segment::table::{SegmentSlot, Segments};

/// Size of a chunk. A commit that queues behind one takes about twice as long as usual.
const CHUNK_BYTES: u64 = 32 << 10;
/// A segment no larger than this is zeroed on creation.
pub(super) const PREZERO_BYTES: u64 = 256 << 10;
/// Zeroed space to keep ahead of the writer.
const LEAD_BYTES: u64 = 1 << 20;
/// The least distance between the writer and a chunk, so that the next small commits do not wait.
const GAP_BYTES: u64 = 64 << 10;
/// The least time between two chunks, which limits zeroing to 55 MB/s.
const INTERVAL_NS: u64 = 600_000;
/// The time before a fast writer is judged again. It spans several of its large commits, so that a
/// pause between two of them does not make it seem slow.
const FAST_WRITER_NS: u64 = 5_000_000;

/// The writer's state, as far as zeroing depends on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WritePosition {
    /// Where the next block starts in the active segment.
    pub(crate) page: u32,
    /// Where its footer starts, once pieces of that may be written.
    pub(crate) footer_page: Option<u32>,
    /// A commit or sync is in flight.
    pub(crate) is_syncing: bool,
}

#[derive(Clone, Copy, Debug)]
struct Chunk {
    slot: SegmentSlot,
    offset: u64,
}

#[derive(Debug, Default)]
pub(super) struct Prezero {
    in_flight: Option<Chunk>,
    /// When the next chunk is considered.
    due_ns: u64,
    /// Since when the next chunk has waited for a pause between commits.
    wanted_ns: Option<u64>,
    /// When the last chunk was considered, and the bytes that the log had written by then.
    considered: (u64, u64),
}

impl Prezero {
    /// Issues the next chunk if one is due.
    pub(super) fn submit(&mut self, position: WritePosition, io: &mut Io) -> Option<OpId> {
        if io.uses_page_cache {
            return None;
        }
        if io.now_ns < self.due_ns || self.in_flight.is_some() {
            return None;
        }
        let wanted_ns = self.wanted_ns.take().unwrap_or(io.now_ns);
        let (slot, offset, bytes) = next_chunk(position, &io.segments)?;
        // It is a commit that makes a chunk necessary, and that commit would queue behind it. Only
        // commits that follow each other without a pause leave no better moment.
        if position.is_syncing && io.now_ns.saturating_sub(wanted_ns) < INTERVAL_NS {
            self.wanted_ns = Some(wanted_ns);
            return None;
        }
        let total = io.stats.bytes_written;
        let (since_ns, before) = std::mem::replace(&mut self.considered, (io.now_ns, total));
        // The writer uses up space faster than it can be zeroed.
        if (total - before) / CHUNK_BYTES > (io.now_ns - since_ns) / INTERVAL_NS {
            self.due_ns = io.now_ns.saturating_add(FAST_WRITER_NS);
            return None;
        }
        self.due_ns = io.now_ns.saturating_add(INTERVAL_NS);
        io.segments.set_zeroed(slot, offset + bytes);
        self.in_flight = Some(Chunk { slot, offset });
        Some(io.ops.push(DiskOpKind::Prewrite {
            segment: io.segments.id(slot),
            offset,
            bytes,
        }))
    }

    /// Returns the number of pages that may be written at `position`, or `None` if no chunk is in
    /// flight in the active segment.
    pub(super) fn writable_pages(&self, position: WritePosition, io: &Io) -> Option<usize> {
        let chunk = self
            .in_flight
            .filter(|it| io.segments.active() == Some(it.slot))?;
        // A direct write fails to evict cached pages that are dirtied at the same time, and the
        // kernel reports that as an error of the next sync.
        if io.uses_page_cache {
            return Some(0);
        }
        Some((chunk.offset as usize / PAGE_BYTES).saturating_sub(position.page as usize))
    }

    /// Completes the chunk in flight.
    pub(super) fn complete(&mut self, succeeded: bool, segments: &mut Segments) {
        if let Some(Chunk { slot, .. }) = self.in_flight.take().filter(|_| !succeeded) {
            segments.set_zeroed(slot, u64::MAX);
        }
    }
}

/// Returns the segment, offset and length of the next chunk, unless zeroing is far enough ahead.
fn next_chunk(position: WritePosition, segments: &Segments) -> Option<(SegmentSlot, u64, u64)> {
    let (mut lead, mut from) = (LEAD_BYTES, offset_of(position.page as usize));
    let mut footer_page = position.footer_page.map(|it| it as usize);
    let spare = std::iter::once_with(|| segments.next_spare()).flatten();
    for slot in segments.active().into_iter().chain(spare) {
        let end = footer_page.take().map_or(segments.bytes(slot), offset_of);
        let left = end.saturating_sub(from);
        let offset = segments.zeroed(slot).max(from + GAP_BYTES);
        if offset < from + left.min(lead) {
            return Some((slot, offset, CHUNK_BYTES.min(end - offset)));
        }
        (lead, from) = (lead.checked_sub(left)?, PAGE_BYTES as u64);
    }
    None
}
