//! The state of a [stored tail](super::stored_tail) whose blocks lie in ordinary memory.
//!
//! An entry that is appended to such a block is not stored yet. Receipts and lessees wait until a [`Watermark`] has
//! passed it. The log's commits advance that, and so do senders that write to [spools](crate::shared_tail::spool). The log
//! *adopts* their advances when it reconciles the tail.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_rings::Watermark;

use crate::position::Position;
use crate::shared_tail::spool::Spooler;

#[derive(Debug)]
pub(crate) struct WatermarkedTail {
    pub(super) watermark: Arc<Watermark>,
    /// Present if the log has spools.
    pub(crate) spooler: Option<Arc<Spooler>>,
    /// Whether the log has begun to let the spooler write.
    pub(crate) is_spooling: bool,
    /// Whether the last reconciliation has left all entries that are not ready to their senders.
    pub(crate) is_left_to_senders: bool,
    /// The entry number that ordinal 0 would have in the watermark's ledger, wrapping.
    zero: u64,
    /// For the latency samples of lessees: the ends of the ready entries, each with the time at which it was
    /// reached.
    advances: VecDeque<(u64, Ready)>,
}

/// When some entries became ready.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ready {
    At(u64),
    /// This long after the append of each. The log learns of their senders' writes only later.
    After(u64),
}

impl WatermarkedTail {
    /// Starts at the ordinal `ready`, in a topic whose next entry gets the ordinal `end` and the position `next`.
    pub(super) fn new(ready: u64, end: u64, next: Position) -> WatermarkedTail {
        let passed = next.entry.saturating_sub(end - ready);
        WatermarkedTail {
            watermark: Arc::new(Watermark::new(next.ledger, passed)),
            spooler: None,
            is_spooling: false,
            is_left_to_senders: false,
            zero: next.entry.wrapping_sub(end),
            advances: VecDeque::new(),
        }
    }

    fn entry(&self, ordinal: u64) -> u64 {
        ordinal.wrapping_add(self.zero)
    }

    /// Returns the first ordinal that the watermark has not passed. It can lie beyond the reconciled entries.
    pub(super) fn passed(&self) -> u64 {
        self.watermark.end().wrapping_sub(self.zero)
    }

    /// Passes the entries before the ordinal `end`.
    pub(super) fn advance(&self, end: u64) {
        self.watermark.advance(self.entry(end));
    }

    /// Sets whether senders may advance the watermark.
    pub(crate) fn set_open(&self, is_open: bool) {
        self.watermark.set_open(is_open);
    }

    pub(crate) fn freeze(&self, cause: &str) {
        self.watermark.freeze(cause);
    }

    /// Returns the spooler, if it may have written.
    pub(crate) fn used_spooler(&self) -> Option<&Spooler> {
        self.spooler.as_deref().filter(|_| self.is_spooling)
    }

    /// Returns whether each entry before the ordinal `end` is passed or has been undertaken.
    pub(crate) fn is_undertaken_below(&self, end: u64) -> bool {
        (self.used_spooler())
            .is_some_and(|it| it.undertakings().cover(&self.watermark, self.entry(end)))
    }

    /// Returns whether the entries before the ordinal `end` get their receipts without a commit.
    pub(super) fn needs_no_commit(&self, end: u64) -> bool {
        (self.used_spooler()).is_some_and(|it| {
            !it.undertakings()
                .leave_to_owner(&self.watermark, self.entry(end))
        })
    }

    /// See [`crate::Spooling::set_needs_notice`]. The log has adopted the entries before `ready`.
    pub(crate) fn set_needs_notice(&self, needs_notice: bool, ready: u64) -> bool {
        self.used_spooler().is_none_or(|spooler| {
            spooler.undertakings().set_needs_notice(needs_notice);
            !needs_notice || self.passed() <= ready
        })
    }

    /// Records when the entries before `end` became ready, and forgets that of those before `needed_from`.
    pub(super) fn note_ready(&mut self, end: u64, ready: Ready, needed_from: u64) {
        while (self.advances.pop_front_if(|it| it.0 <= needed_from)).is_some() {}
        self.advances.push_back((end, ready));
    }

    pub(super) fn forget_ready_times(&mut self) {
        self.advances = VecDeque::new();
    }

    /// Returns when an entry that was appended at `appended_ns` became ready, if a lessee may still need it.
    pub(crate) fn ready_ns(&self, ordinal: u64, appended_ns: u64) -> Option<u64> {
        let index = self.advances.partition_point(|&(end, _)| end <= ordinal);
        self.advances.get(index).map(|&(_, ready)| match ready {
            Ready::At(at_ns) => at_ns,
            Ready::After(took_ns) => appended_ns.saturating_add(took_ns),
        })
    }
}

impl Drop for WatermarkedTail {
    /// A shard that panics or gives up on its disk must leave no receipt pending. And a sender must get none for a write
    /// to a spool that the next engine has already replayed.
    fn drop(&mut self) {
        self.freeze("the engine stopped before the write completed");
    }
}
