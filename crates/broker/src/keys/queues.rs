//! A queue for each owner, of the entries that were read while it could not take them.

use std::collections::VecDeque;

use pelton_ordered::OrderedMap;

/// The ordinals and hashes of entries, by owner and in ascending order.
#[derive(Debug, Default)]
pub(super) struct OwnerQueues(OrderedMap<u32, VecDeque<(u64, u16)>>);

impl OwnerQueues {
    #[inline]
    pub(super) fn front(&self, owner: u32) -> Option<(u64, u16)> {
        self.0.get(&owner)?.front().copied()
    }

    /// Returns whether all entries of a queue precede `ordinal`.
    #[inline]
    pub(super) fn ends_before(&self, owner: u32, ordinal: u64) -> bool {
        let last = self.0.get(&owner).and_then(VecDeque::back);
        last.is_none_or(|&(last, _)| last < ordinal)
    }

    pub(super) fn contains(&self, owner: u32, ordinal: u64) -> bool {
        let search = |queue: &VecDeque<_>| queue.binary_search_by_key(&ordinal, |&(it, _)| it);
        self.0.get(&owner).is_some_and(|it| search(it).is_ok())
    }

    /// Adds an entry that follows all others of the queue. Returns whether it is the only one.
    #[inline]
    pub(super) fn push(&mut self, owner: u32, ordinal: u64, hash: u16) -> bool {
        let queue = self.0.entry(owner).or_default();
        queue.push_back((ordinal, hash));
        queue.len() == 1
    }

    #[inline]
    pub(super) fn pop(&mut self, owner: u32) {
        if let Some(queue) = self.0.get_mut(&owner) {
            queue.pop_front();
        }
    }

    /// Frees the capacity that is far more than `expected` entries need.
    pub(super) fn shrink(&mut self, expected: usize) {
        for queue in self.0.values_mut() {
            if queue.capacity() / 4 > expected.max(queue.len()) {
                queue.shrink_to(expected);
            }
        }
    }

    /// Frees the memory of an owner's queue, if that is empty.
    pub(super) fn forget(&mut self, owner: u32) {
        if self.front(owner).is_none() {
            self.0.remove(&owner);
        }
    }
}
