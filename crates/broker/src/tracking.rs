//! The memory with which a shard's subscriptions track single entries.
//!
//! Its *room* is its limit, or less while the backlog, deliveries or ids have taken that memory.
//! Once half of the room is used, the subscriptions that hold the most wait. The other half is
//! reserved for those that hold less, and one that uses less than 1/128 of the limit never waits.
//! The queues of keyed pools share a quarter of the room with the times of delayed entries.
//! The overrides of keys may take up to half of what would be the room.

use pelton_ordered::OrderedSet;
use pelton_storage::{SharedMemoryLimit, TopicSlot};

/// The most that the tracking of one entry is taken to cost.
const ENTRY_BYTES_MAX: u64 = 384;
/// What a job of a keyed pool is taken to cost while it waits for a retry.
const WAITING_JOB_BYTES: u64 = 64;
/// The queues of a keyed pool may take this much however small the limit is.
const QUEUE_BYTES_MIN: u64 = 8 << 10;

/// The bytes that count towards the limit, of one subscription or of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Charge {
    /// Entries that are delivered or wait for redelivery.
    pub(crate) active: u64,
    /// The delivery times that are in memory, and the queues of keyed pools.
    pub(crate) listed: u64,
    /// The overrides of keys.
    pub(crate) overrides: u64,
}

impl Charge {
    /// Leaves out the overrides, which no ack frees. They make the room smaller instead.
    fn total(self) -> u64 {
        self.active + self.listed
    }
}

/// A subscription that uses little is neither charged nor held, so no other can stop it.
#[derive(Debug)]
pub(crate) struct Tracking {
    limit: u64,
    room: u64,
    /// The bytes that other uses of memory leave for `room` and the overrides together.
    offered: u64,
    used: Charge,
    /// Topics with a subscription that waits for room.
    waiting: OrderedSet<TopicSlot>,
}

impl Tracking {
    pub(crate) fn new(limit: u64) -> Self {
        Self {
            limit,
            room: limit,
            offered: limit,
            used: Charge::default(),
            waiting: OrderedSet::new(),
        }
    }

    /// Returns the bytes in use and their room.
    pub(crate) fn memory(&self) -> (u64, u64) {
        (self.used.total(), self.room)
    }

    /// Returns the bytes that other uses must leave. They include the reserve, so that no subscription has to
    /// wait for what it holds already.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.needed_by_entries() + self.used.overrides
    }

    fn needed_by_entries(&self) -> u64 {
        let used = self.used.total();
        (2 * used).min(self.limit).max(used)
    }

    /// Sets the room to the `bytes` that other uses leave, without giving up any that are needed. Returns the
    /// topics that may have room now.
    #[must_use = "their subscriptions wait until they are scheduled"]
    pub(crate) fn set_room(&mut self, bytes: u64) -> OrderedSet<TopicSlot> {
        self.offered = bytes.min(self.limit);
        // A restart or a move can bring more overrides than their half.
        let left = self.offered - self.used.overrides.min(self.offered / 2);
        let room = left.max(self.room.min(self.needed_by_entries()));
        match room > std::mem::replace(&mut self.room, room) {
            true => std::mem::take(&mut self.waiting),
            false => OrderedSet::new(),
        }
    }

    /// Returns the bytes that a subscription may use without being charged.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.limit / 128
    }

    /// Returns a number of entries that always fit [`Self::free_bytes`].
    pub(crate) fn free_entries(&self) -> u64 {
        self.free_bytes() / ENTRY_BYTES_MAX
    }

    /// Returns how many due entries a subscription may queue ahead of its consumers.
    pub(crate) fn queued_max(&self) -> u64 {
        self.free_entries()
            * if self.used.active < self.room / 8 {
                16
            } else {
                1
            }
    }

    /// Returns the bytes of delivery times that a subscription may keep: half of what the others have
    /// left of a quarter of the room.
    pub(crate) fn listed_max(&self, own: Charge) -> u64 {
        (self.room / 4).saturating_sub(self.used.listed - own.listed) / 2
    }

    /// Returns the bytes that the queues of a keyed pool may take.
    pub(crate) fn queue_bytes_max(&self, own: Charge) -> u64 {
        self.listed_max(own).max(self.free_queue_bytes())
    }

    /// Returns how many jobs without a key may wait for a retry in a keyed pool. They then take about
    /// half of the memory at which a subscription is held, and leave the rest to the keys.
    pub(crate) fn keyless_waiting_max(&self) -> u32 {
        u32::try_from(self.limit / 4 / WAITING_JOB_BYTES).unwrap_or(u32::MAX)
    }

    /// Returns the bytes in the overrides of keys, and the most that they may take.
    pub(crate) fn overrides(&self) -> (u64, u64) {
        (self.used.overrides, self.offered / 2)
    }

    /// Returns how much of the memory of such queues counts towards the limit.
    pub(crate) fn charge_of_queues(&self, bytes: u64) -> u64 {
        bytes.saturating_sub(self.free_queue_bytes())
    }

    fn free_queue_bytes(&self) -> u64 {
        self.free_bytes().max(QUEUE_BYTES_MIN)
    }

    /// Has a topic's subscriptions scheduled when a charge next shrinks.
    pub(crate) fn wait_for_room(&mut self, slot: TopicSlot) {
        self.waiting.insert(slot);
    }

    /// Replaces a charge. Returns the topics that may have room now.
    #[must_use = "their subscriptions wait until they are scheduled"]
    pub(crate) fn replace(&mut self, old: Charge, new: Charge) -> OrderedSet<TopicSlot> {
        self.used.active = self.used.active + new.active - old.active;
        self.used.listed = self.used.listed + new.listed - old.listed;
        self.used.overrides = self.used.overrides + new.overrides - old.overrides;
        match new.total() < old.total() {
            true => std::mem::take(&mut self.waiting),
            false => OrderedSet::new(),
        }
    }

    /// Returns whether a subscription may take on more entries. If not, its topic waits for room.
    pub(crate) fn admit(&mut self, own: Charge, slot: TopicSlot) -> bool {
        let (used, bytes) = self.memory();
        let limit = SharedMemoryLimit {
            bytes,
            headroom: bytes / 2,
        };
        let has_room = own.active == 0 || limit.has_room(used, own.active, 0);
        if !has_room {
            self.wait_for_room(slot);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrides_follow_the_room_and_never_hold_a_small_subscription() {
        let (mut tracking, overrides) = (Tracking::new(64 << 20), 21 << 20);
        let charge = Charge {
            active: 1 << 20,
            listed: 0,
            overrides,
        };
        drop(tracking.replace(Charge::default(), charge));
        assert_eq!(tracking.needed_bytes(), overrides + (2 << 20));
        for (offered, room) in [(64, 43), (8, 4)] {
            drop(tracking.set_room(offered << 20));
            assert_eq!(tracking.memory(), (1 << 20, room << 20));
            assert_eq!(tracking.overrides(), (overrides, offered << 19));
            assert!(tracking.admit(charge, TopicSlot(0)));
        }
    }
}
