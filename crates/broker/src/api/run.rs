//! Consecutive entries that are delivered together.

use std::sync::Arc;

use pelton_storage::EntryBuf;

/// Consecutive entries of one block for one consumer.
#[derive(Debug)]
pub struct Run {
    /// The block that contains the entries.
    pub block: Arc<EntryBuf>,
    /// The slot of the first entry in the block.
    pub first_slot: u32,
    /// The ordinal of the first entry, by which the [ack counter](pelton_flow::AckSender) knows it.
    pub first_ordinal: u64,
    /// The number of entries, at least 1.
    pub count: u32,
    /// The number of messages, which was debited from the permits.
    pub messages: u32,
    /// The redelivery count of every entry in the run.
    pub redeliveries: u32,
    /// The messages before the first entry that were removed without a delivery, and that no earlier
    /// run has reported.
    pub missed: u64,
    /// The unacked messages, as in [`crate::AckPart::still`], if the run is one partially acked batch.
    pub still: Option<Box<[u64]>>,
    /// The topic's maximum delivery lag or 0, if an entry may have a [deadline](Run::deadline_ms).
    pub max_lag_ms: Option<u64>,
}

impl Run {
    /// Returns the Unix millisecond from which an entry is late on a topic with this maximum delivery
    /// lag, or `u64::MAX`.
    #[must_use]
    #[inline(always)]
    pub fn deadline_ms(entry: &pelton_storage::EntryMeta, max_lag_ms: u64) -> u64 {
        let due_ms = entry.publish_ms.max(entry.deliver_at_ms);
        pelton_flow::expires_ms(due_ms, max_lag_ms, entry.deadline_ms)
    }

    /// Returns how many entries precede the first that has a deadline.
    #[must_use]
    pub fn before_deadline(&self, max_lag_ms: u64) -> u32 {
        let slots = self.first_slot..self.first_slot + self.count;
        let has_none = |&it: &u32| Run::deadline_ms(&self.block.meta(it), max_lag_ms) == u64::MAX;
        slots.take_while(has_none).count() as u32
    }

    /// Returns the unacked messages of the entry in a slot of the block.
    #[inline]
    pub fn messages_at(&self, slot: u32) -> u32 {
        match self.still {
            Some(_) => self.messages,
            None => self.block.messages(slot),
        }
    }

    /// Returns which messages of the entry in a slot are unacked and not placeholders. It also holds for an
    /// entry that dispatch has not reached yet.
    pub fn unacked_at(&self, slot: u32) -> super::AckSet {
        let messages = self.block.messages(slot);
        let stored = super::AckSet::of_letter(messages, self.block.properties(slot));
        let mut unacked = stored.unwrap_or_else(|| super::AckSet::full(messages));
        if let Some(still) = &self.still {
            unacked.merge(still);
        }
        unacked
    }

    /// Returns the ordinal and the unacked messages of each entry from `slot` to the end of the run.
    /// `ordinal` is that of the entry in `slot`.
    pub fn entries_from(&self, slot: u32, ordinal: u64) -> impl Iterator<Item = (u64, u32)> {
        let slots = slot..self.first_slot + self.count;
        (ordinal..).zip(slots.map(|slot| self.messages_at(slot)))
    }
}
