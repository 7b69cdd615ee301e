//! Nacks, redelivery counts and redelivery delays.
//!
//! An entry that its consumer returns waits for its delay, and is then queued. Two things keep later
//! entries from overtaking it on an ordered subscription. Dispatch holds them back while it waits, and a
//! *rewind* takes back those that the consumer has prefetched. The consumer asks for that before it
//! receives again, so what the application acks meanwhile is not repeated.

pub(super) mod dead_letter;
pub(super) mod delayed;
pub(super) mod delayed_index;
mod errors;
pub(super) mod expiry;
pub(super) mod history;
mod letters;
pub(super) mod overtaken;
pub(super) mod probation;
mod ranges;
mod records;
mod rejected;
pub(super) mod release;
pub(super) mod replay;
mod retry_now;
mod status;
mod stored;
mod timeout;
mod timers;
pub(super) mod timing;

use std::sync::Arc;

use pelton_flow::Received;
use pelton_metrics::Counter;
use pelton_storage::Log;

use self::timing::Timing;

use crate::context::Ctx;
use crate::dead_letter::{DeadEntry, DeadReason};
use crate::ids::Port;
use crate::keys::Wait;
use crate::subscription::deliveries::{ALL, Exit};

use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

pub(crate) use history::{Redeliveries, Return};

impl Subscription {
    /// Takes an entry back, with the other chunks of its message. Ignored unless the consumer at `port` holds it.
    pub(in crate::subscription) fn nack(
        &mut self,
        port: Port,
        ordinal: u64,
        why: Return,
        cx: &mut Ctx,
    ) {
        if self.cursor.state(ordinal) != State::Held(port) {
            return cx.metrics.count(Counter::NacksNotHeld);
        }
        let consumer = &mut cx.consumers[port];
        match why {
            Return::Nacked { .. } if self.members.kind().is_single() && !consumer.is_embedded() => {
                return self.nack_all(port, Received::ALL, cx);
            }
            Return::Nacked { .. } | Return::Postponed { .. } | Return::Released => {
                consumer.want_rewind(cx.log.key_hash(self.slot(), ordinal).unwrap_or(0));
            }
            Return::Rejected | Return::Ended | Return::Unreceived | Return::Rewound => {}
        }
        let chunks = self.per_entry.chunks.entries_with(ordinal);
        for &at in chunks.as_deref().unwrap_or(&[ordinal]) {
            let exit = Exit::Return(why, Received::ALL);
            self.take_back(at..at + 1, Some(port), exit, cx);
        }
        self.wake_unblocked(cx);
        self.schedule(cx);
    }

    /// Redelivers everything a consumer holds. For a Pulsar client, an Exclusive or Failover subscription
    /// starts again from its first unacked entry, at once and without counting an attempt.
    pub(in crate::subscription) fn nack_all(
        &mut self,
        port: Port,
        received: Received,
        cx: &mut Ctx,
    ) {
        if self.members.kind().is_single() && !cx.consumers[port].is_embedded() {
            self.stats.next_read_epoch();
            self.stats.count_failed(1);
            self.take_back(ALL, None, Exit::REWIND, cx);
        } else {
            let why = Return::Nacked { delay_ns: None };
            self.take_back(ALL, Some(port), Exit::Return(why, received), cx);
        }
        self.wake_unblocked(cx);
        self.schedule(cx);
    }

    /// Takes back what would overtake the entries that the consumer at `port` has returned since the last
    /// call. That is all that it holds, or on a Key_Shared subscription its entries with the same keys.
    pub(in crate::subscription) fn rewind_for_retries(&mut self, port: Port, cx: &mut Ctx) {
        let keys = cx.consumers[port].take_rewind();
        if keys.is_empty() {
            return;
        }
        // A handler cannot skip single entries, and has started none of those that it holds.
        if self.members.kind().is_single() || !cx.consumers[port].is_handle() {
            self.stats.next_read_epoch();
            cx.consumers[port].account().mark_stale();
            self.take_back(ALL, Some(port), Exit::REWIND, cx);
            if self.selector.active() == Some(port) {
                self.per_entry.on_rewound();
            }
        } else {
            let has_key = |&it: &u64| {
                (cx.log.key_hash(self.slot(), it)).is_some_and(|it| it != 0 && keys.contains(&it))
            };
            let held = self.cursor.window().runs(ALL, |it| it == State::Held(port));
            for ordinal in Vec::from_iter(held.flatten().filter(has_key)) {
                cx.consumers[port].account().report_recalled(ordinal);
                // Only a number tells its next delivery from this one.
                self.per_entry.history.track(ordinal);
                self.take_back(ordinal..ordinal + 1, Some(port), Exit::REWIND, cx);
            }
        }
        self.wake_unblocked(cx);
        self.schedule(cx);
    }

    /// Disposes of an entry of this many `messages` that was taken back from the consumer at `port`.
    /// It becomes a dead letter, waits for a delay, is queued for redelivery, or is discarded.
    pub(in crate::subscription) fn retry(
        &mut self,
        port: Port,
        ordinal: u64,
        messages: u32,
        why: Return,
        cx: &mut Ctx,
    ) {
        if matches!(why, Return::Nacked { .. } | Return::Rejected) {
            self.stats.count_failed(messages);
        }
        let dead = match why {
            Return::Rejected => Some(DeadReason::Rejected),
            _ => (cx.consumers[port].attempt_limits(&self.policy))
                .and_then(|limits| self.per_entry.history.check_limits(ordinal, why, limits)),
        };
        if (self.per_entry.history).begin_part(ordinal, dead.is_some(), &self.members) {
            cx.dead_letters.push(DeadEntry {
                sub: self.info.id,
                ordinal,
                reason: DeadReason::Rejected,
                policy: Arc::clone(&self.policy),
                chunk: None,
                is_part: true,
            });
        }
        if let Some(reason) = dead {
            // The entry is acked only once its copy is durable, which a flush of acks does not wait
            // for. This record keeps a crash in between from giving the entry another attempt.
            // For a chunked message it belongs to the first chunk, which dispatch reaches first.
            let chunks = self
                .per_entry
                .chunks
                .entries_with(ordinal)
                .unwrap_or_default();
            let first = chunks.first().copied().unwrap_or(ordinal);
            // Otherwise the entry is discarded at once, so there is no copy to wait for.
            if self.keeps_letters() {
                self.per_entry.history.set_dead(first, Some(reason));
            }
            self.store_attempts(first, cx);
            // The entry is still marked as held, and `dead_letter` ignores held entries. So it is
            // queued first, and `dead_letter` removes it from the queue again.
            self.queue_replay(&cx.log, ordinal);
            return self.dead_letter(ordinal, reason, cx);
        }
        cx.metrics.count(match why {
            Return::Nacked { .. } | Return::Rejected => Counter::AgainNacked,
            Return::Released | Return::Postponed { .. } => Counter::AgainReleased,
            Return::Ended | Return::Unreceived => Counter::AgainEnded,
            Return::Rewound => Counter::AgainRewound,
        });
        if matches!(
            why,
            Return::Nacked { .. } | Return::Postponed { .. } | Return::Released
        ) {
            self.follow_wall_clock(cx);
        }
        let consumer = &cx.consumers[port];
        let backoff = |count| match why {
            // That a release backs off is one of the library's rules.
            Return::Released if !consumer.is_embedded() => 0,
            _ => consumer.backoff_ns(&self.policy.redelivery_backoff, count),
        };
        if self
            .per_entry
            .history
            .on_retry(ordinal, why, backoff, cx.now)
        {
            self.await_redelivery(ordinal, cx);
        } else {
            self.queue_replay(&cx.log, ordinal);
        }
        self.store_attempts(ordinal, cx);
        // The entry may have passed its deadline while it was held. The sweep for deadlines skips
        // held entries and does not return to them, so it is checked here.
        if let Timing::Undeliverable(why) = self.timings().of(ordinal, cx) {
            self.discard_undeliverable(ordinal, why, cx);
        }
    }

    /// Makes an entry that is in no other index wait for the delay in its history.
    pub(in crate::subscription) fn await_redelivery(&mut self, ordinal: u64, cx: &mut Ctx) {
        let key_hash = cx.log.key_hash(self.slot(), ordinal);
        self.per_entry.history.arm(ordinal, key_hash, cx.now);
        self.cursor.delay(ordinal, State::RedeliveryDelay);
        self.update_key(&cx.log, ordinal, Some(Wait::Delay));
        self.arm_timer(cx);
    }

    /// Queues an entry for delivery ahead of the unread ones, or in turns with them.
    pub(in crate::subscription) fn queue_replay(&mut self, log: &Log, ordinal: u64) {
        self.cursor.set_state(ordinal, State::Replay);
        // The unread chunks of a message must not overtake its earlier ones.
        let takes_turns = self.replay.has_turns()
            && self.per_entry.history.is_retry(ordinal)
            && !self.per_entry.chunks.lacks_last(ordinal);
        match takes_turns {
            true => self.replay.insert_retry(ordinal),
            false => self.replay.insert(ordinal),
        }
        self.update_key(log, ordinal, Some(Wait::Replay));
    }

    pub(in crate::subscription) fn cancel_replay(&mut self, log: &Log, ordinal: u64) {
        self.replay.remove(ordinal);
        self.per_entry.chunks.remove(ordinal);
        if self.reads.forget_unreadable(ordinal) {
            // Later chunks may have been waiting for this entry.
            self.retry_unreadable(log);
        }
        self.update_key(log, ordinal, None);
    }

    /// Counts the entries in [`State::Replay`], including parked ones.
    pub(in crate::subscription) fn replay_entries(&self) -> u64 {
        self.replay.entries()
            + self.per_entry.chunks.parked()
            + self.reads.unreadable_count() as u64
    }
}
