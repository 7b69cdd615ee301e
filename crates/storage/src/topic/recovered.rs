//! Topics that recovery found and the broker has not opened yet.

use std::collections::BTreeMap;

use crate::entry::{Hints, SubKey, TopicKey};
use crate::format::footer::GroupHead;
use crate::position::Position;
use crate::segment::table::Segments;
use crate::topic::TopicState;
use crate::topic::cursor::{Cursor, CursorState, Cursors, RecoveredCursor};
use crate::topic::dedup::Sequences;
use crate::topic::index::{Index, Location};
use crate::topic::ledgers::{LedgerList, LedgerSpan};

pub(crate) type RecoveredTopics = BTreeMap<TopicKey, RecoveredTopic>;

/// The entries, cursors and producer sequences of an unopened topic. Positions only increase.
#[derive(Debug, Default)]
pub(crate) struct RecoveredTopic {
    ledgers: LedgerList,
    index: Index,
    cursors: BTreeMap<SubKey, RecoveredCursor>,
    sequences: Sequences,
}

impl RecoveredTopic {
    /// Indexes a group of entries. Returns whether it starts a ledger, or `None` if it is out of
    /// order.
    pub(crate) fn push_group(
        &mut self,
        head: &GroupHead,
        entries: impl Iterator<Item = (Location, Hints)>,
    ) -> Option<bool> {
        let (last, end) = (self.ledgers.last().copied(), self.index.end());
        let expected = last.map_or_else(Position::default, |span| span.position(end));
        let first = Position {
            ledger: head.ledger,
            entry: head.first_entry,
        };
        if first < expected {
            return None;
        }
        if first != expected || last.is_none_or(|span| span.epoch != head.epoch) {
            self.ledgers.push(LedgerSpan {
                ledger: head.ledger,
                epoch: head.epoch,
                first_entry: head.first_entry,
                first_ordinal: end,
            });
        }
        for (location, hints) in entries {
            self.index.push(location, &hints);
        }
        Some(last.is_none_or(|span| span.ledger != head.ledger))
    }

    /// Returns a subscription's cursor, creating it if necessary.
    pub(crate) fn cursor_mut(&mut self, sub: SubKey) -> &mut RecoveredCursor {
        self.cursors.entry(sub).or_default()
    }

    pub(crate) fn cursors(&self) -> &BTreeMap<SubKey, RecoveredCursor> {
        &self.cursors
    }

    pub(crate) fn sequences(&self) -> &Sequences {
        &self.sequences
    }

    pub(crate) fn restore_sequence(&mut self, producer: u64, sequence: u64) {
        self.sequences.restore(producer, sequence);
    }

    /// Returns the number of messages in an entry, if it exists.
    pub(crate) fn messages(&self, at: Position) -> Option<u32> {
        let ordinal = self.ledgers.ordinal(at, self.index.end())?;
        Some(self.index.get(ordinal)?.messages)
    }

    pub(crate) fn snapshots(&self, topic: TopicKey) -> impl Iterator<Item = CursorState> {
        self.cursors.iter().map(move |(&sub, cursor)| CursorState {
            topic,
            sub,
            mark_delete: cursor.mark_position(),
            acked: cursor.acked().collect(),
            partial: cursor
                .partial_from((0, 0), |at| self.messages(at))
                .collect(),
        })
    }

    pub(super) fn discard(mut self, segments: &mut Segments) {
        self.index.release(self.index.end(), segments);
    }

    pub(super) fn open(self) -> TopicState {
        let mut cursors = Cursors::default();
        for (&key, recovered) in &self.cursors {
            cursors.insert(self.open_cursor(key, recovered));
        }
        TopicState {
            end: self.index.end(),
            ready: self.index.end(),
            ledgers: self.ledgers,
            index: self.index,
            sequences: self.sequences,
            cursors,
            ..TopicState::default()
        }
    }

    /// Converts a cursor from positions to ordinals.
    fn open_cursor(&self, key: SubKey, recovered: &RecoveredCursor) -> Cursor {
        let (first, end, ledgers) = (0, self.index.end(), &self.ledgers);
        let mark = recovered
            .mark_position()
            .map_or(first, |at| ledgers.ordinal_after(at, first, end));
        let mut cursor = Cursor::new(key, recovered.mark_position(), mark);
        for (at, count) in recovered.acked() {
            let from = ledgers.ordinal_at_or_after(at, first, end);
            let to = ledgers.ordinal_after(at.last_of(count), first, end);
            cursor.ack(from, to, ledgers);
        }
        let messages = |at| self.messages(at);
        for (at, words) in recovered.partial_from((0, 0), messages) {
            if let Some(ordinal) = ledgers.ordinal(at, end)
                && let Some(location) = self.index.get(ordinal)
                && cursor
                    .ack_part(ordinal, &words, location.messages)
                    .is_some_and(<[_]>::is_empty)
            {
                cursor.ack(ordinal, ordinal + 1, ledgers);
            }
        }
        cursor
    }
}
