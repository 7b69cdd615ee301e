//! Moves a topic to another log. Its entries keep their ordinals and positions.
//!
//! A memory topic hands over its buffers. A durable topic's live entries and cursors are copied
//! under a new key, so that after a crash at any point the metadata selects one of the two and the
//! other is discarded.

use crate::cache::buffer::EntryBuf;
use crate::entry::{Durability, NewEntry, Ticket, TopicKey, TopicSlot};
use crate::event::{Appended, Refused};
use crate::log::Log;
use crate::position::Position;
use crate::store::Store;
use crate::topic::TopicState;
use crate::topic::cursor::{AckDelta, CursorState};
use crate::topic::index::Totals;

/// A memory topic in transit between two logs.
#[derive(Debug)]
pub struct ExportedTopic {
    key: TopicKey,
    durability: Durability,
    state: Box<TopicState>,
}

impl ExportedTopic {
    /// Returns the memory that its entries occupy, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.state.backlog_charge()
    }
}

/// The starting point of a copy.
#[derive(Clone, Copy, Debug, Default)]
pub struct CopyStart {
    /// Ordinal of its first entry.
    pub first: u64,
    /// Position of the last entry before it.
    before: Option<Position>,
    totals: Totals,
    /// A ledger id above all that the entries and cursors refer to.
    next_ledger: u64,
}

/// The state of a topic other than its entries.
#[derive(Clone, Debug, Default)]
pub struct CopyState {
    cursors: Vec<CursorState>,
    /// The highest sequence of each producer.
    sequences: Vec<(u64, u64)>,
    /// The source's publish totals, so that copied entries are not counted twice.
    totals: Totals,
}

impl Log {
    /// Returns the memory that a memory topic's entries occupy, in bytes.
    #[must_use]
    pub fn memory_bytes_of(&self, slot: TopicSlot) -> u64 {
        self.topics.get(slot).map_or(0, TopicState::backlog_charge)
    }

    /// Returns whether a memory topic of this size fits within the backlog limit.
    #[must_use]
    pub fn has_room_for(&self, memory_bytes: u64) -> bool {
        self.topics.cache().backlog_has_room(memory_bytes)
    }

    /// Exports a memory topic and frees its slot. Trimmed buffers that deliveries still hold return
    /// to this log.
    ///
    /// # Panics
    /// If the topic is durable.
    pub fn export_topic(&mut self, slot: TopicSlot) -> ExportedTopic {
        let durability = self.topics.durability(slot);
        assert!(!durability.is_stored(), "a durable topic must be copied");
        ExportedTopic {
            key: self.topics.key(slot),
            durability,
            state: self.topics.export(slot, &mut self.events),
        }
    }

    /// Imports a memory topic. If it exceeds the backlog limit, appends are refused until there is
    /// room.
    pub fn import_topic(&mut self, carried: ExportedTopic) -> TopicSlot {
        let slot = self.open_topic(carried.key, carried.durability);
        self.topics.import(slot, carried.state);
        slot
    }

    /// Returns the starting point for a copy. Entries trimmed during the copy will be missing from
    /// it.
    #[must_use]
    pub fn copy_start(&self, slot: TopicSlot) -> CopyStart {
        let (first, topic) = (self.first(slot), self.topics.get(slot));
        CopyStart {
            first,
            before: self.position_before(slot, first),
            totals: topic.map(TopicState::totals).unwrap_or_default(),
            next_ledger: self.topics.next_ledger(),
        }
    }

    /// Returns a snapshot of the topic's cursors and producer sequences.
    #[must_use]
    pub fn copy_state(&self, slot: TopicSlot) -> CopyState {
        let Some(topic) = self.topics.get(slot) else {
            return CopyState::default();
        };
        let subs = topic.cursors().keys();
        CopyState {
            cursors: subs.filter_map(|sub| self.cursor(slot, sub)).collect(),
            sequences: topic.sequences().all().collect(),
            totals: topic.totals(),
        }
    }

    /// Opens the destination of a copy. `key` must be new to this log.
    pub fn open_copy(
        &mut self,
        key: TopicKey,
        durability: Durability,
        start: &CopyStart,
    ) -> TopicSlot {
        self.topics.skip_ledgers_below(start.next_ledger);
        let slot = self.open_topic(key, durability);
        let state = TopicState::starting_at(start.first, start.before, start.totals);
        self.topics.import(slot, Box::new(state));
        slot
    }

    /// Appends the next entry of the source topic.
    ///
    /// # Errors
    /// Returns why the entry was refused. The caller must retry it or abandon the copy.
    pub fn copy(
        &mut self,
        slot: TopicSlot,
        (buf, at): (&EntryBuf, u32),
        now_ns: u64,
    ) -> Result<Appended, Refused> {
        let meta = buf.meta(at);
        self.topics.continue_at(slot, meta.position);
        let entry = NewEntry {
            body: buf.body(at),
            messages: meta.messages,
            key_hash: meta.key_hash,
            producer: meta.producer,
            sequence: meta.sequence,
            is_numbered: meta.is_numbered,
            publish_ms: meta.publish_ms,
            arrived_ns: meta.arrived_ns,
            deliver_at_ms: meta.deliver_at_ms,
            deadline_ms: meta.deadline_ms,
            properties: buf.properties(at),
        };
        self.append(slot, &entry, now_ns)
    }

    /// Completes a copy. The topic may be used once the returned ticket is synced.
    pub fn end_copy(&mut self, slot: TopicSlot, state: &CopyState) -> Ticket {
        let topic = self.topics.get_or_default(slot);
        topic.finish_copy(state.totals, &state.sequences);
        for cursor in &state.cursors {
            let sub = cursor.sub;
            self.open_sub(slot, sub, None);
            self.ack_record(slot, sub, AckDelta::Reset(cursor.mark_delete));
            self.ack_record(slot, sub, AckDelta::Ranges(&cursor.acked));
            let sets = cursor.partial.iter();
            let sets: Vec<_> = sets.map(|(at, words)| (*at, &words[..])).collect();
            self.ack_record(slot, sub, AckDelta::Batch(&sets));
        }
        let Some(writer) = self.store.as_deref_mut().map(Store::writer_mut) else {
            return Ticket(0);
        };
        let ticket = writer.record_sequences(self.topics.key(slot), &state.sequences);
        writer.commit_soon();
        ticket
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;

    #[test]
    fn migration_keeps_ordinals_and_positions_and_transfers_memory() {
        let options = Options {
            log_id: 7,
            ..Options::default()
        };
        let mut logs = [
            Log::in_memory(options.clone()),
            Log::in_memory(options.clone()),
        ];
        let mut slot = logs[0].open_topic(TopicKey(1), Durability::Memory);
        let mut positions = Vec::new();
        for round in 0..10 {
            let at = round % 2;
            for body in [&b"one"[..], &[7; 3_000], b"three"] {
                let entry = NewEntry {
                    body,
                    messages: 1,
                    ..NewEntry::default()
                };
                let appended = logs[at].append(slot, &entry, 1).unwrap();
                assert_eq!(appended.ordinal, positions.len() as u64);
                positions.push(appended.position);
            }
            // A delivery holds one entry across the trim and the export.
            let held = logs[at].run(slot, round as u64, 1).unwrap().0;
            logs[at].trim(slot, round as u64 + 1);
            let carried = logs[at].export_topic(slot);
            assert!(carried.memory_bytes() > 0);
            slot = logs[1 - at].import_topic(carried);
            drop(held);
            for (ordinal, &position) in (0..).zip(&positions).skip(round + 1) {
                assert_eq!(logs[1 - at].position(slot, ordinal), Some(position));
                assert_eq!(logs[1 - at].ordinal(slot, position), Some(ordinal));
            }
        }
        assert!(positions.is_sorted_by(|a, b| (a.ledger, a.entry) < (b.ledger, b.entry)));
        let end = logs[0].end(slot);
        logs[0].trim(slot, end);
        logs[0].drop_topic(slot);
        for log in &mut logs {
            log.topics.cache_mut().pool_mut().poll_lent();
            log.topics.cache_mut().settle(&mut log.events);
            assert_eq!(log.stats().memory_bytes, 0);
        }
    }
}
