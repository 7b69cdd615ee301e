//! Segment and pack files: their life cycle, creation and reuse.

pub(crate) mod allocator;
pub(crate) mod margin;
pub(crate) mod packs;
pub(crate) mod prezero;
pub(crate) mod size;
pub(crate) mod slot;
pub(crate) mod table;

use crate::queue::OpQueue;
use crate::segment::table::Segments;
use crate::stats::LogStats;

/// The context in which the allocator, writer and fetcher issue disk operations.
#[derive(Debug, Default)]
pub(crate) struct Io {
    pub(crate) segments: Segments,
    pub(crate) ops: OpQueue,
    pub(crate) stats: LogStats,
    /// Monotonic time of the current turn.
    pub(crate) now_ns: u64,
    /// Blocks are written through the page cache, so it may hold those of the active segment.
    pub(crate) uses_page_cache: bool,
}
