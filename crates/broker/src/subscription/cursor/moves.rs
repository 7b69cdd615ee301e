//! Moves a cursor for a seek.
//!
//! The log has one record that takes acks back, and it erases all after a position. So a move that has to
//! keep some of them, as a rewind does, writes those again behind that record.

use std::ops::Range;

use pelton_storage::{AckDelta, Log, SubKey, Ticket, TopicSlot};

use super::Cursor;
use super::backlog::Backlog;
use super::window::{State, Window};
use crate::api::AckSet;

/// The acks that a moved cursor has from its first unacked entry on.
#[derive(Debug, Default)]
pub(crate) struct LaterAcks {
    entries: Vec<Range<u64>>,
    /// The unacked messages of partly acked batches.
    batches: Vec<(u64, AckSet)>,
}

impl LaterAcks {
    /// Returns those of a start inside the batch at `ordinal`.
    pub(crate) fn within(ordinal: u64, unacked: AckSet) -> Self {
        Self {
            entries: Vec::new(),
            batches: vec![(ordinal, unacked)],
        }
    }

    fn apply_to(&self, cursor: &mut Cursor) {
        for ordinals in &self.entries {
            cursor.ack_unread(ordinals.clone());
        }
        for (ordinal, unacked) in &self.batches {
            cursor.ack_partially(*ordinal, unacked.clone());
        }
    }
}

impl Cursor {
    /// Returns its acks between the floor and `end`.
    pub(crate) fn acks_before(&self, end: u64) -> LaterAcks {
        let (mut entries, mut from) = (Vec::new(), self.window.floor());
        for unacked in self.window.unacked(end).chain(std::iter::once(end..end)) {
            if from < unacked.start {
                entries.push(from..unacked.start);
            }
            from = unacked.end;
        }
        let batches = self.partial.range(..end).map(|(&at, it)| (at, it.clone()));
        let batches = batches.collect();
        LaterAcks { entries, batches }
    }

    /// Counts the unacked messages that [`Cursor::reset`] would pass.
    pub(crate) fn skipped_by(
        &self,
        ordinal: u64,
        acks: &LaterAcks,
        slot: TopicSlot,
        log: &Log,
    ) -> u64 {
        let in_batch = |(at, unacked): &(u64, AckSet)| {
            let whole = || Some(AckSet::full(log.messages(slot, *at)?));
            let mut before = self.partial(*at).cloned().or_else(whole)?;
            (self.state(*at) != State::Acked).then(|| u64::from(before.merge(unacked.words())))
        };
        let in_batches = acks.batches.iter().filter_map(in_batch).sum::<u64>();
        self.unacked_before(ordinal, slot, log) + in_batches
    }

    /// Writes a [`Cursor::reset`] to the log without moving the cursor.
    pub(crate) fn write_reset(
        &mut self,
        ordinal: u64,
        acks: &LaterAcks,
        slot: TopicSlot,
        key: SubKey,
        log: &mut Log,
    ) -> Ticket {
        let before = log.position_before(slot, ordinal);
        let reset = log.ack_record(slot, key, AckDelta::Reset(before));
        let mut moved = Cursor::new(ordinal);
        acks.apply_to(&mut moved);
        moved.write_journal(slot, key, log);
        *self.journal.ticket.insert(moved.ticket().unwrap_or(reset))
    }

    /// Moves the cursor: everything before `ordinal` is acked, and from there on only `acks`.
    pub(crate) fn reset(&mut self, ordinal: u64, acks: &LaterAcks) {
        self.window = Window::new(ordinal);
        self.read = ordinal;
        self.cumulative_end = 0;
        self.backlog = Backlog::default();
        self.partial = Default::default();
        acks.apply_to(self);
        self.journal.floor = ordinal;
        self.clear_journal();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_to_the_floor_can_keep_the_acks_before_some_entry() {
        let mut cursor = Cursor::new(2);
        cursor.ack_unread(3..5);
        cursor.ack_unread(6..9);
        cursor.ack_partially(5, AckSet::of(4, &[0b1100]));
        cursor.ack_partially(9, AckSet::of(4, &[0b1100]));
        cursor.reset(2, &cursor.acks_before(8));
        let unacked = Vec::from_iter(cursor.window().unacked(11).flatten());
        assert_eq!(unacked, [2, 5, 8, 9, 10]);
        assert!(cursor.partial(5).is_some() && cursor.partial(9).is_none());
    }
}
