//! The shared tail of a durable topic, unless it is [mapped](super::mapped).
//!
//! Its blocks lie in ordinary memory, so an appended entry is not stored yet. Receipts and lessees wait until
//! a [`Watermark`] has passed it, which follows the topic's ready entries. The blocks are the topic's buffers,
//! and the log encodes the entries straight from them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use pelton_rings::Watermark;

use crate::cache::Cache;
use crate::entry::TopicSlot;
use crate::segment::table::SegmentSlot;
use crate::shared_tail::SharedTail;
use crate::topic::TopicState;
use crate::topic::index::Location;

/// A topic's watermark state. It outlives each opening of the tail, whose entries may still be unwritten.
#[derive(Debug)]
pub(crate) struct WatermarkedTail {
    watermark: Arc<Watermark>,
    /// The entry number that ordinal 0 would have in the watermark's ledger, wrapping.
    zero: u64,
    /// No block before this ordinal is pinned.
    pinned_from: u64,
    /// The first ordinal that a lessee still needs, or `u64::MAX`.
    pub(crate) needed_from: u64,
    /// The capacity of the open blocks that the log has last reserved space for.
    pub(crate) reserved_bytes: u64,
    /// For the latency samples of lessees: the ends of the ready entries, each with the time at which it was
    /// reached.
    advances: VecDeque<(u64, u64)>,
}

impl WatermarkedTail {
    /// Passes the entries before the ordinal `end`.
    pub(super) fn advance(&self, end: u64) {
        self.watermark.advance(end.wrapping_add(self.zero));
    }

    pub(crate) fn freeze(&self, cause: &str) {
        self.watermark.freeze(cause);
    }

    /// Returns when an entry became ready, if a lessee may still need it.
    pub(crate) fn ready_ns(&self, ordinal: u64) -> Option<u64> {
        let index = self.advances.partition_point(|&(end, _)| end <= ordinal);
        self.advances.get(index).map(|&(_, at_ns)| at_ns)
    }
}

impl Drop for WatermarkedTail {
    /// A shard that panics or gives up on its disk must leave no receipt pending.
    fn drop(&mut self) {
        self.freeze("the engine stopped before the write completed");
    }
}

impl TopicState {
    /// Gives `tail` the topic's watermark. The topic must have a ledger, which then stays for as long as it is
    /// in this log.
    pub(crate) fn share_watermark(&mut self, tail: &SharedTail) {
        let watermarked = self.watermarked.get_or_insert_with(|| {
            let ready = self.next.entry.saturating_sub(self.end - self.ready);
            Box::new(WatermarkedTail {
                watermark: Arc::new(Watermark::new(self.next.ledger, ready)),
                zero: self.next.entry.wrapping_sub(self.end),
                pinned_from: self.end,
                needed_from: u64::MAX,
                reserved_bytes: 0,
                advances: VecDeque::new(),
            })
        });
        assert_eq!(watermarked.watermark.ledger(), self.next.ledger);
        tail.set_watermark(&watermarked.watermark);
    }

    #[inline]
    pub(crate) fn watermarked(&self) -> Option<&WatermarkedTail> {
        self.watermarked.as_deref()
    }

    pub(crate) fn watermarked_mut(&mut self) -> Option<&mut WatermarkedTail> {
        self.watermarked.as_deref_mut()
    }

    /// Wakes the receipts and the lessees that the watermark has passed by `now_ns`.
    pub(crate) fn announce_watermark(&mut self, now_ns: u64) {
        if let Some(tail) = &mut self.watermarked {
            tail.watermark.wake();
            self.buffers.wake_lessees();
            let needed_from = tail.pinned_from.max(self.first);
            while (tail.advances.pop_front_if(|it| it.0 <= needed_from)).is_some() {}
            match self.buffers.tail_view() {
                Some(_) => tail.advances.push_back((self.ready, now_ns)),
                None => tail.advances = VecDeque::new(),
            }
        }
    }

    /// Lets the cache evict the blocks that are written and that no lessee needs, as far as it has to.
    pub(crate) fn unpin_blocks(&mut self, slot: TopicSlot, cache: &mut Cache) {
        if let Some(tail) = &mut self.watermarked {
            // A lessee at the end of a block still needs its link.
            let before = (self.written + 1).min(tail.needed_from);
            tail.pinned_from = self.buffers.unpin(slot, tail.pinned_from, before, cache);
        }
    }

    /// Returns whether a lessee keeps the oldest pinned block from being unpinned, although that is written.
    pub(crate) fn has_lagging_lessee(&self) -> bool {
        self.watermarked().is_some_and(|tail| {
            let oldest = self.buffers.get(tail.pinned_from.max(self.first));
            oldest.is_some_and(|it| (tail.needed_from..self.written).contains(&it.end()))
        })
    }

    /// Adds reconciled entries to the index, from the first of `ordinals` up to the end of its block at most.
    /// Stops before they take more than `room` bytes of the log, but takes at least `least` of them. Returns
    /// their number and those bytes.
    pub(crate) fn index_appended(
        &mut self,
        ordinals: Range<u64>,
        room: usize,
        least: u32,
    ) -> (u32, usize) {
        let buf = self.buffers.get(ordinals.start);
        let buf = buf.expect("unwritten entries stay in memory");
        let (block, first) = (&**buf.entries(), buf.slot_of(ordinals.start));
        let (mut count, mut bytes) = (0, 0);
        for slot in first..buf.slot_of(buf.end().min(ordinals.end)) {
            // The records are in the cache of the producer's CPU.
            block.prefetch(slot.wrapping_add(8));
            let meta = block.meta(slot);
            if bytes + meta.stored_bytes() > room && count >= least {
                break;
            }
            let location = Location::new(SegmentSlot::PENDING, 0, meta.bytes, meta.messages);
            self.index.push(location, &meta.hints());
            (count, bytes) = (count + 1, bytes + meta.stored_bytes());
        }
        (count, bytes)
    }
}
