//! Delayed delivery: entries that wait for the time their producer set.

use std::collections::BTreeMap;

use pelton_metrics::Lapse;
use pelton_storage::Log;

use crate::context::Ctx;
use crate::ids::SubId;
use crate::scheduler::{Deadline, DueQueue, Scheduler, WallTimer};
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::dispatch::Candidate;

/// The entries in [`State::DeliveryDelay`]. `batch_extra_sum` is the sum of `batch_extra`.
#[derive(Debug, Default)]
pub(crate) struct DelayedIndex {
    queue: DueQueue,
    /// Messages beyond the first in each batch, so single messages take no space here.
    batch_extra: BTreeMap<u64, u32>,
    batch_extra_sum: u64,
    /// The delivery time of the last entry that did not fit.
    overflow_ms: u64,
    deadline: Deadline,
}

impl DelayedIndex {
    pub(crate) fn queue(&self) -> &DueQueue {
        &self.queue
    }

    pub(crate) fn messages(&self) -> u64 {
        self.queue.len() + self.batch_extra_sum
    }

    fn insert(&mut self, ordinal: u64, at_ms: u64, messages: u32) {
        self.queue.arm(at_ms, ordinal);
        self.set_messages(ordinal, messages);
    }

    pub(crate) fn remove(&mut self, ordinal: u64, at_ms: u64) {
        self.queue.disarm(at_ms, ordinal);
        self.set_messages(ordinal, 0);
    }

    pub(crate) fn set_messages(&mut self, ordinal: u64, messages: u32) {
        self.batch_extra_sum -= u64::from(self.batch_extra.remove(&ordinal).unwrap_or(0));
        if messages > 1 {
            self.batch_extra.insert(ordinal, messages - 1);
            self.batch_extra_sum += u64::from(messages - 1);
        }
    }

    pub(crate) fn cancel_timer(&mut self, id: SubId, scheduler: &mut Scheduler) {
        scheduler
            .wall_timers
            .cancel(WallTimer::DelayedDelivery(id), &mut self.deadline);
    }

    pub(crate) fn arm_timer(&mut self, id: SubId, cx: &mut Ctx) {
        let mut at_ms = self.queue.next_due().unwrap_or(u64::MAX);
        if self.overflow_ms > cx.now.wall_ms {
            at_ms = at_ms.min(self.overflow_ms);
        }
        let timer = WallTimer::DelayedDelivery(id);
        cx.scheduler
            .wall_timers
            .set(timer, &mut self.deadline, at_ms);
    }

    fn on_timer(&mut self) {
        self.deadline.clear();
    }

    /// Returns whether another entry fits. If not, the timer also fires at its time, `at_ms`.
    fn admit(&mut self, at_ms: u64, limit: u64) -> bool {
        let has_room = self.queue.len() < limit;
        if !has_room {
            self.overflow_ms = at_ms;
        }
        has_room
    }

    /// Removes the first entry that is due at `at_ms`, and records how late it is.
    fn pop_due(&mut self, at_ms: u64, cx: &mut Ctx) -> Option<u64> {
        let due_ms = self.queue.next_due()?;
        let ordinal = self.queue.pop_due(at_ms)?;
        if let Some(late_ms) = cx.now.wall_ms.checked_sub(due_ms) {
            cx.metrics.lapse_ms(Lapse::DelayedLate, late_ms);
        }
        self.set_messages(ordinal, 0);
        Some(ordinal)
    }
}

impl Subscription {
    pub(in crate::subscription) fn honors_delays(&self) -> bool {
        self.members.reorders().delays && self.policy.delayed_delivery_enabled
    }

    /// Parks a candidate until `at_ms`. Returns false if the index is full.
    pub(in crate::subscription) fn delay(
        &mut self,
        log: &Log,
        Candidate { ordinal, state, .. }: Candidate,
        at_ms: u64,
    ) -> bool {
        let limit = self.policy.delayed_delivery_max_entries_per_subscription;
        if state == State::Replay {
            self.cancel_replay(log, ordinal);
        } else if !self.delayed.admit(at_ms, limit) {
            return false;
        } else {
            self.cursor.read_to(ordinal + 1);
        }
        self.cursor.set_state(ordinal, State::DeliveryDelay);
        let messages = self
            .cursor
            .unacked_in(ordinal, self.slot(), log)
            .unwrap_or(0);
        self.delayed.insert(ordinal, at_ms, messages);
        true
    }

    pub(crate) fn on_delivery_timer(&mut self, cx: &mut Ctx) {
        self.delayed.on_timer();
        self.release_delayed(cx.now.wall_ms, cx);
    }

    pub(in crate::subscription) fn release_delayed_if_disabled(&mut self, cx: &mut Ctx) {
        if !self.honors_delays() {
            self.release_delayed(u64::MAX, cx);
        }
    }

    fn release_delayed(&mut self, at_ms: u64, cx: &mut Ctx) {
        while let Some(ordinal) = self.delayed.pop_due(at_ms, cx) {
            self.queue_replay(&cx.log, ordinal);
        }
        self.delayed.arm_timer(self.info.id, cx);
        self.schedule(cx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_count_follows_partial_acks_and_removals() {
        let mut index = DelayedIndex::default();
        index.insert(0, 50, 10);
        index.insert(1, 60, 1);
        index.set_messages(0, 4);
        assert_eq!(index.messages(), 5);
        index.remove(0, 50);
        assert_eq!((index.messages(), index.queue.next_due()), (1, Some(60)));
    }
}
