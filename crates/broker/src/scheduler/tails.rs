//! The topics whose shared tail is open, and when they are reconciled.

use std::collections::VecDeque;

use pelton_ordered::OrderedSet;

use super::WorkList;
use crate::api::TopicId;

/// The interval at which a shared tail is reconciled if nothing else causes that.
pub(super) const SWEEP_NS: u64 = 100_000_000;

/// A sweep visits this many tails in one turn, and then pauses for this long.
const SWEEP_STEP_TAILS: usize = 32;
const SWEEP_PAUSE_NS: u64 = 100_000;
/// The most shared tails that a shard polls. Each lengthens its spin loop.
const POLLED_MAX: usize = 4;

/// Opening a tail or granting leases costs more than it saves if they end before this many entries and
/// this time.
const WORTHWHILE_ENTRIES: u64 = 256;
const WORTHWHILE_NS: u64 = 1_000_000_000;

/// The most publishes before a tail opens again, and the most passes before leases are granted again.
pub(crate) const BACKOFF_MAX: u16 = 256;

/// Returns how long to wait for the next attempt, after a tail or leases have ended. The wait doubles
/// as long as they keep ending early.
pub(crate) fn next_backoff(previous: u16, entries: u64, lasted_ns: u64) -> u16 {
    match entries >= WORTHWHILE_ENTRIES || lasted_ns >= WORTHWHILE_NS {
        true => 1,
        false => (2 * previous).clamp(1, BACKOFF_MAX),
    }
}

#[derive(Debug, Default)]
pub(crate) struct Tails {
    pub(crate) open: OrderedSet<TopicId>,
    /// Those of them that have a watermark.
    pub(crate) watermarked: OrderedSet<TopicId>,
    /// See [`Options::tail_entries`](crate::Options::tail_entries).
    pub(crate) opening_entries: Option<u8>,
    /// Whether the timer for the next periodic fold is set.
    pub(super) is_fold_due: bool,
    /// When the acks have to be synced that consumers have counted without a notice.
    pub(super) acks_due_ns: Option<u64>,
    /// Topics that were reconciled or had a pass in this turn.
    pub(crate) to_renew: WorkList<TopicId>,
    /// Topics that are renewed when the log has room for more blocks.
    pub(crate) awaiting_room: WorkList<TopicId>,
    /// Topics to sweep. The present sweep has yet to visit the first `unswept` of them.
    listed: VecDeque<TopicId>,
    unswept: usize,
    /// Whether the timer for the next step of a sweep is set.
    is_sweep_due: bool,
    /// Topics whose next append the shard finds by itself, if it never sleeps.
    pub(crate) polled: Vec<TopicId>,
    pub(crate) may_poll: bool,
    /// Whether the clock advances by itself, so that entries may wait for a timer.
    pub(crate) may_linger: bool,
    is_disabled: bool,
}

impl Tails {
    /// Returns the tails that have been active lately.
    pub(crate) fn listed(&self) -> &VecDeque<TopicId> {
        &self.listed
    }

    /// Returns whether the shard will poll a tail until its next append.
    pub(crate) fn poll(&mut self, id: TopicId) -> bool {
        if self.polled.contains(&id) {
            return true;
        }
        let has_room = self.may_poll && self.polled.len() < POLLED_MAX;
        self.polled.extend(has_room.then_some(id));
        has_room
    }

    /// Handles the timer of the periodic fold. Returns whether the acks have to be synced with it.
    pub(crate) fn begin_fold(&mut self, now_ns: u64) -> bool {
        self.is_fold_due = false;
        self.acks_due_ns.take_if(|it| *it <= now_ns).is_some()
    }

    /// Has every open tail renewed at the end of the turn. One that is queued already is renewed twice.
    pub(crate) fn renew_all(&mut self) {
        for &id in self.open.iter() {
            self.to_renew.push(id, &mut false);
        }
    }

    /// See [`super::Scheduler::forget_topic`].
    pub(super) fn forget(&mut self, id: TopicId) {
        self.open.remove(&id);
        self.watermarked.remove(&id);
        self.to_renew.remove(id);
        self.awaiting_room.remove(id);
        if let Some(index) = self.listed.iter().position(|&it| it == id) {
            self.listed.remove(index);
            self.unswept -= usize::from(index < self.unswept);
        }
        self.polled.retain(|&it| it != id);
    }

    pub(crate) fn disable(&mut self) {
        self.is_disabled = true;
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.is_disabled
    }

    /// Returns whether the caller has to set the timer.
    pub(super) fn list(&mut self, id: TopicId) -> bool {
        self.listed.push_back(id);
        !std::mem::replace(&mut self.is_sweep_due, true)
    }

    /// Returns how many of the first listed topics to check in this turn.
    pub(crate) fn begin_sweep_step(&mut self) -> usize {
        if self.unswept == 0 {
            self.unswept = self.listed.len();
        }
        self.unswept.min(SWEEP_STEP_TAILS)
    }

    /// Removes the first listed topic, or keeps it for the next sweep.
    pub(crate) fn on_swept(&mut self, stays: bool) {
        let id = self.listed.pop_front();
        self.listed.extend(id.filter(|_| stays));
        self.unswept -= 1;
    }

    /// Returns the time until the next step, for which the caller has to set the timer.
    pub(super) fn end_sweep_step(&mut self) -> Option<u64> {
        self.is_sweep_due = !self.listed.is_empty();
        self.is_sweep_due.then_some(match self.unswept {
            0 => SWEEP_NS,
            _ => SWEEP_PAUSE_NS,
        })
    }
}
