//! A shard's limits, and the counters that its clients share.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};

use pelton_broker::storage::{MemoryLimits, SharedMemoryLimit};
use pelton_rings::CachePadded;

use super::pool::{BufferPool, capacity_for};

/// The limits of one shard, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The sum of all parts, including those not listed here.
    pub limit: u64,
    /// Reservations, and the buffers that are kept for later ones.
    pub queue_bytes: u64,
    /// Buffers that stay in the slots of producers' rings.
    pub slot_bytes: u64,
    /// Output above which connections queue little more.
    pub output_bytes: u64,
    /// The backlog of memory topics.
    pub backlog_bytes: u64,
    /// The largest entry.
    pub(crate) entry_bytes: u32,
    pub(crate) log: MemoryLimits,
}

#[cfg(test)]
impl Budget {
    pub(crate) fn unlimited() -> Budget {
        let bytes = 1 << 40;
        Budget {
            limit: bytes,
            queue_bytes: bytes,
            slot_bytes: bytes,
            output_bytes: bytes,
            backlog_bytes: bytes,
            entry_bytes: 0,
            log: MemoryLimits {
                held_bytes: bytes,
                tail_loan_bytes: 0,
                large_read_bytes: bytes,
                free_bytes: bytes,
            },
        }
    }
}

/// The memory that the clients of one shard hold. A producer that moves to another shard goes on
/// using it.
#[derive(Debug)]
pub struct ClientMemory {
    budget: Budget,
    queue_limit: SharedMemoryLimit,
    /// The bytes of all reservations, and of those for input.
    pub(super) reserved: AtomicU64,
    pub(super) input: AtomicU64,
    pub(super) slots: AtomicU64,
    output: AtomicU64,
    /// How often the shard has withheld a delivery.
    withheld: AtomicU64,
    pub(super) pool: BufferPool,
    /// The number of waiters. The shard reads it in every turn.
    pub(super) waiting: CachePadded<AtomicUsize>,
}

impl ClientMemory {
    pub(crate) fn new(budget: Budget) -> Arc<ClientMemory> {
        let reserve = budget.queue_bytes / 4;
        // A blocked topic may hold one entry of any size, which must leave the reserve untouched.
        let open = (budget.queue_bytes - reserve).max(capacity_for(budget.entry_bytes as usize));
        Arc::new(ClientMemory {
            budget,
            queue_limit: SharedMemoryLimit {
                bytes: open + reserve,
                reserve,
            },
            reserved: AtomicU64::new(0),
            input: AtomicU64::new(0),
            slots: AtomicU64::new(0),
            output: AtomicU64::new(0),
            withheld: AtomicU64::new(0),
            pool: BufferPool::new(budget.queue_bytes),
            waiting: CachePadded::default(),
        })
    }

    /// Returns the shard's limits.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Returns `true` if a client waits for a reservation.
    #[must_use]
    #[inline(always)]
    pub fn has_waiters(&self) -> bool {
        self.waiting.load(SeqCst) > 0
    }

    /// Returns the gauge of the bytes that wait for this shard's sockets.
    #[must_use]
    pub fn output(&self) -> &AtomicU64 {
        &self.output
    }

    /// Returns how often a delivery had to wait for memory that other consumers hold.
    #[must_use]
    pub fn withheld_deliveries(&self) -> u64 {
        self.withheld.load(Relaxed)
    }

    pub(crate) fn set_withheld_deliveries(&self, count: u64) {
        self.withheld.store(count, Relaxed);
    }

    pub(crate) fn reserved(&self) -> u64 {
        self.reserved.load(SeqCst)
    }

    pub(crate) fn queue_limit(&self) -> SharedMemoryLimit {
        self.queue_limit
    }

    /// Counts `bytes` more in the slots of rings, unless that would exceed their limit.
    pub(crate) fn try_add_slot_bytes(&self, bytes: u64) -> bool {
        let add = |used| Some(used + bytes).filter(|&sum| sum <= self.budget.slot_bytes);
        self.slots.fetch_update(Relaxed, Relaxed, add).is_ok()
    }

    pub(crate) fn remove_slot_bytes(&self, bytes: u64) {
        self.slots.fetch_sub(bytes, Relaxed);
    }

    /// Frees the buffers that are kept for later reservations.
    pub(crate) fn clear_pool(&self) {
        self.pool.trim(0);
    }
}
