//! Finds the entries whose redelivery delay has ended.
//!
//! Their times are in their [`Records`]. Only the earliest of each group of ordinals is queued here,
//! so that a waiting entry takes no further memory.

use std::ops::Range;

use pelton_ordered::{GROUP_ORDINALS, OrderedMap};

use super::records::{Due, Records};
use crate::api::{NS_PER_MS, Now};
use crate::scheduler::{DueQueue, WALL_CLOCK_POLL_MS};

/// A smaller difference between the clocks is not taken for a step.
const CLOCK_STEP_MS: u64 = 1_000;
/// A group with more waiting entries than this is searched late.
const SEARCHED_AT_ONCE_MAX: usize = 8;
/// The memory of a group, in two maps that are two thirds full.
const GROUP_BYTES: u64 = 48;

#[derive(Debug)]
pub(super) struct Timers {
    /// The earliest time of each group that has a waiting entry, by its first ordinal.
    earliest: OrderedMap<u64, u64>,
    queue: DueQueue,
    /// The group whose time may be too early, because that entry was removed. When a group expires entry
    /// by entry, it is thus searched only once.
    outdated: Option<u64>,
    waiting: u64,
    /// When an entry last began to wait while no other did.
    since_ns: u64,
    /// The clocks when they were last compared.
    compared: Now,
    /// The reading of the clocks by which a [`Due::WallMs`] is converted.
    restored: Now,
    /// No delay from before the restart ends after this time.
    restored_until_ms: u64,
}

fn group_of(ordinal: u64) -> Range<u64> {
    let start = ordinal - ordinal % GROUP_ORDINALS;
    start..start + GROUP_ORDINALS
}

/// Returns by how much the wall clock has moved more than the monotonic one.
fn step_ms(from: Now, to: Now) -> i64 {
    let offset_ms = |it: Now| it.wall_ms.wrapping_sub(it.mono_ns / NS_PER_MS);
    offset_ms(to).wrapping_sub(offset_ms(from)).cast_signed()
}

impl Timers {
    pub(super) fn new(now: Now) -> Timers {
        Timers {
            earliest: OrderedMap::new(),
            queue: DueQueue::default(),
            outdated: None,
            waiting: 0,
            since_ns: now.mono_ns,
            compared: now,
            restored: now,
            restored_until_ms: 0,
        }
    }

    pub(super) fn waiting(&self) -> u64 {
        self.waiting
    }

    pub(super) fn since_ns(&self) -> u64 {
        self.since_ns
    }

    pub(super) fn next_due_ns(&self) -> Option<u64> {
        self.queue.next_due()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.queue.len() * GROUP_BYTES
    }

    /// Returns the monotonic time of `due`. One from before the restart may be too late, but not too early.
    pub(super) fn ns_of(&self, due: Due) -> u64 {
        match due {
            Due::Never => 0,
            Due::MonoNs(ns) => ns,
            Due::Search => u64::MAX,
            Due::WallMs(ms) => {
                let left_ms = ms.saturating_sub(self.restored.wall_ms);
                (self.restored.mono_ns).saturating_add(left_ms.saturating_mul(NS_PER_MS))
            }
        }
    }

    pub(super) fn on_restored(&mut self, due_ms: u64) {
        self.restored_until_ms = self.restored_until_ms.max(due_ms);
    }

    /// Adds an entry whose record has begun to wait.
    pub(super) fn add(&mut self, ordinal: u64, due: Due, now_ns: u64) {
        if self.waiting == 0 {
            self.since_ns = now_ns;
        }
        self.waiting += 1;
        let (start, due_ns) = (group_of(ordinal).start, self.ns_of(due));
        if self.earliest.get(&start).is_none_or(|&it| due_ns < it) {
            self.set_earliest(start, Some(due_ns));
        }
    }

    /// Removes an entry whose record has ceased to wait.
    pub(super) fn remove(&mut self, ordinal: u64, due: Due, records: &Records) {
        self.waiting -= 1;
        let group = group_of(ordinal);
        let is_earliest = self.earliest.get(&group.start) == Some(&self.ns_of(due));
        if !is_earliest && self.outdated != Some(group.start) {
            return;
        }
        if let Some(other) = self.outdated.take().filter(|&it| it != group.start) {
            self.search(group_of(other), records);
        }
        match records.waiting(group.clone()).nth(SEARCHED_AT_ONCE_MAX) {
            Some(_) => self.outdated = Some(group.start),
            None => self.search(group, records),
        }
    }

    /// Like [`Timers::next_due_ns`], which can be too early.
    pub(super) fn exact_next_due_ns(&self, records: &Records) -> Option<u64> {
        let others = self
            .earliest
            .iter()
            .filter(|it| Some(*it.0) != self.outdated);
        let outdated = self
            .outdated
            .into_iter()
            .flat_map(|it| records.waiting(group_of(it)));
        others
            .map(|it| *it.1)
            .chain(outdated.map(|it| self.ns_of(it.1)))
            .min()
    }

    /// Ends the wait of the entries that are due by `until_ns` in the group with the earliest time, and
    /// adds them to `due`.
    pub(super) fn pop_group(&mut self, until_ns: u64, records: &mut Records, due: &mut Vec<u64>) {
        let Some(start) = self.queue.pop_due(until_ns) else {
            return;
        };
        let (first, mut earliest_ns) = (due.len(), None);
        for (ordinal, time) in records.waiting(group_of(start)) {
            match self.ns_of(time) {
                due_ns if due_ns <= until_ns => due.push(ordinal),
                due_ns => earliest_ns = Some(due_ns.min(earliest_ns.unwrap_or(due_ns))),
            }
        }
        for &ordinal in &due[first..] {
            records.change(ordinal, |it| it.is_waiting = false);
            self.waiting -= 1;
        }
        self.set_earliest(start, earliest_ns);
    }

    fn search(&mut self, group: Range<u64>, records: &Records) {
        let times = records.waiting(group.clone()).map(|it| self.ns_of(it.1));
        self.set_earliest(group.start, times.min());
    }

    fn set_earliest(&mut self, start: u64, due_ns: Option<u64>) {
        let old = match due_ns {
            Some(due_ns) => self.earliest.insert(start, due_ns),
            None => self.earliest.remove(&start),
        };
        old.inspect(|&it| _ = self.queue.disarm(it, start));
        due_ns.inspect(|&it| self.queue.arm(it, start));
    }

    /// Returns when to look for a step of the wall clock.
    pub(super) fn next_clock_check_ns(&self, now_ns: u64) -> Option<u64> {
        // A multiple of the interval, so that asking again does not postpone it.
        let at_ns = (now_ns + 1).next_multiple_of(WALL_CLOCK_POLL_MS * NS_PER_MS);
        let until_ns = self.ns_of(Due::WallMs(self.restored_until_ms));
        (at_ns < until_ns && self.waiting > 0).then_some(at_ns)
    }

    /// Returns whether the wall clock has stepped since the last call.
    ///
    /// If the clock was behind at the restart, the restored delays are too long, and they shrink here
    /// when it is corrected.
    pub(super) fn follow_wall_clock(&mut self, now: Now, records: &Records) -> bool {
        if step_ms(self.compared, now).unsigned_abs() < CLOCK_STEP_MS {
            return false;
        }
        self.compared = now;
        if step_ms(self.restored, now) > 0 {
            self.restored = now;
            for start in Vec::from_iter(self.earliest.keys().copied()) {
                self.search(group_of(start), records);
            }
        }
        true
    }
}
