//! The log's side of the table in which producers [mark](IdMarks) the ids that they append to a shared tail.
//!
//! While a table exists, every id that the topic remembers has a mark in it. An appender makes the mark, the log
//! takes it over when it reconciles the entry, and releases it when it forgets the id. The table outlives an opening
//! of the tail, because building one takes time for each id. It is replaced only while the tail is closed.
//!
//! A table takes 16 to 48 bytes for each id, which the ids' charge includes, and during a stream up to 128 KiB more
//! for those that are not reconciled.

use std::sync::Arc;

use pelton_rings::{IdMarks, Mark};

use crate::entry::IdHash;

const IDS_MIN: usize = 64;

/// About the most entries that a stream appends between two reconciliations. Their ids need marks too.
const UNRECONCILED_IDS: usize = 8_192;

/// How a topic's table suits its ids. Another table takes a new opening of the tail.
#[derive(Clone, Copy, Debug, Default)]
pub struct MarksFit {
    /// An id has found no room, and the table can still grow.
    pub is_crowded: bool,
    /// A much smaller table would do.
    pub is_oversized: bool,
}

#[derive(Debug, Default)]
pub(super) struct MarkTable {
    table: Option<Arc<IdMarks>>,
    /// The id window of the open tail that uses the table, or 0.
    window: u32,
    /// The least capacity of the next table, after one that was too small.
    wanted: usize,
}

fn capacity_max(window: u32) -> usize {
    2 * window as usize + UNRECONCILED_IDS
}

impl MarkTable {
    #[inline(always)]
    pub(super) fn window(&self) -> u32 {
        self.window
    }

    /// Returns the table for a tail that opens. If it has to build one, `mark_all` adds the `count` ids that the
    /// topic remembers. Returns `None` if they do not fit, which takes many copies of one id.
    pub(super) fn share(
        &mut self,
        (window, count, seed): (u32, usize, [u64; 2]),
        mark_all: impl FnOnce(&IdMarks) -> Option<()>,
    ) -> Option<Arc<IdMarks>> {
        self.window = window;
        if self.table.is_none() {
            let ids = (2 * count)
                .max(std::mem::take(&mut self.wanted))
                .max(IDS_MIN);
            let table = IdMarks::new(ids.min(capacity_max(window)), seed);
            self.table = mark_all(&table).map(|()| Arc::new(table));
        }
        self.table.clone()
    }

    /// Notes that the tail has closed, and drops a table that does not suit `count` ids.
    pub(super) fn unshare(&mut self, count: usize) {
        if self.is_crowded() {
            self.outgrow();
        }
        self.window = 0;
        self.shrink(count);
    }

    fn outgrow(&mut self) {
        self.wanted = self.table.take().map_or(0, |it| 3 * it.capacity());
    }

    /// Drops a table that no tail uses, if that is too large for `count` ids.
    #[inline]
    pub(super) fn shrink(&mut self, count: usize) {
        if self.window == 0 && (count == 0 || self.is_oversized(count)) {
            self.table = None;
        }
    }

    /// Returns whether an id has found no room in a table that can still grow.
    pub(super) fn is_crowded(&self) -> bool {
        let table = self.table.as_ref();
        table.is_some_and(|it| it.was_full() && it.capacity() < capacity_max(self.window))
    }

    #[inline]
    pub(super) fn is_oversized(&self, count: usize) -> bool {
        (self.table.as_ref()).is_some_and(|it| it.capacity() > IDS_MIN.max(3 * count))
    }

    /// Marks an id that has not come through the tail. If there is no room, the table is dropped.
    #[inline(always)]
    pub(super) fn add(&mut self, id: IdHash) -> Mark {
        debug_assert_eq!(self.window, 0, "producers could be appending the same id");
        let Some(table) = &self.table else {
            return Mark::default();
        };
        table.add(id.0).unwrap_or_else(|| {
            self.outgrow();
            Mark::default()
        })
    }

    #[inline(always)]
    pub(super) fn release(&self, mark: Mark) {
        if let Some(table) = &self.table {
            table.release(mark);
        }
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.table.as_ref().map_or(0, |it| it.bytes())
    }
}
