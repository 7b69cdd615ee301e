//! A shard's limits, and the counters that its clients share.

use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};

use pelton_broker::storage::{BodyPool, MemoryLimits, SharedBody, SharedMemoryLimit};
use pelton_rings::{CachePadded, OnceBox, Stack};

use super::pool::{BUFFERS_PER_CLASS_MAX, BufferPool, capacity_for};

/// The most bytes that precede a large body in its buffer.
pub(crate) const LARGE_PADDING_MAX: usize = 63;

/// The limits of one shard, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The sum of all parts, including those not listed here.
    pub limit: u64,
    /// Reservations, and the buffers that are kept for later ones.
    pub queue_bytes: u64,
    /// Buffers that stay in the slots of producers' rings.
    pub slot_bytes: u64,
    /// Slots that rings have left behind, and that are kept for other rings.
    pub(crate) spare_slot_bytes: u64,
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
            spare_slot_bytes: bytes,
            output_bytes: bytes,
            backlog_bytes: bytes,
            entry_bytes: 0,
            log: MemoryLimits {
                held_bytes: bytes,
                floor_bytes: bytes / 4,
                overdraft_bytes: bytes,
                copy_bytes: bytes,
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
    /// Empty ones, so that sharing a buffer with the log allocates nothing.
    bodies: OnceBox<Stack<SharedBody>>,
    /// The number of waiters. The shard reads it in every turn.
    pub(super) waiting: CachePadded<AtomicUsize>,
}

impl ClientMemory {
    pub(crate) fn new(budget: Budget) -> Arc<ClientMemory> {
        let headroom = budget.queue_bytes / 4;
        // A blocked topic may hold one entry of any size, which must leave the headroom untouched.
        let largest = capacity_for(budget.entry_bytes as usize + LARGE_PADDING_MAX);
        let open = (budget.queue_bytes - headroom).max(largest);
        Arc::new(ClientMemory {
            budget,
            queue_limit: SharedMemoryLimit {
                bytes: open + headroom,
                headroom,
            },
            reserved: AtomicU64::new(0),
            input: AtomicU64::new(0),
            slots: AtomicU64::new(0),
            output: AtomicU64::new(0),
            withheld: AtomicU64::new(0),
            pool: BufferPool::new(budget.queue_bytes),
            bodies: OnceBox::default(),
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
        self.slots.try_update(Relaxed, Relaxed, add).is_ok()
    }

    pub(crate) fn remove_slot_bytes(&self, bytes: u64) {
        self.slots.fetch_sub(bytes, Relaxed);
    }

    /// Frees the buffers that are kept for later reservations.
    pub(crate) fn clear_pool(&self) {
        self.pool.trim(0);
    }

    /// Returns what the reservations leave to the buffers that are kept for later ones.
    pub(super) fn pool_room(&self) -> u64 {
        self.budget.queue_bytes.saturating_sub(self.reserved())
    }

    /// Wraps a buffer of the pool, whose body begins at `start`, so that the log can keep it.
    pub(super) fn share(self: &Arc<Self>, buffer: Vec<u8>, start: usize) -> SharedBody {
        let spare = self.bodies.get().and_then(Stack::pop);
        (spare.unwrap_or_default()).fill(buffer, start, Arc::<ClientMemory>::clone(self))
    }
}

impl BodyPool for ClientMemory {
    fn take_back(&self, buffer: Vec<u8>, empty: SharedBody) {
        // Its reservation has ended long ago, and others may have taken its place in the budget.
        self.pool.put_within(buffer, self.pool_room());
        let new = || Stack::new(BUFFERS_PER_CLASS_MAX as usize);
        let _is_full = self.bodies.get_or_init(new).push(empty);
    }
}

// A panic leaves its counters and its stacks consistent.
impl RefUnwindSafe for ClientMemory {}
