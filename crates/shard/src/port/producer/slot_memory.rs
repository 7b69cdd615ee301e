//! Finds the buffer for a producer's next entry within the memory budget.

use std::sync::Arc;
use std::task::Waker;

use super::publish::{BODY_KEPT_MAX, Body};
use crate::port::memory::{Borrower, Purpose, SlotAccount};

/// A slot keeps its buffer as long as the budget for that lasts, which costs nothing per message.
/// Otherwise the entry reserves one, and the shard returns it.
#[derive(Debug)]
pub(super) struct SlotMemory {
    borrower: Borrower,
    kept: Arc<SlotAccount>,
    /// The size of the last entry that needed a reservation since [`SlotMemory::poll_ready`].
    reserved_bytes: usize,
    /// The next reservation is granted regardless of the limit.
    is_promised: bool,
}

impl SlotMemory {
    pub(super) fn new(borrower: Borrower) -> SlotMemory {
        SlotMemory {
            kept: SlotAccount::new(Arc::clone(borrower.memory())),
            borrower,
            reserved_bytes: 0,
            is_promised: false,
        }
    }

    pub(super) fn borrower(&mut self) -> &mut Borrower {
        &mut self.borrower
    }

    /// Gives `body` a buffer for `bytes`, or returns `false` if it has to wait. With `is_admitted`
    /// it never has to.
    #[inline(never)]
    pub(super) fn reserve(
        &mut self,
        body: &mut Body,
        bytes: usize,
        is_admitted: bool,
        waker: Option<&Waker>,
    ) -> bool {
        body.release();
        let is_admitted = std::mem::take(&mut self.is_promised) || is_admitted;
        let capacity = bytes.max(2 * body.capacity()).min(BODY_KEPT_MAX);
        if bytes <= capacity && body.try_keep(capacity, &self.kept) {
            return true;
        }
        self.reserved_bytes = bytes;
        let reserved = match is_admitted {
            true => Some(self.borrower.buffer(bytes)),
            false => self.borrower.poll_buffer(bytes, Purpose::Queue, waker),
        };
        reserved
            .map(|(buffer, reservation)| body.lend(buffer, reservation))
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
