//! The sleeps of a test's own code on the clock of a simulation.
//!
//! They belong to the simulated world and not to an engine, so they outlast crashes and are not delayed by
//! a shard that stalls.

use std::future::poll_fn;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use pelton_ordered::OrderedMap;

/// The pending sleeps. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarms(
    #[expect(
        clippy::disallowed_types,
        reason = "only a simulation has alarms, and their futures must be `Send`"
    )]
    Arc<std::sync::Mutex<State>>,
);

/// The time at which a sleep ends, and a number that orders the sleeps that end together.
type Key = (u64, u64);

#[derive(Debug, Default)]
struct State {
    pending: OrderedMap<Key, Waker>,
    created: u64,
}

/// Removes the alarm of a sleep that is dropped, so that the clock does not jump to it.
struct Entry(Alarms, Key);

impl Drop for Entry {
    fn drop(&mut self) {
        let _waker = self.0.lock().pending.remove(&self.1);
    }
}

impl Alarms {
    /// Returns a future that completes once [`Alarms::ring`] has been called for `due_ns` or later.
    pub(crate) fn sleep_until(&self, due_ns: u64) -> impl Future<Output = ()> + Send + use<> {
        let mut state = self.lock();
        state.created += 1;
        let entry = Entry(self.clone(), (due_ns, state.created));
        state.pending.insert(entry.1, Waker::noop().clone());
        poll_fn(move |context| {
            let Entry(alarms, key) = &entry;
            match alarms.lock().pending.get_mut(key) {
                Some(waker) => waker.clone_from(context.waker()),
                None => return Poll::Ready(()),
            }
            Poll::Pending
        })
    }

    pub(crate) fn next_ns(&self) -> Option<u64> {
        self.lock().pending.first_key_value().map(|(key, _)| key.0)
    }

    /// Ends the sleeps that are due.
    pub(crate) fn ring(&self, now_ns: u64) {
        while let Some(waker) = self.pop_due(now_ns) {
            waker.wake();
        }
    }

    fn pop_due(&self, now_ns: u64) -> Option<Waker> {
        let mut state = self.lock();
        let first = state.pending.first_entry()?;
        (first.key().0 <= now_ns).then(|| first.remove())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
