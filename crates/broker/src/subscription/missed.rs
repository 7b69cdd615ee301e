//! Counts the messages that were removed without a delivery, until a later entry reports them.

use std::ops::Range;

use pelton_ordered::OrderedMap;

#[derive(Debug, Default)]
pub(crate) struct Missed {
    total: u64,
    /// The part of `total` that lies behind unacked entries, by the end of each removed range. A
    /// deadline can remove an entry from the middle of the backlog, and the earlier ones must not
    /// report it.
    later: OrderedMap<u64, u64>,
    later_total: u64,
}

impl Missed {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.total == 0
    }

    /// Counts messages that the next delivery reports, whichever it is.
    pub(crate) fn add(&mut self, messages: u64) {
        self.total += messages;
    }

    /// Counts the messages of removed entries. `floor` is the first unacked ordinal afterwards.
    pub(crate) fn add_at(&mut self, ordinals: Range<u64>, messages: u64, floor: u64) {
        self.add(messages);
        if messages > 0 && ordinals.end > floor {
            let adjoining = self.later.remove(&ordinals.start).unwrap_or(0);
            *self.later.entry(ordinals.end).or_default() += adjoining + messages;
            self.later_total += messages;
        }
        self.pass(floor);
    }

    /// Removes and returns the count for the delivery of an entry.
    pub(crate) fn take_before(&mut self, ordinal: u64) -> u64 {
        self.pass(ordinal);
        std::mem::replace(&mut self.total, self.later_total) - self.later_total
    }

    fn pass(&mut self, ordinal: u64) {
        while let Some(first) = self.later.first_entry().filter(|it| *it.key() <= ordinal) {
            self.later_total -= first.remove();
        }
    }
}
