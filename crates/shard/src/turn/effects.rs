//! Applies the broker's effects.

use std::sync::atomic::{Ordering, fence};

use pelton_broker::storage::PAGE_BYTES;
use pelton_broker::{ConsumerId, Effect, Event, LogState, Now, Outcome, Receipts, Refusal, Run};
use pelton_metrics::Counter;

use crate::endpoint::consumers::Pressure;
use crate::mesh::message::PeerMessage;
use crate::port::ProducerState;
use crate::port::warnings;
use crate::stats::TurnWork;
use crate::turn::Shard;
use crate::turn::quota::{PASSES_PER_STEP, Quota};

impl Shard {
    /// Dispatches, and passes the deliveries to the consumers.
    #[inline(always)]
    pub(super) fn dispatch(&mut self, now: Now, work: &mut TurnWork) {
        if self.consumers.any_spilled() {
            self.consumers.flush_spilled();
        }
        if self.handlers.next_due_ns().is_some() {
            self.resume_due_handlers(now, work);
        }
        let mut quota = Quota::default();
        let passes = (self.broker).begin_dispatch(now, || quota.is_spent(&self.inbox, &self.clock));
        if passes > PASSES_PER_STEP {
            return self.run_passes_in_steps(passes, now, work);
        }
        self.broker.run_passes(passes);
        if self.broker.has_effects() {
            self.apply_effects(now, work);
        }
    }

    /// Commits the turn, and completes the receipts that need no disk.
    #[inline(always)]
    pub(super) fn commit(&mut self, now: Now, work: &mut TurnWork) {
        let receipts = self.broker.commit();
        if let Some(effect) = self.broker.poll_effect() {
            self.apply(effect, now, work);
            self.apply_effects(now, work);
        }
        if let Some(receipts) = receipts {
            work.effects = work.effects.wrapping_add(1);
            self.complete_receipts(receipts);
        }
    }

    /// Applies effects until none remain.
    #[inline(never)]
    pub(super) fn apply_effects(&mut self, now: Now, work: &mut TurnWork) {
        while let Some(effect) = self.broker.poll_effect() {
            self.apply(effect, now, work);
        }
    }

    /// Passes on what the effects of this turn have queued for the disk and for other shards.
    #[inline(always)]
    pub(super) fn flush_effects(&mut self, now: Now, work: &mut TurnWork) {
        if self.backend.has_completions() {
            self.apply_completions(now, work);
            // The sender and the consumers of a small `Written` batch sleep between messages. A long
            // spin would often keep one of them off this CPU until the next scheduler tick.
            if work.written_bytes == PAGE_BYTES as u64 {
                self.parker.forfeit_spin();
            }
        }
        if self.broker.log().exceeds_lent_limit() || self.consumers.any_spilled() {
            self.pause_slow_consumers(now);
        }
        self.backend.flush();
        if self.outbox.may_have_queued() {
            self.flush_outbox(now, work);
        }
    }

    #[cold]
    fn pause_slow_consumers(&mut self, now: Now) {
        self.may_await_space = true;
        let log = self.broker.log();
        let pressure = if log.is_short_for_deliveries() {
            Pressure::Full
        } else if log.exceeds_lent_limit() {
            Pressure::Short
        } else {
            Pressure::None
        };
        let withheld = log.shortage().withheld_deliveries();
        self.shared.memory.set_withheld_deliveries(withheld);
        self.consumers.pause_slow(pressure, |event| {
            let _ = self.broker.handle(event, now);
        });
    }

    /// Handles operations that completed inline, and their effects. The log bounds how much it
    /// writes per turn.
    #[inline(never)]
    fn apply_completions(&mut self, now: Now, work: &mut TurnWork) {
        while let Some(completion) = self.backend.next_completion() {
            self.on_completion(completion, now);
            self.apply_effects(now, work);
        }
    }

    #[inline(never)]
    pub(super) fn flush_outbox(&mut self, now: Now, work: &mut TurnWork) {
        while let Some(message) = self.outbox.pop_loopback() {
            work.data += 1;
            work.to_itself += 1;
            self.on_peer(self.shared.index, message, now);
        }
        self.outbox.flush(self.observer.counters());
    }

    /// Wakes each handle affected by this turn, once.
    #[inline(always)]
    pub(super) fn notify_handles(&mut self) {
        let producers = self.inbox.producers_mut();
        // Most turns wake nobody, and then take only one branch.
        let has_advanced = self.broker.log().watermarks().have_advanced();
        if has_advanced | self.consumers.needs_notify() | producers.needs_notify() {
            self.broker.announce_watermarks();
            // A handle registers its waker, fences, and looks at its ring once more before it
            // sleeps. With this fence, either we see the waker, or the handle sees our writes. One
            // fence covers every push, pop and receipt of the turn.
            fence(Ordering::SeqCst);
            self.consumers.notify();
            producers.notify();
        }
    }

    #[inline(never)]
    fn apply(&mut self, effect: Effect, now: Now, work: &mut TurnWork) {
        work.effects += 1;
        match effect {
            Effect::HandOver { consumer, run } => self.deliver(consumer, run, now, work),
            Effect::Lease { consumer, reader } => self.consumers.lease(consumer, reader),
            Effect::Reset {
                consumer,
                becomes,
                granter,
            } => {
                if self.consumers.reset(consumer, becomes, granter) {
                    let consumer = becomes;
                    let _ = self.broker.handle(Event::Granted { consumer }, now);
                }
            }
            Effect::Dispatched {
                entries,
                messages,
                was_cached,
            } => self.observer.record_delivery(entries, messages, was_cached),
            Effect::Offered { consumer, wake_ups } => self.consumers.on_offered(consumer, wake_ups),
            Effect::PoolReset { consumer, becomes } => self.consumers.reset_pool(consumer, becomes),
            Effect::Wake { consumer } => self.consumers.wake(consumer),
            Effect::Answered { consumer } => self.consumers.wake_askers(consumer),
            Effect::Gap { consumer, position } => self.consumers.set_gap(consumer, position),
            Effect::EndOfTopic { consumer } => self.consumers.set_end_of_topic(consumer),
            Effect::Credit { producer, opening } => {
                self.inbox.producers_mut().set_credit(producer, opening);
            }
            Effect::Deduplicates { producer, is_on } => {
                self.inbox.producers_mut().set_deduplicates(producer, is_on)
            }
            Effect::Tail { producer, tail } => self.inbox.producers_mut().set_tail(producer, tail),
            Effect::Terminated { producer } => self
                .inbox
                .producers_mut()
                .set_state(producer, ProducerState::Terminated),
            Effect::Fenced { producer } => self
                .inbox
                .producers_mut()
                .set_state(producer, ProducerState::Fenced),
            Effect::Receipts(receipts) => self.complete_receipts(receipts),
            Effect::Reply { id, reply } => self.on_reply(id, reply, now),
            Effect::Disk(op) => {
                if let Some(recorder) = self.observer.recorder() {
                    recorder.begin_disk(&op, self.clock.now_ns());
                }
                self.backend.follow_topics(self.broker.log());
                let before = self.observer.counters().get(Counter::BytesWritten);
                self.backend
                    .submit(op, now.mono_ns, self.observer.metrics());
                work.written_bytes += self.observer.counters().get(Counter::BytesWritten) - before;
            }
            Effect::Meta(op) => {
                if let Some(recorder) = self.observer.recorder() {
                    recorder.begin_meta(&op, self.clock.now_ns());
                }
                self.backend.submit_meta(op, now.mono_ns);
            }
            Effect::DeadLetter { token, letters } => self.send_letter(token, letters),
            Effect::Limit { to, message } => self.outbox.send(to, PeerMessage::Limit(message)),
            Effect::Active { consumer, active } => self.consumers.set_active(consumer, active),
            Effect::Stages { spent_ns, samples } => self.observer.record_stages(&spent_ns, samples),
            Effect::Warning(warned) => warnings::log(self.shared.index, &warned),
            Effect::LogState(state) => self.set_log_state(state),
        }
    }

    fn set_log_state(&mut self, state: LogState) {
        let error = self.backend.segment_error();
        self.shared.monitor.set_log_state(&state, error);
        self.inbox
            .producers_mut()
            .set_log_state(state, error.is_some());
        if let Some(error) = error {
            self.observer
                .note_once(format!("no segment can be created: {error}"));
        }
    }

    fn deliver(&mut self, consumer: ConsumerId, run: Run, now: Now, work: &mut TurnWork) {
        self.observer
            .record_delivery(run.count, run.messages, !run.block.was_read());
        if self.consumers.deliver(consumer, run) {
            self.serve_handler(consumer, now, work);
        }
    }

    #[inline(always)]
    pub(super) fn complete_receipts(&mut self, mut receipts: Receipts) {
        if let Outcome::Refused(why) = &mut receipts.outcome {
            if *why == Refusal::DiskFull && self.backend.segment_error().is_some() {
                *why = Refusal::NoSegment;
            }
            if self.shared.stop.requested().is_some() {
                self.inbox.producers_mut().count_abandoned(receipts.count);
            }
        }
        self.observer.record_receipts(&receipts);
        self.inbox.producers_mut().complete(&receipts);
    }
}
