//! Persists the ack state of subscriptions.

use crate::entry::{SubKey, Ticket, TopicSlot};
use crate::log::Log;
use crate::position::Position;
use crate::topic::cursor::{AckDelta, CursorState};

impl Log {
    /// Opens a subscription's cursor and returns the ticket that makes it durable.
    ///
    /// An existing cursor is unchanged. A new one has acked everything up to `mark_delete`. Memory
    /// topics have no cursors in the log and get ticket 0.
    pub fn open_sub(
        &mut self,
        slot: TopicSlot,
        sub: SubKey,
        mark_delete: Option<Position>,
    ) -> Ticket {
        if !self.topics.durability(slot).is_stored() || self.store.is_none() {
            return Ticket(0);
        }
        let topic = self.topics.get_or_default(slot);
        match topic.open_cursor(sub, mark_delete) {
            Some(ticket) => ticket,
            None if mark_delete.is_none() => Ticket(0),
            None => self.ack_record(slot, sub, AckDelta::Reset(mark_delete)),
        }
    }

    /// Returns whether the log has a disk, and has neither failed nor begun to close.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        self.store.as_ref().is_some_and(|it| it.is_writable())
    }

    /// Returns whether an [`AckDelta::Attempts`] may be recorded now.
    #[must_use]
    pub fn can_record_attempts(&self) -> bool {
        self.can_record() && self.writes_format_5()
    }

    /// Returns whether attempts and ids can be stored.
    #[inline]
    #[must_use]
    pub fn writes_format_5(&self) -> bool {
        self.options.format_gate.allows(5)
    }

    /// Returns whether the previous run has ended without a clean shutdown.
    #[must_use]
    pub fn has_crashed(&self) -> bool {
        self.has_crashed
    }

    /// Has everything that was appended or recorded so far synced without delay, also on `Written`
    /// topics. Returns the ticket of that sync.
    ///
    /// The ticket is always that of a new block. If there is nothing else to write, the block has an
    /// empty record of the topic in `slot`.
    pub fn sync_soon(&mut self, slot: TopicSlot) -> Ticket {
        let (key, store) = (self.topics.key(slot), self.store.as_mut());
        store.map_or(Ticket(0), |it| it.writer_mut().sync_soon(key))
    }

    /// Removes a subscription's cursor.
    pub fn drop_sub(&mut self, slot: TopicSlot, sub: SubKey) {
        if let Some(topic) = self.topics.get_mut(slot) {
            topic.remove_cursor(sub);
            if let Some(store) = &mut self.store {
                store.on_cursor_change(topic);
            }
        }
    }

    /// Returns the ack state of a subscription of a durable topic.
    #[must_use]
    pub fn cursor(&self, slot: TopicSlot, sub: SubKey) -> Option<CursorState> {
        self.topics.cursor_snapshot(slot, sub)
    }

    /// Returns the memory of the acks above a cursor's mark, and that of the attempts at its entries.
    #[must_use]
    pub fn cursor_bytes(&self, slot: TopicSlot, sub: SubKey) -> (u64, u64) {
        let cursor = self.topics.get(slot).and_then(|it| it.cursors().get(sub));
        cursor.map_or((0, 0), |it| {
            (it.bitmap_bytes() as u64, it.attempts_bytes() as u64)
        })
    }

    /// Records acks and returns the ticket that makes them durable. They are committed with the
    /// next entries, after `ack_delay_ns`, or after [`Log::commit_soon`]. Those of a `Written` topic
    /// are then only written, and are synced within `ack_delay_ns` of this call.
    pub fn ack_record(&mut self, slot: TopicSlot, sub: SubKey, delta: AckDelta<'_>) -> Ticket {
        let (key, durability) = ((self.topics.key(slot), sub), self.topics.durability(slot));
        let (Some(topic), Some(store)) = (self.topics.get_mut(slot), &mut self.store) else {
            return Ticket(0);
        };
        (store.ack(key, (topic, durability), delta)).unwrap_or_default()
    }
}
