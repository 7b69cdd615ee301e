//! The sleep and wake-up protocol of a shard.
//!
//! The waker publishes (Release), **fences**, then loads the state. The sleeper sets the state,
//! **fences**, then rechecks every source of work. At least one side sees the other's write: either
//! the waker sees the sleep or the sleeper sees the item. Both fences are required, as the loom
//! mutants in `tests/mutants.rs` show.
//!
//! A waker can be preempted between its ring and its system call. So every thread that rings has to wake
//! the sleeper, until one of them reports that it [has done so](Doorbell::woken).

use crate::sync::{AtomicU32, CachePadded, Ordering, fence};

/// The state of an owner that is awake. That of a sleeping one is the least [`Urgency`] that wakes it.
const AWAKE: u32 = u32::MAX;

/// The bit of each [`Urgency`] that a ring clears in the state. Further rings then still find a sleeper.
const NOT_RUNG: u32 = 1;

/// How soon the owner of a doorbell has to see some work, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// The owner may choose to sleep through it; see [`Doorbell::announce_for`].
    Deferrable = 1,
    /// It ends every sleep.
    Immediate = 3,
}

/// Whether a producer must wake the shard.
#[must_use = "the shard must be woken on `Wake::Needed`"]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wake {
    /// The shard is asleep, and the caller must write its eventfd and then call [`Doorbell::woken`].
    Needed,
    /// The shard is awake, or another thread has woken it.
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
        self.ring_fenced(Urgency::Immediate)
    }

    /// Like `ring`, for a caller that has already fenced after publishing.
    #[inline(always)]
    pub(crate) fn ring_fenced(&self, urgency: Urgency) -> Wake {
        match self.0.load(Ordering::Relaxed) <= urgency as u32 {
            true => self.ring_sleeper(),
            false => Wake::NotNeeded,
        }
    }

    #[inline(never)]
    fn ring_sleeper(&self) -> Wake {
        let ring = |state| (state != AWAKE).then_some(state & !NOT_RUNG);
        match (self.0).try_update(Ordering::AcqRel, Ordering::Relaxed, ring) {
            Ok(_) => Wake::Needed,
            Err(_) => Wake::NotNeeded,
        }
    }

    /// Reports that the caller has acted on [`Wake::Needed`], so that later rings need not.
    ///
    /// The owner may have gone to sleep again meanwhile. That sleep stays announced unless it was rung too,
    /// and then another thread is waking the owner.
    pub fn woken(&self) {
        let end = |state| (state & NOT_RUNG == 0).then_some(AWAKE);
        let _ = (self.0).try_update(Ordering::AcqRel, Ordering::Relaxed, end);
    }

    /// Announces that the owner is about to sleep. The owner must then **recheck** every source of
    /// work, and call [`disarm`](Doorbell::disarm) instead of sleeping if it finds any.
    ///
    /// A store would be correct too, but makes loom report an impossible lost wake-up. The swap
    /// costs one read-modify-write per sleep.
    #[inline]
    pub fn announce(&self) {
        self.announce_for(Urgency::Deferrable);
    }

    /// Like [`announce`](Doorbell::announce), for a sleep that only work of the `least` urgency or more
    /// ends. An owner that sleeps through other work must be sure that something else will wake it.
    #[inline]
    pub fn announce_for(&self, least: Urgency) {
        self.0.swap(least as u32, Ordering::AcqRel);
        // Pairs with the fence in `ring`.
        fence(Ordering::SeqCst);
    }

    /// Marks the owner as awake, after a sleep or a recheck that found work.
    #[inline]
    pub fn disarm(&self) {
        self.0.swap(AWAKE, Ordering::AcqRel);
    }

    /// Returns whether the owner is asleep or about to sleep, and nobody has rung. For diagnostics only.
    pub fn is_announced(&self) -> bool {
        let state = self.0.load(Ordering::Relaxed);
        state != AWAKE && state & NOT_RUNG != 0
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
    fn every_ring_wakes_a_sleeper_until_one_has_succeeded() {
        let bell = Doorbell::default();
        assert_eq!(bell.ring(), Wake::NotNeeded);
        bell.announce();
        assert!(bell.is_announced());
        assert_eq!((bell.ring(), bell.ring()), (Wake::Needed, Wake::Needed));
        bell.woken();
        assert_eq!(bell.ring(), Wake::NotNeeded);
        bell.announce();
        // The second of the two threads reports late.
        bell.woken();
        assert!(bell.is_announced());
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
