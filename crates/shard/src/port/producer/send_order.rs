//! Keeps the order of sends among the queues of one handle, which has a queue for each thread.
//!
//! Each entry that is queued gets a *serial* from a counter that these *siblings* share, so a send that has
//! returned has a lower serial than any later one. The shard takes the entries in that order, and a send may
//! append to the shared tail only while the shard has taken them all.
//!
//! A thread can be preempted between getting a serial and publishing its entry. That send has not returned, so
//! the shard goes on with the lowest serial that it can see.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use crossbeam_utils::CachePadded;

/// A wait for the siblings to drain ends after this many further entries, because sends that cannot wait might
/// keep them filled for ever.
const DRAIN_ENTRIES_MAX: u64 = 16_384;

/// The counters that the queues of one handle to one topic share.
#[derive(Debug, Default)]
pub struct SendOrder {
    issued: CachePadded<AtomicU64>,
    /// The entries that have left their queues. Only the topic's shard writes it.
    taken: CachePadded<AtomicU64>,
    /// The value of `taken` at which the current wait for a drain ends, or 0 if nobody waits.
    drain_limit: AtomicU64,
    /// The number of such waits that have ended.
    drains: AtomicU64,
}

impl SendOrder {
    /// Returns whether the shard has taken the entry of every send that has returned.
    #[inline(always)]
    pub(super) fn is_drained(&self) -> bool {
        // In the other order, later entries could make up for an earlier one that is still queued.
        let taken = self.taken.load(Ordering::Acquire);
        taken == self.issued.load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub(crate) fn taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    /// Must follow the append of the entry, or its refusal.
    #[inline(always)]
    pub(crate) fn count_taken(&self) {
        self.taken.store(self.taken() + 1, Ordering::Release);
    }

    /// Returns whether a send waits for a drain, and if so, whether that wait has reached its limit.
    #[inline]
    pub(crate) fn is_drain_overdue(&self) -> Option<bool> {
        let limit = self.drain_limit.load(Ordering::Relaxed);
        (limit != 0).then(|| self.taken() >= limit)
    }

    /// Ends the current wait for a drain. The caller must wake all siblings.
    pub(crate) fn end_drain(&self) {
        self.drain_limit.store(0, Ordering::SeqCst);
        self.drains.fetch_add(1, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }
}

/// One handle's place in a [`SendOrder`].
#[derive(Debug)]
pub(super) struct Sibling {
    pub(super) order: Arc<SendOrder>,
    /// The serial that the shard assumes for the next entry.
    next: u64,
    /// The number of the drain that it waits for.
    awaited: Option<u64>,
}

impl Sibling {
    pub(super) fn new(order: Arc<SendOrder>) -> Sibling {
        Sibling {
            order,
            next: 0,
            awaited: None,
        }
    }

    /// Numbers an entry. Returns the serial if its slot has to carry it, because it does not follow
    /// that of this queue's previous entry.
    #[inline(always)]
    pub(super) fn issue(&mut self) -> Option<u64> {
        // Relaxed is enough: a send that happens after another cannot get an earlier value.
        let serial = self.order.issued.fetch_add(1, Ordering::Relaxed);
        (std::mem::replace(&mut self.next, serial + 1) != serial).then_some(serial)
    }

    /// Returns whether a wait for all queues to drain is over. `is_empty` looks at its own.
    ///
    /// The shard ends such a wait when it takes an entry. So one begins only while its own queue has any.
    pub(super) fn poll_drained(&mut self, mut is_empty: impl FnMut() -> bool) -> bool {
        let order = &self.order;
        let drain = order.drains.load(Ordering::SeqCst);
        if self.awaited == Some(drain) {
            return order.is_drained();
        }
        if is_empty() {
            return true;
        }
        let limit = order.issued.load(Ordering::Relaxed) + DRAIN_ENTRIES_MAX;
        let _ = (order.drain_limit).compare_exchange(0, limit, Ordering::SeqCst, Ordering::SeqCst);
        // Pairs with the shard's fence between taking entries and waking their producers.
        fence(Ordering::SeqCst);
        self.awaited = (!is_empty()).then_some(drain);
        self.awaited.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_carries_its_serial_only_after_an_entry_of_another_queue() {
        let order = Arc::new(SendOrder::default());
        let mut queues = [(); 2].map(|()| Sibling::new(Arc::clone(&order)));
        let carried = [0, 0, 1, 1, 0].map(|it| queues[it].issue());
        assert_eq!(carried, [None, None, Some(2), None, Some(4)]);
    }

    #[test]
    fn a_wait_outlasts_its_own_queue_until_the_shard_ends_it() {
        let order = Arc::new(SendOrder::default());
        let mut queue = Sibling::new(Arc::clone(&order));
        (0..2).for_each(|_| _ = queue.issue());
        assert!(!queue.poll_drained(|| false));
        order.count_taken();
        assert!(!queue.poll_drained(|| true));
        assert_eq!(order.is_drain_overdue(), Some(false));
        order.end_drain();
        assert!(queue.poll_drained(|| true) && !order.is_drained());
    }
}
