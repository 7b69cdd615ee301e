//! The entries that are queued for redelivery, and their order.
//!
//! They go before unread entries, in the order of the topic. The exception are the *retries* of pools:
//! jobs that have run and returned. A job can be postponed again and again, so those would starve all
//! others. They therefore go in the order in which they were released, and take turns with the rest.

use std::collections::VecDeque;

use super::ranges::Ranges;
use crate::selector::Selector;
use crate::subscription::candidate::Candidate;
use crate::subscription::cursor::window::State;

/// The most retries in one run.
const RETRIES_PER_RUN_MAX: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// All but the retries.
    ranges: Ranges,
    entries: u64,
    /// Present if retries take turns.
    retries: Option<Box<Retries>>,
}

#[derive(Debug, Default)]
struct Retries {
    set: Ranges,
    /// The first is in `set`. Later ones may have been removed from it.
    order: VecDeque<u64>,
    /// It is the turn of the other entries until the subscription has delivered this many.
    others_until: u64,
}

impl Retries {
    fn remove_run(&mut self, first: u64, entries: u64) -> bool {
        let had_them = self.set.remove_run(first, entries);
        while (self.order.pop_front_if(|it| self.set.around(*it).is_none())).is_some() {}
        had_them
    }

    fn next_run(&self) -> Option<(u64, u64)> {
        let first = *self.order.front()?;
        let (_, end) = self.set.around(first)?;
        let consecutive = (self.order.iter().zip(first..end)).take_while(|it| *it.0 == it.1);
        Some((
            first,
            first + consecutive.take(RETRIES_PER_RUN_MAX).count() as u64,
        ))
    }
}

impl Replay {
    #[inline(always)]
    pub(crate) fn entries(&self) -> u64 {
        self.entries
    }

    /// Returns the start and end of the lowest range.
    #[inline(always)]
    pub(crate) fn first(&self) -> Option<(u64, u64)> {
        if self.entries == 0 {
            return None;
        }
        let retries = self.retries.as_ref().and_then(|it| it.set.first());
        self.ranges.first().into_iter().chain(retries).min()
    }

    /// Returns the first ordinal that is unread or due for redelivery.
    pub(crate) fn first_waiting(&self, first_unread: u64) -> u64 {
        let first = self.first().map_or(u64::MAX, |(first, _)| first);
        first_unread.min(first)
    }

    /// Iterates in ascending order.
    pub(crate) fn iter_from(&self, first: u64) -> impl Iterator<Item = u64> {
        let retries = self
            .retries
            .iter()
            .flat_map(move |it| it.set.iter_from(first));
        let (mut retries, mut others) =
            (retries.peekable(), self.ranges.iter_from(first).peekable());
        std::iter::from_fn(move || {
            let is_lower = |it: &u64| others.peek().is_none_or(|other| it < other);
            retries.next_if(is_lower).or_else(|| others.next())
        })
    }

    #[inline]
    pub(crate) fn has_turns(&self) -> bool {
        self.retries.is_some()
    }

    /// Sets whether retries take turns from now on.
    pub(crate) fn set_turns(&mut self, has_turns: bool) {
        if has_turns {
            self.retries.get_or_insert_default();
        } else if let Some(retries) = self.retries.take() {
            retries
                .set
                .iter_from(0)
                .for_each(|it| _ = self.ranges.insert(it));
        }
    }

    /// Adds an entry, which must not be among the retries.
    pub(crate) fn insert(&mut self, ordinal: u64) {
        self.entries += u64::from(self.ranges.insert(ordinal));
    }

    /// Adds a retry. It must not be queued, and retries must [take turns](Replay::has_turns).
    pub(crate) fn insert_retry(&mut self, ordinal: u64) {
        let retries = self.retries.as_mut().expect("retries take turns");
        self.entries += u64::from(retries.set.insert(ordinal));
        retries.order.push_back(ordinal);
    }

    pub(crate) fn remove(&mut self, ordinal: u64) {
        let had_it = self.ranges.remove_run(ordinal, 1)
            || (self.retries.as_mut()).is_some_and(|it| it.remove_run(ordinal, 1));
        self.entries -= u64::from(had_it);
    }

    /// Removes a run that follows the `delivered` entries of the subscription. A run of retries gives
    /// as many other entries their turn.
    pub(crate) fn take_run(&mut self, first: u64, entries: u64, delivered: u64) {
        if self.ranges.remove_run(first, entries) {
            self.entries -= entries;
        } else if let Some(retries) = &mut self.retries
            && retries.remove_run(first, entries)
        {
            self.entries -= entries;
            retries.others_until = delivered + 2 * entries;
        } else {
            (first..first + entries).for_each(|it| self.remove(it));
        }
    }

    /// Returns the candidate that follows the `delivered` entries of the subscription, unless nothing is
    /// queued. `unread` returns the next unread entries.
    #[inline(never)]
    pub(crate) fn next(
        &self,
        delivered: u64,
        unread: impl FnOnce() -> Option<Candidate>,
    ) -> Option<Candidate> {
        let candidate = |(ordinal, end)| Candidate {
            ordinal,
            end,
            state: State::Replay,
        };
        let other = self.ranges.first().map(candidate);
        let Some(retries) = self.retries.as_ref().filter(|it| !it.order.is_empty()) else {
            return other;
        };
        let other = match retries.others_until.saturating_sub(delivered) {
            0 => None,
            turn => other.or_else(unread).map(|it| Candidate {
                end: it.end.min(it.ordinal + turn),
                ..it
            }),
        };
        other.or_else(|| retries.next_run().map(candidate))
    }

    /// Returns an entry that a pass could redeliver next, or the next job of a keyed pool.
    pub(in crate::subscription) fn next_for(&self, selector: &Selector) -> Option<u64> {
        match selector {
            Selector::KeyShared(order) => order.next_ready().map(|(ordinal, ..)| ordinal),
            Selector::KeyedPool(pool) => pool.queues.first_job(),
            _ => {
                let retry = self.retries.as_ref().and_then(|it| it.order.front());
                retry.copied().or(self.ranges.first().map(|it| it.0))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Delivers runs of up to `most` entries, of which those from 100 on are unread.
    fn deliver(replay: &mut Replay, most: u64) -> Vec<u64> {
        let (mut order, mut ordinal) = (Vec::new(), 100);
        let (end, state) = (200, State::Unread);
        while let Some(run) = replay.next(order.len() as u64, || {
            Some(Candidate {
                ordinal,
                end,
                state,
            })
        }) {
            let entries = most.min(run.end - run.ordinal);
            match run.state {
                State::Unread => ordinal += entries,
                _ => replay.take_run(run.ordinal, entries, order.len() as u64),
            }
            order.extend(run.ordinal..run.ordinal + entries);
        }
        order
    }

    fn with_retries() -> Replay {
        let mut replay = Replay::default();
        replay.set_turns(true);
        [7, 3, 4, 9, 1]
            .into_iter()
            .for_each(|it| replay.insert_retry(it));
        replay.insert(5);
        replay.remove(9);
        assert!(replay.iter_from(2).eq([3, 4, 5, 7]));
        assert_eq!((replay.entries(), replay.first()), (5, Some((1, 2))));
        replay
    }

    #[test]
    fn retries_go_in_their_own_order_and_take_turns_with_other_entries() {
        assert_eq!(deliver(&mut with_retries(), 1), [7, 5, 3, 100, 4, 101, 1]);
        assert_eq!(deliver(&mut with_retries(), 10), [7, 5, 3, 4, 100, 101, 1]);
    }

    #[test]
    fn without_turns_all_go_first_in_the_order_of_the_topic() {
        let mut replay = with_retries();
        replay.set_turns(false);
        assert_eq!(deliver(&mut replay, 2), [1, 3, 4, 5, 7]);
        assert_eq!(replay.entries(), 0);
    }
}
