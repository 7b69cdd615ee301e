//! One pool: its offers, and the permits that the shard grants on its behalf.

use std::ops::Range;
use std::sync::Arc;

use pelton_flow::Granter;
use pelton_rings::OFFER_ITEMS_MAX;
use pelton_storage::{LeaseReader, PoolLease};

use super::assembly::{Assembly, IsWhole};
use super::charges::Charges;
use super::hang::HangCheck;
use super::keyless::KeylessOffers;
use super::queue::{Amount, Queue, bytes_of, skip};
use super::reminder::Reminder;
use super::ticks::Ticks;
use crate::api::{
    Effect, Interruption, NewPool, Now, Offer, OfferPart, PoolWorkers, Reason, Run, Why, earlier,
};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;

#[derive(Debug)]
pub(crate) struct Pool {
    port: Port,
    workers: Arc<dyn PoolWorkers>,
    granter: Granter,
    /// The messages that may be on offer without a rate limit.
    window: u32,
    /// The current limit on untaken offers.
    limit: Amount,
    queue: Queue,
    assembly: Assembly,
    /// In a keyed pool with chunks, when the oldest entry that waits was stored. Otherwise `u64::MAX`.
    oldest_waiting_ms: u64,
    /// It stays empty unless the pool is keyed, and exempts the jobs without a key from its limit.
    keyless: KeylessOffers,
    charges: Charges,
    /// Present if it has an ack timeout.
    ticks: Option<Ticks>,
    lease: Option<Arc<PoolLease>>,
    runs_jobs: bool,
    reminder: Reminder,
    hang: HangCheck,
}

impl Pool {
    pub(super) fn new(new: NewPool, consumer: &Consumer) -> Pool {
        let pool = Pool {
            runs_jobs: new.runs_jobs,
            reminder: Reminder::default(),
            hang: HangCheck::default(),
            port: consumer.port(),
            workers: new.workers,
            granter: new.granter,
            window: new.window,
            limit: Amount::default(),
            queue: Queue::new(new.writer),
            assembly: Assembly::default(),
            oldest_waiting_ms: u64::MAX,
            keyless: KeylessOffers::new(new.window),
            charges: Charges::default(),
            lease: None,
            ticks: consumer.ack_timeout_ns().map(Ticks::new),
        };
        pool.attach(consumer);
        pool
    }

    fn attach(&self, consumer: &Consumer) {
        consumer.account().expect_scattered_acks();
        self.workers
            .attach(consumer.id(), self.granter.ack_sender());
    }

    /// Switches to the consumer's new id and permits after a seek. Nothing may be on offer.
    pub(crate) fn reset(&mut self, granter: Granter, consumer: &Consumer, now_ns: u64) {
        self.granter = granter;
        self.ticks.iter_mut().for_each(Ticks::clear);
        self.reminder = Reminder::default();
        self.workers.begin_check();
        self.interrupt(0..u64::MAX, Interruption::Cancelled, consumer, now_ns);
        self.attach(consumer);
    }

    /// See [`PoolWorkers::interrupt`].
    pub(super) fn interrupt(
        &mut self,
        ordinals: Range<u64>,
        why: Interruption,
        consumer: &Consumer,
        now_ns: u64,
    ) -> bool {
        let has_any = self.workers.interrupt(ordinals, why);
        if has_any {
            let (workers, timeout_ns) = (self.workers.interrupted(), consumer.ack_timeout_ns());
            self.hang.on_interrupted(why, workers, timeout_ns, now_ns);
        }
        has_any
    }

    /// See [`NewPool::runs_jobs`].
    pub(super) fn runs_jobs(&self) -> bool {
        self.runs_jobs
    }

    /// Sets the reminder if a producer has asked for that.
    pub(super) fn on_notified(&mut self, consumer: &Consumer, now_ns: u64) {
        if self.workers.is_check_requested() {
            let untaken = untaken(&self.queue, self.lease.as_deref(), consumer);
            self.reminder.set(untaken.end, now_ns);
        }
    }

    pub(super) fn untaken(&self) -> u64 {
        self.queue.untaken()
    }

    /// Returns the messages that were on offer when the shard last looked.
    pub(super) fn last_offered(&self) -> u64 {
        self.queue.amount().messages
    }

    pub(super) fn is_on_offer(&self, ordinal: u64) -> bool {
        self.queue.is_untaken(ordinal)
    }

    pub(crate) fn set_oldest_waiting(&mut self, stored_ms: u64) {
        self.oldest_waiting_ms = stored_ms;
    }

    pub(crate) fn keyless(&mut self) -> &mut KeylessOffers {
        &mut self.keyless
    }

    /// Prepares a pass of a keyed pool with this `key_concurrency`. Returns whether the offers must be taken
    /// back, because jobs without a key hold up one that has a key.
    pub(crate) fn limit_keyless(&mut self, key_concurrency: u32, has_keyed_job: bool) -> bool {
        self.keyless.trim(self.queue.first_number());
        let places = key_concurrency.max(self.workers.waiting());
        self.keyless.set_places(places, has_keyed_job, self.window)
    }

    pub(super) fn charges(&mut self) -> &mut Charges {
        &mut self.charges
    }

    pub(super) fn port(&self) -> Port {
        self.port
    }

    pub(crate) fn workers(&self) -> &dyn PoolWorkers {
        &*self.workers
    }

    pub(super) fn next_tick_ns(&self) -> Option<u64> {
        let checks_ns = earlier(self.reminder.due_ns(), self.hang.due_ns());
        earlier(self.ticks.as_ref().and_then(Ticks::next_ns), checks_ns)
    }

    /// Sets what may be on offer, given what the rate limits allow. Returns `true` if that has shrunk below
    /// what is on offer now.
    pub(super) fn set_limit(&mut self, by_rate: Amount) -> bool {
        let window = if self.workers.is_stopped() {
            0
        } else {
            self.window
        };
        let limit = Amount {
            messages: by_rate.messages.min(window.into()),
            ..by_rate
        };
        !std::mem::replace(&mut self.limit, limit).fits(limit) && !self.queue.amount().fits(limit)
    }

    /// Accounts for the takes since the last call, and frees their offers.
    pub(super) fn observe(&mut self, cx: &mut Ctx) {
        let (consumer, now_ns) = (&mut cx.consumers[self.port], cx.now.mono_ns);
        self.queue
            .observe(record_takes(&mut self.ticks, consumer, now_ns));
        if self.queue.is_empty() {
            // Entries that were withdrawn are never taken, and must not look like a stall.
            consumer.on_received(consumer.account().delivered(), now_ns);
        }
    }

    /// Sets the permits for a pass, and returns the bytes that it may deliver. As for any consumer, permits
    /// are granted again when half of them are used up, so that passes stay large.
    pub(super) fn grant(&mut self, consumer: &mut Consumer) -> u64 {
        self.queue.end_passed_watch();
        let open = self.queue.amount();
        let bytes = self.limit.bytes.saturating_sub(open.bytes);
        let room = if bytes > 0 {
            self.limit.messages.saturating_sub(open.messages)
        } else {
            0
        };
        if consumer.account().available() > room.cast_signed() {
            consumer.revoke_permits();
        }
        let available = consumer.account().available();
        let promised = Amount {
            messages: open.messages + available.max(0).cast_unsigned(),
            ..open
        };
        if room > 0 && promised.fits(self.limit.half()) {
            self.add_permits((room.cast_signed() - available) as u32);
        }
        if bytes > 0 { bytes } else { u64::MAX }
    }

    fn add_permits(&mut self, permits: u32) {
        let _caller_wakes = self.granter.grant(permits);
        self.granter.received(permits);
    }

    /// Returns whether its workers have taken all that it was given, so that a lease would keep the order.
    pub(crate) fn is_ready_for_lease(&self) -> bool {
        !self.workers.is_stopped() && self.queue.untaken() == 0
    }

    /// Passes a new lease to the workers. Its terms must be set.
    pub(crate) fn start_lease(&mut self, reader: LeaseReader, cx: &mut Ctx) {
        self.observe(cx);
        let delivered = cx.consumers[self.port].account().delivered();
        let lease = self
            .lease
            .insert(Arc::new(PoolLease::new(reader, delivered)));
        if self.ticks.is_some() {
            let _no_worker_has_it_yet = lease.watch(delivered);
        }
        self.workers.set_lease(self.lease.clone());
    }

    /// Accounts for entries that workers have taken under the lease, and that have been debited. Returns the
    /// time of a tick, if this has started them.
    pub(crate) fn on_taken(&mut self, ordinals: Range<u64>, cx: &mut Ctx) -> Option<u64> {
        let number = self
            .lease
            .as_ref()
            .filter(|_| !ordinals.is_empty())?
            .number(ordinals.start);
        self.add_permits((ordinals.end - ordinals.start) as u32);
        let consumer = &mut cx.consumers[self.port];
        record_takes(&mut self.ticks, consumer, cx.now.mono_ns)(ordinals, number);
        self.ticks.as_mut()?.start(cx.now.mono_ns)
    }

    pub(crate) fn end_lease(&mut self, cx: &mut Ctx) {
        let consumer = &cx.consumers[self.port];
        consumer.account().set_offered();
        if consumer.account().has_had_question() {
            // Workers may wait to hear whether the pool is drained, and have to ask with the new count.
            cx.effects.push_back(Effect::Answered {
                consumer: consumer.id(),
            });
        }
        self.lease = None;
        self.workers.set_lease(None);
    }

    /// Queues a run that has just been debited to `consumer`. `chunk` has the message of which the run's
    /// first entry is a chunk, and whether it is the last. `expiry_of` is needed if entries can expire.
    pub(super) fn push(
        &mut self,
        (run, bytes): (Run, u64),
        used_attempts: u32,
        (mut chunk, is_whole): (Option<(u64, bool)>, IsWhole<'_>),
        expiry_of: Option<impl Fn(u64) -> u64>,
        consumer: &Consumer,
        now_ns: u64,
    ) {
        let are_singles = run.messages == run.count;
        let mut rest = Offer {
            first_slot: run.first_slot,
            count: run.count,
            first_ordinal: run.first_ordinal,
            first_number: consumer.account().delivered() - u64::from(run.messages) + 1,
            messages_each: 1,
            redeliveries: run.redeliveries,
            used_attempts,
            missed: run.missed as u32,
            serial: consumer.id().serial,
            expires_ms: u64::MAX,
            part: run.still.map(|it| Arc::new(OfferPart::Unacked(it))),
            block: run.block,
        };
        while let Some(abandoned) =
            self.assembly
                .pop_abandoned(&rest, (self.oldest_waiting_ms, is_whole), now_ns)
        {
            self.push_offer(abandoned);
        }
        if are_singles && chunk.is_none() && expiry_of.is_none() && rest.count <= OFFER_ITEMS_MAX {
            return self.queue.push(rest, bytes);
        }
        // The entries may differ. They are queued one by one, and the queue merges those that are alike.
        while rest.count > 0 {
            let messages_each = match rest.part {
                Some(_) => run.messages,
                None => rest.block.messages(rest.first_slot),
            };
            rest.first_number += u64::from(messages_each - 1);
            let expires_ms = expiry_of
                .as_ref()
                .map_or(u64::MAX, |it| it(rest.first_ordinal));
            let entry = Offer {
                count: 1,
                messages_each,
                expires_ms,
                ..rest.clone()
            };
            skip(&mut rest, 1);
            let whole = match chunk.take() {
                Some((message, is_last)) => self.assembly.add(message, entry, is_last, now_ns),
                None => Some(entry),
            };
            whole.into_iter().for_each(|it| self.push_offer(it));
        }
    }

    fn push_offer(&mut self, offer: Offer) {
        let bytes = bytes_of(&offer);
        self.queue.push(offer, bytes);
    }

    /// Shows the queued offers to the workers. This can bring the next tick forward.
    pub(super) fn publish(&mut self, cx: &mut Ctx) {
        let (entries, consumer) = (self.queue.publish(), &mut cx.consumers[self.port]);
        if !self.queue.has_unpublished() {
            consumer.account().set_offered();
        }
        if entries == 0 {
            return;
        }
        let may_lose = self.workers.may_lose_wake_up();
        // The workers that are to wake further ones may all be preempted first. So the limit applies
        // only together with a reminder.
        let limit =
            (self.workers.wake_ups_max()).filter(|&it| it < entries && it < self.workers.waiting());
        let wake_ups = limit.unwrap_or(entries);
        if may_lose || limit.is_some() {
            (self.reminder).set(consumer.account().delivered(), cx.now.mono_ns);
        }
        cx.effects.push_back(Effect::Offered {
            consumer: consumer.id(),
            wake_ups,
        });
        // Each offer keeps a block in memory. While that is short, more follow only when these are gone.
        if cx.log.exceeds_lent_limit() {
            cx.effects.extend(consumer.await_demand());
        }
        if let Some(ticks) = &mut self.ticks {
            ticks.start(cx.now.mono_ns);
        }
    }

    /// Makes sure that a take notifies the shard if dispatch waits for room. Returns `false` if there is
    /// room already, so that another pass is due.
    pub(super) fn watch(&mut self, consumer: &Consumer) -> bool {
        let (low, lacks_permits) = (self.limit.half(), consumer.account().available() <= 0);
        match self.queue.has_unpublished() {
            true => self.queue.watch(low),
            false if self.limit.messages == 0 => true,
            false if !lacks_permits => self.keyless.awaited().is_none_or(|number| {
                let messages = consumer.account().delivered().saturating_sub(number);
                let bytes = u64::MAX;
                self.queue.watch(Amount { messages, bytes })
            }),
            false => !self.queue.amount().fits(low) && self.queue.watch(low),
        }
    }

    /// See [`Queue::withdraw`]. Also returns whether the other offers have to be published again.
    pub(super) fn withdraw(&mut self, ordinals: &Range<u64>, cx: &mut Ctx) -> (Vec<Offer>, bool) {
        self.observe(cx);
        let before = self.queue.amount();
        let taken = record_takes(
            &mut self.ticks,
            &mut cx.consumers[self.port],
            cx.now.mono_ns,
        );
        let mut removed = self.queue.withdraw(ordinals, taken);
        self.assembly.withdraw(ordinals, &mut removed);
        self.keyless.trim(self.queue.first_number());
        let has_changed = !removed.is_empty() || self.queue.amount() != before;
        (removed, has_changed)
    }

    /// Asks for an entry on behalf of the workers that sleep. They asked before the last offer, which has
    /// woken only the worker that took it.
    pub(super) fn ask_for_sleepers(&self, consumer: &Consumer) {
        if self.queue.is_empty() && self.workers.waiting() > 0 {
            let delivered = consumer.account().delivered();
            self.granter.ack_sender().ask(delivered);
        }
    }

    /// Runs the checks of the workers that are due. Returns whether all workers hang.
    pub(super) fn check_workers(&mut self, consumer: &Consumer, now_ns: u64) -> bool {
        let untaken = || untaken(&self.queue, self.lease.as_deref(), consumer);
        self.reminder.tick(&*self.workers, untaken, now_ns);
        self.hang.tick(|| self.workers.interrupted(), now_ns)
            && !self.workers.is_stopped()
            && self.hung_workers() > 0
    }

    /// Returns the workers that have not returned from a job that was taken from them.
    ///
    /// In an application's own loop, a worker may have settled a cancelled entry and paused. That counts
    /// only while it keeps other entries waiting.
    fn hung_workers(&self) -> u32 {
        let workers = self.workers.interrupted();
        match self.runs_jobs() || self.queue.untaken() > 0 {
            true => workers.timed_out + workers.cancelled,
            false => workers.timed_out,
        }
    }

    /// See [`Ticks::tick`].
    pub(super) fn tick(&mut self, cx: &mut Ctx, start: impl FnMut((Range<u64>, u64), u64)) {
        self.observe(cx);
        if let Some(ticks) = &mut self.ticks {
            ticks.tick(cx.now.mono_ns, !self.queue.is_empty(), start);
            // An idle pool needs no ticks, if the next take under its lease starts them again.
            let delivered = cx.consumers[self.port].account().delivered();
            if ticks.next_ns().is_none()
                && self.lease.as_ref().is_some_and(|it| !it.watch(delivered))
            {
                ticks.start(cx.now.mono_ns);
            }
        }
    }

    /// Replaces the reasons that speak of permits with what the workers are doing.
    pub(super) fn explain(&self, consumer: &Consumer, reasons: &mut Vec<Reason>, now: Now) {
        let (name, offered) = (|| consumer.name().to_owned(), self.queue.untaken());
        let why = match self.workers.is_stopped() {
            true => Some(Why::WorkersStopped { consumer: name() }),
            false => (offered > 0).then(|| Why::WorkersBusy {
                consumer: name(),
                offered,
                running: consumer.unacked().saturating_sub(offered),
            }),
        };
        if let Some(reason) = why.map(|it| consumer.reason(it, now)) {
            reasons.retain(|it| match it.why {
                Why::CaughtUp { .. } => offered == 0,
                Why::NoPermits { .. } => it.consumer != reason.consumer,
                _ => true,
            });
            reasons.push(reason);
        }
        if let workers @ 1.. = self.hung_workers() {
            reasons.push(consumer.reason(
                Why::WorkersHung {
                    consumer: name(),
                    workers,
                },
                now,
            ));
        }
    }
}

/// Returns the numbers of the messages for which workers have been woken, and that none has taken.
fn untaken(queue: &Queue, lease: Option<&PoolLease>, consumer: &Consumer) -> Range<u64> {
    let Some(lease) = lease else {
        let delivered = consumer.account().delivered();
        return delivered.saturating_sub(queue.untaken())..delivered;
    };
    let received = lease.received();
    received..received + lease.awaiting_workers()
}

fn record_takes(
    ticks: &mut Option<Ticks>,
    consumer: &mut Consumer,
    now_ns: u64,
) -> impl FnMut(Range<u64>, u64) {
    move |ordinals, number| {
        if let Some(ticks) = ticks {
            consumer.on_received(number + (ordinals.end - ordinals.start - 1), now_ns);
            ticks.add(ordinals, number);
        }
    }
}
