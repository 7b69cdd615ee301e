//! Finds the slots of a mailbox by its id, from any thread of the process.
//!
//! There is one table for all engines, because a request may be passed from one engine to another.
//! It is a hash table whose chains only grow, and whose places are reused. Adding or removing a
//! mailbox changes one place, and neither waits for a responder nor makes one wait.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, RwLock};

use pelton_shard::fork::Process;

use super::slot::Slot;
use crate::Clock;

pub(super) type Slots = Arc<[Arc<Slot>]>;

/// The table takes 256 KiB, of which only the pages in use are resident.
const CHAINS: usize = 4_096;

/// The id of a place without a mailbox.
const FREE: u64 = 0;
/// The id of a place while its former mailbox is removed.
const CLEARING: u64 = 1;

static TABLE: [Place; CHAINS] = [const { Place::new() }; CHAINS];

#[derive(Debug)]
struct Place {
    /// A thread occupies the place by changing this from [`FREE`]. Only that thread writes `mailbox`.
    id: AtomicU64,
    /// Nobody waits for this lock. It is written only before the first request of a mailbox and after
    /// its last, so a responder that cannot read it has nobody to answer.
    mailbox: RwLock<Option<Registered>>,
    next: OnceLock<Box<Place>>,
}

#[derive(Debug)]
struct Registered {
    id: u64,
    process: Process,
    slots: Slots,
}

impl Place {
    const fn new() -> Place {
        Place {
            id: AtomicU64::new(FREE),
            mailbox: RwLock::new(None),
            next: OnceLock::new(),
        }
    }

    fn first_for(id: u64) -> &'static Place {
        &TABLE[id as usize % CHAINS]
    }

    /// Occupies a free place for `id` and stores `mailbox` in it. Returns `false` if the place is
    /// taken, or a late responder still reads its former mailbox.
    fn try_fill(&self, id: u64, mailbox: impl FnOnce() -> Option<Registered>) -> bool {
        let exchanged = (self.id).compare_exchange(FREE, id, Ordering::SeqCst, Ordering::Relaxed);
        if exchanged.is_err() {
            return false;
        }
        let Ok(mut held) = self.mailbox.try_write() else {
            self.id.store(FREE, Ordering::SeqCst);
            return false;
        };
        *held = mailbox();
        true
    }

    /// Frees the slots of a mailbox that has ended. If a responder still reads them, that calls this
    /// again. Should the two calls collide, the next mailbox in this place frees them.
    fn clear(&self) {
        if self.try_fill(CLEARING, || None) {
            self.id.store(FREE, Ordering::SeqCst);
        }
    }
}

/// Lets responders find a list of slots, until it is dropped.
#[derive(Debug)]
pub(super) struct Registration {
    id: u64,
    place: &'static Place,
}

impl Registration {
    pub(super) fn new(slots: &Slots) -> Registration {
        // A stored request can outlive the process, and its address must not match a mailbox of a
        // later run, so ids start at a random number. A forked child inherits the keys of
        // `RandomState`, so the process id and the time are hashed too.
        let id = RandomState::new().hash_one((std::process::id(), Clock::new().now_ns()));
        Registration::with_id(id.max(CLEARING + 1), slots)
    }

    fn with_id(id: u64, slots: &Slots) -> Registration {
        let mailbox = || {
            let (process, slots) = (Process::default(), Arc::clone(slots));
            Some(Registered { id, process, slots })
        };
        let mut place = Place::first_for(id);
        while !place.try_fill(id, mailbox) {
            place = place.next.get_or_init(|| Box::new(Place::new()));
        }
        Registration { id, place }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.place.id.store(FREE, Ordering::SeqCst);
        self.place.clear();
    }
}

/// Calls `f` with the slots that are registered as `id`, if there are any.
pub(super) fn with_slots<T>(id: u64, f: impl FnOnce(&Slots) -> T) -> Option<T> {
    let mut place = Place::first_for(id);
    while place.id.load(Ordering::Acquire) != id {
        place = place.next.get()?;
    }
    let held = place.mailbox.try_read().ok()?;
    // Check the id again, because another mailbox may have taken this place since it was read. In a
    // forked child, the slots are only a copy of the parent's, so a reply would reach nobody.
    let mailbox = (held.as_ref()).filter(|it| it.id == id && it.process.is_current());
    let result = mailbox.map(|it| f(&it.slots));
    drop(held);
    if place.id.load(Ordering::SeqCst) == FREE {
        place.clear();
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(count: usize) -> Slots {
        std::iter::repeat_with(Slot::new).take(count).collect()
    }

    /// Returns the number of places that a lookup of the mailbox visits.
    fn depth(registration: &Registration) -> usize {
        let first = Place::first_for(registration.id);
        let chain = std::iter::successors(Some(first), |it| it.next.get().map(|it| &**it));
        1 + chain
            .take_while(|it| !std::ptr::eq(*it, registration.place))
            .count()
    }

    #[test]
    fn a_mailbox_among_thousands_visits_few_places_and_copies_no_other() {
        let shared = slots(1);
        let all = Vec::from_iter((0..4_000).map(|_| Registration::new(&shared)));
        assert!(all.iter().all(|it| depth(it) <= 20));
        assert!(all.iter().all(|it| with_slots(it.id, |_| ()).is_some()));
        assert_eq!(Arc::strong_count(&shared), 1 + all.len());
        drop(all);
        assert_eq!(Arc::strong_count(&shared), 1);
    }

    #[test]
    fn a_mailbox_that_ends_during_a_reply_is_freed_by_the_responder() {
        let [first_id, second_id] = [7, 7 + CHAINS as u64];
        let first_slots = slots(1);
        let first = Registration::with_id(first_id, &first_slots);
        let second = with_slots(first_id, |_| {
            drop(first);
            Registration::with_id(second_id, &slots(2))
        });
        assert_eq!(Arc::strong_count(&first_slots), 1);
        let len = |id| with_slots(id, |it| it.len());
        assert_eq!((len(first_id), len(second_id)), (None, Some(2)));
        drop(second);
        assert_eq!(len(second_id), None);
    }
}
