//! Lets the log take blocks back from the appenders that have become idle.
//!
//! An appender keeps its place in a block from one append to the next, and with that the whole block. With
//! hundreds of threads, those blocks would use up the memory for spares. Leaving the place where the log can
//! reach it costs two atomic operations for each append. So some appenders are *keepers*, which hold on to their
//! places, and all others are *guests*, which leave theirs on a shelf. A tail can always have two keepers. Further
//! appenders that stream are keepers for one block at a time, as far as the shard's
//! [budget](crate::cache::keepers::KeeperBudget) goes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering, fence};

use pelton_rings::{AtomicArc, BlockWriter, IdMarks, IdleSet, Mark, OnceBox, Seat, Shelf};

use crate::cache::buffer::EntryBuf;
use crate::cache::record::{Credit, Origin, PlainEntry};
use crate::entry::IdHash;

/// The keepers of a tail that need no budget.
const FREE_KEEPERS: u32 = 2;

/// A guest that has appended this often is worth a part of the budget.
const STREAM_APPENDS: u8 = 32;

/// An appender's place in a block.
#[derive(Debug)]
pub(super) struct Place {
    // Dropped first, so that a buffer without other holders has no writer either.
    pub(super) writer: BlockWriter<Origin>,
    pub(super) buffer: Arc<EntryBuf>,
    // Copies of what each append checks.
    pub(super) body_bytes_max: u32,
    pub(super) credit: Credit,
    /// The earliest deadline and the last producer with sequence ids that it has added to the block's
    /// summary.
    pub(super) deadline_ms: u64,
    pub(super) numbering: u64,
    pub(super) has_numbering: bool,
    /// The tail's table, from the first entry with an id on.
    pub(super) marks: Option<Arc<IdMarks>>,
    /// Whether the block counts towards the budget for keepers.
    pub(super) uses_budget: bool,
}

impl Drop for Place {
    fn drop(&mut self) {
        let block = self.writer.block();
        if let Some(budget) = (block.header().keeper_budget.as_ref()).filter(|_| self.uses_budget) {
            budget.give_back(block.capacity());
        }
    }
}

impl Place {
    fn try_use_budget(&mut self) -> bool {
        let block = self.writer.block();
        let budget = block.header().keeper_budget.as_ref();
        self.uses_budget = budget.is_some_and(|it| it.try_take(block.capacity()));
        self.uses_budget
    }

    /// Marks an id for one append to this block. Returns `None` if the id may be a duplicate.
    ///
    /// The log replaces its table only after it has sealed all blocks. So if the table is a later one than that of
    /// this block, the append fails.
    #[inline(always)]
    pub(super) fn try_mark(&mut self, id: IdHash, shared: &AtomicArc<IdMarks>) -> Option<Mark> {
        if self.marks.is_none() {
            self.marks = shared.load();
        }
        self.writer.block().header().summary.add_id();
        self.marks.as_ref()?.try_mark(id.0)
    }

    #[inline(always)]
    pub(super) fn summarize(&mut self, entry: &PlainEntry) {
        let summary = &self.writer.block().header().summary;
        if entry.deadline_ms != 0 && entry.deadline_ms < self.deadline_ms {
            self.deadline_ms = entry.deadline_ms;
            summary.add_deadline(entry.deadline_ms);
        }
        if entry.ids.is_some() && (self.has_numbering, self.numbering) != (true, entry.producer) {
            (self.has_numbering, self.numbering) = (true, entry.producer);
            summary.add_numbering();
        }
    }
}

/// The keepers and guests of one tail.
#[derive(Debug, Default)]
pub(super) struct Guests {
    keepers: AtomicU32,
    shelves: OnceBox<IdleSet<Shelf<Place>>>,
}

impl Guests {
    /// Drops the guests' places in the blocks whose numbers are below `number`.
    pub(super) fn take_back(&self, number: u64) {
        // Either this sees a place, or its guest sees that the tail has closed.
        fence(Ordering::SeqCst);
        for shelf in self.shelves.get().into_iter().flat_map(IdleSet::values) {
            drop(shelf.take_older_than(number));
        }
    }
}

/// Whether an appender is a keeper or a guest. It must be [given up](Role::leave) before it is dropped.
#[derive(Debug, Default)]
pub(super) struct Role {
    is_keeper: bool,
    /// Whether it has ever appended across the end of a block.
    pub(super) has_streamed: bool,
    /// See [`Appender::take_lacks_block`](super::Appender::take_lacks_block).
    pub(super) lacks_block: bool,
    /// How often it has left its place on the shelf, up to the largest number.
    shelved: u8,
    /// Present from the first time that it is a guest.
    shelf: Option<Seat<Shelf<Place>>>,
}

impl Role {
    /// Returns whether the appender may keep its new `place` between appends.
    ///
    /// A keeper may never append again. So only the first gets its role at once, and the others are left for
    /// appenders that gain from them.
    pub(super) fn try_keep(&mut self, place: &mut Place, of: &Guests) -> bool {
        let most = if self.has_streamed { FREE_KEEPERS } else { 1 };
        let add = |keepers| (keepers < most).then_some(keepers + 1);
        self.is_keeper = self.is_keeper
            || (of
                .keepers
                .try_update(Ordering::Relaxed, Ordering::Relaxed, add))
            .is_ok();
        self.is_keeper || (self.shelved >= STREAM_APPENDS && place.try_use_budget())
    }

    /// Leaves a guest's place on its shelf.
    pub(super) fn shelve(&mut self, place: Place, of: &Guests) {
        self.shelved = self.shelved.saturating_add(1);
        let join = || of.shelves.get_or_init(IdleSet::default).join();
        let number = place.writer.block().header().number;
        self.shelf.get_or_insert_with(join).put(number, place);
        fence(Ordering::SeqCst);
    }

    /// Returns the place on the shelf, unless the log has taken it.
    #[inline]
    pub(super) fn unshelve(&self) -> Option<Place> {
        self.shelf.as_ref()?.take()
    }

    pub(super) fn leave(&mut self, of: &Guests) {
        drop(self.unshelve());
        if std::mem::take(&mut self.is_keeper) {
            of.keepers.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
