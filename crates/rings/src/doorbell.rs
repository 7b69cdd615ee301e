//! The sleep and wake-up protocol of a shard.
//!
//! The waker publishes (Release), **fences**, then loads the state. The sleeper sets the state,
//! **fences**, then rechecks every source of work. At least one side sees the other's write: either
//! the waker sees `SLEEPING` or the sleeper sees the item. Both fences are required, as the loom
//! mutants in `tests/mutants.rs` show.

use crate::sync::{AtomicU32, CachePadded, Ordering, fence};

const AWAKE: u32 = 0;
const SLEEPING: u32 = 1;

/// Whether a producer must wake the shard.
#[must_use = "the shard must be woken on `Wake::Needed`"]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wake {
    /// The shard is asleep, and the caller must write its eventfd.
    Needed,
    /// The shard is awake, or another thread is waking it.
    NotNeeded,
}

impl Wake {
    /// Returns [`Wake::Needed`] if either is.
    pub fn or(self, other: Wake) -> Wake {
        if self == Wake::Needed { self } else { other }
    }
}

/// The sleep state of one thread. Any number of threads may ring it.
#[derive(Debug)]
pub struct Doorbell(CachePadded<AtomicU32>);

impl Doorbell {
    /// Creates a doorbell whose owner is awake.
    pub fn new() -> Doorbell {
        Doorbell(CachePadded::new(AtomicU32::new(AWAKE)))
    }

    /// Returns whether the caller must wake the owner.
    ///
    /// Call this after **every** publish or batch. Ringing only when the ring looked empty would
    /// lose the wake-up for an item published behind a claimed slot.
    #[inline]
    pub fn ring(&self) -> Wake {
        // Pairs with the fence in `announce`.
        fence(Ordering::SeqCst);
        self.ring_fenced()
    }

    /// Like `ring`, for a caller that has already fenced after publishing.
    #[inline(always)]
    pub(crate) fn ring_fenced(&self) -> Wake {
        if self.0.load(Ordering::Relaxed) == SLEEPING
            && self.0.swap(AWAKE, Ordering::AcqRel) == SLEEPING
        {
            return Wake::Needed;
        }
        Wake::NotNeeded
    }

    /// Announces that the owner is about to sleep. The owner must then **recheck** every source of
    /// work, and call [`disarm`](Doorbell::disarm) instead of sleeping if it finds any.
    ///
    /// A store would be correct too, but makes loom report an impossible lost wake-up. The swap
    /// costs one read-modify-write per sleep.
    #[inline]
    pub fn announce(&self) {
        self.0.swap(SLEEPING, Ordering::AcqRel);
        // Pairs with the fence in `ring`.
        fence(Ordering::SeqCst);
    }

    /// Marks the owner as awake, after a sleep or a recheck that found work.
    #[inline]
    pub fn disarm(&self) {
        self.0.swap(AWAKE, Ordering::AcqRel);
    }

    /// Returns whether the owner is asleep or about to sleep. For diagnostics only.
    pub fn is_announced(&self) -> bool {
        self.0.load(Ordering::Relaxed) == SLEEPING
    }
}

impl Default for Doorbell {
    fn default() -> Doorbell {
        Doorbell::new()
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_ring_wakes_a_sleeper() {
        let bell = Doorbell::default();
        assert_eq!(bell.ring(), Wake::NotNeeded);
        bell.announce();
        assert!(bell.is_announced());
        assert_eq!((bell.ring(), bell.ring()), (Wake::Needed, Wake::NotNeeded));
        bell.announce();
        bell.disarm();
        assert!(!bell.is_announced());
        assert_eq!(bell.ring(), Wake::NotNeeded);
    }

    #[test]
    fn a_batch_of_publishes_needs_a_wake_if_one_of_them_does() {
        assert_eq!(Wake::Needed.or(Wake::NotNeeded), Wake::Needed);
        assert_eq!(Wake::NotNeeded.or(Wake::Needed), Wake::Needed);
        assert_eq!(Wake::NotNeeded.or(Wake::NotNeeded), Wake::NotNeeded);
    }

    #[test]
    fn the_state_has_its_cache_line_alone() {
        assert_eq!((size_of::<Doorbell>(), align_of::<Doorbell>()), (128, 128));
    }
}
