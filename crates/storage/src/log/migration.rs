//! Moves a topic to another log. Its entries keep their ordinals and positions.
//!
//! A memory topic hands over its buffers. A durable topic's packs are linked, and its other
//! entries and its cursors are copied. That happens under a new key, so that after a crash at any
//! point the metadata selects one of the two and the other is discarded.

use pelton_ordered::CompactSort;

use crate::cache::buffer::EntryBuf;
use crate::entry::{Durability, Ticket, TopicKey, TopicSlot};
use crate::event::{Appended, Refused};
use crate::line::Source;
use crate::log::Log;
use crate::op::DiskError;
use crate::segment::packs::PackFile;
use crate::store::Store;
use crate::topic::TopicState;
use crate::topic::cursor::{AckDelta, CursorState};
use crate::topic::ids::list::IdList;
use crate::topic::index::extent::Extent;
use crate::topic::index::{Index, Totals};
use crate::topic::ledgers::LedgerList;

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
#[derive(Clone, Debug, Default)]
pub struct CopyStart {
    /// Ordinal of the first entry to copy. The earlier ones are in packs.
    pub first: u64,
    /// The topic's first live ordinal.
    live_from: u64,
    /// The source's shard, and the topic's key there.
    origin: (u32, TopicKey),
    /// The spans before `first`.
    ledgers: LedgerList,
    /// Sorted by id.
    packs: Vec<PackFile>,
    /// Each with its index in `packs`.
    extents: Vec<(usize, Extent)>,
    /// A ledger id above all that the entries and cursors refer to.
    next_ledger: u64,
}

impl CopyStart {
    /// Returns the size of the packs.
    #[must_use]
    pub fn pack_bytes(&self) -> u64 {
        self.packs.iter().map(|file| file.bytes).sum()
    }
}

/// The state of a topic other than its entries.
#[derive(Clone, Debug, Default)]
pub struct CopyState {
    cursors: Vec<CursorState>,
    /// The highest sequence of each producer.
    sequences: Vec<(u64, u64)>,
    ids: IdList,
    /// The source's publish totals, so that copied entries are not counted twice.
    totals: Totals,
    /// The first packed entry that is still live, or the end of them.
    packed_from: u64,
    /// The first extent and those that have their page, which subscriptions may be using.
    extents: Vec<Extent>,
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

    /// Keeps the collector away from a durable topic until [`Log::resume_collection`]. Returns whether
    /// the copy can start: the collector first completes what it has begun.
    pub fn prepare_copy(&mut self, slot: TopicSlot) -> bool {
        let (reference, topic) = (
            self.topics.reference(slot),
            self.topics.get_or_default(slot),
        );
        topic.set_moving(true);
        let is_collecting = (self.store.as_ref()).is_some_and(|it| it.is_collecting(reference));
        !is_collecting && !topic.index().has_unpacked()
    }

    /// Returns the payload bytes that a move would copy.
    #[must_use]
    pub fn copy_bytes(&self, slot: TopicSlot) -> u64 {
        match self.topics.durability(slot).is_stored() {
            true => self.bytes_from(slot, self.unpacked_start(slot)),
            false => 0,
        }
    }

    /// Lets the collector work on the topic again.
    pub fn resume_collection(&mut self, slot: TopicSlot) {
        self.topics.get_or_default(slot).set_moving(false);
    }

    /// Returns the starting point for a copy from this log, which is that of `shard`. The topic must
    /// be prepared, and must not be trimmed until the target has linked its packs. Entries trimmed
    /// later will be missing from the copy.
    #[must_use]
    pub fn copy_start(&self, slot: TopicSlot, shard: u32) -> CopyStart {
        let mut start = CopyStart {
            origin: (shard, self.topics.key(slot)),
            next_ledger: self.topics.next_ledger(),
            ..CopyStart::default()
        };
        let (Some(topic), Some(store)) = (self.topics.get(slot), &self.store) else {
            return start;
        };
        (start.first, start.live_from) = (topic.index().tail().first(), topic.first());
        start.ledgers = topic.ledgers().below(start.first);
        let file_of = |extent: &Extent| *store.segments().packs().file(extent.file());
        start.packs = topic.index().extents_from(0).map(file_of).collect();
        start.packs.compact_sort_by_key(|file| file.reference.id);
        start.packs.dedup_by_key(|file| file.reference.id);
        for extent in topic.index().extents_from(0) {
            let id = file_of(extent).reference.id;
            let pack = start.packs.partition_point(|file| file.reference.id < id);
            start.extents.push((pack, extent.summary()));
        }
        start
    }

    /// Returns a snapshot of the topic's cursors and producer sequences.
    #[must_use]
    pub fn copy_state(&self, slot: TopicSlot) -> CopyState {
        let Some(topic) = self.topics.get(slot) else {
            return CopyState::default();
        };
        let subs = topic.cursors().keys();
        let extents = topic.index().extents_from(0).enumerate();
        let extents = extents.filter(|(at, extent)| *at == 0 || extent.has_records());
        CopyState {
            packed_from: topic.first().min(topic.index().tail().first()),
            extents: extents.map(|(_, extent)| extent.clone()).collect(),
            cursors: subs.filter_map(|sub| self.cursor(slot, sub)).collect(),
            sequences: topic.sequences().all().collect(),
            ids: topic.ids().map(|it| it.list().clone()).unwrap_or_default(),
            totals: topic.totals(),
        }
    }

    /// Opens the destination of a copy, and starts linking its packs. `key` must be new to this log.
    /// The copy may continue or be dropped once [`Log::poll_links`] has a result. The collector
    /// leaves it alone until [`Log::resume_collection`].
    pub fn open_copy(
        &mut self,
        key: TopicKey,
        durability: Durability,
        start: &CopyStart,
    ) -> TopicSlot {
        self.topics.skip_ledgers_below(start.next_ledger);
        let (slot, mut index) = (
            self.open_topic(key, durability),
            Index::starting_at(start.first),
        );
        if let Some(store) = &mut self.store {
            let ((links, io), (shard, theirs)) = (store.links(), start.origin);
            let packs = links.start(slot, (shard, &start.packs), (theirs, key), io);
            for (pack, extent) in &start.extents {
                index.append(extent.in_file(packs[*pack]), &mut io.segments);
            }
        }
        let mut state = TopicState::stored(start.live_from, start.ledgers.clone(), index);
        state.set_moving(true);
        self.topics.import(slot, Box::new(state));
        slot
    }

    /// Returns the result of linking a copy's packs once, or `None` while that is in progress.
    pub fn poll_links(&mut self, slot: TopicSlot) -> Option<Result<(), DiskError>> {
        match &mut self.store {
            Some(store) => store.links().0.poll(slot),
            None => Some(Ok(())),
        }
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
        let entry = meta.to_new(buf.properties(at), buf.body(at));
        // The original is removed afterwards, so the files do not grow for long.
        let _loan = self.lend_margin();
        self.append_stored(Source::Copy, slot, &entry, now_ns)
    }

    /// Completes a copy. The topic may be used once the returned ticket is synced.
    pub fn end_copy(&mut self, slot: TopicSlot, state: &CopyState) -> Ticket {
        let topic = self.topics.get_or_default(slot);
        topic.finish_copy(state.totals, &state.sequences);
        if let Some(store) = &mut self.store {
            let (index, _) = topic.index_mut();
            for extent in &state.extents {
                index.adopt(extent, store.segments_mut());
            }
            self.trim(slot, state.packed_from);
        }
        for cursor in &state.cursors {
            let sub = cursor.sub;
            self.open_sub(slot, sub, None);
            self.ack_record(slot, sub, AckDelta::Reset(cursor.mark_delete));
            for range in cursor.acked.ranges() {
                self.ack_record(slot, sub, AckDelta::Ranges(&[range]));
            }
            let sets = cursor.partial.iter();
            let sets: Vec<_> = sets.map(|(at, words)| (*at, &words[..])).collect();
            self.ack_record(slot, sub, AckDelta::Batch(&sets));
            for (at, attempts) in &cursor.attempts {
                self.ack_record(slot, sub, AckDelta::Attempts(*at, attempts));
            }
        }
        self.restore_ids(slot, &state.ids);
        let Some(writer) = self.store.as_deref_mut().map(Store::writer_mut) else {
            return Ticket(0);
        };
        // Without it, a start at a removed position would succeed after a restart, until the next checkpoint.
        if let Some(last) = self.topics.trimmed(slot) {
            writer.record_trimmed(self.topics.key(slot), last);
        }
        writer.record_ids(
            self.topics.key(slot),
            &state.ids,
            self.topics.may_pack_ids(),
        );
        let ticket = writer.record_sequences(self.topics.key(slot), &state.sequences);
        writer.commit_soon();
        ticket
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::NewEntry;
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
            log.topics.cache_mut().refund_recycled(&mut log.events);
            assert_eq!(log.stats().memory_bytes, 0);
        }
    }
}
