//! Finds the delayed entries that are due, without keeping the time of each in memory.
//!
//! Consecutive ordinals form a *group*. The times of some of its entries are *listed*, as far as memory
//! allows. Of the others only the earliest time is kept, at which the group is *scanned*: its times
//! are read from the log's index, and the next ones are listed.
//!
//! A *round* releases what was due at its start, in topic order. So the chunks of a message stay in
//! order, and a subscription that has fallen behind takes many entries from each page that it reads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::ids::SubId;
use crate::scheduler::{Deadline, DueQueue, Scheduler, WallTimer};

/// The size of a full index page.
const GROUP_ENTRIES: u64 = 1_024;
/// A scan lists the entries that are due this soon, even beyond the group's share.
const SOON_MS: u64 = 1_000;
/// The memory of a listed entry and of a group, in B-trees that are half full.
pub(crate) const LISTED_BYTES: u64 = 48;
const GROUP_BYTES: u64 = 80;

/// Returns the ordinals of an entry's group.
pub(super) fn group_of(ordinal: u64) -> Range<u64> {
    let start = ordinal - ordinal % GROUP_ENTRIES;
    start..start + GROUP_ENTRIES
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Delay {
    pub(super) due_ms: u64,
    pub(super) ordinal: u64,
    pub(super) messages: u32,
}

#[derive(Clone, Copy, Debug)]
struct Group {
    /// No entry that is not listed is due before this time.
    scan_ms: u64,
    entries: u32,
    messages: u32,
}

const EMPTY: Group = Group {
    scan_ms: u64::MAX,
    entries: 0,
    messages: 0,
};

/// The group, time and ordinal of each listed entry.
type Listed = BTreeSet<(u64, u64, u64)>;

/// Covers the entries that wait for their delivery time. A group is named by its first ordinal, and is
/// in either `queue` or `round`.
#[derive(Debug, Default)]
pub(crate) struct DelayedIndex {
    groups: BTreeMap<u64, Group>,
    /// May include entries that were acked without their index page.
    listed: Listed,
    queue: DueQueue,
    round: BTreeSet<u64>,
    round_ms: u64,
    /// The entry whose index page is being read.
    awaited: Option<u64>,
    entries: u64,
    messages: u64,
    deadline: Deadline,
}

impl DelayedIndex {
    pub(crate) fn entries(&self) -> u64 {
        self.entries
    }

    pub(crate) fn messages(&self) -> u64 {
        self.messages
    }

    pub(crate) fn listed_entries(&self) -> u64 {
        self.listed.len() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.listed_entries() * LISTED_BYTES + self.groups.len() as u64 * GROUP_BYTES
    }

    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.is_in_round()
            .then_some(self.round_ms)
            .or(self.queue.next_due())
    }

    pub(super) fn is_in_round(&self) -> bool {
        !self.round.is_empty()
    }

    /// Returns the groups that remain of the round.
    pub(super) fn round(&self) -> impl Iterator<Item = u64> {
        self.round.iter().copied()
    }

    pub(super) fn first_group(&self) -> Option<u64> {
        self.groups.keys().next().copied()
    }

    pub(crate) fn awaited(&self) -> Option<u64> {
        self.awaited
    }

    pub(super) fn set_awaited(&mut self, ordinal: Option<u64>) {
        self.awaited = ordinal;
    }

    /// Returns whether the page of these entries is one of a group that waits for another.
    pub(crate) fn uses_page(&self, ordinals: &Range<u64>) -> bool {
        let group = self.awaited.map(group_of);
        group.is_some_and(|it| it.start < ordinals.end && ordinals.start < it.end)
    }

    fn due_ms(&self, start: u64, group: Group) -> u64 {
        let first = self.listed.range((start, 0, 0)..(start + 1, 0, 0)).next();
        first.map_or(u64::MAX, |it| it.1).min(group.scan_ms)
    }

    /// Changes a group, and keeps the queue and the sums in step.
    fn update(&mut self, start: u64, change: impl FnOnce(&mut Group, &mut Listed)) {
        let old = self.groups.get(&start).copied().unwrap_or(EMPTY);
        self.queue.disarm(self.due_ms(start, old), start);
        let mut new = old;
        change(&mut new, &mut self.listed);
        if new.entries == 0 {
            new = EMPTY;
            unlist(&mut self.listed, start, u64::MAX);
            self.groups.remove(&start);
            self.awaited.take_if(|at| group_of(*at).start == start);
            self.round.remove(&start);
        } else {
            self.groups.insert(start, new);
            if !self.round.contains(&start) {
                self.queue.arm(self.due_ms(start, new), start);
            }
        }
        self.entries = self.entries + u64::from(new.entries) - u64::from(old.entries);
        self.messages = self.messages + u64::from(new.messages) - u64::from(old.messages);
    }

    /// Adds entries of one group. Half of `listed_max` is left to scans, which list earlier times.
    pub(super) fn insert(
        &mut self,
        start: u64,
        delays: impl Iterator<Item = Delay>,
        listed_max: u64,
    ) {
        self.update(start, |group, listed| {
            delays.for_each(|it| group.add(it, listed, listed_max / 2));
        });
    }

    /// Removes an entry. Its time and its unacked messages are `known` only with its page.
    pub(crate) fn remove(&mut self, ordinal: u64, known: Option<(u64, u32)>) {
        let start = group_of(ordinal).start;
        self.update(start, |group, listed| {
            match known {
                Some((due_ms, _)) => _ = listed.remove(&(start, due_ms, ordinal)),
                // It may be a batch, so a scan has to count again.
                None if group.messages > group.entries => group.scan_ms = 0,
                None => {}
            }
            group.subtract(1, known.map_or(1, |it| it.1));
        });
    }

    pub(crate) fn ack_part(&mut self, ordinal: u64, messages: u32) {
        self.update(group_of(ordinal).start, |group, _| {
            group.subtract(0, messages)
        });
    }

    pub(crate) fn clear(&mut self) {
        let deadline = std::mem::take(&mut self.deadline);
        *self = Self {
            deadline,
            ..Self::default()
        };
    }

    /// Returns the next group with due entries, and the time up to which to release them.
    pub(super) fn next_in_round(&mut self, now_ms: u64) -> Option<(u64, u64)> {
        if !self.is_in_round() {
            self.round
                .extend(std::iter::from_fn(|| self.queue.pop_due(now_ms)));
            self.round_ms = now_ms;
        }
        Some((*self.round.first()?, self.round_ms.min(now_ms)))
    }

    /// Returns a group's entries that are due by `until_ms`, or `None` if that takes a scan.
    pub(super) fn listed_until(
        &self,
        start: u64,
        until_ms: u64,
    ) -> Option<impl Iterator<Item = u64>> {
        let listed = self
            .listed
            .range((start, 0, 0)..(start, until_ms, u64::MAX));
        (until_ms < self.groups[&start].scan_ms).then(|| listed.map(|it| it.2))
    }

    /// Takes a group out of the round. `delays` are the entries that [`Self::listed_until`] returned, or
    /// else all of the group. Only those that are released remain in it.
    pub(super) fn release(
        &mut self,
        start: u64,
        until_ms: u64,
        delays: &mut Vec<Delay>,
        listed_max: u64,
    ) {
        let share = listed_max / 2 / self.groups.len() as u64;
        self.round.remove(&start);
        self.update(start, |group, listed| {
            if until_ms < group.scan_ms {
                unlist(listed, start, until_ms);
                return delays.iter().for_each(|it| group.subtract(1, it.messages));
            }
            unlist(listed, start, u64::MAX);
            *group = EMPTY;
            let mut later = Vec::from_iter(delays.extract_if(.., |it| it.due_ms > until_ms));
            let soon = later
                .iter()
                .filter(|it| it.due_ms - until_ms <= SOON_MS)
                .count() as u64;
            let room = share
                .max(soon)
                .min(listed_max.saturating_sub(listed.len() as u64));
            if room < later.len() as u64 {
                later.select_nth_unstable(room as usize);
            }
            let listed_max = listed.len() as u64 + room;
            later
                .into_iter()
                .for_each(|it| group.add(it, listed, listed_max));
        });
    }

    pub(crate) fn cancel_timer(&mut self, id: SubId, scheduler: &mut Scheduler) {
        scheduler
            .wall_timers
            .cancel(WallTimer::DelayedDelivery(id), &mut self.deadline);
    }

    /// Sets the timer for the next round. Passes continue the current one.
    pub(super) fn arm_timer(&mut self, id: SubId, scheduler: &mut Scheduler) {
        let at_ms = self.queue.next_due().filter(|_| !self.is_in_round());
        let timer = WallTimer::DelayedDelivery(id);
        scheduler
            .wall_timers
            .set(timer, &mut self.deadline, at_ms.unwrap_or(u64::MAX));
    }

    pub(super) fn on_timer(&mut self) {
        self.deadline.clear();
    }
}

impl Group {
    fn add(&mut self, delay: Delay, listed: &mut Listed, listed_max: u64) {
        if (listed.len() as u64) < listed_max && delay.due_ms < self.scan_ms {
            listed.insert((group_of(delay.ordinal).start, delay.due_ms, delay.ordinal));
        } else {
            self.scan_ms = self.scan_ms.min(delay.due_ms);
        }
        self.entries += 1;
        self.messages += delay.messages;
    }

    fn subtract(&mut self, entries: u32, messages: u32) {
        self.entries -= entries;
        // The placeholder of a damaged page has other counts than the entries had.
        self.messages = self.messages.saturating_sub(messages);
    }
}

/// Removes a group's entries that are due by `until_ms`.
fn unlist(listed: &mut Listed, start: u64, until_ms: u64) {
    while let Some(&first) = listed
        .range((start, 0, 0)..(start, until_ms, u64::MAX))
        .next()
    {
        listed.remove(&first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_count_follows_partial_acks_and_removals() {
        let mut index = DelayedIndex::default();
        let delay = |(ordinal, due_ms, messages)| Delay {
            due_ms,
            ordinal,
            messages,
        };
        index.insert(0, [(0, 50, 10), (1, 60, 1)].into_iter().map(delay), 4);
        index.ack_part(0, 6);
        assert_eq!(index.messages(), 5);
        index.remove(0, Some((50, 4)));
        assert_eq!((index.messages(), index.next_due_ms()), (1, Some(60)));
        index.remove(1, None);
        assert_eq!((index.bytes(), index.next_due_ms()), (0, None));
    }
}
