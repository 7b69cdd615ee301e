//! Nacks, redelivery counts and redelivery delays.

pub(super) mod dead_letter;
pub(super) mod delayed;
pub(super) mod delayed_index;
pub(super) mod expiry;
pub(super) mod replay;
pub(super) mod timing;

use std::collections::BTreeMap;

use pelton_metrics::Counter;
use pelton_storage::Log;

use self::timing::Timing;
use crate::api::{Backoff, DeadLetter, Now, Reason, Why};
use crate::context::Ctx;
use crate::dead_letter::DeadReason;
use crate::ids::Port;
use crate::keys::KeyOrder;
use crate::scheduler::DueQueue;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

/// Why an entry returns from its consumer unacked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Return {
    /// Redelivered after `delay_ns`, or else the policy's backoff. Raises the redelivery count.
    Nacked { delay_ns: Option<u64> },
    /// Returned as if it had not been delivered.
    Released,
    /// Dead-lettered immediately.
    Rejected,
    /// The consumer closed.
    Ended,
    /// The subscription was rewound. Never causes a dead letter.
    Rewound,
}

/// The history of entries that were returned. An entry with a timer always has a history.
#[derive(Debug, Default)]
pub(crate) struct Redeliveries {
    entries: BTreeMap<u64, Redelivery>,
    /// Entries in [`State::RedeliveryDelay`].
    timers: DueQueue,
    /// When `timers` last became non-empty.
    since_ns: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Redelivery {
    /// Nacks so far: the count that consumers see.
    count: u32,
    /// Returns for any reason, counted only while the policy limits them.
    deliveries: u32,
    due_ns: u64,
}

impl Redeliveries {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the number of entries that have a history.
    pub(crate) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        self.timers.next_due()
    }

    pub(crate) fn delayed_entries(&self) -> u64 {
        self.timers.len()
    }

    fn count(&self, ordinal: u64) -> u32 {
        self.entries.get(&ordinal).map_or(0, |it| it.count)
    }

    #[inline(always)]
    pub(crate) fn forget(&mut self, ordinal: u64) {
        if !self.is_empty() {
            self.entries.remove(&ordinal);
        }
    }

    /// Gives a chunk without a timer the history of the first chunk of its message.
    pub(crate) fn inherit(&mut self, ordinal: u64, first: u64) {
        if let Some(&history) = self.entries.get(&first) {
            self.entries.insert(ordinal, history);
        }
    }

    /// Counts a nack and starts its delay. Returns false if there is no delay.
    fn nack(
        &mut self,
        ordinal: u64,
        delay_ns: Option<u64>,
        backoff: &Backoff,
        now_ns: u64,
    ) -> bool {
        let redelivery = self.entries.entry(ordinal).or_default();
        redelivery.count = redelivery.count.saturating_add(1);
        let delay_ns = delay_ns.unwrap_or_else(|| backoff.delay_ns(redelivery.count));
        if delay_ns == 0 {
            return false;
        }
        if self.timers.len() == 0 {
            self.since_ns = now_ns;
        }
        redelivery.due_ns = now_ns.saturating_add(delay_ns);
        self.timers.arm(redelivery.due_ns, ordinal);
        true
    }

    /// Counts a finished delivery and returns the dead-letter limit that it reached, if any.
    fn check_limits(
        &mut self,
        ordinal: u64,
        why: Return,
        policy: &DeadLetter,
    ) -> Option<DeadReason> {
        let max = policy.max_redeliver_count;
        if matches!(why, Return::Nacked { .. }) && max > 0 && self.count(ordinal) >= max {
            return Some(DeadReason::MaxRedeliveries);
        }
        if policy.max_deliveries == 0 || why == Return::Rewound {
            return None;
        }
        let redelivery = self.entries.entry(ordinal).or_default();
        redelivery.deliveries = redelivery.deliveries.saturating_add(1);
        (redelivery.deliveries >= policy.max_deliveries).then_some(DeadReason::MaxDeliveries)
    }

    pub(crate) fn reason(&self, sent_ns: u64, now: Now) -> Option<Reason> {
        let why = Why::RedeliveryDelay {
            entries: self.timers.len(),
            next_due_unix_ms: now.wall_ms_at(self.next_due_ns()?),
        };
        Some(now.reason(sent_ns.max(self.since_ns), why))
    }

    /// Starts the timer of a chunk for the delay that it has inherited.
    fn arm_inherited(&mut self, ordinal: u64) {
        self.timers.arm(self.entries[&ordinal].due_ns, ordinal);
    }

    fn disarm(&mut self, ordinal: u64) {
        if let Some(redelivery) = self.entries.get(&ordinal) {
            self.timers.disarm(redelivery.due_ns, ordinal);
        }
    }

    fn pop_due(&mut self, until_ns: u64) -> Option<u64> {
        self.timers.pop_due(until_ns)
    }
}

impl Subscription {
    /// A subscription that rewinds always reports 0.
    #[inline]
    pub(in crate::subscription) fn redelivery_count(&self, ordinal: u64) -> u32 {
        if self.redeliveries.is_empty() || !self.members.reorders().nacks {
            return 0;
        }
        self.redeliveries.count(ordinal)
    }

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
        if !self.members.reorders().nacks && matches!(why, Return::Nacked { .. }) {
            return self.nack_all(port, cx);
        }
        let chunks = self.chunks.entries_with(ordinal);
        for &entry in chunks.as_deref().unwrap_or(&[ordinal]) {
            if self.cursor.state(entry) == State::Held(port) {
                self.take_back(port, entry, why, cx);
            }
        }
        self.wake_unblocked(cx);
        self.schedule(cx);
    }

    /// Redelivers everything a consumer holds. Exclusive and Failover subscriptions without a
    /// backoff preserve order by rewinding to the first unacked entry.
    pub(in crate::subscription) fn nack_all(&mut self, port: Port, cx: &mut Ctx) {
        if !self.members.reorders().nacks {
            return self.rewind_from(0, cx);
        }
        self.take_back_all(Some(port), Return::Nacked { delay_ns: None }, cx);
        self.wake_unblocked(cx);
        self.schedule(cx);
    }

    /// Redelivers the held entries from the ordinal `first` on, in order.
    pub(in crate::subscription) fn rewind_from(&mut self, first: u64, cx: &mut Ctx) {
        self.stats.next_read_epoch();
        self.take_back_from(first, None, Return::Rewound, cx);
        self.wake_unblocked(cx);
        self.schedule(cx);
    }

    /// Takes back the entries of one consumer, or of all.
    pub(in crate::subscription) fn take_back_all(
        &mut self,
        port: Option<Port>,
        why: Return,
        cx: &mut Ctx,
    ) {
        self.take_back_from(0, port, why, cx);
    }

    fn take_back_from(&mut self, mut next: u64, port: Option<Port>, why: Return, cx: &mut Ctx) {
        while port.is_none_or(|port| cx.consumers[port].unacked() > 0)
            && let Some(ordinal) = self.cursor.first_active(next..u64::MAX)
        {
            next = ordinal + 1;
            if let State::Held(holder) = self.cursor.state(ordinal)
                && port.is_none_or(|port| port == holder)
            {
                self.take_back(holder, ordinal, why, cx);
            }
        }
    }

    /// Accounts for an entry that its consumer has not acked, and returns its messages. The caller
    /// sets its new state.
    pub(in crate::subscription) fn return_held(
        &mut self,
        port: Port,
        ordinal: u64,
        cx: &mut Ctx,
    ) -> u32 {
        let messages = self.cursor.window().messages(ordinal);
        self.release_held(port, ordinal, messages.into(), cx);
        self.leasing.on_returned(ordinal);
        self.stats.count_returned(messages);
        cx.consumers[port].count_returned(messages);
        if self.chunks.message_of(ordinal).is_some() {
            self.chunks.unpark_all(port, &mut self.replay);
        }
        messages
    }

    fn take_back(&mut self, port: Port, ordinal: u64, why: Return, cx: &mut Ctx) {
        let messages = self.return_held(port, ordinal, cx);
        let dead = match &self.policy.dead_letter {
            _ if why == Return::Rejected => Some(DeadReason::Rejected),
            Some(policy) if self.members.reorders().nacks => {
                self.redeliveries.check_limits(ordinal, why, policy)
            }
            _ => None,
        };
        if let Some(reason) = dead {
            self.queue_replay(&cx.log, ordinal);
            return self.dead_letter(ordinal, reason, cx);
        }
        cx.metrics.count(match why {
            Return::Nacked { .. } | Return::Rejected => Counter::AgainNacked,
            Return::Released => Counter::AgainReleased,
            Return::Ended => Counter::AgainEnded,
            Return::Rewound => Counter::AgainRewound,
        });
        let (own, now_ns) = (cx.consumers[port].backoff(), cx.now.mono_ns);
        let backoff = own.unwrap_or(&self.policy.redelivery_backoff);
        if let Return::Nacked { delay_ns } = why
            && self.redeliveries.nack(ordinal, delay_ns, backoff, now_ns)
        {
            self.cursor.set_state(ordinal, State::RedeliveryDelay);
            self.update_key(&cx.log, ordinal, KeyOrder::insert_delayed);
            self.arm_timer(cx);
        } else {
            self.queue_replay(&cx.log, ordinal);
            self.warnings
                .watch_redelivery(ordinal, messages, &self.info, cx);
        }
        if let Timing::Undeliverable(why) = self.timing(ordinal, cx) {
            self.discard_undeliverable(ordinal, why, cx);
        }
    }

    /// Makes a chunk wait for the redelivery delay that it has inherited.
    pub(in crate::subscription) fn join_redelivery_delay(&mut self, ordinal: u64, log: &Log) {
        self.unlist(log, ordinal, self.cursor.state(ordinal));
        self.redeliveries.arm_inherited(ordinal);
        self.cursor.set_state(ordinal, State::RedeliveryDelay);
        self.update_key(log, ordinal, KeyOrder::insert_delayed);
    }

    /// Queues the entries whose redelivery delay ends by `until_ns`.
    pub(in crate::subscription) fn release_redeliveries(&mut self, until_ns: u64, log: &Log) {
        while let Some(ordinal) = self.redeliveries.pop_due(until_ns) {
            self.queue_replay(log, ordinal);
        }
    }

    pub(in crate::subscription) fn cancel_redelivery(&mut self, log: &Log, ordinal: u64) {
        self.redeliveries.disarm(ordinal);
        self.update_key(log, ordinal, KeyOrder::remove);
    }

    /// Queues an entry for delivery ahead of the unread ones.
    pub(in crate::subscription) fn queue_replay(&mut self, log: &Log, ordinal: u64) {
        self.mark_for_replay(ordinal);
        self.update_key(log, ordinal, KeyOrder::insert_replay);
    }

    /// Like [`Subscription::queue_replay`], for a caller that tells the key order itself.
    #[inline]
    pub(in crate::subscription) fn mark_for_replay(&mut self, ordinal: u64) {
        self.cursor.set_state(ordinal, State::Replay);
        self.replay.insert(ordinal);
    }

    pub(in crate::subscription) fn cancel_replay(&mut self, log: &Log, ordinal: u64) {
        self.replay.remove(ordinal);
        self.chunks.remove(ordinal);
        if self.reads.forget_unreadable(ordinal) {
            // Later chunks may have been waiting for this entry.
            self.retry_unreadable(log);
        }
        self.update_key(log, ordinal, KeyOrder::remove);
    }

    /// Returns the entry that a pass would redeliver first.
    pub(in crate::subscription) fn next_replay(&self) -> Option<u64> {
        match &self.selector {
            Selector::KeyShared(order) => order.next_ready().map(|(ordinal, ..)| ordinal),
            _ => self.replay.first().map(|(ordinal, _)| ordinal),
        }
    }

    /// Counts the entries in [`State::Replay`], including parked ones.
    pub(in crate::subscription) fn replay_entries(&self) -> u64 {
        self.replay.entries() + self.chunks.parked() + self.reads.unreadable().len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_explicit_delay_overrides_the_backoff_and_still_counts() {
        let mut state = Redeliveries::default();
        let backoff = Backoff {
            initial_ms: 1,
            ..Backoff::default()
        };
        assert!(!state.nack(7, Some(0), &backoff, 0));
        assert!(state.nack(7, None, &backoff, 5));
        assert_eq!((state.count(7), state.next_due_ns()), (2, Some(2_000_005)));
    }
}
