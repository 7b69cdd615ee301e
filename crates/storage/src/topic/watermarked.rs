//! The state of a [stored tail](super::stored_tail) whose blocks lie in ordinary memory.
//!
//! An entry that is appended to such a block is not stored yet. Receipts and lessees wait until a [`Watermark`] has
//! passed it, which follows the topic's ready entries.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_rings::Watermark;

use crate::position::Position;

#[derive(Debug)]
pub(crate) struct WatermarkedTail {
    pub(super) watermark: Arc<Watermark>,
    /// The entry number that ordinal 0 would have in the watermark's ledger, wrapping.
    zero: u64,
    /// For the latency samples of lessees: the ends of the ready entries, each with the time at which it was
    /// reached.
    advances: VecDeque<(u64, u64)>,
}

impl WatermarkedTail {
    /// Starts at the ordinal `ready`, in a topic whose next entry gets the ordinal `end` and the position `next`.
    pub(super) fn new(ready: u64, end: u64, next: Position) -> WatermarkedTail {
        let passed = next.entry.saturating_sub(end - ready);
        WatermarkedTail {
            watermark: Arc::new(Watermark::new(next.ledger, passed)),
            zero: next.entry.wrapping_sub(end),
            advances: VecDeque::new(),
        }
    }

    /// Passes the entries before the ordinal `end`.
    pub(super) fn advance(&self, end: u64) {
        self.watermark.advance(end.wrapping_add(self.zero));
    }

    pub(crate) fn freeze(&self, cause: &str) {
        self.watermark.freeze(cause);
    }

    /// Records when the entries before `ready` became ready, and forgets that of those before `needed_from`.
    pub(super) fn note_ready(&mut self, ready: u64, now_ns: u64, needed_from: u64) {
        while (self.advances.pop_front_if(|it| it.0 <= needed_from)).is_some() {}
        self.advances.push_back((ready, now_ns));
    }

    pub(super) fn forget_ready_times(&mut self) {
        self.advances = VecDeque::new();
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
