//! The subscription's side of rate limiting. The token buckets are in `rate_limit`.

use pelton_flow::{Allowance, Budget, Bytes, DispatchRate, Entries, Terms, Withheld, is_exempt};
use pelton_storage::{Durability, Log, TopicSlot};

use super::key_shared::hash_of;
use super::{EXAMINED_MAX, Pass};
use crate::context::Ctx;
use crate::ids::Port;
use crate::probe;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::redelivery::timing::Timing;

#[derive(Debug, Default)]
pub(crate) struct RateState {
    /// Overrides the policy's per-subscription rate.
    own: Option<DispatchRate>,
    /// Set once any limit has applied. Other subscriptions pay only for this check.
    limited: bool,
    /// True while queued for tokens.
    waiting: bool,
    wake_ns: Option<u64>,
}

impl RateState {
    pub(crate) fn wake_ns(&self) -> Option<u64> {
        self.wake_ns
    }

    pub(crate) fn expire(&mut self, now_ns: u64) {
        self.wake_ns = self.wake_ns.filter(|&at_ns| at_ns > now_ns);
    }

    pub(crate) fn own(&self) -> Option<DispatchRate> {
        self.own
    }

    pub(crate) fn set_own(&mut self, rate: Option<DispatchRate>) {
        self.own = rate;
        self.limited |= rate.is_some();
    }

    #[inline]
    pub(crate) fn is_limited(&self) -> bool {
        self.limited
    }

    pub(crate) fn enable_limits(&mut self) {
        self.limited = true;
    }

    #[inline]
    pub(crate) fn waits_for_tokens(&self) -> bool {
        self.waiting
    }

    /// Returns whether it had a wake-up time.
    #[inline]
    fn reset(&mut self, waiting: bool) -> bool {
        self.waiting = waiting;
        self.wake_ns.take().is_some()
    }

    /// Returns whether the wake-up time has changed.
    fn wake_at(&mut self, at_ns: u64) -> bool {
        self.wake_ns.replace(at_ns) != Some(at_ns)
    }
}

impl Subscription {
    /// Records whether the subscription is queued for tokens, and cancels its throttle timer.
    #[inline]
    pub(crate) fn reset_throttle(&mut self, waiting: bool, cx: &mut Ctx) {
        if self.rate.reset(waiting) {
            self.arm_timer(cx);
        }
    }

    pub(crate) fn throttle_until(&mut self, at_ns: u64, cx: &mut Ctx) {
        if self.rate.wake_at(at_ns) {
            let (name, wait_ns) = (&self.info.name, at_ns.saturating_sub(cx.now.mono_ns));
            probe!(throttle, name.as_ptr(), name.len(), wait_ns);
            self.arm_timer(cx);
        }
    }

    /// Returns how rate limits apply to the next pass.
    #[inline]
    pub(crate) fn rate_terms(&self, cx: &Ctx) -> Terms {
        let policy = &self.policy;
        let threshold = policy.managed_ledger_cursor_backlogged_threshold;
        let throttles_all = policy.dispatch_throttling_on_non_backlog_consumer_enabled;
        // Count only up to the threshold.
        let backlog = if throttles_all {
            0
        } else {
            self.cursor
                .backlog_entries(cx.log.end(self.slot()), threshold.saturating_add(1))
        };
        Terms {
            bypass_queue: self.info.topic.durability == Durability::NonPersistent,
            exempt: is_exempt(throttles_all, Entries(backlog), Entries(threshold)),
            per_entry: policy.dispatch_throttling_on_batch_message_enabled,
        }
    }

    /// Returns what the pass would still deliver without rate limits: the next entries that are due
    /// and whose consumers have permits.
    #[cold]
    pub(in crate::subscription) fn withheld(&self, pass: &Pass, cx: &Ctx) -> Withheld {
        if !pass.allowance.is_some_and(|allowance| allowance.counts()) {
            return Withheld::default();
        }
        let log = &cx.log;
        let capacity = |slot: Port| {
            let consumer = cx.consumers.get(slot);
            consumer.map_or(0, |consumer| {
                let headroom = self.backpressure.headroom(consumer.capped_unacked());
                match consumer.listed() {
                    true => consumer.account().available().min(headroom).max(0),
                    false => 0,
                }
            })
        };
        let permits = match self.selector.active() {
            Some(active) => capacity(active),
            None => self
                .ports()
                .iter()
                .fold(0, |sum: i64, &slot| sum.saturating_add(capacity(slot))),
        };
        let is_deliverable = |ordinal: &u64| {
            let owned = match &self.selector {
                Selector::KeyShared(order) => {
                    let owner = order.owners().owner(hash_of(log, self.slot(), *ordinal));
                    owner.is_some_and(|owner| capacity(Port(owner)) > 0)
                }
                _ => true,
            };
            owned && self.timings().of(*ordinal, cx) == Timing::Due
        };
        let unread = (self.cursor.read().max(self.floor())..log.ready_end(self.slot()))
            .filter(|&ordinal| self.cursor.state(ordinal) == State::Unread);
        let next: &mut dyn Iterator<Item = u64> = match self.selector.keyed_pool() {
            Some(pool) => &mut pool.queues.startable(),
            None => &mut self.replay.iter_from(0).chain(unread),
        };
        let next = next.take(EXAMINED_MAX as usize);
        pass.budget(permits)
            .with_headroom(self.backpressure.total_headroom())
            .withheld(
                next.filter(is_deliverable)
                    .map(|ordinal| self.cursor.cost(ordinal, self.slot(), log)),
            )
    }
}

impl Cursor {
    /// Returns whether `allowance` has the tokens for an entry.
    #[cold]
    pub(super) fn is_allowed(
        &self,
        ordinal: u64,
        allowance: &Allowance,
        slot: TopicSlot,
        log: &Log,
    ) -> bool {
        let (messages, bytes) = self.cost(ordinal, slot, log);
        let mut alone = Budget::new(1, Entries(1), Bytes(1)).with_tokens(allowance);
        alone.admit(messages, bytes).is_ok()
    }
}
