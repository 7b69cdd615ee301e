//! Actions on single deliveries, and their ack timeouts.

use pelton_flow::Messages;
use pelton_metrics::{Counter, Warning};

use super::history::Return;
use super::timing::Undeliverable;
use crate::api::{DeliveryId, DeliveryOp, Interruption};
use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::deliveries::{ALL, Exit, stalls_at_ns};
use crate::subscription::pool::charges::Unstarted;
use crate::warning::Warner;

/// The most entries that time out in one turn.
const TIMED_OUT_MAX: usize = 1_024;

impl Subscription {
    pub(in crate::subscription) fn apply_to_delivery(
        &mut self,
        port: Port,
        delivery: DeliveryId,
        op: DeliveryOp,
        cx: &mut Ctx,
    ) {
        let (ordinal, now_ns) = (delivery.ordinal, cx.now.mono_ns);
        let (window, consumer) = (self.cursor.window(), &mut cx.consumers[port]);
        let is_current = || {
            self.per_entry
                .deliveries
                .is_current(delivery, consumer, window)
        };
        let nacked = |delay_ns| Return::Nacked { delay_ns };
        match op {
            DeliveryOp::Start => {
                let (all, id) = (self.members.ports(), self.info.id);
                if let Some(due_ns) = self
                    .per_entry
                    .deliveries
                    .start(delivery, consumer, window, now_ns)
                {
                    self.wakeup.advance_timer(id, due_ns, &mut cx.scheduler);
                }
                self.per_entry
                    .deliveries
                    .watch_for_stall(port, all, id, &mut self.wakeup, cx);
            }
            DeliveryOp::Extend(_) if !is_current() => {}
            DeliveryOp::Extend(time) => {
                self.per_entry
                    .deliveries
                    .extend(delivery, consumer, time.as_ns(), now_ns)
            }
            DeliveryOp::Late if window.get(ordinal) == State::Held(port) => {
                let chunks = self.per_entry.chunks.entries_with(ordinal);
                self.nack(port, ordinal, Return::Unreceived, cx);
                // The clock or the policy may have changed, but later entries have overtaken it.
                for &at in chunks.as_deref().unwrap_or(&[ordinal]) {
                    if self.cursor.state(at) == State::Replay {
                        self.discard_undeliverable(at, Undeliverable::Late, cx);
                    }
                }
            }
            DeliveryOp::Late => {}
            DeliveryOp::RejectMessage(index) => {
                if is_current()
                    && let Some(all) = cx.log.messages(self.slot(), ordinal)
                {
                    self.per_entry.history.reject_message(ordinal, index, all);
                }
            }
            // Nothing has kept the entry while the application had it.
            DeliveryOp::Reject
                if !((self.info.durable && self.info.topic.has_backlog()) || is_current()) =>
            {
                self.stats.count_unkept_reject()
            }
            _ if !is_current() => cx.metrics.count(Counter::NacksNotHeld),
            DeliveryOp::Nack => self.nack(port, ordinal, nacked(None), cx),
            DeliveryOp::NackLater(delay) => {
                self.nack(port, ordinal, nacked(Some(delay.as_ns())), cx)
            }
            DeliveryOp::Postpone(delay) => {
                let delay_ns = Some(delay.as_ns());
                self.nack(port, ordinal, Return::Postponed { delay_ns }, cx)
            }
            DeliveryOp::Release => self.nack(port, ordinal, Return::Released, cx),
            DeliveryOp::Expired | DeliveryOp::Unstarted(_) => {
                let unstarted = match op {
                    DeliveryOp::Unstarted(messages) => messages,
                    _ => u32::MAX,
                };
                let chunks = self.per_entry.chunks.entries_with(ordinal);
                for &at in chunks.as_deref().unwrap_or(&[ordinal]) {
                    let part = Messages(unstarted.into());
                    let whole = cx.log.messages(self.slot(), at);
                    let (messages, bytes) = self.cursor.cost(at, self.slot(), &cx.log);
                    let unstarted = match whole.is_some_and(|it| it <= unstarted) {
                        true => Unstarted::Whole(messages, bytes),
                        false => Unstarted::Part(part.min(messages)),
                    };
                    self.pools.refund(port, at, unstarted);
                    unstarted.refund_key(at, &mut self.selector, now_ns);
                }
                self.nack(port, ordinal, Return::Unreceived, cx)
            }
            // A reject would discard it.
            DeliveryOp::Undecodable if !self.keeps_letters() => {}
            DeliveryOp::Reject | DeliveryOp::Undecodable => {
                self.nack(port, ordinal, Return::Rejected, cx)
            }
        }
    }

    /// Nacks the entries whose ack timeouts have passed. All acks must have been collected, and there
    /// must be no leases.
    pub(crate) fn nack_timed_out(&mut self, cx: &mut Ctx) {
        let (now_ns, mut hung, mut failed) = (cx.now.mono_ns, Vec::new(), Vec::new());
        for _ in 0..TIMED_OUT_MAX {
            let Some((ordinal, number)) = self.per_entry.deliveries.pop_timed_out(now_ns) else {
                break;
            };
            if let State::Held(port) = self.cursor.state(ordinal) {
                let excused_until_ns = cx.consumers[port].excused_until_ns();
                if now_ns < excused_until_ns {
                    self.per_entry
                        .deliveries
                        .excuse(ordinal, number, excused_until_ns);
                    continue;
                }
                if cx.consumers[port].seems_hung(number, now_ns) && !hung.contains(&port) {
                    hung.push(port);
                }
                cx.metrics.count(Counter::AckTimeouts);
                self.pools.abort(
                    ordinal..ordinal + 1,
                    Interruption::TimedOut,
                    &mut self.selector,
                    cx,
                );
                if cx.consumers[port].is_pool() && self.members.counts_attempts(&self.policy) {
                    self.per_entry
                        .history
                        .set_error(ordinal, "the job timed out");
                }
                cx.consumers[port].account().mark_timed_out(number);
                self.nack(port, ordinal, Return::Nacked { delay_ns: None }, cx);
                if !failed.contains(&port) {
                    failed.push(port);
                }
            }
        }
        // These consumers do not know of their failures, and so will ask for no rewind.
        failed
            .into_iter()
            .for_each(|port| self.rewind_for_retries(port, cx));
        hung.into_iter().for_each(|port| self.bypass_hung(port, cx));
        for port in self.ports().to_vec() {
            if stalls_at_ns(port, self.ports(), cx).is_some_and(|it| it <= now_ns) {
                cx.consumers[port].on_stalled();
                self.bypass_hung(port, cx);
            }
        }
        self.update_stall(cx);
    }

    /// Looks for the threads of a keyed pool that hang in jobs. A retry that has waited for its own
    /// thread for a whole timeout fails, as it would have if it had run.
    #[cold]
    pub(in crate::subscription) fn check_overruns(&mut self, cx: &mut Ctx) {
        self.pools.report_overruns(&mut self.selector, cx);
        let (now_ns, why) = (cx.now.mono_ns, Return::Nacked { delay_ns: None });
        let Some(pool) = self.selector.keyed_pool_mut() else {
            return;
        };
        if pool.queues.poll_hung_key(now_ns) {
            Warner::default().warn(Warning::KeyHung, 1, self.info.names(), cx);
        }
        for job in pool.queues.overdue_retries(now_ns) {
            let chunks = self.per_entry.chunks.entries_with(job);
            for &ordinal in chunks.as_deref().unwrap_or(&[job]) {
                self.take_back(ordinal..ordinal + 1, None, Exit::REWIND, cx);
                if self.cursor.state(ordinal) == State::Replay {
                    let messages = self.cursor.unacked_in(ordinal, self.slot(), &cx.log);
                    self.cancel_replay(&cx.log, ordinal);
                    self.retry(self.ports()[0], ordinal, messages.unwrap_or(1), why, cx);
                }
            }
        }
    }

    /// Brings the time of the next stall up to date.
    pub(crate) fn update_stall(&mut self, cx: &Ctx) {
        self.per_entry
            .deliveries
            .update_stall(self.members.ports(), cx);
    }

    /// Gives the work of a consumer that hangs to the others, until it receives again. Its prefetched
    /// entries have no timeout yet, and would otherwise wait for it forever.
    fn bypass_hung(&mut self, port: Port, cx: &mut Ctx) {
        cx.consumers[port].account().mark_queue_stale();
        cx.effects.extend(cx.consumers[port].await_demand());
        self.take_back(ALL, Some(port), Exit::Stay, cx);
        let mut next = 0;
        while !cx.consumers[port].is_pool()
            && cx.consumers[port].unacked() > 0
            && let Some(ordinal) =
                (self.cursor.window()).find(next..u64::MAX, |it| it == State::Held(port))
        {
            next = ordinal + 1;
            let chunks = self.per_entry.chunks.entries_with(ordinal);
            let has_started =
                |&at: &u64| self.per_entry.deliveries.has_started(at, None, &self.pools);
            if !chunks
                .as_deref()
                .unwrap_or(&[ordinal])
                .iter()
                .any(has_started)
            {
                self.nack(port, ordinal, Return::Unreceived, cx);
            }
        }
        if self.selector.active() == Some(port) {
            self.per_entry.on_rewound();
        }
        if cx.consumers[port].unacked() == 0 {
            self.suspend_consumer(port, cx);
        }
    }
}
