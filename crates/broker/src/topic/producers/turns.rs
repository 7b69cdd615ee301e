//! The order in which the producers of a topic get room that they had to wait for.
//!
//! The shard offers held entries again oldest first, but that alone is not fair. An atomic write is tried
//! at another point of the turn than a send, and a small entry fits where a large one does not. So
//! producers that found no room form a line, and while the topic is full only the first may try.

use std::collections::VecDeque;

use pelton_storage::{BacklogLimit, Log, TopicSlot};

use crate::api::ProducerId;

/// What a topic has no more of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    /// Room below its backlog quota.
    Quota,
    /// Memory for the backlog of memory topics.
    Memory,
    /// Room in its compacted view. That depends on each entry's keys, so the others need not wait for it.
    View,
}

#[derive(Debug, Default)]
pub(in crate::topic) struct Turns {
    line: VecDeque<ProducerId>,
    /// What the last attempt has lacked, and since when attempts have failed. It is `None` from the
    /// moment at which the first in line leaves, so a topic that has room for all does not serve them one
    /// entry at a time.
    shortage: Option<(Room, u64)>,
    /// The end of the topic when it last had no room for a dead letter.
    letter_refused_at: Option<u64>,
    /// Whether the topic's open buffer was taken beyond the limit, for follow-ups.
    is_buffer_of_follow_ups: bool,
}

impl Turns {
    pub(in crate::topic) fn is_empty(&self) -> bool {
        self.line.is_empty()
    }

    /// Returns what the topic lacks, and since when in monotonic nanoseconds.
    pub(in crate::topic) fn shortage(&self) -> Option<(Room, u64)> {
        self.shortage
    }

    /// Returns what the first in line waits for, unless `producer` may try.
    pub(in crate::topic) fn is_behind(&self, producer: ProducerId) -> Option<Room> {
        let (room, _) = self.shortage?;
        (self.line.front() != Some(&producer)).then_some(room)
    }

    /// Adds a producer that is not in the line.
    pub(in crate::topic) fn join(&mut self, producer: ProducerId) {
        self.line.push_back(producer);
    }

    /// Records that a producer in the line has found no room.
    pub(super) fn on_shortage(&mut self, room: Room, now_ns: u64) {
        let since_ns = self.shortage.map_or(now_ns, |it| it.1);
        self.shortage = Some((room, since_ns));
    }

    pub(in crate::topic) fn leave(&mut self, producer: ProducerId) {
        match self.line.pop_front_if(|it| *it == producer) {
            Some(_) => self.shortage = None,
            None => self.line.retain(|&it| it != producer),
        }
    }

    /// Returns whether other entries have got room since a dead letter was refused, in a topic that now
    /// ends at `end`. The next letter then passes, even beyond the limit.
    ///
    /// A letter cannot stand in the line. It is sent again only after a backoff of up to seconds, for which
    /// the room would stay unused.
    pub(in crate::topic) fn owes_letter(&self, end: u64) -> bool {
        self.letter_refused_at.is_some_and(|it| it < end)
    }

    pub(in crate::topic) fn on_overdraft(&mut self, is_follow_up: bool) {
        self.is_buffer_of_follow_ups = is_follow_up;
    }

    /// Returns whether other entries must leave the room in the open buffer to follow-ups. If they took
    /// it, they would use up the memory that lets the jobs of a full topic end.
    pub(in crate::topic) fn is_room_reserved(&mut self, slot: TopicSlot, log: &Log) -> bool {
        if self.is_buffer_of_follow_ups {
            let ((used, limit), held) = (log.backlog_memory(), log.memory_bytes_of(slot));
            self.is_buffer_of_follow_ups = log.first(slot) < log.end(slot)
                && !BacklogLimit(limit).shared().has_room(used, held, 0);
        }
        self.is_buffer_of_follow_ups
    }

    pub(in crate::topic) fn on_letter(&mut self, is_stored: bool, end: u64) {
        self.letter_refused_at = (!is_stored).then(|| self.letter_refused_at.unwrap_or(end));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ProducerId = ProducerId { slot: 0, serial: 1 };
    const B: ProducerId = ProducerId { slot: 1, serial: 2 };

    fn full() -> Turns {
        let mut turns = Turns::default();
        turns.join(A);
        turns.on_shortage(Room::Quota, 5);
        turns.join(B);
        turns
    }

    #[test]
    fn a_producer_that_has_had_its_turn_goes_to_the_end() {
        let mut turns = full();
        assert_eq!(
            [A, B].map(|it| turns.is_behind(it)),
            [None, Some(Room::Quota)]
        );
        turns.leave(A);
        assert_eq!([A, B].map(|it| turns.is_behind(it)), [None, None]);
        turns.join(A);
        turns.on_shortage(Room::Memory, 9);
        assert_eq!(
            [A, B].map(|it| turns.is_behind(it)),
            [Some(Room::Memory), None]
        );
    }

    #[test]
    fn a_shortage_lasts_until_the_first_in_line_leaves() {
        let mut turns = full();
        turns.on_shortage(Room::Quota, 9);
        turns.leave(B);
        assert_eq!(turns.shortage(), Some((Room::Quota, 5)));
        turns.leave(A);
        assert!(turns.shortage().is_none() && turns.is_empty());
    }

    #[test]
    fn one_letter_passes_after_it_was_overtaken() {
        let mut turns = Turns::default();
        turns.on_letter(false, 7);
        assert!(!turns.owes_letter(7) && turns.owes_letter(8));
        turns.on_letter(true, 9);
        assert!(!turns.owes_letter(20));
    }
}
