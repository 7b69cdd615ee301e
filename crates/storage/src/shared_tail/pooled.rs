//! A read lease from which any number of workers take one entry at a time.
//!
//! The holder of an ordinary lease knows where it is. A worker may have been away for any time, so it derives
//! its place from two shared values: the lease's cursor, and the block that the cursor is in.
//!
//! `pool_lease_models.rs` in `pelton-rings` repeats these steps for loom, and has to change with them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Cache};
use pelton_flow::Need;
use pelton_rings::{CachePadded, Claim, Found};

use super::ReadLease;
use super::reader::{LeaseReader, RECONCILE_BITS, block_after};
use crate::cache::buffer::EntryBuf;

/// The lease of a pool. Its rules must be [plain](pelton_flow::LeaseRules::is_plain).
///
/// It covers only entries of one message, so the number of a delivery follows from its ordinal.
#[derive(Debug)]
pub struct PoolLease {
    lease: Arc<ReadLease>,
    /// The block of the cursor. It moves on before the first entry of the next block is taken.
    block: Arc<ArcSwap<EntryBuf>>,
    /// This lease's bit among the sleepers of a cell.
    bit: u64,
    /// A delivery's number minus its ordinal, wrapping.
    number_offset: u64,
    /// The ordinal whose take notifies the shard.
    watched: AtomicU64,
    /// The end of the entries that [`PoolLease::arm`] has counted.
    counted: CachePadded<AtomicU64>,
}

/// What a worker finds at the cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtCursor {
    /// An entry that can be claimed.
    Entry {
        /// Its ordinal.
        ordinal: u64,
        /// Its slot in the block.
        slot: u32,
    },
    /// Every entry has been taken.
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
        let (lease, block, bit) = reader.into_parts();
        PoolLease {
            block: Arc::new(ArcSwap::new(block)),
            bit,
            number_offset: (delivered + 1).wrapping_sub(lease.taken()),
            watched: AtomicU64::new(u64::MAX),
            counted: CachePadded::default(),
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

    /// Claims the entry that a [`PoolReader`] has found.
    #[inline(always)]
    pub fn claim(&self, ordinal: u64) -> Claim {
        let next = ordinal.wrapping_add(1);
        match self.lease.advance(ordinal, next) {
            false => Claim::Lost,
            true if next.trailing_zeros() >= RECONCILE_BITS => Claim::Watched,
            true if self.watched.load(Ordering::Relaxed) == ordinal => Claim::Watched,
            true => Claim::Won,
        }
    }

    /// Makes the claim that follows `delivered` messages [`Claim::Watched`]. Returns `false` if it has been
    /// made already.
    pub fn watch(&self, delivered: u64) -> bool {
        let ordinal = (delivered + 1).wrapping_sub(self.number_offset);
        self.watched.store(ordinal, Ordering::Relaxed);
        // This changes nothing, but a later claim acquires the store above.
        self.lease.advance(ordinal, ordinal)
    }

    /// Makes the next append call the lease's waker. Returns the number of untaken entries that no earlier
    /// call has counted, for each of which the caller must wake a worker.
    ///
    /// The waker calls this too. If that were left to the worker that it wakes, one that is slow to run would
    /// keep the others asleep beside later entries.
    pub fn arm(&self) -> u64 {
        let (ordinal, mut block) = self.place();
        let from = ordinal.max(self.counted.load(Ordering::Acquire));
        let mut end = ordinal;
        let mut slot = (ordinal - first_of(&block)) as u32;
        while !self.lease.is_revoked() {
            let records = block.shared_block().count_records(slot);
            (slot, end) = (slot + records, end + u64::from(records));
            match block.shared_block().find(slot) {
                Found::Empty if block.shared_block().sleep(slot, self.bit) => break,
                Found::Empty | Found::Record(_) => {}
                Found::Seal => match block_after(&block) {
                    Some(next) => (block, slot) = (next, 0),
                    // Workers have overtaken us, and the log may have cut the link.
                    None if self.lease.taken() > end => {
                        (end, block) = self.place();
                        slot = (end - first_of(&block)) as u32;
                    }
                    // The log calls the waker when it links a block.
                    None => break,
                },
            }
        }
        end.saturating_sub(from.max(self.counted.fetch_max(end, Ordering::AcqRel)))
    }

    /// Returns how many of the entries that [`PoolLease::arm`] has counted are still untaken.
    pub fn awaiting_workers(&self) -> u64 {
        self.counted
            .load(Ordering::Relaxed)
            .saturating_sub(self.lease.taken())
    }

    /// Returns whether there may be an entry to take.
    pub fn has_entry(&self) -> bool {
        let (ordinal, block) = self.place();
        !self.lease.is_revoked()
            && block
                .shared_block()
                .find((ordinal - first_of(&block)) as u32)
                != Found::Empty
    }

    /// Returns the cursor and its block.
    fn place(&self) -> (u64, Arc<EntryBuf>) {
        loop {
            let (ordinal, block) = (self.lease.taken(), self.block.load_full());
            if first_of(&block) <= ordinal {
                return (ordinal, block);
            }
        }
    }

    /// Moves on from a block whose entries end before `ordinal`. Returns `false` if it has no successor yet.
    #[inline(never)]
    fn leave_block(&self, block: &Arc<EntryBuf>, ordinal: u64) -> bool {
        let Some(next) = block_after(block) else {
            return !Arc::ptr_eq(&self.block.load(), block);
        };
        // Producers and the shard store the same value, but may not have got that far.
        next.shared_block()
            .header()
            .first
            .store(ordinal, Ordering::Relaxed);
        self.block.compare_and_swap(block, next);
        true
    }
}

#[inline(always)]
fn first_of(block: &EntryBuf) -> u64 {
    block.shared_block().header().first.load(Ordering::Relaxed)
}

/// One worker's access to a [`PoolLease`]. It keeps one block in memory.
#[derive(Debug)]
pub struct PoolReader(Cache<Arc<ArcSwap<EntryBuf>>, Arc<EntryBuf>>);

impl PoolReader {
    /// Creates a reader of `lease`.
    #[must_use]
    pub fn new(lease: &PoolLease) -> PoolReader {
        PoolReader(Cache::new(Arc::clone(&lease.block)))
    }

    /// Looks at the cursor. Returns `None` if it has just moved to another block, and the caller must look
    /// again.
    #[inline(always)]
    pub fn look(&mut self, of: &PoolLease) -> Option<(AtCursor, &Arc<EntryBuf>)> {
        // The block is read second, so it is not older than the cursor.
        let (ordinal, block) = (of.lease.taken(), self.0.load());
        let slot = ordinal.checked_sub(first_of(block))? as u32;
        let found = match block.shared_block().find(slot) {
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
            Found::Seal if of.leave_block(block, ordinal) => return None,
            Found::Seal | Found::Empty => AtCursor::Nothing,
        };
        Some((found, block))
    }
}
