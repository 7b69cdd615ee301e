//! The subscriptions that wait to start a read.

use pelton_ordered::OrderedMap;

use crate::ids::SubId;

/// A place in the line. Lower ones are served first.
pub(crate) type Place = u64;

/// Without a line, a subscription whose read has just ended would always be first to ask for the next.
#[derive(Debug, Default)]
pub(crate) struct ReadLine {
    waiting: OrderedMap<Place, SubId>,
    last_place: Place,
}

impl ReadLine {
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds a subscription at the end, or at a place that it had before.
    pub(crate) fn join(&mut self, id: SubId, earlier: Option<Place>) {
        self.last_place += 1;
        self.waiting.insert(earlier.unwrap_or(self.last_place), id);
    }

    pub(crate) fn pop(&mut self) -> Option<(Place, SubId)> {
        self.waiting.pop_first()
    }
}
