//! Frees the index pages of packs when they exceed their budget.

use std::ops::Range;

use pelton_ordered::CompactSort;

use crate::collect::{Readers, STEP_WORK, Walk};
use crate::segment::Io;
use crate::segment::table::Segments;
use crate::topic::table::Topics;

/// How long a page is kept for the caller that asked for it, and the least rest between two passes.
const KEEP_NS: u64 = 50_000_000;
/// The rest grows by this much with each further step of a pass, which bounds the share of the CPU.
const REST_PER_STEP_NS: u64 = 2_000_000;
/// The least size of newly loaded pages that ends a rest.
const GROWTH_BYTES_MIN: u64 = 1 << 20;

/// A pass frees every page that is neither new nor in use. Reading is sequential, so an old page is
/// unlikely to be needed again. The records of unacked entries stay, *pinned*, so that one such entry
/// does not keep a whole page.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    bytes_max: u64,
    pass: Option<Pass>,
    /// When the last complete pass began. Pages that are older have had their time.
    began_ns: u64,
    rested_ns: u64,
    /// The size of the pages that ends the rest.
    urgent_bytes: u64,
    /// The last pass found only pages in use, of this size. They wake no idle shard.
    kept_bytes: u64,
    /// The size of the pinned records above which a pass looks for those that are no longer needed.
    pinned_bytes_max: u64,
}

#[derive(Debug, Default)]
struct Pass {
    walk: Walk,
    began_ns: u64,
    rest_ns: u64,
    unpins: bool,
    found_new: bool,
}

impl Evictor {
    pub(crate) fn new(bytes_max: u64) -> Evictor {
        Evictor {
            bytes_max,
            ..Evictor::default()
        }
    }

    #[inline]
    pub(crate) fn is_due(&self, now_ns: u64, segments: &Segments) -> bool {
        let pages = segments.extent_memory().pages;
        self.pass.is_some()
            || pages > self.bytes_max && (now_ns >= self.rested_ns || pages > self.urgent_bytes)
    }

    pub(crate) fn next_deadline(&self, segments: &Segments) -> Option<u64> {
        let has_grown = segments.extent_memory().pages > self.bytes_max.max(self.kept_bytes);
        (self.pass.is_some() || has_grown).then_some(self.rested_ns)
    }

    pub(crate) fn step(&mut self, topics: &mut Topics, io: &mut Io, readers: &impl Readers) {
        self.rested_ns = io.now_ns;
        let pass = self.pass.get_or_insert_with(|| Pass {
            began_ns: io.now_ns,
            unpins: io.segments.extent_memory().pinned > self.pinned_bytes_max,
            ..Pass::default()
        });
        let mut work = 0;
        while let Some(slot) = pass.walk.topic(topics) {
            work += 1;
            if work >= STEP_WORK {
                pass.rest_ns += REST_PER_STEP_NS;
                return;
            }
            let (index, _) = topics.get_or_default(slot).index_mut();
            let next = match pass.unpins {
                true => index.extent_from(pass.walk.ordinal),
                false => index.loaded_from(pass.walk.ordinal).next(),
            };
            let Some(extent) = next else {
                pass.walk.next_topic();
                continue;
            };
            pass.walk.ordinal = extent.end();
            if !extent.has_records() || !extent.file().is_pack() {
                continue;
            }
            work += 64;
            if io.now_ns < extent.loaded_ns() + KEEP_NS && extent.loaded_ns() >= self.began_ns {
                pass.found_new = true;
            } else if !readers.use_page(slot, extent.ordinals()) {
                let mut pinned = readers.pinned(slot, extent.ordinals());
                work += pinned.len() as u64;
                join(&mut pinned);
                if extent.shrinks_to(pinned.iter().map(|it| it.end - it.start).sum()) {
                    index.unload(extent.first(), &pinned, &mut io.segments);
                }
            }
        }
        let memory = io.segments.extent_memory();
        if pass.unpins {
            self.pinned_bytes_max = memory.pinned / 2 * 3 + self.bytes_max / 4;
        }
        let growth = (self.bytes_max / 2).max(memory.pages / 4);
        self.urgent_bytes = memory.pages + growth.max(GROWTH_BYTES_MIN);
        self.kept_bytes = if pass.found_new { 0 } else { memory.pages };
        (self.began_ns, self.rested_ns) = (pass.began_ns, io.now_ns + KEEP_NS + pass.rest_ns);
        self.pass = None;
    }
}

/// Sorts ranges and joins those that overlap.
fn join(ranges: &mut Vec<Range<u64>>) {
    ranges.compact_sort_by_key(|it| it.start);
    ranges.dedup_by(|next, last| {
        let overlaps = next.start <= last.end;
        if overlaps {
            last.end = last.end.max(next.end);
        }
        overlaps
    });
}
