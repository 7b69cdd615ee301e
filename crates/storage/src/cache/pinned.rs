//! The blocks of [stored tails](crate::topic::stored_tail).
//!
//! Such a block is the only copy of its entries in memory. It starts *pinned*, which keeps it from being
//! evicted: it may still grow, be unwritten, or be on a lessee's way. One in ordinary memory counts towards the
//! limit of the tail cache, so others are evicted in its place, and later becomes a buffer of that cache.

use super::buffer::PADDING_MAX;
use super::eviction::BufKey;
use super::mapped::MappedBlocks;
use super::pool::{BufKind, CLASS_GROW_MAX, Fit, class_holding, shared_charge};
use super::record::Origin;
use super::{Cache, FrozenBuf, Spare, unshared};
use crate::entry::TopicSlot;
use crate::format::tail::Owner;

impl FrozenBuf {
    /// Returns whether it is a pinned block in ordinary memory.
    pub(crate) fn is_pinned(&self) -> bool {
        self.node.is_none() && matches!(self.kind, BufKind::SharedStored(_))
    }

    pub(crate) fn is_mapped(&self) -> bool {
        matches!(self.kind, BufKind::Mapped(_))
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

    pub(crate) fn set_mapped(&mut self, blocks: MappedBlocks) {
        self.mapped = Some(Box::new(blocks));
    }

    pub(crate) fn has_mapped(&self) -> bool {
        self.mapped.is_some()
    }

    /// Returns a block of the tail file, unless all of that class are in use.
    pub(crate) fn take_mapped(&mut self, class: u8, origin: Origin, owner: Owner) -> Option<Spare> {
        let entries = self.mapped.as_mut()?.take(class, origin, owner)?;
        let kind = BufKind::Mapped(class);
        Some(Spare { entries, kind })
    }

    pub(crate) fn lacks_mapped_blocks(&self) -> bool {
        self.mapped.as_ref().is_some_and(|it| it.is_short())
    }

    /// Returns whether a block has to be unpinned although a consumer has yet to read it.
    pub(crate) fn wants_back(&self, block: &FrozenBuf) -> bool {
        match (block.kind, &self.mapped) {
            (BufKind::Mapped(class), Some(mapped)) => !mapped.can_spare(class),
            _ => !block.is_pinned() || self.has_too_many_pinned(),
        }
    }

    /// Copies entries of a mapped block to the tail cache: as many from the ordinal `first` on as one buffer holds.
    pub(crate) fn copy_mapped(
        &mut self,
        slot: TopicSlot,
        block: &FrozenBuf,
        first: u64,
    ) -> FrozenBuf {
        let (entries, slots) = (block.entries(), block.slot_of(first)..block.slots().end);
        let bytes = entries.totals(slots.clone()).1 as usize + slots.len() * PADDING_MAX;
        let class = class_holding(slots.len(), bytes).min(CLASS_GROW_MAX);
        let (mut copy, class) = self.pool.take(class, Fit::Loose);
        let inner = unshared(&mut copy);
        for at in slots {
            if !inner.has_room(entries.body(at).len()) {
                break;
            }
            inner.push_copy(entries.meta(at), entries.body(at));
        }
        self.freeze(BufKey { slot, first }, copy, BufKind::TailCache(class))
    }

    /// Returns the number of open tails with a watermark.
    pub(crate) fn pinning_tails(&self) -> u64 {
        self.pinning_tails
    }

    /// Returns how many of those have grown. They share the spare blocks.
    pub(crate) fn streams(&self) -> u64 {
        self.streams
    }

    pub(crate) fn count_streams(&mut self, change: i64) {
        self.streams = self.streams.strict_add_signed(change);
    }

    /// Returns whether pinned blocks leave too little of the tail cache to other topics, which is
    /// less than a quarter. A lessee that lags then loses its lease.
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
