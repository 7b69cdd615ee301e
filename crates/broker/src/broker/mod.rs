//! Routes events to the parts of the core, and sequences the operations that involve several.

mod commits;
mod compaction;
mod execute;
#[cfg(debug_assertions)]
mod invariants;
mod memory;
mod migration;
mod observe;
mod requests;
mod returns;
mod shared_tails;
mod subscriptions;
mod topics;
mod turn;
mod upkeep;
mod waiting_letters;
mod writes;

use pelton_flow::{DispatchRate, Received};
use pelton_storage::{CursorState, Log, TopicKey};

use self::commits::CommitWaiters;
use self::waiting_letters::WaitingLetters;
use self::writes::Writes;
use crate::api::{
    ConsumerId, DeliveryId, Effect, Event, Handled, LimitMessage, Needs, Now, Options,
    RestoreError, Settlement, earlier,
};
use crate::context::{Ctx, Serials};
use crate::deferred_acks::DeferredAcks;
use crate::ids::Port;
use crate::isolation::Isolation;
use crate::metadata::{LostSubscription, Metadata, Restored};
use crate::rate_limit::RateLimits;
use crate::scan::Scans;
use crate::subscription::{Return, Subscriptions};
use crate::topic::{Producers, Shrinker, Topics};
use crate::unacked_limit::UnackedLimit;
use crate::watchdog::Watchdog;

pub use memory::QueueWait;
pub use migration::DetachedTopic;

/// The core of one shard, driven by a single thread.
#[derive(Debug)]
pub struct Broker {
    options: Options,
    cx: Ctx,
    topics: Topics,
    subs: Subscriptions,
    producers: Producers,
    serials: Serials,
    rate_limits: RateLimits,
    unacked_limit: UnackedLimit,
    metadata: Metadata,
    commits: CommitWaiters,
    writes: Writes,
    scans: Scans,
    waiting_letters: WaitingLetters,
    watchdog: Watchdog,
    deferred_acks: DeferredAcks,
    shrinker: Shrinker,
    #[cfg(debug_assertions)]
    rotation: invariants::Rotation,
}

impl Broker {
    /// Creates a core without topics on an open log.
    #[must_use]
    pub fn new(log: Log, options: Options) -> Self {
        let mut broker = Self {
            options,
            cx: Ctx::new(log, &options),
            topics: Topics::new(&options),
            subs: Subscriptions::default(),
            producers: Producers::default(),
            serials: Serials::new(),
            rate_limits: RateLimits::new(&options),
            unacked_limit: UnackedLimit::new(&options),
            metadata: Metadata::new(options.shard),
            commits: CommitWaiters::default(),
            writes: Writes::default(),
            scans: Scans::new(options.format),
            waiting_letters: WaitingLetters::default(),
            deferred_acks: DeferredAcks::default(),
            watchdog: Watchdog::default(),
            shrinker: Shrinker::default(),
            #[cfg(debug_assertions)]
            rotation: invariants::Rotation::default(),
        };
        if let Some(rate) = options.dispatch_rate {
            broker.set_engine_rate(rate);
        }
        broker
    }

    /// Shares the right to run a suspect entry with the engine's other shards.
    pub fn share_isolation(&mut self, isolation: Isolation) {
        self.cx.isolation = isolation;
    }

    /// Restores this shard's topics from the metadata and the cursors that its log recovered.
    /// Returns the subscriptions that are newer than the metadata. The first turn discards their backlogs.
    ///
    /// # Errors
    /// Fails if a record is unreadable or older than a topic in the log. Nothing on disk is changed.
    pub fn restore(
        &mut self,
        records: &[(String, Vec<u8>)],
        cursors: &[CursorState],
        now: Now,
    ) -> Result<Vec<LostSubscription>, RestoreError> {
        self.cx.now = now;
        let by_key = cursors.iter().map(|it| ((it.topic, it.sub), it)).collect();
        let mut differing = Vec::new();
        for (key, value) in records {
            match self.metadata.restore(key, value, &self.options)? {
                Some(Restored::EngineRate(rate)) => self.set_engine_rate(rate),
                Some(Restored::Topic(record)) => {
                    let (subs, cx) = (&mut self.subs, &mut self.cx);
                    let durability = record.durable().expect("checked when decoded");
                    let key = TopicKey(record.key);
                    let topic = self
                        .topics
                        .create(&record.name, key, durability, &mut cx.log);
                    cx.log.append_missing(topic.info().slot);
                    topic.restore(&record, &by_key, subs, cx);
                    self.rate_limits.configure(topic, subs, cx);
                    let slot = topic.info().slot;
                    let logged = cx.log.description(slot).map(<[u8]>::to_vec);
                    self.describe(&record.name);
                    differing.extend(logged.filter(|it| self.cx.log.description(slot) != Some(it)));
                }
                None => {}
            }
        }
        let lost = self.metadata.lost_subscriptions(&differing);
        self.metadata.finish_restore(cursors, &mut self.cx.log)?;
        Ok(lost)
    }

    /// Handles one event. Publishes, acks, nacks and grants defer their follow-up work to the next
    /// [`Event::Tick`], so a turn dispatches and commits once.
    // Inlining removes the match wherever the event kind is known.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn handle(&mut self, event: Event<'_>, now: Now) -> Handled {
        self.cx.now = now;
        self.before_event(&event);
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        match event {
            Event::Publish { producer, entry } => {
                let topics = &mut self.topics;
                return self.producers.publish(producer, entry, topics, subs, cx);
            }
            Event::Appended { slot } => {
                if let Some(id) = self.producers.topic_at(slot) {
                    self.reconcile_topic(id);
                }
                self.topics.fold_if_requested(&mut self.subs, &mut self.cx);
            }
            Event::Settle { consumer, how } => self.settle(consumer, how),
            Event::Granted { consumer } => subs.on_grant(consumer, cx),
            Event::Acked { slot } if self.deferred_acks.defer(Port(slot), subs, cx) => {}
            Event::Acked { slot } => subs.collect_acks(Port(slot), cx),
            Event::Writable { consumer, writable } => subs.set_writable(consumer, writable, cx),
            Event::Request { id, request } => self.on_request(id, request),
            Event::Disk(done) => {
                cx.log.on_done(done);
                subs.wake_after_commit(cx);
                self.scans.wake();
                self.drain_log();
            }
            Event::Meta(done) => self.on_metadata_done(done),
            Event::DeadLettered { token, stored } => {
                if let Some(source) = subs.on_dead_lettered(token, stored, cx) {
                    self.topics.on_unread_letters(source, subs, cx);
                }
            }
            Event::Limit { from, message } => self.on_limit_message(from, message),
            Event::Tick => self.tick(),
        }
        Handled::Taken
    }

    #[inline(never)]
    fn settle(&mut self, consumer: ConsumerId, how: &Settlement) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        match *how {
            Settlement::Ack(position) => subs.ack(consumer, position, cx),
            Settlement::AckRun(first, entries) => subs.ack_run(consumer, first, entries, cx),
            Settlement::AckMessage(at, index) => subs.ack_message(consumer, at, index, cx),
            Settlement::AckPart(ref part) => match part.cumulative {
                true => subs.ack_cumulative(consumer, part.position, &part.still, cx),
                false => subs.ack_batch(consumer, part.position, &part.still, cx),
            },
            Settlement::AckCumulative(last) => subs.ack_cumulative(consumer, last, &[], cx),
            Settlement::AckBetween(ref ends) => subs.ack_between(consumer, ends[0], ends[1], cx),
            Settlement::Nack(position) => {
                subs.nack(consumer, position, Return::Nacked { delay_ns: None }, cx);
            }
            Settlement::AskIfDrained(question) => subs.ask_if_drained(consumer, question, cx),
            Settlement::PassGap => subs.pass_gap(consumer, cx),
            Settlement::Write(ref write) => self.on_write(write),
            Settlement::NoteError(ref note) => subs.note_error(consumer, note.0, &note.1, cx),
            Settlement::NoteSlow(ref job) => subs.note_slow(consumer, job, cx),
            Settlement::NackAll => subs.nack_all(consumer, Received::ALL, cx),
            Settlement::Reject(position) => subs.nack(consumer, position, Return::Rejected, cx),
            Settlement::OfDelivery {
                ordinal,
                number,
                op,
            } => subs.apply_to_delivery(consumer, DeliveryId { ordinal, number }, op, cx),
            Settlement::Rewind => subs.rewind(consumer, None, cx),
            Settlement::Redeliver(received) => subs.rewind(consumer, Some(received), cx),
            Settlement::RewindAll => subs.rewind_all(consumer, cx),
        }
    }

    fn tick(&mut self) {
        self.dispatch(self.cx.now);
        if let Some(receipts) = self.commit() {
            self.cx.effects.push_back(Effect::Receipts(receipts));
        }
    }

    /// Returns whether [`Broker::poll_effect`] has effects other than disk operations.
    #[inline(always)]
    #[must_use]
    pub fn has_effects(&self) -> bool {
        !self.cx.effects.is_empty()
    }

    /// Returns the next effect to execute.
    #[inline(always)]
    pub fn poll_effect(&mut self) -> Option<Effect> {
        if self.cx.effects.is_empty() {
            return self.cx.log.poll_op().map(Effect::Disk);
        }
        #[cfg(debug_assertions)]
        self.assert_receipts();
        self.cx.effects.pop_front()
    }

    /// Returns when the core needs a turn even without events, in monotonic nanoseconds.
    #[inline(always)]
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        let cx = &self.cx;
        let next = earlier(cx.log.next_deadline(), cx.scheduler.timers.next_due());
        // Every turn asks, and most have none of these.
        let rare = [
            cx.scheduler.next_wall_check_ns(cx.now),
            cx.dead_letters.next_retry_ns(),
            self.rate_limits.needs_renewal().then_some(cx.now.mono_ns),
        ];
        match rare {
            [None, None, None] => next,
            _ => {
                std::hint::cold_path();
                rare.into_iter().fold(next, earlier)
            }
        }
    }

    /// Returns whether the caller should run another turn without sleeping.
    #[inline(always)]
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.cx.scheduler.is_idle()
            || !self.cx.effects.is_empty()
            || self.scans.is_runnable()
            || (!self.cx.scheduler.tails.polled.is_empty() && self.has_polled_appends())
    }

    /// Corrects the redelivery delays of all subscriptions and their records, if the wall clock has stepped.
    /// A subscription otherwise notices that with its next nack or timer.
    pub fn follow_wall_clock(&mut self, now: Now) {
        self.cx.now = now;
        for id in Vec::from_iter(self.subs.iter().map(|it| it.info().id)) {
            self.subs[id].on_clock_check(&mut self.cx);
        }
    }

    /// Lets the workers of pools start no further entry, whose ack a shutdown might not store.
    pub fn stop_pools(&mut self) {
        self.subs
            .iter_mut()
            .for_each(|it| it.stop_pools(&mut self.cx));
    }

    /// Begins an orderly shutdown: refuses new publishes, commits the accepted ones and marks the
    /// log closed. Returns the messages that memory topics lose.
    pub fn close(&mut self) -> u64 {
        self.disable_tails();
        self.producers.close();
        self.scans.cancel(&mut self.cx);
        self.release_letters();
        let mut discarded = 0;
        for id in self.subs.iter().map(|it| it.info().id).collect::<Vec<_>>() {
            self.subs[id].on_clock_check(&mut self.cx);
            self.subs[id].members().refuse_later_acks(&self.cx);
            self.subs.collect_all_acks(id, &mut self.cx);
            let appended = self.topics[self.subs[id].info().topic.id].messages();
            discarded += self.subs[id].before_shutdown(appended, &mut self.cx);
        }
        self.record_acks();
        self.close_log_if_idle();
        discarded + self.topics.unclaimed_in_memory(&self.subs, &self.cx.log)
    }

    /// A pending metadata change may still append, and nothing may follow the close mark.
    fn close_log_if_idle(&mut self) {
        if self.producers.is_closed() && self.metadata.is_idle() {
            self.cx.log.begin_close();
        }
    }

    /// Returns whether a dead letter is on its way to its topic. Those that wait for a retry do not count.
    #[must_use]
    pub fn is_copying_dead_letters(&self) -> bool {
        self.cx.dead_letters.is_copying()
    }

    /// Returns whether no receipt, metadata write, commit or read is pending.
    #[must_use]
    pub fn is_quiescent(&self) -> bool {
        self.producers.receipts().is_empty()
            && !self.commits.has_imports()
            && self.writes.is_quiescent(self.producers.is_closed())
            && self.metadata.is_idle()
            && self.cx.log.idle()
    }

    /// Returns whether a write or sync has failed. Its entries may or may not be stored.
    #[must_use]
    pub fn is_poisoned(&self) -> bool {
        self.cx.is_poisoned()
    }

    /// Returns what the engine knows about entry bodies.
    #[must_use]
    pub fn entry_format(&self) -> crate::EntryFormat {
        self.options.format
    }

    /// Returns the log, for its statistics.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.cx.log
    }

    fn on_limit_message(&mut self, from: u32, message: LimitMessage) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        match message {
            LimitMessage::Unacked(unacked) => self.unacked_limit.update(from, unacked, subs, cx),
            LimitMessage::Rate(rate) => self.set_engine_rate(rate),
            lease => self.rate_limits.receive(from, lease, subs, cx),
        }
    }

    fn set_engine_rate(&mut self, rate: DispatchRate) {
        self.catch_up_all(Needs::NoLeases);
        self.rate_limits
            .set_engine_rate(rate, &self.topics, &mut self.subs, &mut self.cx);
    }
}

#[cfg(test)]
mod test_access {
    use super::*;
    use crate::api::{RequestId, TopicId};
    use crate::consumer::Consumer;
    use crate::metadata::Change;
    use crate::subscription::Subscription;

    impl Broker {
        pub(crate) fn topics(&self) -> &Topics {
            &self.topics
        }

        pub(crate) fn rate_limits(&self) -> &RateLimits {
            &self.rate_limits
        }

        pub(crate) fn scans(&self) -> &Scans {
            &self.scans
        }

        pub(crate) fn first_sub(&self) -> &Subscription {
            self.subs.iter().next().expect("a subscription")
        }

        pub(crate) fn schedule_first_sub(&mut self) {
            self.subs
                .at(0)
                .expect("a subscription")
                .schedule(&mut self.cx);
        }

        pub(crate) fn first_consumer(&mut self) -> &mut Consumer {
            &mut self.cx.consumers[Port(0)]
        }

        /// Deletes a topic even if it is in use.
        pub(crate) fn force_delete(&mut self, topic: TopicId) {
            self.apply(RequestId(0), Change::DeleteTopic(topic))
                .unwrap();
        }
    }
}
