//! Per-topic state: entries in memory, the index of stored entries, cursors and producer sequences.

mod attempts;
pub(crate) mod bitmap;
mod buffers;
pub(crate) mod cursor;
pub(crate) mod dedup;
pub(crate) mod ids;
pub(crate) mod index;
mod invariants;
pub(crate) mod ledgers;
pub(crate) mod missing;
pub(crate) mod positions;
pub(crate) mod reads;
pub(crate) mod recovered;
mod stored_tail;
pub(crate) mod table;
mod watermarked;

use std::ops::Range;

use crate::cache::{Cache, FrozenBuf};
use crate::entry::{EntryMeta, NewEntry, SubKey, Ticket};
use crate::format::run::Shape;
use crate::position::Position;
use crate::segment::table::{SegmentSlot, Segments};
use crate::topic::buffers::Buffers;
use crate::topic::cursor::{Cursor, Cursors};
use crate::topic::dedup::Sequences;
use crate::topic::ids::SentIds;
use crate::topic::index::{Index, Totals};
use crate::topic::ledgers::{LedgerList, LedgerSpan};
use crate::topic::reads::ReadState;
use crate::topic::stored_tail::StoredTail;

pub use buffers::{Condensation, Kept, Opening, Reconciled, TailRun, TailSize, TailView, Thinned};

/// Remembers an item's index in a batch, so that it can be updated without a search.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchSlot {
    ticket: Ticket,
    index: u32,
}

impl BatchSlot {
    pub(crate) fn ticket(self) -> Ticket {
        self.ticket
    }

    pub(crate) fn new(ticket: Ticket, index: usize) -> BatchSlot {
        let index = index as u32;
        BatchSlot { ticket, index }
    }

    /// Returns the index if it refers to the batch with this ticket.
    #[inline]
    pub(crate) fn index_in(self, ticket: Ticket) -> Option<usize> {
        (self.ticket == ticket).then_some(self.index as usize)
    }
}

/// The state of a topic that has been used.
///
/// The live entries are the ordinals `first..end`, except for holes. In a durable topic
/// `first <= written <= ready <= end`, the index covers the live entries, and those from `written` on
/// stay in memory. A memory topic has no index or cursors and keeps all live entries in `buffers`.
#[derive(Debug, Default)]
pub(crate) struct TopicState {
    first: u64,
    /// End of the entries that have reached the topic's durability in the log, or are skipped.
    written: u64,
    /// Likewise, but including those that are only in the tail file or in spools.
    ready: u64,
    end: u64,
    /// Position of the next entry. Its ledger is 0 while none is open.
    next: Position,
    /// Sums over the entries appended since the log was opened.
    totals: Totals,
    ledgers: LedgerList,
    buffers: Buffers,
    /// Present if it is durable and has a shared tail, open or not.
    stored_tail: Option<Box<StoredTail>>,
    index: Index,
    cursors: Cursors,
    sequences: Sequences,
    ids: Option<Box<SentIds>>,
    reads: ReadState,
    /// The highest trim requested, which is applied as entries are written.
    trim_target: u64,
    /// True while a `Ready` event is queued, so that commits are reported once.
    ready_queued: bool,
    /// The topic's group in the open batch.
    batch_slot: BatchSlot,
    /// The topic is being copied to or from another log, so its extents must stay as they are.
    is_moving: bool,
}

impl TopicState {
    /// Creates a topic whose live entries are those of `index` from ordinal `first` on.
    pub(crate) fn stored(first: u64, ledgers: LedgerList, index: Index) -> TopicState {
        TopicState {
            first,
            written: index.end(),
            ready: index.end(),
            end: index.end(),
            ledgers,
            index,
            ..TopicState::default()
        }
    }

    #[inline]
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    #[inline]
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    #[inline]
    pub(crate) fn ready(&self) -> u64 {
        self.ready
    }

    #[inline]
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    #[inline]
    pub(crate) fn contains(&self, ordinal: u64) -> bool {
        (self.first..self.end).contains(&ordinal)
    }

    pub(crate) fn is_hole(&self, ordinal: u64) -> bool {
        if ordinal < self.buffers.holes_end() {
            return self.buffers.get(ordinal).is_none();
        }
        ordinal < self.index.tail().first() && self.index.run_from(ordinal).start > ordinal
    }

    pub(crate) fn buffers(&self) -> &Buffers {
        &self.buffers
    }

    /// See [`crate::Log::condense`].
    pub(crate) fn condense(&mut self, plan: &Condensation, cache: &mut Cache) {
        self.buffers.condense(plan, self.first, cache);
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    #[inline]
    pub(crate) fn ledgers(&self) -> &LedgerList {
        &self.ledgers
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    /// Returns the index together with the table that resolves positions for it.
    pub(crate) fn index_mut(&mut self) -> (&mut Index, &LedgerList) {
        (&mut self.index, &self.ledgers)
    }

    /// Returns the topic's group in the last batch that has had one.
    pub(crate) fn batch_slot(&self) -> BatchSlot {
        self.batch_slot
    }

    pub(crate) fn batch_slot_mut(&mut self) -> &mut BatchSlot {
        &mut self.batch_slot
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.is_moving
    }

    pub(crate) fn set_moving(&mut self, is_moving: bool) {
        self.is_moving = is_moving;
    }

    pub(crate) fn cursors(&self) -> &Cursors {
        &self.cursors
    }

    pub(crate) fn shrink(&mut self) {
        self.index.shrink();
        self.buffers.shrink_list();
    }

    /// Returns the memory that stays when the entries are gone.
    pub(crate) fn fixed_bytes(&self) -> usize {
        size_of::<Self>() + self.index.tail().spare_bytes() + self.buffers.list_bytes()
    }

    pub(crate) fn sequences(&self) -> &Sequences {
        &self.sequences
    }

    pub(crate) fn reads(&self) -> &ReadState {
        &self.reads
    }

    pub(crate) fn reads_mut(&mut self) -> &mut ReadState {
        &mut self.reads
    }

    /// Returns the metadata of an entry that is in memory.
    pub(crate) fn meta(&self, ordinal: u64) -> Option<EntryMeta> {
        self.buffers.meta(ordinal)
    }

    /// Returns the live entries that are in memory, with their ordinals.
    pub(crate) fn metas(&self) -> impl Iterator<Item = (u64, EntryMeta)> {
        self.buffers
            .metas()
            .skip_while(|entry| entry.0 < self.first)
    }

    /// Returns the bytes that a memory topic counts against the backlog limit.
    pub(crate) fn backlog_charge(&self) -> u64 {
        self.buffers.backlog_charge()
    }

    /// See [`crate::Log::memory_bytes_from`].
    pub(crate) fn backlog_charge_from(&self, ordinal: u64) -> u64 {
        match ordinal < self.end {
            true => self.buffers.backlog_charge_from(ordinal),
            false => 0,
        }
    }

    /// Returns the end of the range from `ordinal` on that can and must be read from disk.
    pub(crate) fn unread_end(&self, ordinal: u64) -> u64 {
        let cached = self.buffers.next_cached(ordinal).unwrap_or(u64::MAX);
        let end = cached.min(self.written).max(ordinal);
        self.reads.readable_end(ordinal, end)
    }

    /// Returns the end of the frozen buffer or the read in flight that holds `ordinal`.
    pub(crate) fn fetched_end(&self, ordinal: u64) -> Option<u64> {
        let cached = self.buffers.get(ordinal).map(FrozenBuf::end);
        cached.or_else(|| self.reads.reading_end(ordinal))
    }

    /// Adds entries that were read from disk.
    pub(crate) fn insert_read(&mut self, buf: FrozenBuf) {
        self.buffers.insert(buf);
    }

    /// Copies the entry into the open buffer, which must have room. A ledger must be open.
    #[inline(always)]
    fn push<const IN_REGISTERS: bool>(
        &mut self,
        entry: &NewEntry<'_>,
        now_ns: u64,
    ) -> (u64, Position) {
        self.buffers.push::<IN_REGISTERS>(entry, &self.next, now_ns);
        self.count(entry)
    }

    /// Counts the entry that its buffers have just got, and returns its ordinal and position.
    #[inline(always)]
    fn count(&mut self, entry: &NewEntry<'_>) -> (u64, Position) {
        let (ordinal, position) = (self.end, self.next);
        self.totals
            .count(entry.messages, entry.payload_bytes() as u32);
        self.next.entry = position.entry.wrapping_add(1);
        self.end = ordinal.wrapping_add(1);
        if entry.is_numbered {
            self.sequences.appended(entry.producer, entry.sequence);
        }
        (ordinal, position)
    }

    /// Counts the entries that were appended to the shared tail, after closing it if `closes`. Those
    /// of a durable topic must then be [indexed](TopicState::index_appended).
    pub(crate) fn reconcile_tail(&mut self, closes: bool, cache: &mut Cache) -> Reconciled {
        let reconciled = match closes {
            true => (self.buffers).close_tail(self.totals, &mut self.sequences, cache),
            false => (self.buffers).reconcile_tail(self.totals, &mut self.sequences, cache),
        };
        if let Some(ids) = self.ids.as_mut().filter(|_| reconciled.has_ids || closes) {
            let ordinals = self.end..self.end + reconciled.entries;
            ids.on_reconciled(&self.buffers, ordinals, closes);
        }
        self.end += reconciled.entries;
        self.next = self.next.nth(reconciled.entries);
        self.totals.messages = self.totals.messages.wrapping_add(reconciled.messages);
        self.totals.bytes = self.totals.bytes.wrapping_add(reconciled.bytes);
        if closes {
            self.buffers.trim(self.releasable_end(), cache);
        }
        reconciled
    }

    pub(crate) fn buffers_mut(&mut self) -> &mut Buffers {
        &mut self.buffers
    }

    /// Starts a ledger span at the position `next`.
    #[cold]
    fn start_span(&mut self, next: Position, epoch: u32) {
        self.next = next;
        self.ledgers.push(LedgerSpan {
            ledger: next.ledger,
            epoch,
            first_entry: next.entry,
            first_ordinal: self.end,
        });
    }

    pub(crate) fn has_ledger(&self) -> bool {
        self.next.ledger != 0
    }

    /// Makes the next append open a new ledger, because a ledger has only one writer.
    fn close_ledger(&mut self) {
        self.next.ledger = 0;
    }

    /// Completes a copy by adopting the totals and producer sequences of the original.
    pub(crate) fn finish_copy(&mut self, totals: Totals, sequences: &[(u64, u64)]) {
        self.close_ledger();
        self.totals = totals;
        for &(producer, sequence) in sequences {
            self.sequences.restore(producer, sequence);
        }
    }

    /// Passes frozen entries to `write`, and indexes each at the offset in `segment` and with the shape
    /// that it returns.
    #[inline]
    pub(crate) fn store(
        &mut self,
        mut ordinals: Range<u64>,
        segment: SegmentSlot,
        mut write: impl FnMut(&EntryMeta, &[u8]) -> (u32, Shape),
    ) {
        while !ordinals.is_empty() {
            let buf = self.buffers.get(ordinals.start);
            let buf = buf.expect("unwritten entries stay in memory");
            let (entries, stop) = (&**buf.entries(), buf.end().min(ordinals.end));
            let (slots, has_sequences) = (
                buf.slot_of(ordinals.start)..buf.slot_of(stop),
                !self.sequences.is_empty(),
            );
            for (ordinal, slot) in (ordinals.start..).zip(slots.clone()) {
                entries.with_entry(
                    slot,
                    #[inline(always)]
                    |meta, payload| {
                        self.index.place(ordinal, segment, write(meta, payload));
                        if has_sequences && meta.is_numbered {
                            self.sequences.stored(meta.producer, meta.sequence);
                        }
                    },
                );
            }
            if let Some(ids) = &mut self.ids {
                ids.on_stored(entries.position(slots.end - 1));
            }
            ordinals.start = stop;
        }
    }

    /// Opens a cursor, creating it if necessary. Returns the ticket of an existing one.
    pub(crate) fn open_cursor(
        &mut self,
        sub: SubKey,
        mark_delete: Option<Position>,
    ) -> Option<Ticket> {
        if let Some(cursor) = self.cursors.get_mut(sub) {
            cursor.open();
            return Some(cursor.ticket());
        }
        let mark = mark_delete.map_or(self.first, |at| self.ordinal_after(at));
        let mut cursor = Cursor::new(sub, mark_delete, mark);
        cursor.open();
        self.cursors.insert(cursor);
        None
    }

    pub(crate) fn remove_cursor(&mut self, sub: SubKey) {
        self.cursors.remove(sub);
    }

    /// Returns a cursor together with the tables that resolve positions for it.
    #[inline]
    pub(crate) fn cursor_mut(&mut self, sub: SubKey) -> Option<(&mut Cursor, &LedgerList, &Index)> {
        Some((self.cursors.get_mut(sub)?, &self.ledgers, &self.index))
    }

    /// Returns the first live ordinal after a position, or `end`.
    pub(crate) fn ordinal_after(&self, at: Position) -> u64 {
        self.ledgers
            .ordinal_after(at, self.first, self.end)
            .max(self.first)
    }

    /// Advances `first` to `before`, and releases the buffers below `released`, which is not beyond that.
    #[inline(always)]
    fn trim_memory(&mut self, before: u64, released: u64, cache: &mut Cache) {
        if before <= self.first {
            return;
        }
        self.first = before;
        self.buffers.trim(released, cache);
        if before == self.end {
            self.buffers.clear_open(before, &self.totals);
        }
        self.ledgers.trim(before);
    }

    /// Trims a durable topic as far as its entries are written, and defers the rest.
    #[inline]
    fn trim_stored(&mut self, before: u64, cache: &mut Cache, segments: &mut Segments) {
        // What a missing page holds back is not deferred: a seek may need it once the page is there.
        let before = self.index.releasable(before);
        self.trim_target = self.trim_target.max(before);
        let before = before.min(self.written);
        if before <= self.first {
            return;
        }
        if let Some(at) = self.ledgers.position(before - 1) {
            self.cursors.advance_to(at, before);
        }
        self.index.release(before, segments);
        self.reads.trim(before);
        let logged = self.stored_tail().map_or(before, |it| it.logged);
        self.trim_memory(before, before.min(logged), cache);
    }
}
