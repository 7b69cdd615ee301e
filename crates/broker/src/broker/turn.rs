//! The end of a turn: timers, dispatch, ack records, trimming and the commit.

use pelton_storage::{Durability, LogEvent};

use super::Broker;
use super::shared_tails::CLOSE_FOR_ROOM;
use crate::api::{Effect, LogState, Now, Receipts, ReceiveFallback, Reply, RequestError, Wait};
use crate::context::Ctx;
use crate::ids::SubId;
use crate::scheduler::Timer;
use crate::subscription::{Pass, Subscription};

/// The most passes that a request waits for. By default, ten fill a consumer's window.
const CATCH_UP_PASSES_MAX: u32 = 32;

/// A pass over a shared tail reads nothing from disk, and costs less than the wake-ups after it. So
/// it delivers up to this many times the policy's entries, if its consumers are fast enough.
const TAIL_PASS_FACTOR: u64 = 10;

impl Broker {
    /// Fires the timers that are due, and runs one pass per scheduled subscription.
    #[inline(always)]
    pub fn dispatch(&mut self, now: Now) {
        let passes = self.begin_dispatch(now, || false);
        self.run_passes(passes);
    }

    /// The first half of [`Broker::dispatch`]. Returns the number of passes for this turn, so that a
    /// subscription that schedules itself again waits for the next.
    ///
    /// Once `is_time_up` returns true, further timers stay due for the next turn.
    #[inline(always)]
    pub fn begin_dispatch(&mut self, now: Now, mut is_time_up: impl FnMut() -> bool) -> usize {
        self.cx.now = now;
        if !self.cx.scheduler.tails.polled.is_empty() {
            self.reconcile_polled_tails();
        }
        while let Some(timer) = self.cx.scheduler.timers.pop_due(self.cx.now.mono_ns) {
            self.on_timer(timer);
            if is_time_up() {
                break;
            }
        }
        if !self.cx.scheduler.wall_timers.is_empty() {
            self.topics.fire_wall_timers(&mut self.subs, &mut self.cx);
        }
        if self.scans.is_runnable() {
            self.run_scans();
        }
        while let Some(id) = self.cx.scheduler.published.pop() {
            if let Some(topic) = self.topics.get_mut(id) {
                topic.wake(&mut self.subs, &mut self.cx);
            }
        }
        self.cx.scheduler.run_queue.len()
    }

    /// Runs the next `passes`. Those that a turn leaves out come first in the next.
    #[inline(always)]
    pub fn run_passes(&mut self, passes: usize) {
        for _ in 0..passes {
            if let Some(id) = self.cx.scheduler.run_queue.pop_front() {
                self.run_pass(id, true);
            }
        }
    }

    /// Runs a subscription's passes at once, without granting a read lease. Handlers and
    /// connections wait for their turn, so that a request still overtakes their work.
    pub(super) fn fill_windows(&mut self, id: SubId) {
        let sub = &self.subs[id];
        if !sub.rate().is_limited() && sub.members().has_only_handles(&self.cx) {
            for _ in 0..CATCH_UP_PASSES_MAX {
                if self.subs[id].is_scheduled() {
                    // Otherwise the pass would queue it a second time, and double its later passes.
                    let queue = &mut self.cx.scheduler.run_queue;
                    if let Some(index) = queue.iter().rposition(|&it| it == id) {
                        queue.remove(index);
                    }
                    self.run_pass(id, false);
                }
            }
        }
    }

    /// Lets [writes](pelton_storage::Log::enable_lingering) and the acks of busy pools wait a moment
    /// for others. The clock must advance by itself.
    pub fn enable_lingering(&mut self) {
        self.cx.log.enable_lingering();
        self.deferred_acks.enable();
        self.cx.scheduler.tails.may_linger = true;
    }

    /// Announces that the next turn follows at once with more input, so that its entries can share a
    /// write with those of this turn.
    pub fn expect_more_input(&mut self) {
        self.cx.log.expect_more_appends();
    }

    /// Records the turn's acks, trims, and commits everything at once. Returns the turn's last
    /// receipts that need no commit; they follow all effects.
    #[inline(always)]
    #[must_use]
    pub fn commit(&mut self) -> Option<Receipts> {
        if !self.cx.scheduler.tails.to_renew.is_empty() {
            self.renew_tails();
        }
        if self.rate_limits.needs_renewal() {
            self.rate_limits
                .renew_allotments(&mut self.subs, &mut self.cx);
        }
        if !self.writes.is_empty() {
            self.retry_writes();
        }
        if !self.cx.dead_letters.is_empty() {
            self.subs.send_dead_letters(&mut self.cx);
        }
        if !self.cx.scheduler.to_evict.is_empty() {
            self.topics.evict(&mut self.subs, &mut self.cx);
        }
        if self.cx.unread_letters.is_at_bound() {
            self.topics.count_unread_letters(&self.subs, &mut self.cx);
        }
        self.record_acks();
        self.topics.trim(&mut self.subs, &mut self.cx);
        if self.cx.has_state() {
            self.cx.share_memory();
        }
        if self.cx.log.is_maintenance_due(self.cx.now.mono_ns) {
            self.maintain_log();
        }
        self.cx.log.flush_turn(self.cx.now.mono_ns);
        self.drain_log();
        #[cfg(debug_assertions)]
        self.rotation.assert_next(&mut self.subs, &self.cx);
        self.producers.receipts_mut().take_ready()
    }

    // Inlined into its caller, the delivery loop spills registers.
    #[inline(never)]
    fn run_pass(&mut self, id: SubId, may_lease: bool) {
        let (subs, limits, cx) = (&mut self.subs, &mut self.rate_limits, &mut self.cx);
        let Some(sub) = subs.get_mut(id) else {
            return;
        };
        let topic = &mut self.topics[sub.info().topic.id];
        if topic.has_open_tail() && topic.lease_for_pass(id, may_lease, limits, subs, cx) {
            subs[id].dequeue();
            if subs[id].rate().is_limited() {
                limits.leave(id, subs, cx);
            }
            return;
        }
        let sub = &mut subs[id];
        sub.dequeue();
        topic.mark_active(cx);
        self.unacked_limit.arm(cx);
        if !sub.info().durable || topic.info().durability == Durability::NonPersistent {
            topic.schedule_trim(cx);
        }
        if sub.seeks().is_pending() {
            // The end of the seek schedules it again.
            sub.change_wait(topic.messages(), || limits.wait(id), cx);
            return limits.leave(id, subs, cx);
        }
        if topic.info().durability != Durability::NonPersistent {
            sub.complete_failover(cx);
        }
        if sub.rate().is_limited() {
            return self.dispatch_limited(id);
        }
        let mut pass = Pass::new(sub.policy());
        if topic.has_open_tail() {
            // An append gives every subscription a pass in the same turn, and a request waits for all of
            // them. So their handlers share the time of one short turn.
            let entries =
                u64::from(sub.members().entries_per_turn(cx)) / topic.subs().len().max(1) as u64;
            let least = pass.entries_left;
            pass.entries_left = entries.clamp(least, least * TAIL_PASS_FACTOR);
        }
        sub.dispatch(&mut pass, cx);
        end_pass(sub, topic.messages(), || Wait::RateLimited, cx);
    }

    /// Runs a pass under rate limits. Kept out of line, so that other passes carry no code for tokens.
    #[inline(never)]
    fn dispatch_limited(&mut self, id: SubId) {
        let topic_id = self.subs[id].info().topic.id;
        if self.subs[id].info().topic.durability == Durability::NonPersistent {
            // Its entries cannot wait for a second pass.
            self.recall_tokens(id);
        }
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        let topic = &self.topics[topic_id];
        let mut pass = Pass::new(topic.policy());
        pass.allowance = self.rate_limits.open(id, topic, subs, cx);
        #[cfg(debug_assertions)]
        let (entries, messages, _) = subs[id].counters().delivered();
        subs[id].dispatch(&mut pass, cx);
        #[cfg(debug_assertions)]
        pass.assert_charged(subs[id].counters(), (entries, messages));
        if pass.refused.is_some()
            && let Some(allowance) = pass.allowance.as_ref().filter(|it| it.is_spent())
        {
            if self.recall_tokens(id) {
                pass.refused = None;
                self.subs[id].schedule(&mut self.cx);
            } else {
                (self.rate_limits).judge(id, allowance, &self.subs, self.cx.now);
            }
        }
        let (subs, limits, cx) = (&mut self.subs, &mut self.rate_limits, &mut self.cx);
        limits.close(id, &pass, subs, cx);
        let appended = self.topics[topic_id].messages();
        end_pass(&mut subs[id], appended, || limits.wait(id), cx);
    }

    /// Writes this turn's acks to the log and schedules their topics for trimming.
    #[inline(always)]
    pub(super) fn record_acks(&mut self) {
        let cx = &mut self.cx;
        while let Some(id) = cx.scheduler.acked.pop() {
            if let Some(sub) = self.subs.get_mut(id) {
                sub.record_acks(cx);
                sub.update_backlog_bytes(&cx.log);
                let topic = &mut self.topics[sub.info().topic.id];
                topic.notify_if_ended(sub, cx);
                topic.on_released(&self.subs, cx);
                self.unacked_limit.arm(cx);
            }
        }
    }

    /// Does nothing, and returns `None`, if the timer's owner is gone.
    #[cold]
    fn on_timer(&mut self, timer: Timer) -> Option<()> {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        match timer {
            Timer::Subscription(id) => match subs.get_mut(id)?.abandoned_at_ns() {
                Some(at_ns) if at_ns <= cx.now.mono_ns => self.delete_subscription(id),
                _ if subs[id].is_continuous() => self.on_view_timer(id),
                _ => {
                    self.nack_timed_out(id);
                    self.subs[id].on_timer(&mut self.cx);
                }
            },
            Timer::Look(id) => {
                if subs.get_mut(id)?.is_leased() {
                    self.topics[subs[id].info().topic.id].reconcile_tail(subs, cx);
                }
                subs.get_mut(id)?.look_for_slow_entries(cx);
            }
            Timer::SharedRate(id) => self.rate_limits.on_timer(id, cx),
            Timer::CountUnacked => self.unacked_limit.on_timer(subs, cx),
            Timer::Reply(id) => cx.respond(id, Ok(Some(Reply::Done))),
            Timer::RetryWrites => self.writes.on_timer(cx),
            Timer::DeferredAcks => self.deferred_acks.collect(&mut self.topics, subs, cx),
            Timer::SweepTails => self.sweep_tails(),
            Timer::Fold => {
                let are_acks_due = cx.scheduler.tails.begin_fold(cx.now.mono_ns);
                self.topics.reconcile_for_fold(subs, cx);
                self.record_acks();
                let mut spooling = self.cx.log.spooling();
                spooling.fold();
                // The log would count the ack delay from now, and not from when the consumers acked.
                match are_acks_due {
                    true => spooling.sync_acks(),
                    false => {
                        (self.cx.scheduler).plan_fold(self.cx.now.mono_ns, spooling.ack_delay_ns())
                    }
                }
            }
            Timer::EndBurst(id) => self.reconcile_topic(id),
            Timer::ShrinkTail(id) => self.topics.get_mut(id)?.set_tail_awake(cx),
            Timer::Sweep(id) => self.topics.on_sweep_timer(id, subs, cx),
            Timer::Watchdog(id, _) => {
                (self.watchdog).rescue(timer, subs.get_mut(id)?, &self.rate_limits, cx);
            }
            Timer::ReadRetry(slot, key, _) if cx.log.topic_key(slot) != key => return None,
            Timer::ReadRetry(slot, _, ordinal) => {
                cx.log.retry_read(slot, ordinal);
                let topic = self.topics.at_slot(slot)?;
                for &id in topic.subs() {
                    subs[id].retry_unreadable(&cx.log);
                }
                topic.on_entries_ready(subs, cx);
            }
        }
        Some(())
    }

    fn nack_timed_out(&mut self, id: SubId) {
        let (topic, now_ns) = (self.subs[id].info().topic.id, self.cx.now.mono_ns);
        if self.subs[id]
            .deliveries()
            .is_due(self.subs[id].pools(), now_ns)
        {
            // The entry has usually been acked without notice, and the leases can go on.
            self.reconcile_topic(topic);
            self.subs.collect_all_acks(id, &mut self.cx);
            self.subs[id].update_stall(&self.cx);
        }
        if self.subs[id].deliveries().has_timed_out(now_ns) {
            self.subs[id]
                .leases_mut()
                .revoke(ReceiveFallback::Order, &mut self.cx);
            self.reconcile_topic(topic);
            self.writes.excuse_waiting(&mut self.cx);
            self.subs[id].nack_timed_out(&mut self.cx);
        }
    }

    /// Handles the log's completed commits, reads and failures.
    #[inline(always)]
    pub(super) fn drain_log(&mut self) {
        while let Some(event) = self.cx.log.poll_event() {
            self.on_log_event(event);
        }
        self.release_receipts();
        if !self.writes.is_empty() {
            self.complete_writes();
        }
        self.topics.refresh_tails(&mut self.cx);
        if !self.commits.is_empty() {
            let (subs, cx) = (&mut self.subs, &mut self.cx);
            self.commits
                .resume_durable(&mut self.metadata, &mut self.topics, subs, cx);
            self.finish_opens();
        }
    }

    #[inline(always)]
    fn release_receipts(&mut self) {
        let done_through = |durability| self.cx.log.done_through(durability);
        self.producers
            .receipts_mut()
            .release(done_through, &mut self.cx.effects);
    }

    #[inline(never)]
    fn on_log_event(&mut self, event: LogEvent) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        match event {
            LogEvent::Ready(slot) => {
                if let Some(topic) = self.topics.at_slot(slot) {
                    topic.on_committed(subs, cx);
                }
            }
            LogEvent::Fetched(slot) => {
                if let Some(topic) = self.topics.at_slot(slot) {
                    topic.correct_estimates(subs, &cx.log);
                    topic.on_entries_ready(subs, cx);
                }
            }
            LogEvent::Written(slot) => {
                if let Some(topic) = self.topics.at_slot(slot) {
                    topic.trim_if_acked(subs, cx);
                }
            }
            LogEvent::NoRoomForTails => self.for_each_stored_tail(CLOSE_FOR_ROOM),
            LogEvent::ReadFailed(slot, ordinal) => {
                if let Some(at_ns) = cx.log.plan_retry(slot, ordinal, cx.now.mono_ns) {
                    let timer = Timer::ReadRetry(slot, cx.log.topic_key(slot), ordinal);
                    cx.scheduler.timers.insert(timer, at_ns);
                }
            }
            LogEvent::DiskFull(true) => {
                cx.effects.push_back(Effect::LogState(LogState::DiskFull));
                self.topics.set_disk_short(true, cx);
                subs.wake_after_commit(cx);
                self.for_each_stored_tail(CLOSE_FOR_ROOM);
                self.release_letters();
            }
            LogEvent::DiskFull(false) | LogEvent::AtMargin(false) => {
                cx.effects.push_back(Effect::LogState(LogState::Open));
                self.topics.set_disk_short(false, cx);
            }
            LogEvent::AtMargin(true) => {
                cx.effects.push_back(Effect::LogState(LogState::AtMargin));
                self.topics.set_disk_short(true, cx);
            }
            LogEvent::Room => {
                subs.wake_starved(self.scans.is_runnable(), cx);
                self.scans.wake();
                while let Some(id) = cx.scheduler.tails.awaiting_room.pop() {
                    if let Some(topic) = self.topics.get_mut(id) {
                        topic.on_log_room(cx);
                    }
                }
                // A dead letter may also wait for a read buffer. `commit` has already tried it, and
                // there may be no next turn.
                subs.send_dead_letters(cx);
                self.release_letters();
            }
            // The log counts these itself.
            LogEvent::SegmentAllocated(_) | LogEvent::Quarantined(_) => {}
            LogEvent::Poisoned { error } => self.on_log_poisoned(error.to_string()),
        }
    }

    #[cold]
    fn on_log_poisoned(&mut self, error: String) {
        self.release_receipts();
        // The entries in the tail file and in spools stay there, for the next open.
        self.for_each_stored_tail(CLOSE_FOR_ROOM);
        self.cx.log.stored_tails().freeze_watermarks(&error);
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        cx.poison(error.clone());
        // Report the cause before the receipts that it fails.
        cx.effects
            .push_back(Effect::LogState(LogState::Poisoned(error.clone())));
        self.producers.receipts_mut().fail(&mut cx.effects);
        let error = RequestError::Poisoned { error };
        self.commits.fail(&error, &mut self.topics, subs, cx);
        self.release_letters();
    }
}

/// Updates the statistics of what a subscription waits for, after a topic has had `appended`
/// messages.
#[inline(always)]
fn end_pass(
    sub: &mut Subscription,
    appended: u64,
    token_wait: impl FnOnce() -> Wait,
    cx: &mut Ctx,
) {
    sub.update_wait(appended, token_wait, cx);
    sub.update_samples(cx);
}
