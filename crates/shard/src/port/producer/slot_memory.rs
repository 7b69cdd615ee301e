//! Finds the buffer for a producer's next entry within the memory budget.

use std::sync::Arc;
use std::task::Waker;

use pelton_rings::Growth;

use super::publish::{Body, Publish};
use crate::port::memory::{Borrower, LARGE_PADDING_MAX, Purpose, SlotAccount, SlotCharge};

/// What a slot of a ring can take without a charge of its own: itself, a small body, the attributes of its
/// entry, and the allocator's headers.
pub(super) const SLOT_BYTES: u64 = 512;

/// A ring whose newest buffer has at most this many slots counts as part of its producer.
pub(crate) const UNCOUNTED_SLOTS_MAX: usize = 16;

/// A slot keeps its buffer as long as the budget for that lasts, which costs nothing per message.
/// Otherwise, or if it is [large](Body::SMALL_MAX), the entry reserves one, and the shard returns it.
#[derive(Debug)]
pub(super) struct SlotMemory {
    borrower: Borrower,
    kept: Arc<SlotAccount>,
    /// The size of the last entry that needed a reservation since [`SlotMemory::poll_ready`].
    reserved_bytes: usize,
    /// The next reservation is granted regardless of the limit.
    is_promised: bool,
    /// The charge for the newest buffer of the ring itself.
    ring_charge: Option<SlotCharge>,
}

impl SlotMemory {
    pub(super) fn new(borrower: Borrower) -> SlotMemory {
        SlotMemory {
            kept: SlotAccount::new(Arc::clone(borrower.memory())),
            borrower,
            reserved_bytes: 0,
            is_promised: false,
            ring_charge: None,
        }
    }

    /// Decides whether the ring may leave a full buffer of `old_slots` behind for one of `new_slots`.
    ///
    /// The full buffer is freed once the shard has taken its entries, so it counts as messages on their way.
    /// The new one stays, as the buffers in slots do. A refusal needs no wake-up of its own, because the
    /// producer goes on when the shard frees a slot of the buffer that it has.
    pub(super) fn admit_growth(&mut self, old_slots: usize, new_slots: usize) -> Option<Growth> {
        let outgrown = (self.borrower).try_reserve_ring(old_slots as u64 * SLOT_BYTES)?;
        let may_be_larger = new_slots <= UNCOUNTED_SLOTS_MAX || {
            let raised = (self.kept).raise(&mut self.ring_charge, new_slots as u64 * SLOT_BYTES);
            raised.map(|it| self.ring_charge = Some(it)).is_some()
        };
        Some(Growth {
            may_be_larger,
            charge: Some(Box::new(outgrown)),
        })
    }

    pub(super) fn borrower(&mut self) -> &mut Borrower {
        &mut self.borrower
    }

    /// Gives `slot` a buffer for `bytes`, or returns `false` if it has to wait. With `is_admitted`
    /// it never has to.
    #[inline(never)]
    pub(super) fn reserve(
        &mut self,
        slot: &mut Publish,
        mut bytes: usize,
        is_admitted: bool,
        waker: Option<&Waker>,
    ) -> bool {
        let body = &mut slot.body;
        body.release();
        let is_admitted = std::mem::take(&mut self.is_promised) || is_admitted;
        let capacity = bytes.max(2 * body.capacity()).min(Body::SMALL_MAX);
        if bytes <= capacity && body.try_keep(capacity, &self.kept) {
            return true;
        }
        if bytes > Body::SMALL_MAX {
            bytes += LARGE_PADDING_MAX;
        }
        self.reserved_bytes = bytes;
        let reserved = match is_admitted {
            true => Some(self.borrower.buffer(bytes)),
            false => self.borrower.poll_buffer(bytes, Purpose::Queue, waker),
        };
        reserved
            .map(|(buffer, reservation)| slot.lend(buffer, reservation))
            .is_some()
    }

    /// Returns whether there is room for another entry like the last. If so, the next one does not
    /// have to wait, whatever its size.
    pub(super) fn poll_ready(&mut self, waker: Option<&Waker>) -> bool {
        self.is_promised = self.borrower.poll_room(self.reserved_bytes, waker);
        if self.is_promised {
            self.reserved_bytes = 0;
        }
        self.is_promised
    }

    /// Returns whether an entry has needed a reservation since [`SlotMemory::poll_ready`] succeeded.
    #[inline(always)]
    pub(super) fn has_reserved(&self) -> bool {
        self.reserved_bytes > 0
    }
}

impl Drop for SlotMemory {
    fn drop(&mut self) {
        self.kept.close();
    }
}
