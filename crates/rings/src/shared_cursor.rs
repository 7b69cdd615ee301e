//! A place in a chain of [`Block`]s, from which any number of workers take one record at a time.
//!
//! A single reader knows where it is. A worker may have been away for any time, so it derives its place from
//! two shared values: a [`RevocableCursor`] with the ordinal of the next record, and the block that this is in.
//!
//! A record is *ready* once it is appended, and idle workers leave a bit in its cell to hear of that. If the
//! chain has a [`Watermark`], a record is ready only once that has passed it. Workers then leave no bit, since
//! whoever raises the watermark calls [`SharedCursor::on_ready`].

use std::ops::Range;
use std::sync::Arc as StdArc;

use crate::atomic_arc::AtomicArc;
use crate::block::{Block, Found};
use crate::cell::RevocableCursor;
use crate::idle::IdleSet;
use crate::sync::{Arc, AtomicU64, CachePadded, Ordering};
use crate::watermark::Watermark;

/// A block of a chain, whose records have consecutive ordinals.
pub trait Linked: Sized {
    /// Returns the block.
    fn block(&self) -> &Block<impl Sized>;

    /// Returns the ordinal of its first record. That is known once someone has entered it.
    fn first(&self) -> u64;

    /// Sets that ordinal. All threads that do so store the same value.
    fn set_first(&self, ordinal: u64);

    /// Returns the successor of a sealed block. If there is none yet, whoever links one must call
    /// [`SharedCursor::on_ready`], unless the chain has a watermark. The link may be cut once the cursor has left
    /// the block.
    fn successor(&self) -> Option<Arc<Self>>;
}

/// The state that the workers share besides the [`RevocableCursor`], which each call takes as `taken`.
#[derive(Debug)]
pub struct SharedCursor<B> {
    /// The block of the cursor. It moves on before the first record of the next block is taken.
    block: AtomicArc<B>,
    /// The workers' bit among the sleepers of a cell.
    bit: u64,
    /// The watermark, and its count at ordinal 0, which may have wrapped.
    watermark: Option<(StdArc<Watermark>, u64)>,
    /// The end of the records for which workers have been woken.
    counted: CachePadded<AtomicU64>,
}

impl<B: Linked> SharedCursor<B> {
    /// Creates the state for a cursor that is in `block`. A `watermark` comes with its count at ordinal 0.
    pub fn new(
        block: Arc<B>,
        bit: u64,
        watermark: Option<(StdArc<Watermark>, u64)>,
    ) -> SharedCursor<B> {
        SharedCursor {
            block: AtomicArc::new(Some(block)),
            bit,
            watermark,
            counted: CachePadded::default(),
        }
    }

    /// Returns the block of the cursor.
    pub fn block(&self) -> Arc<B> {
        self.block.load().expect("it is only ever replaced")
    }

    /// Returns the first ordinal that the watermark has not passed, if there is one.
    #[inline(always)]
    fn stored_end(&self) -> Option<u64> {
        let (watermark, zero) = self.watermark.as_ref()?;
        Some(watermark.end().wrapping_sub(*zero))
    }

    /// Returns the ordinal at the cursor, its index in `block`, and what is there. A cell whose record is not
    /// ready counts as empty. `block` is the worker's copy of [`SharedCursor::block`], which this updates.
    /// Returns `None` if the cursor has just moved to another block, and the caller must look again.
    #[inline(always)]
    pub fn look(&self, taken: &RevocableCursor, block: &mut Arc<B>) -> Option<(u64, u32, Found)> {
        // The block is read second, so it is not older than the cursor.
        let ordinal = taken.position();
        if !self.block.holds(block) {
            self.update(block);
        }
        let index = ordinal.checked_sub(block.first())? as u32;
        // The watermark is read first, so a worker that polls takes no cache line from the producers.
        if self.stored_end().is_some_and(|end| ordinal >= end) {
            return Some((ordinal, index, Found::Empty));
        }
        match block.block().find(index) {
            Found::Seal if !taken.is_revoked() && self.leave(block, ordinal) => None,
            found => Some((ordinal, index, found)),
        }
    }

    #[cold]
    fn update(&self, block: &mut Arc<B>) {
        *block = self.block();
    }

    /// Moves on from a block whose records end before `ordinal`. Returns `false` if it has no successor yet.
    #[inline(never)]
    fn leave(&self, block: &Arc<B>, ordinal: u64) -> bool {
        let Some(next) = block.successor() else {
            return !self.block.holds(block);
        };
        // Writers store the same value, but may not have got that far.
        next.set_first(ordinal);
        self.block.compare_and_store(Some(block), Some(next));
        true
    }

    /// Makes the next append find the workers' bit, and wakes one of `idle` for each untaken record that
    /// none has been woken for. A worker calls this between the beginning of its wait and its last look.
    ///
    /// It does nothing if the chain has a watermark.
    pub fn arm<T>(&self, taken: &RevocableCursor, idle: &IdleSet<T>, wake: impl FnMut(&T)) {
        if self.watermark.is_none() {
            self.wake_for(self.mark_end(taken), idle, wake);
        }
    }

    /// Sets the workers' bit in the first empty cell. Returns the ordinals of the untaken records before it.
    fn mark_end(&self, taken: &RevocableCursor) -> Range<u64> {
        let (ordinal, mut block) = self.place(taken);
        let mut end = ordinal;
        let mut index = (ordinal - block.first()) as u32;
        while !taken.is_revoked() {
            let records = block.block().count_records(index);
            (index, end) = (index + records, end + u64::from(records));
            match block.block().find(index) {
                Found::Empty if block.block().sleep(index, self.bit) => break,
                Found::Empty | Found::Record(_) => {}
                Found::Seal => match block.successor() {
                    Some(next) => (block, index) = (next, 0),
                    // Workers have overtaken us, and the link may have been cut.
                    None if taken.position() > end => {
                        (end, block) = self.place(taken);
                        index = (end - block.first()) as u32;
                    }
                    None => break,
                },
            }
        }
        ordinal..end
    }

    /// Wakes one of `idle` for each of the `ready` records that none has been woken for.
    fn wake_for<T>(&self, ready: Range<u64>, idle: &IdleSet<T>, wake: impl FnMut(&T)) {
        // The records count only after their wake-ups. Otherwise a thread that is preempted in between would
        // keep other writers from waking a worker for theirs. Two threads may now wake for the same record.
        let counted = ready.start.max(self.counted.load(Ordering::Acquire));
        if let new @ 1.. = ready.end.saturating_sub(counted) {
            idle.wake(new.try_into().unwrap_or(u32::MAX), wake);
            self.counted.fetch_max(ready.end, Ordering::AcqRel);
        }
    }

    /// Wakes a worker for each record that has become ready. Returns how many of them were waiting.
    ///
    /// It must be called by a writer that has found the workers' bit, and after each rise of the watermark and a
    /// `SeqCst` fence. Any number of threads may do so at once.
    ///
    /// A writer sets the bit in the next cell itself. If that were left to the worker that it wakes, one
    /// that is slow to run would keep the others asleep beside later records.
    pub fn on_ready<T>(
        &self,
        taken: &RevocableCursor,
        idle: &IdleSet<T>,
        wake: impl FnMut(&T),
    ) -> u32 {
        // A worker that begins to wait later sets the bit itself, or sees the watermark.
        let waiting = idle.waiting();
        if waiting > 0 && !taken.is_revoked() {
            let ready = match self.stored_end() {
                Some(end) => taken.position()..end,
                None => self.mark_end(taken),
            };
            self.wake_for(ready, idle, wake);
        }
        waiting
    }

    /// Returns how many of the records for which workers have been woken are still untaken.
    pub fn awaiting_workers(&self, taken: &RevocableCursor) -> u64 {
        (self.counted.load(Ordering::Relaxed)).saturating_sub(taken.position())
    }

    /// Returns whether there may be a record to take.
    pub fn has_record(&self, taken: &RevocableCursor) -> bool {
        if let Some(end) = self.stored_end() {
            return !taken.is_revoked() && taken.position() < end;
        }
        let (ordinal, block) = self.place(taken);
        !taken.is_revoked() && block.block().find((ordinal - block.first()) as u32) != Found::Empty
    }

    /// Returns the ordinal at the cursor, and its block.
    fn place(&self, taken: &RevocableCursor) -> (u64, Arc<B>) {
        loop {
            let (ordinal, block) = (taken.position(), self.block());
            if block.first() <= ordinal {
                return (ordinal, block);
            }
        }
    }
}
