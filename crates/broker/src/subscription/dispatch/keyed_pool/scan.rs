//! Adds the entries of the topic to the queues of their keys.
//!
//! The scan reads only the index, and needs neither permits nor tokens. It stops when the queues have
//! filled their memory.
//!
//! A delayed job joins its key when it is due: after the jobs that were stored before that time, and
//! before the others. The scan can be far behind, as after a restart. So it parks every delayed job,
//! even one that is due by now, and releases them by the publish time of the entry that it has
//! reached. The order is then the same whenever the scan runs.

use pelton_metrics::Warning;
use pelton_storage::TopicSlot;

use super::KeyedPass;
use crate::context::Ctx;
use crate::subscription::cursor::window::State;
use crate::subscription::dispatch::Candidate;
use crate::subscription::redelivery::timing::Timing;

/// The entries that one pass scans, to keep the turn short.
const SCANNED_MAX: u64 = 2_048;
/// A change to the index of delayed jobs, or a removal, costs about as much as this many entries.
const UPDATE_COST: u64 = 8;

impl KeyedPass<'_> {
    pub(super) fn scan(&mut self) {
        let (slot, bytes_max) = (self.sub.slot(), self.queue_bytes_max());
        let (ready_end, mut scanned) = (self.cx.log.ready_end(slot), 0);
        self.pool().scan.is_full = false;
        while scanned < SCANNED_MAX {
            let next = self.next_unscanned(ready_end);
            if let Some(ordinal) = next.filter(|&it| self.is_unloaded(it)) {
                self.sub
                    .reads
                    .await_page(ordinal, true, &self.sub.info, self.cx);
                return self.begin_wait();
            }
            let due = self.due_before(next.unwrap_or(ready_end));
            if (next.is_some() || due.is_some()) && self.pool().queues.bytes() >= bytes_max {
                self.pool().scan.is_full = true;
                // Any large backlog fills the queues. That holds up nothing while a key can go on.
                let pool = self.pool();
                if !pool.queues.has_turns() && !std::mem::replace(&mut pool.scan.has_warned, true) {
                    self.cx
                        .warn(Warning::KeyQueuesFull, 1, self.sub.info.names());
                }
                return self.cx.tracking.wait_for_room(slot);
            }
            scanned += match (due, next) {
                (Some((group, until_ms)), _) => match self.release(group, until_ms) {
                    Some(examined) => examined + UPDATE_COST,
                    None => return self.begin_wait(),
                },
                (None, Some(ordinal)) => self.scan_entry(ordinal, ready_end),
                (None, None) => {
                    self.pool().scan.has_warned = false;
                    return self.arm_delivery_timer();
                }
            };
        }
        self.sub.schedule(self.cx);
    }

    /// A job that is due by now waits for an earlier entry to become durable, which schedules a pass.
    fn arm_delivery_timer(&mut self) {
        let (delayed, now_ms) = (&mut self.sub.delayed, self.cx.now.wall_ms);
        if self.sub.is_timed && delayed.next_due_ms().is_none_or(|it| it > now_ms) {
            delayed.arm_timer(self.sub.info.id, &mut self.cx.scheduler);
        }
    }

    pub(super) fn queue_bytes_max(&self) -> u64 {
        self.cx.tracking.queue_bytes_max(self.sub.tracked.charge())
    }

    /// Advances the scan to the next unread entry before `ready_end`, and returns that.
    #[inline(always)]
    fn next_unscanned(&mut self, ready_end: u64) -> Option<u64> {
        let mut next = self.pool().scan.next;
        if next < self.sub.cursor.window().end() {
            next = self.sub.cursor.first_unread_from(next);
            self.pool().scan.next = next;
        }
        (next < ready_end).then_some(next)
    }

    /// Queues, parks or discards the entry that the scan has reached. Returns the cost of that.
    #[inline(always)]
    fn scan_entry(&mut self, ordinal: u64, end: u64) -> u64 {
        if self.sub.is_timed {
            if let Timing::Undeliverable(why) = self.sub.timings().of(ordinal, self.cx) {
                self.sub.discard_undeliverable(ordinal, why, self.cx);
                return UPDATE_COST;
            }
            if self.sub.members.parks_delayed(&self.sub.policy)
                && is_delayed(self.sub.slot(), ordinal, self.cx)
            {
                return self.delay(Candidate {
                    ordinal,
                    end,
                    state: State::Unread,
                }) + UPDATE_COST;
            }
        }
        self.pool().scan.next = ordinal + 1;
        self.enqueue(ordinal);
        1
    }

    #[inline(always)]
    fn enqueue(&mut self, ordinal: u64) {
        let hash = self.cx.log.key_hash(self.sub.slot(), ordinal).unwrap_or(0);
        if let Some(key) = self.pool().queues.push(ordinal, hash) {
            self.read_name(key, ordinal, false);
        }
    }

    /// Parks a job with the delayed ones that follow it, and returns their number.
    pub(super) fn delay(&mut self, first: Candidate) -> u64 {
        self.sub
            .delay(first, |sub, at, cx| is_delayed(sub.slot(), at, cx), self.cx)
    }

    /// Returns a group with delayed jobs that precede the entry `next`, and the time at which they
    /// are due. A round of the index goes in the order of the topic, so each covers only one time.
    #[inline(always)]
    fn due_before(&mut self, next: u64) -> Option<(u64, u64)> {
        let due_ms = self.sub.delayed.next_due_ms()?;
        let stored_ms = self.cx.log.publish_ms(self.sub.slot(), next);
        let until_ms = due_ms.min(self.cx.now.wall_ms);
        let parks_delayed = self.sub.members.parks_delayed(&self.sub.policy);
        (self.sub.delayed)
            .next_due_group(until_ms.min(stored_ms.unwrap_or(u64::MAX)), parks_delayed)
    }

    /// Queues the due jobs of a group. Returns how many it has examined, or `None` without a page.
    fn release(&mut self, group: u64, until_ms: u64) -> Option<u64> {
        let (examined, due) = self.sub.take_due(group, until_ms, true, self.cx)?;
        for ordinal in due {
            self.sub.cursor.mark_unread(ordinal);
            // Otherwise an earlier pool has parked it, and the scan will still get there.
            if ordinal < self.pool().scan.next {
                self.pool().scan.on_due(ordinal);
                self.enqueue(ordinal);
            }
        }
        // The jobs may be the holes between too many acks, and must not wait for those to be filled.
        if self.sub.backpressure.has_too_many_ranges() {
            self.sub.check_ack_ranges(self.cx);
        }
        Some(examined as u64)
    }
}

/// Returns whether an entry has a delivery time, whether or not that has come.
fn is_delayed(slot: TopicSlot, ordinal: u64, cx: &Ctx) -> bool {
    let hints = cx.log.hints(slot, ordinal);
    hints.is_some_and(|it| it.deliver_at_ms > it.publish_ms.min(cx.now.wall_ms))
}
