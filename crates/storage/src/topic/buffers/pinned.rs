//! Unpins the blocks of a [stored tail](crate::topic::stored_tail).

use std::ops::Range;

use super::{Buffers, Frozen};
use crate::cache::Cache;
use crate::entry::TopicSlot;
use crate::topic::index::Totals;

/// The most mapped blocks that one call copies while their tail is open. A lessee that has stalled can hold a
/// hundred, and copying them all would hold up the shard for milliseconds.
const COPIES_MAX: u32 = 8;

impl Buffers {
    /// Unpins the blocks that start and end within `ordinals`, and returns where the next call can start.
    ///
    /// An open tail keeps those with entries from `unacked_from` on until the cache wants them back, so that a
    /// consumer which is a little behind can still get a lease.
    pub(in crate::topic) fn unpin(
        &mut self,
        slot: TopicSlot,
        ordinals: Range<u64>,
        unacked_from: u64,
        cache: &mut Cache,
    ) -> u64 {
        let (mut from, is_open, mut copies) = (ordinals.start, self.tail.is_some(), 0);
        let mut index = self.frozen.partition_point(|it| it.buf.first() < from);
        // The last block of an open tail still grows.
        while index + usize::from(is_open) < self.frozen.len()
            && let buf = &mut self.frozen[index].buf
            && buf.end() < ordinals.end
            && (!is_open
                || buf.end() <= unacked_from
                || cache.wants_back(buf) && copies < COPIES_MAX)
        {
            from = buf.end();
            if buf.is_mapped() || buf.first() == from {
                copies += u32::from(unacked_from < from);
                index = self.replace_by_copies(index, slot, unacked_from, cache);
                continue;
            }
            if buf.is_pinned() {
                cache.unpin(slot, buf);
            }
            index += 1;
        }
        if let Some(tail) = &mut self.tail {
            tail.opened_at = tail.opened_at.max(from);
        }
        from
    }

    /// Releases the block at `index`, and puts copies of its entries from the ordinal `from` on in its place.
    /// Returns the index after them.
    fn replace_by_copies(
        &mut self,
        mut index: usize,
        slot: TopicSlot,
        from: u64,
        cache: &mut Cache,
    ) -> usize {
        let block = self.frozen.remove(index).expect("it exists").buf;
        let mut next = from.max(block.first());
        while next < block.end() {
            let buf = cache.copy_mapped(slot, &block, next);
            next = buf.end();
            let (before, charged) = (Totals::default(), self.charged);
            self.frozen.insert(
                index,
                Frozen {
                    buf,
                    before,
                    charged,
                },
            );
            index += 1;
        }
        cache.release(block);
        index
    }
}
