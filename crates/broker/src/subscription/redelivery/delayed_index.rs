//! Finds the delayed entries that are due, without keeping the time of each in memory.
//!
//! Consecutive ordinals form a *group*. The times of some of its entries are *listed*, as far as memory
//! allows. Of the others only the earliest time is kept, at which the group is *scanned*: its times
//! are read from the log's index, and the next ones are listed.
//!
//! A *round* releases what was due at its start, in topic order. So the chunks of a message stay in
//! order, and a subscription that has fallen behind takes many entries from each page that it reads.

use std::num::NonZeroU64;
use std::ops::Range;

use pelton_ordered::{OrderedMap, OrderedSet};

use crate::ids::SubId;
use crate::scheduler::{Deadline, DueQueue, Scheduler, WallTimer};

/// The size of a full index page.
const GROUP_ENTRIES: u64 = 1_024;
/// A scan lists the entries that are due this soon, even beyond the group's share.
const SOON_MS: u64 = 1_000;
/// The memory of a listed entry.
pub(crate) const LISTED_BYTES: u64 = size_of::<Listed>() as u64;
/// The memory of a group, in maps that are half full, and the allocator's overhead for its list.
const GROUP_BYTES: u64 = 128;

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

/// An entry's time and its place in its group, in one word that sorts by time.
///
/// It is small so that more entries can be listed. That makes scans rarer, each of which reads all
/// times of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Listed(u64);

impl Listed {
    /// Returns `None` for a time that is too large, half a million years from now.
    fn new(due_ms: u64, ordinal: u64) -> Option<Listed> {
        let word = due_ms.checked_mul(GROUP_ENTRIES)?;
        Some(Listed(word + ordinal % GROUP_ENTRIES))
    }

    fn due_ms(self) -> u64 {
        self.0 / GROUP_ENTRIES
    }

    /// Returns the ordinal, given the first one of the group.
    fn ordinal(self, start: u64) -> u64 {
        start + self.0 % GROUP_ENTRIES
    }
}

#[derive(Debug)]
struct Group {
    /// Earliest first. It may include entries that were acked without their index page.
    listed: Box<[Listed]>,
    /// No entry that is not listed is due before this time.
    scan_ms: u64,
    entries: u32,
    messages: u32,
}

/// Covers the entries that wait for their delivery time. A group is named by its first ordinal, and is
/// in either `queue` or `round`.
#[derive(Debug, Default)]
pub(crate) struct DelayedIndex {
    groups: OrderedMap<u64, Group>,
    /// The number of listed entries in all groups.
    listed: u64,
    queue: DueQueue,
    round: OrderedSet<u64>,
    round_ms: u64,
    /// One past the entry whose index page is being read.
    awaited_end: Option<NonZeroU64>,
    /// The time of the next entry, if the subscription waits for that instead of parking it.
    next_in_order_ms: Option<NonZeroU64>,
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
        self.listed
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.listed_entries() * LISTED_BYTES + self.groups.len() as u64 * GROUP_BYTES
    }

    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.is_in_round()
            .then_some(self.round_ms)
            .or(self.queue.next_due())
    }

    pub(crate) fn is_in_round(&self) -> bool {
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
        self.awaited_end.map(|it| it.get() - 1)
    }

    pub(super) fn set_awaited(&mut self, ordinal: Option<u64>) {
        self.awaited_end = ordinal.and_then(|it| NonZeroU64::new(it + 1));
    }

    /// Returns whether the page of these entries is one of a group that waits for another.
    pub(crate) fn uses_page(&self, ordinals: &Range<u64>) -> bool {
        let group = self.awaited().map(group_of);
        group.is_some_and(|it| it.start < ordinals.end && ordinals.start < it.end)
    }

    /// Changes a group, and keeps the queue and the sums in step.
    fn update(&mut self, start: u64, change: impl FnOnce(&mut Group)) {
        let group = self.groups.entry(start).or_default();
        self.queue.disarm(group.due_ms(), start);
        self.listed -= group.listed.len() as u64;
        self.entries -= u64::from(group.entries);
        self.messages -= u64::from(group.messages);
        change(group);
        if group.entries == 0 {
            self.groups.remove(&start);
            self.awaited_end
                .take_if(|end| group_of(end.get() - 1).start == start);
            self.round.remove(&start);
            return;
        }
        self.listed += group.listed.len() as u64;
        self.entries += u64::from(group.entries);
        self.messages += u64::from(group.messages);
        if !self.round.contains(&start) {
            self.queue.arm(group.due_ms(), start);
        }
    }

    /// Adds entries of one group. Half of `listed_max` is left to scans, which list earlier times.
    pub(super) fn insert(
        &mut self,
        start: u64,
        delays: impl Iterator<Item = Delay>,
        listed_max: u64,
    ) {
        let room = (listed_max / 2).saturating_sub(self.listed);
        self.update(start, |group| group.add(delays, room));
    }

    /// Removes an entry. Its time and its unacked messages are `known` only with its page.
    pub(crate) fn remove(&mut self, ordinal: u64, known: Option<(u64, u32)>) {
        let start = group_of(ordinal).start;
        self.update(start, |group| {
            match known {
                Some((due_ms, _)) => {
                    let listed = Listed::new(due_ms, ordinal);
                    if let Some(at) = listed.and_then(|it| group.listed.binary_search(&it).ok()) {
                        group.unlist(at..at + 1);
                    }
                }
                // It may be a batch, so a scan has to count again.
                None if group.messages > group.entries => group.scan_ms = 0,
                None => {}
            }
            group.subtract(1, known.map_or(1, |it| it.1));
        });
    }

    pub(crate) fn ack_part(&mut self, ordinal: u64, messages: u32) {
        self.update(group_of(ordinal).start, |group| group.subtract(0, messages));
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
        let group = &self.groups[&start];
        let listed = group.listed[..group.count_due(until_ms)].iter();
        (until_ms < group.scan_ms).then(|| listed.map(move |it| it.ordinal(start)))
    }

    /// Takes a group out of the round. `delays` are the entries that [`Self::listed_until`] returned, or
    /// else all of the group. Afterwards `delays` holds only the released entries.
    pub(super) fn release(
        &mut self,
        start: u64,
        until_ms: u64,
        delays: &mut Vec<Delay>,
        listed_max: u64,
    ) {
        let share = listed_max / 2 / self.groups.len() as u64;
        let listed = self.listed;
        self.round.remove(&start);
        self.update(start, |group| {
            if until_ms < group.scan_ms {
                group.unlist(0..group.count_due(until_ms));
                return delays.iter().for_each(|it| group.subtract(1, it.messages));
            }
            let others = listed - group.listed.len() as u64;
            *group = Group::default();
            let mut later = Vec::from_iter(delays.extract_if(.., |it| it.due_ms > until_ms));
            let soon = later
                .iter()
                .filter(|it| it.due_ms - until_ms <= SOON_MS)
                .count() as u64;
            let room = share.max(soon).min(listed_max.saturating_sub(others));
            if room < later.len() as u64 {
                later.select_nth_unstable(room as usize);
            }
            group.add(later.into_iter(), room);
        });
    }

    pub(crate) fn cancel_timer(&mut self, id: SubId, scheduler: &mut Scheduler) {
        scheduler
            .wall_timers
            .cancel(WallTimer::DelayedDelivery(id), &mut self.deadline);
    }

    /// Makes the timer fire for an entry that keeps its place in the order.
    pub(crate) fn await_next_in_order(&mut self, due_ms: u64) {
        self.next_in_order_ms = NonZeroU64::new(due_ms);
    }

    pub(super) fn take_next_in_order(&mut self) -> Option<NonZeroU64> {
        self.next_in_order_ms.take()
    }

    /// Sets the timer for the next round. Passes continue the current one.
    pub(crate) fn arm_timer(&mut self, id: SubId, scheduler: &mut Scheduler) {
        let at_ms = self.queue.next_due().filter(|_| !self.is_in_round());
        let at_ms = crate::api::earlier(at_ms, self.next_in_order_ms.map(NonZeroU64::get));
        let timer = WallTimer::DelayedDelivery(id);
        scheduler
            .wall_timers
            .set(timer, &mut self.deadline, at_ms.unwrap_or(u64::MAX));
    }
}

impl Default for Group {
    fn default() -> Group {
        Group {
            listed: Box::default(),
            scan_ms: u64::MAX,
            entries: 0,
            messages: 0,
        }
    }
}

impl Group {
    fn due_ms(&self) -> u64 {
        let first = self.listed.first();
        first.map_or(u64::MAX, |it| it.due_ms()).min(self.scan_ms)
    }

    /// Returns how many listed entries are due by `until_ms`.
    fn count_due(&self, until_ms: u64) -> usize {
        self.listed.partition_point(|it| it.due_ms() <= until_ms)
    }

    /// Adds entries, and lists up to `room` of them.
    fn add(&mut self, delays: impl Iterator<Item = Delay>, mut room: u64) {
        let mut listed = Vec::from(std::mem::take(&mut self.listed));
        listed.reserve_exact(room.min(delays.size_hint().0 as u64) as usize);
        for delay in delays {
            let may_list = room > 0 && delay.due_ms < self.scan_ms;
            match Listed::new(delay.due_ms, delay.ordinal).filter(|_| may_list) {
                Some(entry) => {
                    if let Err(at) = listed.binary_search(&entry) {
                        listed.insert(at, entry);
                        room -= 1;
                    }
                }
                None => self.scan_ms = self.scan_ms.min(delay.due_ms),
            }
            self.entries += 1;
            self.messages += delay.messages;
        }
        self.listed = listed.into();
    }

    fn unlist(&mut self, places: Range<usize>) {
        let mut listed = Vec::from(std::mem::take(&mut self.listed));
        listed.drain(places);
        self.listed = listed.into();
    }

    fn subtract(&mut self, entries: u32, messages: u32) {
        self.entries -= entries;
        // The placeholder of a damaged page has other counts than the entries had.
        self.messages = self.messages.saturating_sub(messages);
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

    #[test]
    fn a_time_that_is_too_large_to_list_is_found_by_a_scan() {
        let mut index = DelayedIndex::default();
        let last_ms = u64::MAX / GROUP_ENTRIES;
        let delay = |(ordinal, due_ms)| Delay {
            due_ms,
            ordinal,
            messages: 1,
        };
        let delays = [(2_047, last_ms), (1_025, 7), (1_024, last_ms + 1)];
        index.insert(1_024, delays.into_iter().map(delay), 100);
        let listed = |until_ms| index.listed_until(1_024, until_ms).map(Vec::from_iter);
        assert_eq!(listed(7), Some(vec![1_025]));
        assert_eq!(listed(last_ms), Some(vec![1_025, 2_047]));
        assert_eq!(listed(last_ms + 1), None);
    }
}
