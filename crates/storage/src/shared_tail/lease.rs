//! A consumer's right to take entries from a shared tail without the shard.

use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use pelton_rings::{CachePadded, Found, RevocableCursor};

use crate::cache::buffer::EntryBuf;

/// The state of a read lease that the consumer shares with the shard and the producers.
#[derive(Debug)]
pub struct ReadLease {
    /// The first ordinal that is not taken. Advancing it is the delivery.
    taken: CachePadded<RevocableCursor>,
    /// The consumer takes nothing once it has received this many messages in all.
    limit: AtomicU64,
    sample_interval_ns: AtomicU64,
    waker: OnceLock<Waker>,
}

impl ReadLease {
    /// Returns the first ordinal that is not taken.
    #[inline]
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.taken.position()
    }

    /// Ends the lease without waiting for the consumer. [`ReadLease::taken`] is final afterwards.
    pub fn revoke(&self) {
        self.taken.revoke();
    }

    /// Returns whether the lease has ended.
    #[inline(always)]
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.taken.is_revoked()
    }

    /// Sets the total of received messages at which the consumer stops, and how often it samples an
    /// entry's latency.
    pub fn set_terms(&self, limit: u64, sample_interval_ns: u64) {
        self.limit.store(limit, Ordering::Relaxed);
        (self.sample_interval_ns).store(sample_interval_ns, Ordering::Relaxed);
    }

    /// See [`ReadLease::set_terms`].
    #[inline(always)]
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// See [`ReadLease::set_terms`].
    #[must_use]
    pub fn sample_interval_ns(&self) -> u64 {
        self.sample_interval_ns.load(Ordering::Relaxed)
    }

    /// Sets what producers call when the consumer sleeps. It must precede the first such take.
    pub fn set_waker(&self, waker: Waker) {
        self.waker.get_or_init(|| waker);
    }

    pub(super) fn wake(&self) {
        if let Some(waker) = self.waker.get() {
            waker.wake_by_ref();
        }
    }
}

/// The consumer's side of a [`ReadLease`].
#[derive(Debug)]
pub struct LeaseReader {
    lease: Arc<ReadLease>,
    block: Arc<EntryBuf>,
    /// The slot and the ordinal of the next entry.
    slot: u32,
    ordinal: u64,
    /// This lease's bit among the sleepers of a cell.
    bit: u8,
}

/// The result of [`LeaseReader::take`].
#[derive(Debug)]
pub enum Taken {
    /// Entries, which count as delivered.
    Run(TakenRun),
    /// No entry can be taken now.
    Nothing,
    /// The lease has ended. Later entries are dispatched.
    Revoked,
}

/// Consecutive entries of the [reader's block](LeaseReader::block).
#[derive(Debug)]
pub struct TakenRun {
    /// The slot of the first entry.
    pub first_slot: u32,
    /// The ordinal of the first entry.
    pub first_ordinal: u64,
    /// The number of entries, at least 1.
    pub count: u32,
    /// The number of their messages.
    pub messages: u32,
    /// Whether they were all that the tail had.
    pub is_last: bool,
}

impl LeaseReader {
    pub(super) fn new(block: Arc<EntryBuf>, slot: u32, ordinal: u64, bit: u8) -> LeaseReader {
        let lease = Arc::new(ReadLease {
            taken: CachePadded::new(RevocableCursor::new(ordinal)),
            limit: AtomicU64::new(0),
            sample_interval_ns: AtomicU64::new(u64::MAX),
            waker: OnceLock::new(),
        });
        LeaseReader {
            lease,
            block,
            slot,
            ordinal,
            bit,
        }
    }

    /// Returns the shared state.
    #[inline(always)]
    #[must_use]
    pub fn lease(&self) -> &Arc<ReadLease> {
        &self.lease
    }

    /// Returns the block of the last entries taken.
    #[inline(always)]
    #[must_use]
    pub fn block(&self) -> &Arc<EntryBuf> {
        &self.block
    }

    /// Takes entries until they have at least `permits` messages. If there are none and `will_sleep`
    /// is set, the next append calls the [waker](ReadLease::set_waker).
    #[inline(always)]
    pub fn take(&mut self, permits: u32, will_sleep: bool) -> Taken {
        loop {
            let block = self.block.shared_block();
            let first = match block.find(self.slot) {
                Found::Record(shape) if permits > 0 => shape,
                _ if self.lease.is_revoked() => return Taken::Revoked,
                Found::Empty if will_sleep && !block.sleep(self.slot, self.bit) => continue,
                Found::Seal if self.enter_next_block() => continue,
                _ => return Taken::Nothing,
            };
            let (mut end, mut messages) = (self.slot.wrapping_add(1), first.tag);
            for shape in block.shapes_from(end) {
                if messages >= permits {
                    break;
                }
                // A block has at most 1,024 entries.
                (end, messages) = (end.wrapping_add(1), messages.wrapping_add(shape.tag));
            }
            let count = end.wrapping_sub(self.slot);
            let next_ordinal = self.ordinal.wrapping_add(count.into());
            if !self.lease.taken.advance(self.ordinal, next_ordinal) {
                return Taken::Revoked;
            }
            return Taken::Run(TakenRun {
                is_last: messages < permits && block.find(end) != Found::Seal,
                first_slot: std::mem::replace(&mut self.slot, end),
                first_ordinal: std::mem::replace(&mut self.ordinal, next_ordinal),
                count,
                messages,
            });
        }
    }

    #[inline(never)]
    fn enter_next_block(&mut self) -> bool {
        let next = self.block.next().or_else(|| {
            // Pairs with the fence after the log links a block: either we see the link, or the log
            // sees the seal and wakes us.
            fence(Ordering::SeqCst);
            self.block.next()
        });
        next.map(|next| (self.block, self.slot) = (next, 0))
            .is_some()
    }
}
