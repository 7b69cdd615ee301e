//! The memory that producers may keep in use by holding on to their blocks between appends.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Enough for 32 of the largest blocks. With more producers than that, the contention for the cells costs far
/// more than leaving the block after each append does.
const BYTES_MAX: u64 = 2 << 20;

/// The bytes of blocks that the producers of one shard may still keep.
#[derive(Debug)]
pub(crate) struct KeeperBudget(AtomicUsize);

impl KeeperBudget {
    /// A block that only an idle producer holds counts as a spare, so this takes a part of their limit.
    pub(super) fn new(spare_bytes_max: u64) -> KeeperBudget {
        KeeperBudget(AtomicUsize::new(
            (spare_bytes_max / 4).min(BYTES_MAX) as usize
        ))
    }

    pub(crate) fn try_take(&self, bytes: usize) -> bool {
        let take = |left: usize| left.checked_sub(bytes);
        (self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take))
        .is_ok()
    }

    pub(crate) fn give_back(&self, bytes: usize) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }
}
