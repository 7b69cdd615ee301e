//! Collects appends and acks into batches.

use std::collections::VecDeque;
use std::ops::Range;

use crate::entry::{AtomicAck, AtomicEntry, Durability, NewEntry, Ticket, TopicKey, TopicSlot};
use crate::event::Appended;
use crate::format::SECTION_HEADER_BYTES;
use crate::format::ack_set::PARTIAL_HEAD_BYTES;
use crate::format::attempts::Attempts;
use crate::format::builder::{
    ACKED_SECTION_BYTES, CursorKey, TRIMMED_SECTION_BYTES, push_logged_section,
};
use crate::format::ids::SentId;
use crate::position::Position;
use crate::topic::TopicState;
use crate::topic::cursor::AckDelta;
use crate::topic::ids::list::IdList;
use crate::topic::table::Topics;
use crate::write::batch::{Batch, GROUP_OVERHEAD_BYTES};

/// Producers per `sequences` section.
const SEQUENCES_MAX: usize = 1_000;
/// The size of a section with the ids of a copy, which fits the smallest block.
const IDS_BYTES_MAX: usize = 2_560;

/// The open batch and the closed ones that wait to be encoded.
///
/// Tickets increase from batch to batch, except for hoisted records. Their batch has ticket 0, or a
/// higher one than the replayed entries that it has overtaken.
/// An entry counts in `waiting_bytes` from its append until it is [released](Batches::release).
#[derive(Debug)]
pub(super) struct Batches {
    open: Batch,
    closed: VecDeque<Batch>,
    spare: Vec<Batch>,
    /// Size at which a batch is closed. A larger entry gets a batch of its own.
    bytes_max: usize,
    /// The same for the entries of a shared tail, which [`Batches::limit_bytes`] does not lower.
    stream_bytes_max: usize,
    waiting_bytes: u64,
    /// The open batch is committed without waiting for entries or the ack delay.
    urgent: bool,
    /// Whether somebody waits for an entry of the open batch. Otherwise its entries are in spools, and wait for a fold.
    is_awaited: bool,
    /// Kept between calls for its memory. It takes the ids of at most one block of a shared tail.
    ids: Vec<SentId>,
}

impl Batches {
    pub(super) fn new(bytes_max: usize) -> Batches {
        let mut open = Batch::default();
        open.assign(Ticket(1), false);
        Batches {
            open,
            closed: VecDeque::new(),
            spare: Vec::new(),
            bytes_max,
            stream_bytes_max: bytes_max,
            waiting_bytes: 0,
            urgent: false,
            is_awaited: false,
            ids: Vec::new(),
        }
    }

    pub(super) fn open(&self) -> &Batch {
        &self.open
    }

    /// Returns the oldest closed batch.
    pub(super) fn front(&self) -> Option<&Batch> {
        self.closed.front()
    }

    pub(super) fn pop(&mut self) -> Option<Batch> {
        self.closed.pop_front()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Batch> {
        self.closed.iter().chain([&self.open])
    }

    pub(super) fn has_closed(&self) -> bool {
        !self.closed.is_empty()
    }

    /// Returns whether the closed batches take more than `bytes` together.
    pub(super) fn do_closed_exceed(&self, bytes: usize) -> bool {
        let mut sizes = self.closed.iter().map(Batch::encoded_bytes);
        sizes.try_fold(bytes, usize::checked_sub).is_none()
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(super) fn limit_bytes(&mut self, bytes_max: usize) {
        self.bytes_max = self.bytes_max.min(bytes_max);
    }

    pub(super) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.urgent
    }

    pub(super) fn expedite(&mut self) {
        self.urgent |= !self.open.is_empty();
    }

    /// Returns whether the open batch has entries that somebody waits for.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Notes that somebody waits for the entries of `ticket`.
    pub(super) fn await_entries(&mut self, ticket: Ticket) {
        self.is_awaited |= ticket == self.open.ticket() && self.open.has_entries();
    }

    /// Has the open batch committed and synced, which syncs all earlier ones too. Returns its ticket.
    pub(super) fn sync_soon(&mut self, topic: TopicKey) -> Ticket {
        if self.open.is_empty() {
            self.push_sequences(topic, &[]);
        }
        self.open.require_sync();
        // A batch with awaited entries is due anyway, and may still gather more of them.
        self.urgent |= !self.is_awaited;
        self.open.ticket()
    }

    pub(super) fn close(&mut self) {
        let mut next = self.spare.pop().unwrap_or_default();
        next.assign(Ticket(self.open.ticket().0 + 1), false);
        self.closed
            .push_back(std::mem::replace(&mut self.open, next));
        (self.urgent, self.is_awaited) = (false, false);
    }

    /// Notes that all waiting entries come from a replay.
    pub(super) fn set_replayed(&mut self) {
        self.close();
        self.closed.iter_mut().for_each(Batch::set_replayed);
    }

    /// Stops counting entries that have reached their durability.
    pub(super) fn release(&mut self, bytes: u64) {
        self.waiting_bytes -= bytes;
    }

    /// Takes back a batch whose block is written.
    pub(super) fn recycle(&mut self, mut batch: Batch) {
        batch.clear();
        self.spare.push(batch);
    }

    /// Returns the open batch, after starting a new one if `bytes` more would not fit.
    #[inline(always)]
    pub(super) fn reserve(&mut self, bytes: usize) -> &mut Batch {
        if !self.open.is_empty() && self.open.encoded_bytes() + bytes > self.bytes_max {
            self.close();
        }
        &mut self.open
    }

    #[inline(always)]
    pub(super) fn append(
        &mut self,
        topics: &mut Topics,
        slot: TopicSlot,
        entry: &NewEntry<'_>,
        now_ns: u64,
    ) -> Appended {
        self.reserve(entry.stored_bytes() + GROUP_OVERHEAD_BYTES);
        self.push_entry(topics, slot, entry, now_ns)
    }

    /// Adds an entry to the open batch, whatever its size.
    #[inline(always)]
    fn push_entry(
        &mut self,
        topics: &mut Topics,
        slot: TopicSlot,
        entry: &NewEntry<'_>,
        now_ns: u64,
    ) -> Appended {
        let (batch, bytes) = (&mut self.open, entry.stored_bytes());
        let (topic, durability) = (topics.reference(slot), topics.durability(slot));
        let (ordinal, position, group) = topics.append_stored(slot, entry, now_ns);
        let bytes = batch.push_entries(topic, group, (ordinal, 1), bytes, durability);
        self.waiting_bytes += bytes as u64;
        self.is_awaited = true;
        Appended {
            ordinal,
            position,
            ticket: self.open.ticket(),
        }
    }

    /// Adds entries that are in the blocks of a topic's tail already, and with each its id. They are not
    /// [awaited](Batches::await_entries) yet.
    pub(super) fn append_reconciled(
        &mut self,
        topics: &mut Topics,
        slot: TopicSlot,
        mut ordinals: Range<u64>,
        has_ids: bool,
    ) {
        let (topic, durability) = (topics.reference(slot), topics.durability(slot));
        let (key, state) = (topics.key(slot), topics.get_or_default(slot));
        let (id_bytes, ids_head_bytes) = match has_ids {
            true => (SentId::BYTES, SentId::HEAD_BYTES),
            false => (0, 0),
        };
        while !ordinals.is_empty() {
            let room = (self.stream_bytes_max)
                .saturating_sub(self.open.encoded_bytes() + GROUP_OVERHEAD_BYTES + ids_head_bytes);
            let least = u32::from(self.open.is_empty());
            let (count, bytes) = state.index_appended(ordinals.clone(), (room, id_bytes), least);
            if count == 0 {
                self.close();
                continue;
            }
            let (group, entries) = (state.batch_slot_mut(), (ordinals.start, count));
            let bytes = (self.open).push_entries(topic, group, entries, bytes, durability);
            self.waiting_bytes += bytes as u64;
            let added = ordinals.start..ordinals.start + u64::from(count);
            ordinals.start = added.end;
            if has_ids {
                self.ids.clear();
                (state.buffers()).visit_ids(added, |sent, _| self.ids.push(sent));
                self.waiting_bytes += self.open.push_ids(key, &self.ids) as u64;
            }
        }
    }

    /// Takes a topic's entries before the ordinal `end` out of the batches.
    ///
    /// The first batch that loses any records that they are trimmed. Recovery would otherwise take the entries
    /// after them in the tail file or in spools for those after a gap.
    pub(super) fn skip(&mut self, topics: &Topics, slot: TopicSlot, end: u64) {
        let (topic, state) = (
            (topics.reference(slot), topics.durability(slot)),
            topics.get(slot).expect("it has entries"),
        );
        let mut trimmed = state.ledgers().position(end - 1);
        for batch in self.closed.iter_mut().chain([&mut self.open]) {
            let bytes = batch.skip_entries(topic, end, |it| state.index().tail().stored_bytes(it));
            self.waiting_bytes -= bytes as u64;
            if let Some(last) = trimmed.take_if(|_| bytes > 0) {
                batch.push_trimmed(topics.key(slot), last);
            }
        }
    }

    /// Adds entries, their ids and acks to one batch, which may exceed the usual size. `bytes` is what they
    /// take of it at most.
    pub(super) fn append_all<'a>(
        &mut self,
        topics: &mut Topics,
        (entries, acks): (impl Iterator<Item = AtomicEntry<'a>>, &[AtomicAck]),
        bytes: usize,
        now_ns: u64,
        mut on_appended: impl FnMut(Appended),
    ) -> Ticket {
        self.reserve(bytes);
        for AtomicEntry { slot, entry, id } in entries {
            let appended = self.push_entry(topics, slot, &entry, now_ns);
            if let Some(id) = id {
                let sent = SentId {
                    id,
                    position: appended.position,
                    publish_ms: entry.publish_ms,
                };
                self.waiting_bytes += self.open.push_ids(topics.key(slot), &[sent]) as u64;
                topics.ids_mut(slot).insert(sent);
            }
            on_appended(appended);
        }
        for &AtomicAck { slot, sub, ordinal } in acks {
            let at = topics
                .get(slot)
                .and_then(|it| it.ledgers().position(ordinal))
                .expect("the entry exists");
            self.open
                .push_bound_ack(topics.reference(slot), (topics.key(slot), sub), ordinal, at);
            self.waiting_bytes += ACKED_SECTION_BYTES as u64;
            self.is_awaited = true;
        }
        self.open.ticket()
    }

    /// Records the ids of a topic that is being copied.
    pub(super) fn push_ids(&mut self, topic: TopicKey, all: &IdList, may_pack: bool) {
        let mut ids = all.iter_from(crate::Position::default()).peekable();
        while ids.peek().is_some() {
            let out = self.reserve(IDS_BYTES_MAX).begin_record();
            SentId::push_next(out, topic, &mut ids, (IDS_BYTES_MAX, may_pack));
        }
    }

    /// Applies an ack to its cursor and records it. Returns `None` if there is no such cursor.
    pub(super) fn ack(
        &mut self,
        key: CursorKey,
        (topic, durability): (&mut TopicState, Durability),
        delta: AckDelta<'_>,
    ) -> Option<Ticket> {
        let (first, end) = (topic.first(), topic.end());
        let (cursor, ledgers, index) = topic.cursor_mut(key.1)?;
        let batch = self.reserve(ACKED_SECTION_BYTES);
        let mut changed = true;
        match delta {
            AckDelta::MarkDelete(at) => {
                changed = cursor.mark_delete(at, ledgers.ordinal_after(at, first, end));
                if changed {
                    batch.push_mark(key, cursor.batch_slot(), at);
                }
            }
            AckDelta::Ranges(ranges) => {
                for &(at, count) in ranges {
                    let from = ledgers.ordinal_at_or_after(at, first, end);
                    let to = ledgers.ordinal_after(at.last_of(count), first, end);
                    cursor.ack(from, to, ledgers);
                    for (at, count) in at.chunks(count) {
                        self.reserve(ACKED_SECTION_BYTES).push_acked(key, at, count);
                    }
                }
            }
            AckDelta::Batch(sets) => {
                changed = false;
                for &(at, given) in sets {
                    if let Some(ordinal) = ledgers.ordinal(at, end)
                        && let Some((messages, _)) = index.size(ordinal)
                        && let Some(words) = cursor.ack_part(ordinal, given, messages)
                    {
                        changed = true;
                        let batch = self.reserve(PARTIAL_HEAD_BYTES + words.len() * 8);
                        if words.is_empty() {
                            cursor.ack(ordinal, ordinal + 1, ledgers);
                            batch.push_acked(key, at, 1);
                        } else {
                            batch.push_partial(key, at, words);
                        }
                    }
                }
            }
            AckDelta::Attempts(at, attempts) => {
                changed = ledgers
                    .ordinal(at, end)
                    .is_some_and(|it| cursor.set_attempts(it, *attempts));
                if changed {
                    self.reserve(Attempts::SECTION_BYTES)
                        .push_attempts(key, at, attempts);
                }
            }
            AckDelta::Reset(to) => {
                let mark = to.map_or(first, |at| ledgers.ordinal_after(at, first, end));
                cursor.reset(to, mark);
                batch.push_reset(key, cursor.batch_slot(), to);
            }
        }
        if changed {
            cursor.changed_in(self.open.ticket());
            if durability == Durability::Synced {
                // That also syncs any earlier batch that has a part of the ack.
                self.open.require_sync();
            }
        }
        Some(cursor.ticket())
    }

    /// Records that a topic has no entries up to `last`.
    pub(super) fn push_trimmed(&mut self, topic: TopicKey, last: Position) {
        self.reserve(TRIMMED_SECTION_BYTES)
            .push_trimmed(topic, last);
    }

    /// Records how far the log has had a topic's entries, and has that synced at once. Returns its ticket.
    pub(super) fn push_logged(&mut self, topic: TopicKey, last: Position) -> Ticket {
        push_logged_section(
            self.reserve(TRIMMED_SECTION_BYTES).begin_record(),
            topic,
            last,
        );
        self.sync_soon(topic)
    }

    /// Has the records of the open batch committed and synced at once.
    pub(super) fn sync_records(&mut self) {
        if self.open.has_records() {
            self.open.require_sync();
            self.urgent = true;
        }
    }

    /// Records producer sequences. Even an empty list is recorded, so that the ticket is always
    /// synced.
    pub(super) fn push_sequences(&mut self, topic: TopicKey, all: &[(u64, u64)]) -> Ticket {
        let empty = all.is_empty().then_some(all);
        for chunk in all.chunks(SEQUENCES_MAX).chain(empty) {
            self.reserve(SECTION_HEADER_BYTES + 8 + 16 * chunk.len())
                .push_sequences(topic, chunk);
        }
        self.open.ticket()
    }

    /// Moves waiting records into one batch ahead of all entries, so that acks can free space on a
    /// full disk. Returns false if they were already there.
    ///
    /// Written batch by batch, they could use up the remaining pages before the record that frees a
    /// segment. A batch left empty is dropped, and its ticket completes with another batch.
    pub(super) fn hoist_records(&mut self) -> bool {
        if self.open.has_records() {
            // This invalidates the cursors' batch slots before their records move.
            self.close();
        }
        let closed = &mut self.closed;
        let were_first = closed
            .front()
            .is_some_and(|it| !it.has_entries() && it.has_records());
        let (mut ahead, mut moved) = (Batch::default(), 0);
        for batch in closed.iter_mut().filter(|batch| batch.has_records()) {
            if !batch.move_records(&mut ahead, self.bytes_max) {
                break;
            }
            moved += 1;
        }
        let waiting = closed.len();
        let Some(ticket) = closed.iter().map(Batch::ticket).max().filter(|_| moved > 0) else {
            return false;
        };
        closed.retain(|batch| !batch.is_empty());
        // The tickets of dropped batches promise a sync.
        let dropped = closed.len() < waiting;
        // Replayed entries have had their receipts, and must not hold up a consumer that waits for the
        // receipt of an ack before it goes on to free their space.
        let are_awaited = (closed.iter()).any(|it| !it.is_replayed() || it.has_records());
        (closed.back_mut().filter(|_| are_awaited))
            .unwrap_or(&mut ahead)
            .assign(ticket, dropped);
        closed.push_front(ahead);
        moved > usize::from(were_first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use crate::topic::recovered::RecoveredTopics;

    #[test]
    fn hoisted_records_do_not_complete_the_tickets_of_waiting_entries() {
        let mut topics = Topics::new(&Options::default(), RecoveredTopics::new(), 1, 1);
        let slot = topics.open(TopicKey(1), Durability::Written);
        let mut batches = Batches::new(4096);
        batches.append(&mut topics, slot, &NewEntry::default(), 0);
        batches.close();
        let ticket = batches.push_sequences(TopicKey(1), &[]);
        assert!(batches.hoist_records());
        assert!(!batches.hoist_records());
        let (records, entries) = (batches.pop().unwrap(), batches.pop().unwrap());
        assert_eq!((records.ticket(), entries.ticket()), (Ticket(0), ticket));
        assert!(records.has_records() && entries.needs_sync());
        batches.release(entries.entry_bytes() as u64);
        assert_eq!(batches.waiting_bytes(), 0);
    }

    #[test]
    fn hoisted_records_keep_their_tickets_ahead_of_replayed_entries() {
        let mut topics = Topics::new(&Options::default(), RecoveredTopics::new(), 1, 1);
        let slot = topics.open(TopicKey(1), Durability::Written);
        let mut batches = Batches::new(4096);
        let replayed = batches.append(&mut topics, slot, &NewEntry::default(), 0);
        batches.set_replayed();
        let ticket = batches.push_sequences(TopicKey(1), &[]);
        assert!(batches.hoist_records());
        assert!(!batches.hoist_records());
        let tickets = [(); 2].map(|()| batches.pop().unwrap().ticket());
        assert_eq!(tickets, [ticket, replayed.ticket]);
    }
}
