//! Topics that recovery found and the broker has not opened yet.

use pelton_ordered::OrderedMap;

use crate::entry::{SubKey, TopicKey};
use crate::format::description::{Description, DescriptionPart, PartialText};
use crate::format::ids::SentId;
use crate::position::Position;
use crate::segment::table::Segments;
use crate::topic::TopicState;
use crate::topic::cursor::{Cursor, CursorState, Cursors, RecoveredCursor};
use crate::topic::dedup::Sequences;
use crate::topic::ids::IdSetup;
use crate::topic::ids::recovered::RecoveredIds;
use crate::topic::index::Index;
use crate::topic::ledgers::LedgerList;

pub(crate) type RecoveredTopics = OrderedMap<TopicKey, RecoveredTopic>;

/// The entries, cursors, producer sequences and description of an unopened topic.
#[derive(Debug, Default)]
pub(crate) struct RecoveredTopic {
    /// The first live ordinal.
    first: u64,
    ledgers: LedgerList,
    index: Index,
    cursors: OrderedMap<SubKey, RecoveredCursor>,
    sequences: Sequences,
    ids: RecoveredIds,
    trimmed: Option<Position>,
    /// See [`Topics::logged`](crate::topic::table::Topics::logged).
    logged: Option<Position>,
    description: Option<Description>,
    /// Descriptions of which only a part has been replayed.
    assembling: Vec<PartialText>,
}

impl RecoveredTopic {
    pub(crate) fn set_entries(&mut self, first: u64, ledgers: LedgerList, index: Index) {
        (self.first, self.ledgers, self.index) = (first, ledgers, index);
    }

    /// Returns whether there is more to the topic than its description.
    pub(crate) fn has_state(&self) -> bool {
        self.index.end() > 0
            || !self.cursors.is_empty()
            || !self.sequences.is_empty()
            || !self.ids.is_empty()
    }

    pub(crate) fn last_position(&self) -> Option<Position> {
        self.ledgers.before(self.index.end())
    }

    pub(crate) fn trimmed(&self) -> Option<Position> {
        self.trimmed
    }

    pub(crate) fn trim_through(&mut self, last: Position) {
        self.trimmed = self.trimmed.max(Some(last));
    }

    pub(crate) fn logged(&self) -> Option<Position> {
        self.logged
    }

    pub(crate) fn note_logged(&mut self, last: Position) {
        self.logged = self.logged.max(Some(last));
    }

    pub(crate) fn description(&self) -> Option<&Description> {
        self.description.as_ref()
    }

    pub(crate) fn describe(&mut self, part: &DescriptionPart<'_>) {
        part.assemble(&mut self.assembling, &mut self.description);
    }

    /// Returns a subscription's cursor, creating it if necessary.
    pub(crate) fn cursor_mut(&mut self, sub: SubKey) -> &mut RecoveredCursor {
        self.cursors.entry(sub).or_default()
    }

    pub(crate) fn cursors(&self) -> &OrderedMap<SubKey, RecoveredCursor> {
        &self.cursors
    }

    pub(crate) fn sequences(&self) -> &Sequences {
        &self.sequences
    }

    pub(crate) fn set_sequences(&mut self, sequences: Sequences) {
        self.sequences = sequences;
    }

    pub(crate) fn restore_sequence(&mut self, producer: u64, sequence: u64) {
        self.sequences.restore(producer, sequence);
    }

    /// Returns the ids from a position on, oldest first.
    pub(crate) fn ids_from(&self, from: Position) -> impl Iterator<Item = SentId> {
        self.ids.iter_from(from)
    }

    pub(crate) fn restore_id(&mut self, sent: SentId) {
        self.ids.push(sent);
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
            acked: cursor.acked_set().clone(),
            attempts: cursor.attempts_from(Position::default()).collect(),
            partial: cursor
                .partial_from((0, 0), |at| self.messages(at))
                .collect(),
        })
    }

    pub(super) fn discard(mut self, segments: &mut Segments) {
        self.index.release(self.index.end(), segments);
    }

    pub(super) fn open(self, setup: &IdSetup) -> Option<TopicState> {
        if !self.has_state() {
            return None;
        }
        let mut state = TopicState {
            sequences: self.sequences,
            ..TopicState::stored(self.first, self.ledgers, self.index)
        };
        state.restore_cursors(&self.cursors);
        state.restore_ids(self.ids.drain(), setup);
        Some(state)
    }
}

impl TopicState {
    /// Completes a newly opened topic to which the entries of a tail file or of spools have been appended. `cursors`
    /// are those that it was opened with.
    pub(crate) fn finish_replay(&mut self, cursors: &OrderedMap<SubKey, RecoveredCursor>) {
        // The positions that follow may have been given to entries that a power cut has lost.
        self.close_ledger();
        self.set_all_ready();
        self.restore_cursors(cursors);
    }

    fn restore_cursors(&mut self, recovered: &OrderedMap<SubKey, RecoveredCursor>) {
        self.cursors = Cursors::default();
        for (&key, recovered) in recovered {
            self.cursors.insert(self.convert_cursor(key, recovered));
        }
    }

    /// Converts a cursor from positions to ordinals.
    fn convert_cursor(&self, key: SubKey, recovered: &RecoveredCursor) -> Cursor {
        let (first, end, ledgers) = (self.first, self.index.end(), &self.ledgers);
        let mark = recovered
            .mark_position()
            .map_or(first, |at| ledgers.ordinal_after(at, first, end).max(first));
        let mut cursor = Cursor::new(key, recovered.mark_position(), mark);
        for (at, count) in recovered.acked() {
            let from = ledgers.ordinal_at_or_after(at, first, end);
            let to = ledgers.ordinal_after(at.last_of(count), first, end);
            cursor.ack(from, to, ledgers);
        }
        for (at, attempts) in recovered.attempts_from(Position::default()) {
            if let Some(ordinal) = ledgers.ordinal(at, end) {
                cursor.set_attempts(ordinal, attempts);
            }
        }
        let messages = |at| Some(self.index.get(ledgers.ordinal(at, end)?)?.messages);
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
