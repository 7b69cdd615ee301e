//! Sends a consumer's acknowledgments from any thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pelton_shard::Warnings;

use super::rewind::{Deferred, Rewinds};
use super::tally::Tally;
use crate::Position;
use crate::Warning;
use crate::port::{
    AckCoalescer, AckSender, Attachment, ConsumerHandle, ConsumerId, ConsumerSignal, Counted, Data,
    Delay, DeliveryId, DeliveryOp, EntryBuf, Granter, JobEnd, JobTimer, Lender, RunningJob,
    SLOW_NS, Settlement, SlowJob, TopicId,
};
use crate::shards::Shards;

/// The action taken when a [`Delivery`](crate::Delivery) is dropped without being settled.
///
/// Set with [`SubscribeBuilder::on_drop`](crate::SubscribeBuilder::on_drop).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnDrop {
    /// Redeliver the entry, like [`Delivery::nack`](crate::Delivery::nack). This is the default.
    #[default]
    Nack,
    /// Redeliver the entry without increasing its redelivery count.
    Release,
    /// Leave the entry unacknowledged until the consumer closes or calls
    /// [`ack_position`](crate::Consumer::ack_position).
    Keep,
}

/// The options of a consumer that decide how its deliveries are settled.
#[derive(Clone, Copy, Debug)]
pub(in crate::consumer) struct AckOptions {
    pub(in crate::consumer) on_drop: OnDrop,
    /// Whether a nack takes back the prefetched entries that would overtake the retry.
    pub(in crate::consumer) rewinds: bool,
    /// Whether that concerns only the entries with the same key.
    pub(in crate::consumer) is_keyed: bool,
    /// The ack timeout, or 0.
    pub(in crate::consumer) timeout_ms: u32,
    /// Whether the subscription survives a restart.
    pub(in crate::consumer) is_stored: bool,
    /// The topic, if the subscription is of a kind whose entries atomic writes can ack.
    pub(in crate::consumer) source: Option<TopicId>,
}

/// Shared by a consumer and its deliveries.
///
/// A seek gives the consumer a new `Acker`. Older deliveries keep the old one, whose id the broker
/// ignores.
#[derive(Debug)]
pub(in crate::consumer) struct Acker {
    shards: Shards,
    signal: Arc<ConsumerSignal>,
    id: ConsumerId,
    /// The number of seeks before `id` was issued.
    resets: u32,
    counter: AckSender,
    /// The timer of a pool's worker, if the flight recorder is on. The workers share `counter`, but
    /// each runs a job of its own.
    worker_timer: Option<Box<JobTimer>>,
    options: AckOptions,
    pub(in crate::consumer) rewinds: Rewinds,
    closed: AtomicBool,
    /// The name of the topic or partition.
    topic: Box<str>,
    has_warned_of_ack: AtomicBool,
}

impl Acker {
    pub(in crate::consumer) fn new(
        handle: &ConsumerHandle<Shards>,
        shards: &Shards,
        (topic, options): (&str, AckOptions),
    ) -> Lender<Acker, EntryBuf> {
        if options.timeout_ms > 0 {
            // Every receive has to start a timeout, so the flag stays set.
            handle.notices().raise_attention();
        }
        let attachment = Attachment {
            id: handle.id(),
            resets: handle.resets(),
            acks: handle.ack_sender(),
        };
        Lender::new(Acker::attached(
            &attachment,
            handle.signal(),
            shards,
            (topic, options),
        ))
    }

    pub(in crate::consumer) fn of_worker(
        attachment: &Attachment,
        signal: &Arc<ConsumerSignal>,
        shards: &Shards,
        (topic, options): (&str, AckOptions),
    ) -> Lender<Acker, EntryBuf> {
        Lender::new(Acker {
            worker_timer: attachment
                .acks
                .timings()
                .job_timer()
                .map(|_| Box::default()),
            ..Acker::attached(attachment, signal, shards, (topic, options))
        })
    }

    fn attached(
        attachment: &Attachment,
        signal: &Arc<ConsumerSignal>,
        shards: &Shards,
        (topic, options): (&str, AckOptions),
    ) -> Acker {
        Acker {
            shards: shards.clone(),
            signal: Arc::clone(signal),
            id: attachment.id,
            resets: attachment.resets,
            counter: attachment.acks.clone(),
            worker_timer: None,
            options,
            rewinds: Rewinds::new(options.rewinds),
            closed: AtomicBool::new(false),
            topic: topic.into(),
            has_warned_of_ack: AtomicBool::new(false),
        }
    }

    /// Returns the replacement for this `Acker` after a seek.
    pub(in crate::consumer) fn after_reset(
        &self,
        handle: &ConsumerHandle<Shards>,
    ) -> Lender<Acker, EntryBuf> {
        Acker::new(handle, &self.shards, (&self.topic, self.options))
    }

    /// Returns `true` if both belong to one consumer, even across a seek.
    pub(in crate::consumer) fn is_same_consumer(&self, other: &Acker) -> bool {
        Arc::ptr_eq(&self.signal, &other.signal)
    }

    #[inline]
    pub(in crate::consumer) fn id(&self) -> ConsumerId {
        self.id
    }

    pub(super) fn partition(&self) -> usize {
        crate::port::partition::parse(&self.topic).map_or(0, |it| it.1 as usize)
    }

    pub(in crate::consumer) fn counter(&self) -> &AckSender {
        &self.counter
    }

    pub(in crate::consumer) fn source(&self) -> Option<(&Shards, TopicId)> {
        Some((&self.shards, self.options.source?))
    }

    pub(in crate::consumer) fn push(&self, data: Data) {
        self.shards.push(self.shards.at(self.signal.home()), data);
    }

    /// Pushes an idempotent item. If the topic migrated meanwhile, pushes it to the new shard too, so
    /// that later items cannot overtake it while it is being forwarded.
    #[inline]
    pub(in crate::consumer) fn push_ack(&self, data: Data) {
        self.check_acks_apply();
        self.push_again_if_moved(data);
    }

    #[inline]
    pub(super) fn push_again_if_moved(&self, data: Data) {
        let (home, copy) = (self.signal.home(), data.clone());
        self.shards.push(self.shards.at(home), data);
        if self.signal.home() != home {
            self.push(copy);
        }
    }

    #[inline]
    pub(in crate::consumer) fn ack(&self, position: Position) {
        let consumer = self.id;
        self.push_ack(Data::new(consumer, Settlement::Ack(position)));
    }

    /// Acknowledges `count` consecutive entries that this consumer has received, of which the first
    /// has the ordinal `first`. There must be at least one. `position` takes an index among them.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn ack_received(
        &self,
        first: u64,
        count: u32,
        position: impl Fn(u32) -> Position,
    ) {
        // Acks in order normally just advance a counter that the shard reads. After a seek, the
        // shard no longer reads this one. The ack has no effect either way, but sending it by
        // position lets the shard count it as stale in its metrics.
        if self.signal.resets() != self.resets {
            return self.ack_positions(count, &position);
        }
        let shard = move || self.shards.at(self.signal.home());
        if self.counter.timings().may_time(first, count) {
            self.time_ack(first, count);
        }
        match self.counter.add(first, count) {
            Counted::Quiet => {}
            // If the topic has just moved, this may reach its old shard, which passes the
            // notification on.
            Counted::Notify => {
                self.check_acks_apply();
                shard().acked(self.id.slot)
            }
            Counted::Refused => self.ack_positions(count, &position),
        }
    }

    /// Stops the stopwatches of entries that are about to be acked, and ends their job.
    #[cold]
    #[inline(never)]
    fn time_ack(&self, first: u64, count: u32) {
        let timings = self.counter.timings();
        let read_ns = timings.stop(first, count, || self.now_ns());
        if let Some(timer) = timings.job_timer() {
            self.end_job(|it| it.wrapping_sub(first) < count.into(), JobEnd::Settled);
            // Receives that are not timed never read the clock, so a sample has to resume the
            // timer.
            if read_ns.is_some_and(|it| timer.resume(it)) {
                self.counter.notices().raise_attention();
            }
        }
    }

    fn now_ns(&self) -> u64 {
        self.shards.at(self.signal.home()).now_ns()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn worker_timer(&self) -> Option<&JobTimer> {
        self.worker_timer.as_deref()
    }

    /// Starts to time a job, if the timer's budget allows that. The previous one must have ended.
    pub(in crate::consumer) fn begin_job(
        &self,
        timer: &JobTimer,
        (ordinal, position): (u64, Position),
        redeliveries: u32,
        started_ns: u64,
    ) {
        if timer.is_armed() && timer.admits_receive(started_ns) {
            let job = RunningJob {
                ordinal,
                position: [position.ledger, position.entry],
                redeliveries,
                started_ns,
            };
            self.counter.timings().begin_job(timer, job);
        }
    }

    /// Ends the job that is being timed if `is_it` accepts its ordinal, and tells the shard if it
    /// was slow.
    #[inline]
    pub(in crate::consumer) fn end_job(&self, is_it: impl FnOnce(u64) -> bool, end: JobEnd) {
        let timings = self.counter.timings();
        if let Some(timer) = self.worker_timer().or_else(|| timings.job_timer())
            && let Some(job) = timings.end_job(timer, is_it)
            && let ended_ns = self.now_ns()
            && ended_ns.saturating_sub(job.started_ns) >= SLOW_NS
        {
            let slow = Box::new(SlowJob { job, ended_ns, end });
            self.push(Data::new(self.id, Settlement::NoteSlow(slow)));
        }
    }

    #[inline(never)]
    fn ack_positions(&self, count: u32, position: &dyn Fn(u32) -> Position) {
        let mut acks = AckCoalescer::default();
        (0..count)
            .filter_map(|index| acks.push(self.id, position(index)))
            .for_each(|run| self.push_ack(run));
        if let Some(run) = acks.flush(self.id) {
            self.push_ack(run);
        }
    }

    /// Acknowledges the messages of a batch whose bit in `unacked` is clear.
    pub(in crate::consumer) fn ack_part(
        &self,
        position: Position,
        unacked: Box<[u64]>,
        cumulative: bool,
    ) {
        let how = match cumulative {
            true => Settlement::ack_through(position, unacked),
            false => Settlement::ack_part(position, unacked),
        };
        self.check_acks_apply();
        self.push(Data::new(self.id, how));
    }

    /// Acknowledges one message of a batch.
    #[inline]
    pub(super) fn ack_message(&self, position: Position, index: u32) {
        self.push_ack(Data::new(self.id, Settlement::AckMessage(position, index)));
    }

    pub(in crate::consumer) fn apply(&self, delivery: DeliveryId, op: DeliveryOp) {
        if !matches!(op, DeliveryOp::Extend(_) | DeliveryOp::RejectMessage(_)) {
            self.end_job(|it| it == delivery.ordinal, JobEnd::Settled);
        }
        self.push(Data::new(self.id, delivery.with(op)));
    }

    /// Like [`Acker::apply`], for an idempotent action that later ones must not overtake.
    pub(in crate::consumer) fn apply_again_if_moved(&self, delivery: DeliveryId, op: DeliveryOp) {
        self.push_again_if_moved(Data::new(self.id, delivery.with(op)));
    }

    #[inline]
    pub(in crate::consumer) fn has_timeout(&self) -> bool {
        self.options.timeout_ms > 0
    }

    /// Keeps a delivery from timing out for `time`, or else for another whole timeout.
    #[inline(never)]
    pub(in crate::consumer) fn extend(&self, delivery: DeliveryId, time: Option<Delay>) {
        if self.has_timeout() {
            let timeout = Delay::from_ms(self.options.timeout_ms.into());
            self.apply(delivery, DeliveryOp::Extend(time.unwrap_or(timeout)));
        }
    }

    /// Applies an `op` after which the entry comes again, and keeps the order if there is one. `is_alone`
    /// means that the application holds no other delivery.
    pub(in crate::consumer) fn retry(
        &self,
        (delivery, key_hash): (DeliveryId, u32),
        op: DeliveryOp,
        is_alone: bool,
    ) {
        if !self.rewinds.is_enabled() {
            return self.apply(delivery, op);
        }
        self.end_job(|it| it == delivery.ordinal, JobEnd::Settled);
        self.apply_again_if_moved(delivery, op);
        // A rewind redelivers unacked entries. If the application holds no other, rewind now.
        // Otherwise put it off until the next receive, so that the entries it acks before then are
        // not repeated, and wake the consumer in case it is already waiting in one.
        if is_alone && !self.rewinds.has_kept() {
            return self.rewind(Settlement::Rewind);
        }
        self.defer(key_hash, None);
    }

    /// Has the next receive return a batch of which one message has failed, unless the others are settled first.
    pub(super) fn retry_batch(&self, (delivery, key_hash): (DeliveryId, u32), tally: &Arc<Tally>) {
        // Entries without a key have no order there.
        match self.options.is_keyed && key_hash == 0 {
            true => self.counter.notices().raise_attention(),
            false => self.defer(key_hash, Some((delivery, Arc::clone(tally)))),
        }
    }

    fn defer(&self, key_hash: u32, batch: Option<(DeliveryId, Arc<Tally>)>) {
        let key = self.options.is_keyed.then_some(key_hash);
        self.rewinds.defer(Deferred { key, batch });
        self.counter.notices().raise_attention();
        self.signal.notify();
    }

    /// Returns how a delivery that is dropped comes again. It does not if it is kept, or if closing the consumer
    /// has returned it already.
    pub(super) fn op_of_drop(&self) -> Option<DeliveryOp> {
        match self.options.on_drop {
            _ if self.closed.load(Ordering::Acquire) => None,
            OnDrop::Nack => Some(DeliveryOp::Nack),
            OnDrop::Release => Some(DeliveryOp::Release),
            OnDrop::Keep => None,
        }
    }

    /// Asks for a rewind. The consumer receives nothing until the answer.
    pub(in crate::consumer) fn rewind(&self, how: Settlement) {
        self.rewinds.count_request();
        self.counter.notices().raise_attention();
        self.push(Data::new(self.id, how));
    }

    /// Asks for the rewind that was deferred, if any. Returns whether an answer is outstanding.
    pub(in crate::consumer) fn awaits_rewind(&self, granter: &Granter) -> bool {
        if self.rewinds.is_deferred() {
            self.rewind_deferred();
        }
        let requests = self.rewinds.requests();
        granter.answered_rewinds() < requests
    }

    #[cold]
    fn rewind_deferred(&self) {
        let mut is_needed = false;
        for Deferred { batch, .. } in self.rewinds.take_deferred() {
            let Some((delivery, tally)) = batch else {
                is_needed = true;
                continue;
            };
            tally.return_once(self.op_of_drop(), |op| {
                self.end_job(|it| it == delivery.ordinal, JobEnd::Settled);
                self.apply_again_if_moved(delivery, op);
                is_needed = true;
            });
        }
        if is_needed {
            self.rewind(Settlement::Rewind);
        }
    }

    /// Rejects an entry, or the chunks of a message.
    pub(in crate::consumer) fn reject(&self, entries: &[Position]) {
        let consumer = self.id;
        for &position in entries {
            self.push(Data::new(consumer, Settlement::Reject(position)));
        }
    }

    /// Must be called before the consumer's close request is sent.
    pub(in crate::consumer) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn refuses_acks(&self) -> bool {
        self.counter.notices().refuses_acks()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn check_acks_apply(&self) {
        if self.refuses_acks() {
            self.warn_of_lost_ack();
        }
    }

    fn warnings(&self) -> &Warnings {
        self.shards.at(self.signal.home()).warnings()
    }

    /// Counts an ack that comes too late to be stored, and logs that once.
    #[cold]
    fn warn_of_lost_ack(&self) {
        if !self.options.is_stored {
            return;
        }
        if self.has_warned_of_ack.swap(true, Ordering::Relaxed) {
            self.warnings().count(Warning::AckNotStored);
        } else {
            pelton_shard::warning!(
                self.warnings(),
                AckNotStored,
                "an ack on {:?} came after its consumer had closed or the engine had shut down, so the \
                 message can be delivered again",
                self.topic
            );
        }
    }
}
