//! Frees the index pages of packs when they exceed their budget.

use crate::collect::{Readers, STEP_WORK, Walk};
use crate::segment::Io;
use crate::segment::table::Segments;
use crate::topic::table::Topics;

/// How long a page is kept for the caller that asked for it, and the time between two passes.
const KEEP_NS: u64 = 50_000_000;

/// A pass frees every page that is neither new nor in use. Reading is sequential, so an old page is
/// unlikely to be needed again.
#[derive(Debug)]
pub(crate) struct Evictor {
    bytes_max: u64,
    walk: Option<Walk>,
    rested_ns: u64,
    /// The last pass found only pages in use, of this size. They wake no idle shard.
    kept_bytes: u64,
    found_new: bool,
}

impl Evictor {
    pub(crate) fn new(bytes_max: u64) -> Evictor {
        Evictor {
            bytes_max,
            walk: None,
            rested_ns: 0,
            kept_bytes: 0,
            found_new: false,
        }
    }

    #[inline]
    pub(crate) fn is_due(&self, now_ns: u64, segments: &Segments) -> bool {
        self.walk.is_some()
            || segments.extent_memory().pages > self.bytes_max && now_ns >= self.rested_ns
    }

    pub(crate) fn next_deadline(&self, segments: &Segments) -> Option<u64> {
        let has_grown = segments.extent_memory().pages > self.bytes_max.max(self.kept_bytes);
        (self.walk.is_some() || has_grown).then_some(self.rested_ns)
    }

    pub(crate) fn step(&mut self, topics: &mut Topics, io: &mut Io, readers: &impl Readers) {
        let (walk, mut work) = (self.walk.get_or_insert_default(), 0);
        while let Some(slot) = walk.topic(topics) {
            work += 1;
            if work >= STEP_WORK {
                return;
            }
            let (index, _) = topics.get_or_default(slot).index_mut();
            let next = index.extent_from(walk.ordinal);
            let Some(extent) = next.filter(|_| index.has_loaded()) else {
                walk.next_topic();
                continue;
            };
            walk.ordinal = extent.end();
            if !extent.is_loaded() || !extent.file().is_pack() {
                continue;
            }
            work += 64;
            if io.now_ns < extent.loaded_ns() + KEEP_NS {
                self.found_new = true;
            } else if !readers.use_page(slot, extent.ordinals()) {
                index.unload(extent.first(), &mut io.segments);
            }
        }
        (self.walk, self.rested_ns) = (None, io.now_ns + KEEP_NS);
        self.kept_bytes = match std::mem::take(&mut self.found_new) {
            true => 0,
            false => io.segments.extent_memory().pages,
        };
    }
}
