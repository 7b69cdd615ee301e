//! A hash table that finds the ids of an [`IdList`].
//!
//! It is the table in which producers [mark](IdMarks) the ids that they append to a shared tail. An appender makes the
//! mark, the log takes it over when it reconciles the entry, and releases it when it forgets the id. Beside each mark
//! that it owns, the log keeps a *hint*, which names the stretch of the list that has the id.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use pelton_rings::{IdMarks, Mark, prefetch_for_write};

use crate::entry::IdHash;
use crate::format::ids::PackedId;
use crate::topic::ids::list::IdList;

/// The number of different hints. They have this bit set, and a mark that the log does not own has the hint 0.
const HINTS: u64 = 1 << 15;

/// Work on consecutive ids loads the buckets this far ahead.
const PREFETCH_IDS: u64 = 12;

/// A mark and its hint.
const MARK_BYTES: usize = size_of::<u32>() + size_of::<u16>();

#[derive(Debug)]
pub(super) struct IdTable {
    marks: Arc<IdMarks>,
    hints: Vec<u16>,
    /// The logarithm of the length of a stretch.
    shift: u32,
}

impl IdTable {
    /// Returns a table for `ids`, which must be [cleared](IdTable::clear) before it is used.
    pub(super) fn allocate(ids: u64, seed: [u64; 2]) -> IdTable {
        let marks = IdMarks::allocate(ids as usize, seed);
        IdTable {
            hints: Vec::with_capacity(marks.marks_end()),
            marks: Arc::new(marks),
            shift: (ids / HINTS + 1).next_power_of_two().ilog2(),
        }
    }

    /// Returns about the memory of a table for `ids`.
    pub(super) fn bytes_for(ids: u64) -> u64 {
        10 * ids
    }

    /// Clears up to `buckets` more, and returns whether all are cleared.
    pub(super) fn clear(&mut self, buckets: u64) -> bool {
        if self.hints.len() < self.marks.marks_end() {
            let marks = Arc::get_mut(&mut self.marks).expect("it is not shared yet");
            self.hints.resize(marks.clear(buckets as usize), 0);
        }
        self.hints.len() == self.marks.marks_end()
    }

    pub(super) fn marks(&self) -> &Arc<IdMarks> {
        &self.marks
    }

    #[inline]
    pub(super) fn capacity(&self) -> u64 {
        self.marks.capacity() as u64
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        size_of::<IdMarks>() + self.marks.marks_end() * MARK_BYTES
    }

    /// Returns the number of the oldest id that is the same as `id` and has not been replaced.
    #[inline]
    pub(super) fn find(&self, id: IdHash, list: &IdList) -> Option<u64> {
        self.marks.search(id.0, |Mark(slot)| {
            let hint = u64::from(self.hints[slot as usize]);
            let first = list.first() >> self.shift;
            let mut start = (first + hint.wrapping_sub(first) % HINTS) << self.shift;
            while hint != 0 && start < list.end() {
                let mut stretch =
                    start.max(list.first())..list.end().min(start + (1 << self.shift));
                if let Some(number) = stretch.find(|&it| list.packed(it).is_latest_of(id)) {
                    return ControlFlow::Break(number);
                }
                start += HINTS << self.shift;
            }
            ControlFlow::Continue(())
        })
    }

    /// Takes over the mark of the id with this number.
    #[inline(always)]
    pub(super) fn adopt(&mut self, Mark(slot): Mark, number: u64) {
        self.hints[slot as usize] = hint_of(number, self.shift);
    }

    /// Marks an id. Returns `None` if the table is full.
    #[inline]
    pub(super) fn add(&mut self, id: IdHash, number: u64) -> Option<()> {
        self.adopt(self.marks.add(id.0)?, number);
        Some(())
    }

    /// Marks those of some ids that have not been replaced, in a table that was never shared. Returns `None` if
    /// that is full.
    pub(super) fn add_all(&mut self, numbers: Range<u64>, list: &IdList) -> Option<()> {
        let marks = Arc::get_mut(&mut self.marks).expect("it is not shared yet");
        for number in numbers {
            prefetch_after(number, list, marks, &self.hints);
            let packed = list.packed(number);
            if !packed.is_replaced() {
                let Mark(slot) = marks.add_alone(packed.id().0)?;
                self.hints[slot as usize] = hint_of(number, self.shift);
            }
        }
        Some(())
    }

    /// Starts loading what a later id of the list needs.
    #[inline(always)]
    pub(super) fn prefetch_after(&self, number: u64, list: &IdList) {
        prefetch_after(number, list, &self.marks, &self.hints);
    }

    /// Releases the mark of an id, unless that was replaced. Two ids with the same fingerprint and hint may get each
    /// other's marks, which changes no search.
    #[inline(always)]
    pub(super) fn remove(&mut self, packed: PackedId, number: u64) {
        if packed.is_replaced() {
            return;
        }
        let (id, hint) = (packed.id().0, hint_of(number, self.shift));
        let mark = self
            .marks
            .search(id, |it| match self.hints[it.0 as usize] == hint {
                true => ControlFlow::Break(it),
                false => ControlFlow::Continue(()),
            });
        let mark = mark.expect("each id has a mark");
        self.hints[mark.0 as usize] = 0;
        self.marks.release(id, mark);
    }
}

#[inline(always)]
fn hint_of(number: u64, shift: u32) -> u16 {
    ((number >> shift) | HINTS) as u16
}

#[inline(always)]
fn prefetch_after(number: u64, list: &IdList, marks: &IdMarks, hints: &[u16]) {
    if number + PREFETCH_IDS < list.end() {
        let Mark(slot) = marks.prefetch(list.packed(number + PREFETCH_IDS).id().0);
        prefetch_for_write(hints.as_ptr().wrapping_add(slot as usize));
    }
}
