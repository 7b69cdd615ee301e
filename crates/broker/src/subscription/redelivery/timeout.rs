//! Actions on single deliveries, and their ack timeouts.
//!
//! An entry can be taken back while the application still has its delivery: after a timeout, a rewind or
//! a failover. That delivery is then *stale*. The same consumer may hold the entry again, so the entry's
//! state cannot tell the two deliveries apart. Their numbers do.

use pelton_metrics::{Counter, ShardCounter};

use super::history::Return;
use crate::api::{DeliveryId, DeliveryOp, Interruption, NS_PER_MS, SubscribeOption};
use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

/// The most entries that time out in one turn.
const TIMED_OUT_MAX: usize = 1_024;

impl Subscription {
    /// Returns whether the consumer at `port` still holds an entry through this delivery.
    pub(crate) fn is_current(&self, port: Port, delivery: DeliveryId, cx: &Ctx) -> bool {
        let consumer = &cx.consumers[port];
        let number = consumer.delivery_number(delivery.number);
        self.cursor.state(delivery.ordinal) == State::Held(port)
            && match consumer.has_ack_timeout() {
                _ if consumer.is_pool() => self.redeliveries.is_latest(delivery.ordinal, number),
                true => self.redeliveries.timed_delivery(delivery.ordinal) == Some(number),
                false => number > consumer.account().stale(),
            }
    }

    pub(in crate::subscription) fn apply_to_delivery(
        &mut self,
        port: Port,
        delivery: DeliveryId,
        op: DeliveryOp,
        cx: &mut Ctx,
    ) {
        let (ordinal, now_ns) = (delivery.ordinal, cx.now.mono_ns);
        let number = cx.consumers[port].delivery_number(delivery.number);
        let nacked = |delay_ns| Return::Nacked { delay_ns };
        match op {
            DeliveryOp::Start => {
                if let Some(due_ns) = cx.consumers[port].on_received(number, now_ns)
                    && self.cursor.state(ordinal) == State::Held(port)
                {
                    self.redeliveries.set_timeout(ordinal, number, due_ns);
                    self.wakeup
                        .advance_timer(self.info.id, due_ns, &mut cx.scheduler);
                }
                self.watch_for_stall(port, cx);
            }
            DeliveryOp::Extend(ms) => {
                if let Some(timeout_ns) = cx.consumers[port].ack_timeout_ns()
                    && self.is_current(port, delivery, cx)
                {
                    // In a pool the timeout may not have started yet, and must not become shorter.
                    let least_ns = self
                        .redeliveries
                        .timed_delivery(ordinal)
                        .map_or(timeout_ns, |_| 0);
                    let due_ns = now_ns + least_ns.max(u64::from(ms) * NS_PER_MS);
                    self.redeliveries.set_timeout(ordinal, number, due_ns);
                }
            }
            DeliveryOp::IgnoredDelay => self.check_option(SubscribeOption::NackDelay, port, cx),
            _ if !self.is_current(port, delivery, cx) => cx.metrics.count(Counter::NacksNotHeld),
            DeliveryOp::Nack => self.nack(port, ordinal, nacked(None), cx),
            DeliveryOp::NackLater(ms) => {
                self.nack(port, ordinal, nacked(Some(u64::from(ms) * NS_PER_MS)), cx)
            }
            DeliveryOp::Postpone(ms) => {
                let delay_ns = Some(u64::from(ms) * NS_PER_MS);
                self.nack(port, ordinal, Return::Postponed { delay_ns }, cx)
            }
            DeliveryOp::NackForRewind => cx.consumers[port].want_rewind(),
            DeliveryOp::Release => self.nack(port, ordinal, Return::Released, cx),
            DeliveryOp::Expired | DeliveryOp::Unstarted => {
                self.nack(port, ordinal, Return::Unreceived, cx)
            }
            // A reject would discard it.
            DeliveryOp::Undecodable if self.policy.dead_letter.is_none() => {}
            DeliveryOp::Reject | DeliveryOp::Undecodable => {
                self.nack(port, ordinal, Return::Rejected, cx)
            }
        }
    }

    pub(crate) fn has_timed_out(&self, now_ns: u64) -> bool {
        self.redeliveries
            .next_timeout_ns()
            .is_some_and(|it| it <= now_ns)
    }

    /// Nacks the entries whose ack timeouts have passed. All acks must have been collected, and there
    /// must be no leases.
    pub(crate) fn nack_timed_out(&mut self, cx: &mut Ctx) {
        let (now_ns, mut hung) = (cx.now.mono_ns, Vec::new());
        for _ in 0..TIMED_OUT_MAX {
            let Some(ordinal) = self.redeliveries.pop_timed_out(now_ns) else {
                break;
            };
            if let State::Held(port) = self.cursor.state(ordinal)
                && let Some(number) = self.redeliveries.timed_delivery(ordinal)
            {
                let excused_until_ns = cx.consumers[port].excused_until_ns();
                if now_ns < excused_until_ns {
                    (self.redeliveries).set_timeout(ordinal, number, excused_until_ns);
                    continue;
                }
                if cx.consumers[port].seems_hung(number, now_ns) && !hung.contains(&port) {
                    hung.push(port);
                }
                cx.metrics.count(ShardCounter::AckTimeouts);
                self.pools
                    .interrupt(ordinal..ordinal + 1, Interruption::TimedOut, cx);
                if cx.consumers[port].is_pool() && self.policy.dead_letter.is_some() {
                    (self.redeliveries).set_error(ordinal, number, "the job timed out");
                }
                cx.consumers[port].account().mark_timed_out(number);
                self.nack(port, ordinal, Return::Nacked { delay_ns: None }, cx);
            }
        }
        hung.into_iter().for_each(|port| self.bypass_hung(port, cx));
        for port in self.ports().to_vec() {
            if self.stalls_at_ns(port, cx).is_some_and(|it| it <= now_ns) {
                cx.consumers[port].on_stalled();
                self.bypass_hung(port, cx);
            }
        }
        self.update_stall(cx);
    }

    /// A lone consumer keeps its entries, since no other could take them.
    fn stalls_at_ns(&self, port: Port, cx: &Ctx) -> Option<u64> {
        cx.consumers[port]
            .stalls_at_ns()
            .filter(|_| self.ports().len() > 1)
    }

    pub(in crate::subscription) fn watch_for_stall(&mut self, port: Port, cx: &mut Ctx) {
        if let Some(at_ns) = self.stalls_at_ns(port, cx) {
            self.redeliveries.advance_stall(at_ns);
            self.wakeup
                .advance_timer(self.info.id, at_ns, &mut cx.scheduler);
        }
    }

    /// Finds the time of the next stall again. Receives only postpone that, so they do not update it.
    pub(crate) fn update_stall(&mut self, cx: &Ctx) {
        let times = self
            .ports()
            .iter()
            .filter_map(|&it| self.stalls_at_ns(it, cx));
        self.redeliveries.set_stall(times.min());
    }

    /// Gives the work of a consumer that hangs to the others, until it receives again. Its prefetched
    /// entries have no timeout yet, and would otherwise wait for it forever.
    fn bypass_hung(&mut self, port: Port, cx: &mut Ctx) {
        cx.consumers[port].account().mark_queue_stale();
        cx.effects.extend(cx.consumers[port].await_demand());
        self.recall_from(port, crate::subscription::pool::ALL, cx);
        let mut next = 0;
        while !cx.consumers[port].is_pool()
            && let Some(ordinal) = self.next_held(port, next, cx)
        {
            next = ordinal + 1;
            let chunks = self.chunks.entries_with(ordinal);
            let is_timed = |&at: &u64| self.redeliveries.timed_delivery(at).is_some();
            if !chunks.as_deref().unwrap_or(&[ordinal]).iter().any(is_timed) {
                self.nack(port, ordinal, Return::Unreceived, cx);
            }
        }
        if cx.consumers[port].unacked() == 0 {
            self.suspend_consumer(port, cx);
        }
    }
}
