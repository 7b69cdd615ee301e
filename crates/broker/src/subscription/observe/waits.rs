//! Determines the one reason at which a pass stopped, for the wait-time statistics.
//!
//! Unlike `explain`, which lists every reason, this examines one entry and one consumer.

use super::keys;
use crate::api::{Wait, Why};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::dispatch::key_shared::hash_of;

impl Subscription {
    /// Starts the wait that follows a pass. `token_wait` classifies a wait at a rate limit.
    #[inline(always)]
    pub(crate) fn update_wait(
        &mut self,
        appended: u64,
        token_wait: impl FnOnce() -> Wait,
        cx: &Ctx,
    ) {
        if !self.stats.is_caught_up()
            || !(self.stats).has_sent_all(appended, self.backpressure.unacked())
        {
            self.change_wait(appended, token_wait, cx);
        }
    }

    #[cold]
    #[inline(never)]
    pub(crate) fn change_wait(
        &mut self,
        appended: u64,
        token_wait: impl FnOnce() -> Wait,
        cx: &Ctx,
    ) {
        let wait = self.current_wait(appended, token_wait, cx);
        self.stats.enter_wait(wait, cx.now.mono_ns);
    }

    fn current_wait(&self, appended: u64, token_wait: impl FnOnce() -> Wait, cx: &Ctx) -> Wait {
        let takes_over =
            matches!(&self.selector, Selector::Failover(it) if it.takeover().is_some());
        if self.seeks.is_pending() {
            Wait::Seeking
        } else if self.ports().is_empty() {
            Wait::NoConsumer
        } else if (self.stats).has_sent_all(appended, self.backpressure.unacked()) {
            Wait::CaughtUp
        } else if self.backpressure.is_paused() {
            Wait::Paused
        } else if self.rate.waits_for_tokens() {
            token_wait()
        } else if self.is_scheduled() {
            Wait::ShardBehind
        } else if self.backpressure.has_too_many_ranges() {
            Wait::AckRangesFull
        } else if self.backpressure.has_memory_hold() {
            Wait::MemoryFull
        } else if self.backpressure.blocked() {
            Wait::UnackedCap
        } else if takes_over {
            Wait::Failover
        } else {
            self.wait_for_entry(cx)
        }
    }

    fn wait_for_entry(&self, cx: &Ctx) -> Wait {
        let has_replay = self.replay_entries() > 0
            || self
                .selector
                .keyed_pool()
                .is_some_and(|it| it.queues.queued() > 0);
        match self.next_entry_reason(cx).map(|reason| reason.why) {
            Some(Why::AwaitDisk { .. }) => Wait::AwaitDisk,
            Some(Why::ReadFailed { .. }) => Wait::ReadFailed,
            Some(Why::ReadMemoryFull { .. } | Why::MemoryFull { .. }) => Wait::ReadMemoryFull,
            _ if self.reads.unreadable_count() > 0 => Wait::ReadFailed,
            // The suspects of a crash wait like retries, but have a reason of their own.
            None if !has_replay && self.per_entry.history.delayed_entries() > 0 => {
                Wait::RedeliveryDelay
            }
            None => self.wait_for_consumer(cx),
            Some(_) if has_replay && !self.members.kind().is_single() => self.wait_for_consumer(cx),
            Some(Why::AwaitDurable { .. }) if cx.is_poisoned() => Wait::LogPoisoned,
            Some(Why::AwaitDurable { .. }) => Wait::AwaitDurable,
            Some(Why::Delayed { .. }) => Wait::Delayed,
            Some(Why::RedeliveryDelay { .. }) => Wait::RedeliveryDelay,
            Some(_) if self.reads.damaged_count() == 0 => Wait::DeadLetterBlocked,
            Some(_) => Wait::Damaged,
        }
    }

    /// The oldest consumer represents all blocked consumers, and the oldest waiting entry all keys.
    fn wait_for_consumer(&self, cx: &Ctx) -> Wait {
        let order = match &self.selector {
            // While no consumer can take an entry, a pass sets none aside, and no key is to blame.
            Selector::KeyShared(order) if order.has_eligible() || order.in_replay() > 0 => order,
            Selector::KeyedPool(pool) if !pool.queues.has_turns() => {
                return keys::wait(pool, self.per_entry.history.delayed_entries() > 0);
            }
            _ => {
                let slot = self.selector.active().unwrap_or(self.ports()[0]);
                let consumer = cx.consumers.get(slot);
                // A grant may have arrived since the pass.
                return consumer
                    .and_then(Consumer::blocked_by)
                    .unwrap_or(Wait::NoPermits);
            }
        };
        if order.in_replay() >= self.members.look_ahead(&self.policy) {
            return Wait::KeyLookAheadFull;
        }
        let lowest = self
            .replay
            .first()
            .map_or(self.cursor.read(), |(ordinal, _)| ordinal);
        let hash = hash_of(&cx.log, self.slot(), lowest);
        match (order.owners().owner(hash), order.held(hash)) {
            (None, _) => Wait::KeyNoOwner,
            (Some(owner), Some((holder, _))) if owner != holder => Wait::KeyDraining,
            (Some(owner), _) if order.first_ready(owner).is_none() => Wait::RedeliveryDelay,
            _ => Wait::KeyBlocked,
        }
    }
}
