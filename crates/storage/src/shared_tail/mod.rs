//! The shared tail of a memory topic: the blocks that producers append to, and that consumers read,
//! without the shard.
//!
//! The log links spare blocks after the current one, and counts the entries afterwards. It ends a
//! link when it releases the block, so an idle handle keeps only one block alive.

mod appender;
mod lease;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;

use crate::cache::buffer::EntryBuf;

pub use appender::Appender;
pub(crate) use appender::body_bytes_max;
pub use lease::{LeaseReader, ReadLease, Taken, TakenRun};

/// The largest body that is appended to a shared tail.
pub const SHARED_BODY_BYTES_MAX: usize = 16 << 10;

/// The most read leases on one topic. Each costs a producer one wake-up.
pub(crate) const LEASES_MAX: usize = 4;

/// The shard's bit among the sleepers of a cell. The lower ones belong to the leases.
pub(crate) const SHARD: u8 = 1 << LEASES_MAX;

/// The state that a topic's producers share with its log. It outlives each opening of the tail.
#[derive(Debug, Default)]
pub struct SharedTail {
    /// The last block that the log has entered, while the tail is open.
    current: ArcSwapOption<EntryBuf>,
    is_open: AtomicBool,
    leases: [ArcSwapOption<ReadLease>; LEASES_MAX],
    /// The number of blocks so far. Only the log uses it.
    blocks: AtomicU64,
}

impl SharedTail {
    /// Returns whether an append may succeed.
    #[inline(always)]
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    pub(crate) fn set_current(&self, block: Option<&Arc<EntryBuf>>) {
        self.current.store(block.cloned());
        if self.is_open() != block.is_some() {
            self.is_open.store(block.is_some(), Ordering::Relaxed);
        }
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.blocks.fetch_add(1, Ordering::Relaxed)
    }

    /// Grants a lease from `ordinal` on, which is in `slot` of `block`. Returns `None` if all are in
    /// use.
    pub(crate) fn grant(
        &self,
        block: &Arc<EntryBuf>,
        slot: u32,
        ordinal: u64,
    ) -> Option<LeaseReader> {
        let is_free =
            |it: &ArcSwapOption<ReadLease>| it.load().as_ref().is_none_or(|it| it.is_revoked());
        let index = self.leases.iter().position(is_free)?;
        let reader = LeaseReader::new(Arc::clone(block), slot, ordinal, 1 << index);
        self.leases[index].store(Some(Arc::clone(reader.lease())));
        Some(reader)
    }

    /// Wakes the holders of the leases whose bits are set.
    pub(crate) fn wake(&self, sleepers: u8) {
        for (index, lease) in self.leases.iter().enumerate() {
            if sleepers >> index & 1 == 1
                && let Some(lease) = &*lease.load()
            {
                lease.wake();
            }
        }
    }

    /// Drops the leases, and with them the wakers of their holders.
    pub(crate) fn clear_leases(&self) {
        self.leases.iter().for_each(|lease| lease.store(None));
    }
}
