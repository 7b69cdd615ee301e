//! Attaches and detaches consumers, and applies Failover elections.

use pelton_ordered::CompactSort;

use super::Subscription;
use super::compaction::Compacted;
use super::deliveries::{ALL, Exit};
use super::redelivery::Return;
use crate::api::{
    AttemptLimit, ConsumerId, Effect, RequestError, Subscribe, SubscriptionKind, Wait,
};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;
use crate::keys::Owners;
use crate::selector::{Selector, Step};

impl Subscription {
    /// Checks that a consumer is compatible with the subscription and its other consumers.
    pub(crate) fn check_subscribe(&self, request: &Subscribe) -> Result<(), RequestError> {
        let (topic, subscription) = (self.info.topic.name.to_string(), self.info.name.to_string());
        let (kind, consumers) = (self.members.kind(), self.ports().len());
        let limit = self.policy.max_consumers_per_subscription;
        let conflicts = kind == SubscriptionKind::Exclusive || request.kind != kind;
        if consumers > 0 && conflicts {
            Err(RequestError::ConsumerBusy {
                topic,
                subscription,
                kind,
                consumers,
            })
        } else if consumers > 0 && !self.selector.accepts_key_mode(request) {
            Err(RequestError::KeySharedMode {
                topic,
                subscription,
            })
        } else if consumers > 0
            && let Some((open, new)) = self.selector.keyed_pool().zip(request.pool.as_ref())
            && open.limits != new.key_limits
        {
            Err(self.info.not_possible(
                "has a pool with another key_concurrency or key_rate: use the same on all of them",
            ))
        } else if limit > 0 && consumers >= limit as usize {
            Err(RequestError::TooManyConsumers {
                topic,
                subscription,
                limit,
            })
        } else if consumers > 0 && request.read_compacted != self.reads_compacted() {
            Err(self.info.not_possible(
                "has consumers that differ in read_compacted: use it on all of them or on none",
            ))
        } else if consumers > 0
            && request
                .keep_newest
                .is_some_and(|it| it != self.keep_newest())
        {
            Err(self.info.not_possible(
                "has consumers and another keep_newest limit: close them before you change it",
            ))
        } else if self.is_continuous() {
            Err(self
                .info
                .not_possible("holds the compacted view: use another name, with read_compacted"))
        } else {
            self.info.check_durable(request.durable)
        }
    }

    /// Attaches a consumer. The first one determines the subscription type.
    pub(crate) fn attach(
        &mut self,
        mut request: Subscribe,
        serial: u32,
        cx: &mut Ctx,
    ) -> Result<ConsumerId, RequestError> {
        let (port, is_first) = (Port(request.slot), self.ports().is_empty());
        if is_first {
            self.retry_unreadable(&cx.log);
            self.members.set_type(&request);
            self.compacted = request.read_compacted.then(Box::<Compacted>::default);
            self.per_entry.overtaken = None;
            self.cursor.restart_cumulative();
            if !self.members.has_retries() {
                self.release_redeliveries(u64::MAX, cx);
                self.per_entry.history.end_restored_delays();
            }
            self.set_selector(self.info.topic.new_selector(&request, &self.policy), cx);
            if self.selector.reader_ranges().is_some() {
                self.set_timed(true);
            }
            if self.selector.keyed_pool().is_none() && self.overrides.has_any() {
                let text =
                    "has keys with a limit or a pause of their own, which only a keyed pool obeys";
                cx.warn_of_option(text, self.info.names());
            }
        }
        self.selector.assign_keys(&request, &self.info.topic.name)?;
        self.members.adopt_rules(&request);
        if let Some(probation) = self.probation.as_mut().filter(|_| is_first) {
            // A remote client does not crash with the engine, and without a limit no entry is given up.
            let has_limits = AttemptLimit::of(&request).under(&self.policy).is_some();
            probation.set_suspended(!(request.is_embedded && has_limits));
        }
        if request.has_histograms {
            self.samples.add_histograms(&self.info, cx);
        }
        if cx.sampler.slowest.is_some() && request.is_embedded {
            request.account.time_jobs();
        }
        let (rank, pool) = (request.failover_rank, request.pool.take());
        let attempts = request.attempts;
        let mut consumer = Consumer::new(
            request,
            pool.is_some(),
            serial,
            self.info.id,
            cx.now.mono_ns,
        );
        consumer.set_paused(self.backpressure.is_paused());
        if (self.probation.as_ref()).is_some_and(|it| {
            it.is_searching(self.replay.first_waiting(self.cursor.first_unread()))
        }) {
            // The application has no handle yet, so there is nobody to wake.
            consumer.await_demand();
        }
        if consumer.has_ack_timeout() || attempts.is_named() {
            self.per_entry.deliveries.watch_runs();
        }
        cx.consumers.insert(port, consumer);
        if let Some(pool) = pool {
            self.pools.add(*pool, port, cx);
        }
        self.members.add(port, attempts);
        self.replay
            .set_turns(self.members.are_plain_pools(self.pools.len()));
        if self.release.is_behind() {
            self.release_redeliveries(cx.now.mono_ns, cx);
        }
        if self.ports().len() == 2 {
            // Until now, nobody could have taken over from the first consumer.
            let (all, id) = (self.members.ports(), self.info.id);
            self.per_entry
                .deliveries
                .watch_for_stall(all[0], all, id, &mut self.wakeup, cx);
        }
        self.seeks.end_grace();
        if is_first {
            self.backpressure
                .apply_caps(&self.members, &self.policy, &mut cx.consumers);
        }
        if !self.members.parks_delayed(&self.policy) {
            self.release_delayed(cx);
        }
        let step = self
            .selector
            .join(&cx.consumers[port], rank, cx.now.mono_ns);
        self.wake_consumer(port, cx);
        self.apply_election(step, cx);
        self.drains.update(&self.selector, cx);
        Ok(cx.consumers[port].id())
    }

    /// Detaches a consumer and redelivers what it held. Returns false if its permits do not add up.
    pub(crate) fn detach(&mut self, port: Port, cx: &mut Ctx) -> bool {
        self.resume_consumer(port, cx);
        self.take_back(ALL, Some(port), Exit::Stay, cx);
        let why = match self.pools.runs_jobs(port) {
            true => Return::Unreceived,
            false => Return::Ended,
        };
        self.pools.remove(port);
        self.missed.add(cx.consumers[port].unreported_at_close());
        self.members.remove(port);
        let is_last = self.ports().is_empty();
        if is_last {
            self.stats.interrupt(Wait::NoConsumer, cx.now.mono_ns);
            self.replay_left_behind(&cx.log);
        } else {
            self.replay
                .set_turns(self.members.are_plain_pools(self.pools.len()));
        }
        self.selector.remove(port, &mut cx.consumers[port]);
        self.per_entry.chunks.unpark_all(port, &mut self.replay);
        let received = cx.consumers[port].received_at_close();
        self.take_back(ALL, Some(port), Exit::Return(why, received), cx);
        if let Selector::Failover(election) = &mut self.selector {
            let step = election.leave(port.0, cx.now.mono_ns);
            self.apply_election(step, cx);
        }
        self.drains.update(&self.selector, cx);
        let consumer = cx.consumers.remove(port).expect("consumer is attached");
        let balanced = self.stats.end_attachment(&consumer, is_last);
        consumer.close();
        if is_last {
            if let Some(probation) = &mut self.probation {
                probation.on_closed(self.selector.first_unblocked(&self.replay, &self.cursor));
            }
            if let Some(pool) = self.selector.keyed_pool_mut() {
                pool.restart();
                self.cursor.set_spread(0);
            }
            self.shrink(0);
        }
        self.wake_unblocked(cx);
        self.schedule(cx);
        balanced
    }

    /// Makes a consumer selectable again and schedules a pass.
    pub(super) fn wake_consumer(&mut self, port: Port, cx: &mut Ctx) {
        if let Some(consumer) = cx.consumers.get_mut(port) {
            self.selector.list(port, consumer);
            if self.per_entry.chunks.parked() > 0 {
                self.per_entry.chunks.unpark_first(port, &mut self.replay);
            }
            self.schedule(cx);
        }
    }

    /// Resumes deliveries to a consumer whose application has asked for more, if they waited for that.
    #[inline(always)]
    pub(super) fn check_demand(&mut self, port: Port, cx: &mut Ctx) {
        if cx.consumers[port].take_demand(|| self.backpressure.is_paused()) {
            self.resume_consumer(port, cx);
            self.wake_consumer(port, cx);
        }
    }

    /// Gives the keys or the active role of a consumer that holds nothing to the others, as if it had
    /// closed. Nobody else can own fixed key ranges, and the other types need no change.
    pub(super) fn suspend_consumer(&mut self, port: Port, cx: &mut Ctx) {
        let consumer = &mut cx.consumers[port];
        match &mut self.selector {
            Selector::KeyShared(_) | Selector::KeyedPool(_) => {
                if !matches!(self.selector.owners(), Some(Owners::Sticky(_)))
                    && consumer.set_suspended(true)
                {
                    self.selector.remove(port, consumer);
                    self.drains.update(&self.selector, cx);
                }
            }
            Selector::Failover(election) => {
                if consumer.set_suspended(true) {
                    cx.effects.push_back(Effect::Active {
                        consumer: consumer.id(),
                        active: false,
                    });
                    let step = election.leave(port.0, cx.now.mono_ns);
                    self.apply_election(step, cx);
                }
            }
            Selector::Exclusive(_) | Selector::Shared(_) => {}
        }
    }

    /// Undoes [`Subscription::suspend_consumer`], if that was called.
    #[inline(never)]
    pub(super) fn resume_consumer(&mut self, port: Port, cx: &mut Ctx) {
        let consumer = &mut cx.consumers[port];
        if !consumer.set_suspended(false) {
            return;
        }
        if self.selector.add_owner(port, consumer.name(), &[]).is_err() {
            // Other consumers have taken every hash meanwhile.
            consumer.set_suspended(true);
            return;
        }
        consumer.set_listed(false);
        let step = self.selector.join(consumer, None, cx.now.mono_ns);
        self.apply_election(step, cx);
        self.drains.update(&self.selector, cx);
    }

    pub(crate) fn wake_consumers(&mut self, cx: &mut Ctx) {
        for port in self.ports().to_vec() {
            self.wake_consumer(port, cx);
        }
    }

    /// Notifies consumers of an election result, before the new active consumer's first entry.
    pub(super) fn apply_election(&mut self, step: Step, cx: &mut Ctx) {
        let Selector::Failover(election) = &mut self.selector else {
            return;
        };
        let mut notices: Vec<(u32, bool)> = election.notices(step).collect();
        // Deactivate first, so that two consumers never appear active at once.
        notices.compact_sort_by_key(|&(_, active)| active);
        if let Step::Changed { old, new } = step {
            self.stats
                .on_active_changed(old.and(new).is_some(), cx.now.mono_ns);
            if let Some(old) = old {
                let consumer = self.info.consumer_at(Port(old), cx);
                election.report_unacked(old, consumer.map_or(0, Consumer::unacked));
            }
        }
        for (port, active) in notices {
            let consumer = cx.consumers[Port(port)].id();
            cx.effects.push_back(Effect::Active { consumer, active });
        }
        self.arm_timer(cx);
        self.schedule(cx);
    }

    /// Takes back what former active consumers hold, once the new one has stopped waiting for them.
    #[inline(always)]
    pub(crate) fn complete_failover(&mut self, cx: &mut Ctx) {
        if let Selector::Failover(election) = &self.selector
            && let Some(active) = election.may_start()
        {
            self.take_over(Port(active), cx);
        }
    }

    #[inline(never)]
    fn take_over(&mut self, active: Port, cx: &mut Ctx) {
        let mut at = 0;
        while let Selector::Failover(election) = &self.selector
            && let Some(port) = election.served().get(at).copied().map(Port)
        {
            at += 1;
            self.collect_acks(port, cx);
            if port != active && cx.consumers[port].unacked() > 0 {
                self.take_back(ALL, Some(port), Exit::REWIND, cx);
                cx.consumers[port].account().mark_stale();
            }
            // A handler drops the runs that wait for it.
            if port != active && !cx.consumers[port].accepts_leases() {
                cx.consumers[port].account().mark_stale();
            }
        }
        self.backpressure.clear_wakeups();
        self.stats.on_failover_complete(cx);
    }

    /// Notifies the consumers of a terminated topic if no backlog remains.
    #[cold]
    pub(crate) fn notify_if_drained(&self, cx: &mut Ctx) {
        if !self.seeks.is_pending() && self.floor() >= cx.log.end(self.slot()) {
            for &port in self.ports() {
                cx.effects.extend(cx.consumers[port].notify_end());
            }
        } else {
            (self.per_entry.chunks).warn_if_missing(self.cursor.window(), &self.info, cx);
        }
    }
}
