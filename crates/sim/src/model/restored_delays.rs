//! Redelivery delays from before a restart.
//!
//! Such a delay binds at once, but the broker reports it only when a pass has reached its entry. The model
//! does not see passes, so it takes their number from the statistics.

use std::collections::BTreeMap;

use crate::check::{Check, ensure};

#[derive(Debug, Default)]
pub(crate) struct RestoredDelays {
    /// The monotonic time at which each entry is due.
    pub(crate) due_ns: BTreeMap<usize, u64>,
    /// How many of them the broker has last reported.
    pub(crate) reached: u64,
    /// How many reported ones may have become replays since then.
    pub(crate) ended: u64,
}

impl RestoredDelays {
    pub(crate) fn end(&mut self, now_ns: u64) {
        let ended = self.due_ns.extract_if(.., |_, it| *it <= now_ns).count();
        self.ended = self.reached.min(self.ended + ended as u64);
    }

    /// Returns a time by which the broker must have a timer.
    pub(crate) fn timer_ns(&self) -> Option<u64> {
        self.due_ns
            .values()
            .copied()
            .max()
            .filter(|_| self.reached > 0)
    }

    pub(crate) fn record_reached(&mut self, reached: u64) -> Check {
        (self.reached, self.ended) = (reached, 0);
        ensure("counts", reached <= self.due_ns.len() as u64, || {
            format!("entries are delayed without a cause: {self:?}")
        })
    }
}
