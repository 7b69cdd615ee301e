//! The shard's side of a [`SendOrder`]: which of a handle's queues has the next entry.

use std::sync::Arc;

use pelton_ordered::OrderedMap;

use crate::port::{Publish, SendOrder};

/// One queue's place in its order.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) order: Arc<SendOrder>,
    /// The serial of its first entry, unless the slot of that carries another.
    next: u64,
    /// Whether that entry has been found to be next. It stays so even if a preempted send then publishes a
    /// lower serial, because it may be first in the topic's line for room by then.
    is_next: bool,
}

impl Place {
    pub(super) fn new(order: Arc<SendOrder>) -> Place {
        Place {
            order,
            next: 0,
            is_next: false,
        }
    }

    #[inline(always)]
    pub(super) fn serial_of(&mut self, first: &mut Publish) -> u64 {
        self.next = first.take_serial().unwrap_or(self.next);
        self.next
    }

    /// Returns whether the first entry is known to be next, without a look at the other queues.
    ///
    /// If as many entries were taken as have lower serials, then either those are the ones, or a higher one
    /// was taken while a lower one was unpublished. The send of that had then not returned before this began.
    #[inline(always)]
    pub(super) fn is_next(&mut self, first: &mut Publish) -> bool {
        self.is_next |= self.serial_of(first) == self.order.taken();
        self.is_next
    }

    pub(super) fn set_next(&mut self) {
        self.is_next = true;
    }

    #[inline(always)]
    pub(super) fn count_taken(&mut self) {
        (self.next, self.is_next) = (self.next + 1, false);
        self.order.count_taken();
    }
}

/// The slots of the queues of each order, by its address.
#[derive(Debug, Default)]
pub(super) struct Siblings(OrderedMap<usize, Vec<u32>>);

impl Siblings {
    pub(super) fn add(&mut self, order: &SendOrder, slot: u32) {
        self.0.entry(address(order)).or_default().push(slot);
    }

    pub(super) fn remove(&mut self, order: &SendOrder, slot: u32) {
        let mut slots = self.0.remove(&address(order)).unwrap_or_default();
        slots.retain(|&it| it != slot);
        if !slots.is_empty() {
            self.0.insert(address(order), slots);
        }
    }

    pub(super) fn of(&self, order: &SendOrder) -> &[u32] {
        self.0.get(&address(order)).map_or(&[], Vec::as_slice)
    }
}

fn address(order: &SendOrder) -> usize {
    std::ptr::from_ref(order).addr()
}
