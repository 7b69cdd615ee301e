//! Lets a [`Select`](super::Select) skip the idle consumers of a long list.
//!
//! An empty consumer gets a waker that marks its place in the list. Between two calls, the program may
//! reorder the list or wait for one of its consumers, which replaces that waker. So until it has been round the
//! list, a call skips a consumer only if that has the [`Ticket`] of its place.

use std::task::Waker;

use pelton_shard::Sleepers;

use super::selectable::{Selectable, Source};
use crate::consumer::receive::ticket::Ticket;

/// A list of up to this many consumers is polled in full.
pub(super) const SHORT_LIST_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct LongList {
    sleepers: Sleepers,
    /// By place.
    tickets: Vec<Ticket>,
    /// How many places in a row the passes have covered since the program last had the list.
    checked: usize,
}

impl LongList {
    /// Must be called when the list may have changed, or its consumers have been used.
    pub(super) fn distrust(&mut self) {
        self.checked = 0;
    }

    /// Polls the consumers that may have something, in turn from `first` on, until one has.
    pub(super) fn poll<C: Selectable, T>(
        &mut self,
        consumers: &mut [C],
        first: usize,
        waker: Option<&Waker>,
        mut take: impl FnMut(Source<'_>, Option<&Waker>) -> Option<T>,
    ) -> Option<(usize, T)> {
        if self.tickets.len() < consumers.len() {
            self.tickets.resize(consumers.len(), Ticket::NONE);
        }
        let is_unchecked = self.checked < consumers.len();
        waker.inspect(|it| self.sleepers.register(it));
        for (mut from, to) in [(first, consumers.len()), (0, first)] {
            while let Some(index) = self.next_awake(&mut consumers[..to], from, is_unchecked) {
                let found = match consumers[index].select_source() {
                    // A waker makes it a waiting worker of its pool, which it is only during a call.
                    pool @ Source::Pool(_) => take(pool, waker),
                    Source::Consumer(it) => self.sleepers.look(index, waker, |own| {
                        let found = take(Source::Consumer(it), own);
                        if own.is_some() && found.is_none() {
                            it.ticket = Ticket::new();
                            self.tickets[index] = it.ticket;
                        }
                        found
                    }),
                };
                if let Some(found) = found {
                    // The next pass begins after this place.
                    let covered = (index + consumers.len() - first) % consumers.len() + 1;
                    self.checked = self.checked.saturating_add(covered);
                    return Some((index, found));
                }
                from = index + 1;
            }
        }
        self.checked = usize::MAX;
        None
    }

    fn next_awake<C: Selectable>(
        &self,
        consumers: &mut [C],
        from: usize,
        is_unchecked: bool,
    ) -> Option<usize> {
        let awake = self.sleepers.next_awake(from).min(consumers.len());
        let mut is_stale = |&index: &usize| match consumers[index].select_source() {
            Source::Consumer(it) => it.ticket != self.tickets[index],
            Source::Pool(_) => true,
        };
        if is_unchecked && let Some(stale) = (from..awake).find(&mut is_stale) {
            self.sleepers.wake(stale);
            return Some(stale);
        }
        (awake < consumers.len()).then_some(awake)
    }
}
