//! The waker of one waiter, which any thread can wake.

use std::fmt;
use std::task::Waker;

use crate::atomic_arc::AtomicArc;
use crate::sync::{Arc, AtomicUsize, Ordering, UnsafeCell};

const IDLE: usize = 0;
/// A thread is writing the waker.
const REGISTERING: usize = 1;
/// A thread is taking the waker, or has left that to the one that is writing it.
const WAKING: usize = 2;

/// A slot for a waker. A waiter registers and then checks its condition, and another thread changes the
/// condition and then wakes.
///
/// The usual `AtomicWaker` answers a registration during a wake-up by waking the new waker at once. If the
/// waking thread is preempted there, the waiter never sleeps, and with a real-time priority it keeps that
/// thread from finishing. This slot puts such a waker on the heap instead.
pub struct WakerSlot {
    state: AtomicUsize,
    waker: UnsafeCell<Option<Waker>>,
    /// A waker that was registered while another thread had `waker`.
    spilled: AtomicArc<Waker>,
}

// SAFETY: `waker` is accessed only by the thread that has changed `state` from `IDLE`.
unsafe impl Sync for WakerSlot {}

impl WakerSlot {
    /// Makes the next [`WakerSlot::wake`] call `waker`. The previous one may still be called too.
    pub fn register(&self, waker: &Waker) {
        let state = &self.state;
        if (state.compare_exchange(IDLE, REGISTERING, Ordering::Acquire, Ordering::Relaxed))
            .is_err()
        {
            return self.spill(waker);
        }
        let _previous = self.waker.with_mut(|place| {
            // SAFETY: this thread has changed the state from `IDLE`.
            let place = unsafe { &mut *place };
            let is_same = place.as_ref().is_some_and(|it| it.will_wake(waker));
            (!is_same).then(|| place.replace(waker.clone()))
        });
        if (state.compare_exchange(REGISTERING, IDLE, Ordering::AcqRel, Ordering::Acquire)).is_err()
        {
            // Another thread has come to wake meanwhile.
            self.take_and_release().into_iter().for_each(Waker::wake);
        }
    }

    #[cold]
    fn spill(&self, waker: &Waker) {
        self.spilled.store(Some(Arc::new(waker.clone())));
        // Every wake-up begins with a write to the state. So either it comes later and finds the waker, or
        // this acquires it and the caller finds its condition changed.
        self.state.fetch_add(0, Ordering::AcqRel);
    }

    /// The caller must have changed the state from `IDLE`.
    fn take_and_release(&self) -> Option<Waker> {
        // SAFETY: no other thread accesses the waker until the state is `IDLE` again.
        let waker = self.waker.with_mut(|place| unsafe { &mut *place }.take());
        self.state.swap(IDLE, Ordering::AcqRel);
        waker
    }

    /// Removes the registered wakers, and passes each to `end`. There is rarely more than one.
    #[inline]
    pub fn take_each(&self, mut end: impl FnMut(Waker)) {
        if self.state.fetch_or(WAKING, Ordering::AcqRel) == IDLE
            && let Some(waker) = self.take_and_release()
        {
            end(waker);
        }
        if !self.spilled.is_none()
            && let Some(waker) = self.spilled.swap(None)
        {
            end(Arc::try_unwrap(waker).unwrap_or_else(|shared| Waker::clone(&shared)));
        }
    }

    /// Wakes and removes the registered waker.
    pub fn wake(&self) {
        self.take_each(Waker::wake);
    }
}

impl Default for WakerSlot {
    fn default() -> WakerSlot {
        WakerSlot {
            state: AtomicUsize::new(IDLE),
            waker: UnsafeCell::new(None),
            spilled: AtomicArc::default(),
        }
    }
}

impl fmt::Debug for WakerSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WakerSlot")
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_waiter_sleeps_and_is_woken_while_another_wake_up_is_paused() {
        let (slot, count) = (WakerSlot::default(), Arc::new(Count::default()));
        slot.state.fetch_or(WAKING, Ordering::AcqRel);
        slot.register(&Arc::clone(&count).into());
        assert_eq!(count.0.load(Ordering::Relaxed), 0);
        slot.wake();
        slot.wake();
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
    }
}
