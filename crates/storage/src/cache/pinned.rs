//! The blocks of tails with a watermark, as a part of the tail cache.
//!
//! Such a block is the only copy of its entries in memory. It starts *pinned*, which keeps it from being
//! evicted: it may still grow, be unwritten, or be on a lessee's way. Afterwards it is like any other buffer
//! of the tail cache. Pinned blocks count towards that cache's limit, so others are evicted in their place.

use super::pool::{BufKind, shared_charge};
use super::record::Origin;
use super::{Cache, FrozenBuf, Spare};
use crate::entry::TopicSlot;

impl FrozenBuf {
    pub(crate) fn is_pinned(&self) -> bool {
        self.node.is_none() && matches!(self.kind, BufKind::SharedStored(_))
    }
}

impl Cache {
    /// Returns a block for a tail with a watermark. The log's limit on unwritten entries bounds their number.
    pub(crate) fn take_pinned(&mut self, class: u8, origin: Origin) -> Spare {
        self.pinned_bytes += shared_charge(class);
        Spare {
            entries: self.pool.take_shared(class, origin),
            kind: BufKind::SharedStored(class),
        }
    }

    /// Returns the number of open tails with a watermark.
    pub(crate) fn pinning_tails(&self) -> u64 {
        self.pinning_tails
    }

    /// Returns whether pinned blocks leave too little of the tail cache to other topics.
    pub(crate) fn has_too_many_pinned(&self) -> bool {
        self.pinned_bytes > self.tail_limit.own_bytes / 4 * 3
    }

    /// Lets a pinned block that has entries be evicted. No lease can pass through it afterwards.
    pub(crate) fn unpin(&mut self, slot: TopicSlot, block: &mut FrozenBuf) {
        if let BufKind::SharedStored(class) = block.kind {
            self.pinned_bytes -= shared_charge(class);
            block.entries.link(None);
            block.node = Some(self.eviction.push(slot, block.first, shared_charge(class)));
        }
    }
}
