//! Lets the log take blocks back from the appenders that have become idle.
//!
//! An appender keeps its place in a block from one append to the next, and with that the whole block. With
//! hundreds of threads, those blocks would use up the memory for spares. Leaving the place where the log can
//! reach it costs two atomic operations for each append. So the first appenders of a tail are *keepers*, which
//! hold on to their places, and all others are *guests*, which leave theirs on a shelf.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering, fence};

use pelton_rings::{BlockWriter, IdleSet, OnceBox, Seat, Shelf};

use crate::cache::buffer::EntryBuf;
use crate::cache::record::{Credit, Origin, PlainEntry};

/// With more appenders than this, the contention for the cells costs more than the shelves do.
const KEEPERS_MAX: u32 = 2;

/// An appender's place in a block.
#[derive(Debug)]
pub(super) struct Place {
    // Dropped first, so that a buffer without other holders has no writer either.
    pub(super) writer: BlockWriter<Origin>,
    pub(super) buffer: Arc<EntryBuf>,
    // Copies of what each append checks.
    pub(super) body_bytes_max: usize,
    pub(super) credit: Credit,
    pub(super) opening: u64,
    /// The earliest deadline and the last producer with sequence ids that it has added to the block's
    /// summary.
    pub(super) deadline_ms: u64,
    pub(super) numbering: Option<u64>,
}

impl Place {
    #[inline(always)]
    pub(super) fn summarize(&mut self, entry: &PlainEntry) {
        let summary = &self.writer.block().header().summary;
        if entry.deadline_ms != 0 && entry.deadline_ms < self.deadline_ms {
            self.deadline_ms = entry.deadline_ms;
            summary.add_deadline(entry.deadline_ms);
        }
        if entry.ids.is_some() && self.numbering.replace(entry.producer) != Some(entry.producer) {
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
    /// Present from the first time that it is a guest.
    shelf: Option<Seat<Shelf<Place>>>,
}

impl Role {
    /// Makes the appender a keeper, if the tail has room for another. Returns whether it is one.
    ///
    /// A keeper may never append again. So only the first gets its role at once, and the others are left for
    /// appenders that gain from them.
    pub(super) fn try_keep(&mut self, of: &Guests) -> bool {
        let most = if self.has_streamed { KEEPERS_MAX } else { 1 };
        let add = |keepers| (keepers < most).then_some(keepers + 1);
        self.is_keeper = self.is_keeper
            || (of
                .keepers
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, add))
            .is_ok();
        self.is_keeper
    }

    /// Leaves a guest's place on its shelf.
    pub(super) fn shelve(&mut self, place: Place, of: &Guests) {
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
