//! A read lease from which any number of workers take one entry at a time.
//!
//! The steps that the workers, the producers and the shard race on are those of [`SharedCursor`], which loom
//! checks. This adds the terms of the lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pelton_flow::Need;
use pelton_rings::{Block, Found, IdleSet, Linked, SharedCursor, TakeOutcome};

use super::ReadLease;
use super::reader::{LeaseReader, RECONCILE_BITS, block_after};
use crate::cache::buffer::EntryBuf;

/// The lease of a pool. Its rules must be [plain](pelton_flow::LeaseRules::is_plain).
///
/// It covers only entries of one message, so the number of a delivery follows from its ordinal.
#[derive(Debug)]
pub struct PoolLease {
    lease: Arc<ReadLease>,
    cursor: SharedCursor<EntryBuf>,
    /// A delivery's number minus its ordinal, wrapping.
    number_offset: u64,
    /// The ordinal whose take notifies the shard.
    watched: AtomicU64,
}

/// What a worker finds at the cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtCursor {
    /// An entry that can be taken.
    Entry {
        /// Its ordinal.
        ordinal: u64,
        /// Its slot in the block.
        slot: u32,
    },
    /// Every stored entry has been taken.
    Nothing,
    /// The lease does not cover the next entry. The caller must notify the shard.
    NeedsPass,
    /// The lease has ended.
    Revoked,
}

impl PoolLease {
    /// Converts a new lease, for a pool that has been given `delivered` messages so far.
    #[must_use]
    pub fn new(reader: LeaseReader, delivered: u64) -> PoolLease {
        let (lease, cursor) = reader.into_shared();
        PoolLease {
            cursor,
            number_offset: (delivered + 1).wrapping_sub(lease.taken()),
            watched: AtomicU64::new(u64::MAX),
            lease,
        }
    }

    /// Returns the state that is shared with the shard.
    #[inline]
    pub fn lease(&self) -> &ReadLease {
        &self.lease
    }

    /// Returns the number of an entry among the pool's deliveries.
    #[inline(always)]
    pub fn number(&self, ordinal: u64) -> u64 {
        ordinal.wrapping_add(self.number_offset)
    }

    /// Returns the messages that the pool has received so far.
    pub fn received(&self) -> u64 {
        self.number(self.lease.taken()) - 1
    }

    /// Takes the entry that a [`PoolReader`] has found.
    #[inline(always)]
    pub fn take(&self, ordinal: u64) -> TakeOutcome {
        let next = ordinal.wrapping_add(1);
        match self.lease.advance(ordinal, next) {
            false => TakeOutcome::Lost,
            true if next.trailing_zeros() >= RECONCILE_BITS => TakeOutcome::Watched,
            true if self.watched.load(Ordering::Relaxed) == ordinal => TakeOutcome::Watched,
            true => TakeOutcome::Won,
        }
    }

    /// Makes the take that follows `delivered` messages [`TakeOutcome::Watched`]. Returns `false` if it has been
    /// made already.
    pub fn watch(&self, delivered: u64) -> bool {
        let ordinal = (delivered + 1).wrapping_sub(self.number_offset);
        self.watched.store(ordinal, Ordering::Relaxed);
        // This changes nothing, but a later take acquires the store above.
        self.lease.advance(ordinal, ordinal)
    }

    /// See [`SharedCursor::arm`].
    pub fn arm<T>(&self, idle: &IdleSet<T>, wake: impl FnMut(&T)) {
        self.cursor.arm(self.lease.cursor(), idle, wake);
    }

    /// See [`SharedCursor::on_ready`]. The lease's waker must call this.
    pub fn on_ready<T>(&self, idle: &IdleSet<T>, wake: impl FnMut(&T)) -> u32 {
        self.cursor.on_ready(self.lease.cursor(), idle, wake)
    }

    /// See [`SharedCursor::awaiting_workers`].
    pub fn awaiting_workers(&self) -> u64 {
        self.cursor.awaiting_workers(self.lease.cursor())
    }

    /// Returns whether there may be an entry to take.
    pub fn has_entry(&self) -> bool {
        self.cursor.has_record(self.lease.cursor())
    }
}

impl Linked for EntryBuf {
    #[inline(always)]
    fn block(&self) -> &Block<impl Sized> {
        &**self.shared_block()
    }

    #[inline(always)]
    fn first(&self) -> u64 {
        self.shared_block().header().first.load(Ordering::Relaxed)
    }

    fn set_first(&self, ordinal: u64) {
        (self.shared_block().header().first).store(ordinal, Ordering::Relaxed);
    }

    fn successor(&self) -> Option<Arc<EntryBuf>> {
        block_after(self)
    }
}

/// One worker's access to a [`PoolLease`]. It keeps one block in memory.
#[derive(Debug)]
pub struct PoolReader(Arc<EntryBuf>);

impl PoolReader {
    /// Creates a reader of `lease`.
    #[must_use]
    pub fn new(lease: &PoolLease) -> PoolReader {
        PoolReader(lease.cursor.block())
    }

    /// Looks at the cursor. Returns `None` if it has just moved to another block, and the caller must look
    /// again.
    #[inline(always)]
    pub fn look(&mut self, of: &PoolLease) -> Option<(AtCursor, &Arc<EntryBuf>)> {
        let (ordinal, slot, found) = of.cursor.look(of.lease.cursor(), &mut self.0)?;
        let block = &self.0;
        let found = match found {
            _ if of.lease.is_revoked() => AtCursor::Revoked,
            Found::Record(_)
                if block.messages(slot) == 1
                    && of.number(ordinal) <= of.lease.terms().received() =>
            {
                AtCursor::Entry { ordinal, slot }
            }
            Found::Record(_) => {
                of.lease.terms().report(Need::Pass);
                AtCursor::NeedsPass
            }
            Found::Seal | Found::Empty => AtCursor::Nothing,
        };
        Some((found, block))
    }
}
