//! The ids of a topic's recent idempotent sends.
//!
//! An id must survive a crash exactly if its entry does. Otherwise a resend would be stored twice, or
//! be dropped although the original is lost. So its record is in the same block as the entry, and a
//! checkpoint includes it only once that block has been encoded.
//!
//! Forgetting is not recorded. Recovery may find ids that had left the window, and they leave it again.
//!
//! The ids are in a [`list`], and a [`table`] finds them. Filling a table takes time for each id. So when
//! another size is needed, its *successor* is filled in steps while the old one stays in use. Producers can have the
//! old one, so they change places only while the tail is closed.

pub(crate) mod clock_step;
pub(crate) mod list;
pub(crate) mod recovered;
mod table;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use pelton_rings::IdMarks;

use self::clock_step::ClockStep;
use self::list::IdList;
use self::table::IdTable;
use crate::entry::IdHash;
use crate::format::gate::FormatGate;
use crate::format::ids::SentId;
use crate::options::Options;
use crate::position::Position;
use crate::topic::TopicState;
use crate::topic::buffers::Buffers;

/// The most memory of one id: 16 bytes in the list, and 10 to 16 in the table.
pub const ID_MEMORY_BYTES: u64 = 32;

/// The memory that a topic can need beyond that, for partly filled chunks and the smallest table.
const TOPIC_BYTES: u64 = 6 << 10;

/// The bounds of the room that a table has for ids which are appended but not reconciled.
const HEADROOM_MIN: u64 = 64;
const HEADROOM_MAX: u64 = 32_768;

/// The successor for up to this many ids is filled at once.
const FEW_IDS: u64 = 4_096;
/// Each new id has this many copied to the successor, so the old table gains only a seventh meanwhile.
const COPIES_PER_ID: u64 = 8;
/// The most ids that are copied in one step, unless the old table is crowded.
const COPIES_MAX: u64 = 8_192;

/// What the ids of all topics in a log have in common.
#[derive(Clone, Debug)]
pub(crate) struct IdSetup {
    /// The secret of the bucket function. Anyone can compute the hash of an id, so without it a sender could
    /// choose ids that share a bucket.
    seed: [u64; 2],
    gate: FormatGate,
}

impl IdSetup {
    pub(crate) fn new(options: &Options) -> IdSetup {
        // Simulations have small numbers here, which would be poor multipliers.
        let mixed = (!options.log_id).wrapping_mul(0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645);
        IdSetup {
            seed: [mixed as u64 | 1, (mixed >> 64) as u64 | 1],
            gate: options.format_gate.clone(),
        }
    }

    /// Returns whether the log may store ids with 96 bits of their hashes.
    pub(crate) fn may_pack(&self) -> bool {
        self.gate.allows(6)
    }
}

/// The bounds of one call of [`SentIds::tend`].
#[derive(Clone, Copy, Debug, Default)]
pub struct IdUpkeep {
    /// The most ids that the topic is expected to reach.
    pub ids_max: u64,
    /// The memory that a larger table may take, unless the topic cannot do without it.
    pub free_bytes: u64,
    /// The least number of ids to copy to a successor.
    pub copies: u64,
}

/// A table that is being filled.
#[derive(Debug)]
struct Successor {
    table: IdTable,
    /// It has the ids below this number.
    end: u64,
    /// It has had all ids, and waits for the tail to close.
    is_ready: bool,
}

/// The ids that a topic remembers.
#[derive(Debug)]
pub struct SentIds {
    list: IdList,
    table: IdTable,
    successor: Option<Successor>,
    /// The ids that have yet to be copied to the successor for those that were added.
    copies_due: u64,
    /// The id window of the open tail that uses the table, or 0.
    shared_window: u32,
    headroom: u64,
    /// The entries up to this one are in blocks.
    stored_through: Position,
    setup: IdSetup,
}

impl SentIds {
    #[cold]
    fn new(setup: &IdSetup) -> SentIds {
        let mut table = IdTable::allocate(2 * HEADROOM_MIN, setup.seed);
        table.clear(u64::MAX);
        SentIds {
            list: IdList::new(!setup.may_pack()),
            table,
            successor: None,
            copies_due: 0,
            shared_window: 0,
            headroom: HEADROOM_MIN,
            stored_through: Position::default(),
            setup: setup.clone(),
        }
    }

    /// Returns their number.
    #[inline]
    #[must_use]
    pub fn count(&self) -> u64 {
        self.list.len()
    }

    /// Returns the publish time of the oldest.
    #[inline]
    #[must_use]
    pub fn oldest_ms(&self) -> Option<u64> {
        self.list.oldest_ms()
    }

    /// Returns their memory. Without ids that is 0, because the smallest table counts as the topic's state.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.lasting_bytes() + (self.successor.as_ref()).map_or(0, |it| it.table.bytes() as u64)
    }

    #[inline]
    fn lasting_bytes(&self) -> u64 {
        match self.count() {
            0 => 0,
            _ => (size_of::<SentIds>() + self.list.bytes() + self.table.bytes()) as u64,
        }
    }

    /// Returns their number, or more if they take the memory of more, as they do until a table has shrunk.
    #[inline]
    #[must_use]
    pub fn weight(&self) -> u64 {
        (self.lasting_bytes().saturating_sub(TOPIC_BYTES) / ID_MEMORY_BYTES).max(self.count())
    }

    /// Returns the latest send with this id.
    #[inline]
    pub(crate) fn find(&self, id: IdHash) -> Option<SentId> {
        Some(self.list.get(self.table.find(id, &self.list)?))
    }

    /// Adds the id of the newest entry. It replaces an earlier send with that id, which has expired.
    #[inline]
    pub(crate) fn insert(&mut self, sent: SentId) {
        debug_assert_eq!(self.shared_window, 0, "producers could append the same id");
        let number = self.list.push(sent);
        self.copies_due += COPIES_PER_ID;
        // The table only fills up if many ids are added without a call of `tend`.
        if self.count() > self.table.capacity() / 3 * 4 || self.index(number).is_none() {
            self.rebuild(2 * self.count());
        }
    }

    /// Adds an id of the list to the table, unless that is full.
    #[inline]
    fn index(&mut self, number: u64) -> Option<()> {
        let id = self.list.packed(number).id();
        if let Some(earlier) = self.table.find(id, &self.list).filter(|&it| it < number) {
            self.unindex(earlier);
            self.list.set_replaced(earlier);
        }
        self.table.add(id, number)
    }

    #[inline(always)]
    fn unindex(&mut self, number: u64) {
        let packed = self.list.packed(number);
        self.table.remove(packed, number);
        if let Some(next) = self.successor.as_mut().filter(|it| number < it.end) {
            next.table.prefetch_after(number, &self.list);
            next.table.remove(packed, number);
        }
    }

    /// Replaces the table at once. Unlike a successor, it may get ids that no table has had, so it has to look up
    /// each one for an earlier send that it replaces.
    #[cold]
    fn rebuild(&mut self, ids: u64) {
        self.successor = None;
        self.table = IdTable::allocate(self.with_headroom(ids), self.setup.seed);
        self.table.clear(u64::MAX);
        for number in self.list.first()..self.list.end() {
            self.table.prefetch_after(number, &self.list);
            if !self.list.packed(number).is_replaced() {
                self.index(number).expect("the table has room for all");
            }
        }
    }

    /// Adds ids that were recovered or copied, unless they are known. They must come oldest first.
    fn restore(&mut self, ids: impl Iterator<Item = SentId>) {
        for sent in ids {
            if self.list.is_after_newest(sent.position) {
                self.list.push(sent);
            }
            self.on_stored(sent.position);
        }
        self.rebuild(self.count() + self.count() / 8);
    }

    pub(super) fn on_stored(&mut self, last: Position) {
        self.stored_through = self.stored_through.max(last);
    }

    /// Returns the marks of all ids, for a tail that opens on a topic that remembers at most `window` ids.
    pub(super) fn share_marks(&mut self, window: u32) -> Arc<IdMarks> {
        self.shared_window = window;
        Arc::clone(self.table.marks())
    }

    /// Notes that the tail has closed.
    pub(super) fn unshare_marks(&mut self) {
        self.shared_window = 0;
        if self.awaits_closed_tail() {
            self.fill_successor(u64::MAX);
        }
    }

    /// Remembers the ids of the entries that were appended to the shared tail, which `has_closed` or not.
    #[inline(never)]
    pub(super) fn on_reconciled(
        &mut self,
        buffers: &Buffers,
        ordinals: Range<u64>,
        has_closed: bool,
    ) {
        let (window, mut added) = (u64::from(self.shared_window), 0u64);
        buffers.visit_ids(
            ordinals,
            #[inline(always)]
            |sent, mark| {
                let number = self.list.push(sent);
                self.table.adopt(mark, number);
                added += 1;
                // Otherwise the list would grow and shrink again with each burst.
                if self.count() > window {
                    self.forget_oldest();
                }
            },
        );
        self.copies_due += added * COPIES_PER_ID;
        self.headroom = (added.next_power_of_two()).clamp(self.headroom, HEADROOM_MAX);
        if has_closed {
            self.unshare_marks();
        }
    }

    #[inline(always)]
    fn forget_oldest(&mut self) {
        self.table.prefetch_after(self.list.first(), &self.list);
        self.unindex(self.list.first());
        self.list.pop();
    }

    /// Forgets the oldest ids until at most `count_max` are left. A restart may bring them back.
    #[inline]
    pub fn truncate(&mut self, count_max: u64) {
        while self.count() > count_max {
            self.forget_oldest();
        }
    }

    /// Forgets up to `count_max` of the oldest ids, as long as they were published before `end_ms`. Returns their
    /// number.
    #[inline]
    pub fn forget_before(&mut self, end_ms: u64, count_max: u64) -> u64 {
        let mut count = 0;
        while count < count_max && self.oldest_ms().is_some_and(|it| it < end_ms) {
            self.forget_oldest();
            count += 1;
        }
        count
    }

    /// Keeps the ages of the ids as they were before a step of the wall clock.
    pub fn follow(&mut self, step: ClockStep) {
        self.list.follow(step);
    }

    /// Lets the table give up its room for the bursts of a stream that has ended.
    pub fn end_stream(&mut self) {
        self.headroom = HEADROOM_MIN;
    }

    /// Does a bounded part of the work that keeps the table's size in line with the ids. It has to follow each
    /// change. Returns whether there is more.
    #[inline]
    pub fn tend(&mut self, upkeep: IdUpkeep) -> bool {
        self.list.is_whole = self.list.is_whole && !self.setup.may_pack();
        if self.is_settled() {
            self.copies_due = 0;
            return false;
        }
        self.resize(upkeep)
    }

    /// Returns whether the table suits the ids, and no other is being filled.
    #[inline]
    fn is_settled(&self) -> bool {
        let (needed, capacity) = (self.with_headroom(self.count()), self.table.capacity());
        let largest = (needed * 27 / 16).max(4 * HEADROOM_MIN);
        (needed..=largest).contains(&capacity) && self.successor.is_none()
    }

    /// Returns the capacity that `count` ids need. A table has slots beyond its capacity, and a large one has enough
    /// of them for any burst.
    #[inline]
    fn with_headroom(&self, count: u64) -> u64 {
        count + self.headroom.saturating_sub(count / 4)
    }

    #[inline(never)]
    fn resize(&mut self, upkeep: IdUpkeep) -> bool {
        let (count, capacity) = (self.count(), self.table.capacity());
        let is_crowded = count > capacity / 4 * 5;
        if self.successor.is_none() {
            let ids = capacity_for(
                self.with_headroom(count),
                self.with_headroom(upkeep.ids_max),
            );
            // The list grows too while the table is filled.
            let bytes = IdTable::bytes_for(ids) + count / COPIES_PER_ID * ID_MEMORY_BYTES;
            if bytes > upkeep.free_bytes && ids > capacity && count > FEW_IDS && !is_crowded {
                self.copies_due = 0;
                return false;
            }
            self.successor = Some(Successor {
                table: IdTable::allocate(ids, self.setup.seed),
                end: 0,
                is_ready: false,
            });
        }
        let copies = match count {
            ..=FEW_IDS => u64::MAX,
            _ if is_crowded => 8 * COPIES_MAX,
            _ => self.copies_due.clamp(upkeep.copies, COPIES_MAX),
        };
        self.copies_due = self.copies_due.saturating_sub(copies);
        self.fill_successor(copies);
        // The ids may have changed so much meanwhile that the new table does not suit them either.
        !self.is_settled() && !self.awaits_closed_tail()
    }

    fn fill_successor(&mut self, copies: u64) {
        let Some(next) = &mut self.successor else {
            return;
        };
        // A bucket costs about as much as two ids, because of its page fault.
        if !next.table.clear(copies / 2) {
            return;
        }
        let start = next.end.max(self.list.first());
        next.end = self.list.end().min(start.saturating_add(copies));
        // A smaller table is of no use if the ids have become more again.
        if self.list.len() > next.table.capacity() / 4 * 5
            || next.table.add_all(start..next.end, &self.list).is_none()
        {
            self.successor = None;
            return;
        }
        next.is_ready |= next.end == self.list.end();
        let is_due = |it: &mut Successor| it.end == self.list.end() && self.shared_window == 0;
        if let Some(next) = self.successor.take_if(is_due) {
            self.table = next.table;
        }
    }

    /// Returns whether another table is ready, which takes a new opening of the tail.
    #[inline]
    #[must_use]
    pub fn awaits_closed_tail(&self) -> bool {
        self.successor.as_ref().is_some_and(|it| it.is_ready)
    }

    pub(crate) fn list(&self) -> &IdList {
        &self.list
    }

    /// Returns the position up to which a checkpoint may include the ids.
    pub(crate) fn stored_through(&self) -> Position {
        self.stored_through
    }
}

/// Returns the capacity of a table for `needed` ids. The sizes rise by a half, and are counted back from `most`, so
/// that the last two tables of a topic that fills the room fit in it together.
fn capacity_for(needed: u64, most: u64) -> u64 {
    let least = (needed + needed / 8).max(2 * HEADROOM_MIN);
    let mut ids = if needed <= most { most } else { needed / 2 * 3 };
    while ids / 3 * 2 >= least {
        ids = ids / 3 * 2;
    }
    // Rounded up to whole buckets, it must still not count as too large.
    ids.min(needed * 13 / 8).max(2 * HEADROOM_MIN)
}

impl TopicState {
    #[inline]
    pub(crate) fn ids(&self) -> Option<&SentIds> {
        self.ids.as_deref()
    }

    #[inline]
    pub(crate) fn ids_mut(&mut self) -> Option<&mut SentIds> {
        self.ids.as_deref_mut()
    }

    #[inline]
    pub(super) fn ids_or_new(&mut self, setup: &IdSetup) -> &mut SentIds {
        self.ids
            .get_or_insert_with(|| Box::new(SentIds::new(setup)))
    }

    /// See [`SentIds::restore`].
    pub(super) fn restore_ids(&mut self, ids: impl Iterator<Item = SentId>, setup: &IdSetup) {
        let mut ids = ids.peekable();
        if ids.peek().is_some() {
            self.ids_or_new(setup).restore(ids);
        }
    }
}
