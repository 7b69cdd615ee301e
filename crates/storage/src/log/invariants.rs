//! Assertions about a topic's entries, for debug builds. They are inlined so that other builds have no code for them.

use crate::entry::{Ticket, TopicSlot};
use crate::log::Log;
use crate::position::Position;
use crate::store::Store;
use crate::topic::table::Topics;

/// A view of a log that asserts what holds for its topics.
#[derive(Debug)]
pub struct Invariants<'a> {
    topics: &'a Topics,
    store: Option<&'a Store>,
}

impl Log {
    /// Returns its assertions.
    #[inline]
    #[must_use]
    pub fn invariants(&self) -> Invariants<'_> {
        Invariants {
            topics: &self.topics,
            store: self.store.as_deref(),
        }
    }
}

impl Invariants<'_> {
    /// Asserts that the entries before the ordinal `taken` could be delivered, and that the topic counts as written
    /// only what the log has written.
    ///
    /// # Panics
    /// If the engine has a fault.
    #[inline]
    pub fn assert_taken(&self, slot: TopicSlot, taken: u64) {
        let Some(topic) = self.topics.get(slot) else {
            return assert_eq!(taken, 0, "taken from an empty topic");
        };
        let durability = self.topics.durability(slot);
        topic.assert_order(taken, durability);
        // Skipped entries count as written before the record of their skip is.
        let logged = (topic.stored_tail()).map_or(topic.written(), |it| it.logged);
        if durability.is_stored() && topic.owner().is_none() && logged == topic.end() {
            let done = (self.store).map_or(Ticket(0), |it| it.writer().done_through(durability));
            let last = topic.batch_slot().ticket();
            assert!(
                last <= done,
                "reported durable too early: {last:?} is written, but the log is at {done:?}"
            );
        }
    }

    /// Asserts that the entry at `position` may have its receipt, unless it is trimmed or not reconciled.
    ///
    /// # Panics
    /// If the engine has a fault.
    #[inline]
    pub fn assert_stored(&self, slot: TopicSlot, position: Position) {
        let topic = (self.topics.get(slot)).filter(|_| self.topics.durability(slot).is_stored());
        if let Some(topic) = topic
            && let Some(ordinal) = topic.ledgers().ordinal(position, topic.end())
            && ordinal >= topic.first()
        {
            assert!(
                ordinal < topic.durable_end(),
                "reported durable too early: {position:?} has a receipt"
            );
        }
    }
}
