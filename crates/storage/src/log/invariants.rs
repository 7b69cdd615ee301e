//! Assertions about a topic's entries, for debug builds. They are inlined so that other builds have no code for them.

use crate::entry::{Durability, TopicSlot};
use crate::log::Log;
use crate::position::Position;

impl Log {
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
        // A mapped tail also counts the entries that it has skipped.
        if durability.is_stored() && topic.owner().is_none() && topic.written() == topic.end() {
            let (last, done) = (topic.batch_slot().ticket(), self.done_through(durability));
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
        let is_ready_by_now = match self.topics.durability(slot) {
            // Until the first sync of an epoch, an entry is written but not ready.
            Durability::Written => {
                (self.store.as_ref()).is_some_and(|it| it.writer().is_epoch_synced())
            }
            other => other.is_stored(),
        };
        let topic = self.topics.get(slot).filter(|_| is_ready_by_now);
        if let Some((topic, ordinal)) = topic.zip(self.ordinal(slot, position)) {
            assert!(
                ordinal < topic.durable_end(),
                "reported durable too early: {position:?} has a receipt"
            );
        }
    }
}
