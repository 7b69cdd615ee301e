//! Waits between turns: spins while that pays off, then parks.

use std::sync::atomic::Ordering;

use pelton_broker::earlier;
use pelton_metrics::Counter;
use pelton_rings::Urgency;
use pelton_sys::Poller;

use crate::turn::Shard;

/// Polls between two clock reads while spinning.
const POLLS_PER_CLOCK_READ: u32 = 16;
/// Retry interval while waiting for space in a ring, the log or the memory budget, which nothing signals.
/// A blocked lane is checked at the same interval.
const RETRY_NS: u64 = 1_000_000;
/// How long to wait for a delayed wake-up after a timeout that found work.
const LATE_WAKE_NS: u64 = 10_000_000;

impl Shard {
    /// Returns true if a turn would find work. This is the last check before parking, so it must
    /// cover every source. It first passes over the slots that block a lane.
    pub(crate) fn has_work(&mut self) -> bool {
        // An unfinished push hides the items behind it, and their senders have rung already.
        self.inbox.pass_stalled();
        self.has_urgent_work() || self.inbox.has_acks()
    }

    /// Returns true if a producer has asked for its shared tail to be reconciled, or if a turn has been
    /// cut short since the last call. Either can leave entries undispatched that have their receipts.
    pub(crate) fn take_undispatched(&mut self) -> bool {
        std::mem::take(&mut self.has_deferred_passes) || self.inbox.has_appends()
    }

    /// Like [`Shard::has_work`], but passes over no slot and ignores counted acks. A publish often
    /// follows an ack closely, and should not have to wait for a turn that only collects it.
    #[inline(always)]
    pub(super) fn has_urgent_work(&mut self) -> bool {
        self.inbox.has_work()
            || self.backend.has_work()
            || self.broker.has_work()
            || self.shared.stop.requested() != self.shutdown.as_ref().map(|it| it.request())
            || self.frontend.has_work(&self.parker)
    }

    /// Returns when the next turn is due even without input.
    #[inline(always)]
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let shutdown = self.shutdown.as_ref().map(|it| it.next_deadline_ns());
        let frontend = self.frontend.next_deadline_ns();
        let migration = self.migrations.outgoing().next_deadline_ns();
        let next = self.broker.next_deadline();
        match (shutdown, frontend, migration, self.handlers.next_due_ns()) {
            (None, None, None, None) => next,
            (.., handlers) => [next, shutdown, frontend, migration, handlers]
                .into_iter()
                .fold(None, earlier),
        }
    }

    /// Returns true if the deadline of a driven turn that has handled `items` must go through
    /// [`Shard::with_retry`]. The caller waits only after a turn without items.
    #[inline(always)]
    pub(crate) fn may_need_retry(&self, items: u32) -> bool {
        self.may_await_space || (items == 0 && self.inbox.has_claimed_slots())
    }

    /// Brings a deadline forward if handles wait for space or a lane is blocked. No input announces
    /// the end of either, so a turn has to look again.
    #[cold]
    #[inline(never)]
    pub(crate) fn with_retry(&mut self, deadline_ns: Option<u64>) -> Option<u64> {
        self.may_await_space = self.any_awaits_space();
        let needs_retry = self.may_await_space || self.inbox.has_claimed_slots();
        let retry_ns = needs_retry.then(|| self.clock.now_ns().saturating_add(RETRY_NS));
        earlier(deadline_ns, retry_ns)
    }

    /// See [`Backend::poll_deadline_ns`](crate::backend::Backend::poll_deadline_ns).
    pub(crate) fn poll_deadline(&self) -> Option<u64> {
        self.backend.poll_deadline_ns(&self.clock)
    }

    #[inline(always)]
    fn any_awaits_space(&self) -> bool {
        self.inbox.producers().any_blocked()
            || self.reservations.has_waiters()
            || self.consumers.any_spilled()
    }

    /// Returns the poller that every wake-up reaches.
    pub(crate) fn poller(&self) -> &Poller {
        self.parker.poller()
    }

    /// Makes every delivery pass through a turn from now on.
    pub(crate) fn disable_tails(&mut self) {
        self.broker.disable_tails();
    }

    /// Waits until there is work or `deadline_ns` has passed.
    ///
    /// Parking costs the next sender a system call, and its message the time in which a CPU wakes
    /// up. Spinning avoids both, but wastes the CPU if nothing comes. So the shard first spins for
    /// as long as its recent idle periods suggest, which may be not at all, and then parks.
    pub(super) fn idle(&mut self, deadline_ns: Option<u64>) {
        let start_ns = self.clock.now_ns();
        self.observer.close_turn(start_ns);
        if deadline_ns.is_some_and(|deadline_ns| deadline_ns <= start_ns) {
            return;
        }
        let in_flight = self.backend.in_flight();
        self.inbox.sample_stall(&mut self.observer, start_ns);
        self.observer.begin_idle(start_ns);
        let end_ns = self.parker.spin_until_ns(start_ns, in_flight);
        // A commit in flight needs a kernel worker to complete it, which may be waiting for this very
        // CPU. So the spin yields it.
        let yields = in_flight.commit;
        let spun = end_ns > start_ns && self.spin(start_ns, end_ns, deadline_ns, yields);
        if !spun {
            // Deferrable work is new entries of `Synced` topics. They cannot be committed before
            // the sync or commit in flight has completed, and that completion wakes the shard
            // anyway. So their senders need not wake it meanwhile.
            let least = match in_flight.sync || in_flight.commit {
                true => Urgency::Immediate,
                false => Urgency::Deferrable,
            };
            self.park_for(least, deadline_ns, None);
            if least == Urgency::Immediate {
                let slept_ns = start_ns..self.clock.now_ns();
                self.broker.sampler_mut().record_sync_wait(slept_ns);
            }
        }
        self.parker.record_gap(start_ns, spun, in_flight);
    }

    /// Polls for work until `end_ns`. Returns true if a turn is due, because work or the deadline
    /// has arrived, and false if the shard should park. With `yields`, yields the CPU between
    /// polls.
    fn spin(&mut self, start_ns: u64, end_ns: u64, deadline_ns: Option<u64>, yields: bool) -> bool {
        let until_ns = deadline_ns.map_or(end_ns, |deadline_ns| end_ns.min(deadline_ns));
        let polls = if yields { 1 } else { POLLS_PER_CLOCK_READ };
        loop {
            for _ in 0..polls {
                if self.has_urgent_work()
                    || (self.frontend.is_installed() && self.parker.poll_sockets())
                {
                    self.parker.record_hit();
                    return true;
                }
                std::hint::spin_loop();
            }
            // Acks are checked only once a round. A publish often follows an ack closely, and would
            // have to wait for a turn that only collects the ack.
            if self.inbox.has_acks() {
                self.parker.record_hit();
                return true;
            }
            if yields {
                std::thread::yield_now();
            }
            let now_ns = self.clock.now_ns();
            self.shared.heartbeat_ns.store(now_ns, Ordering::Relaxed);
            if let Some(recorder) = self.observer.recorder() {
                recorder.record_spin(now_ns);
            }
            // Nothing signals that memory has become free, so turns retry the handles that wait for
            // it. A parked shard has a timeout for that. One that spins without end needs this.
            // The same holds for a lane that a preempted sender blocks.
            if now_ns >= start_ns + RETRY_NS
                && (self.reservations.has_waiters() || self.inbox.has_claimed_slots())
            {
                self.inbox.pass_stalled();
                return true;
            }
            if now_ns >= until_ns {
                // The deadline has cut the spin short, which does not count as a spin in vain.
                if until_ns < end_ns {
                    return true;
                }
                self.observer
                    .counters()
                    .add(Counter::SpinNs, now_ns - start_ns);
                self.parker.record_miss(now_ns);
                return false;
            }
        }
    }

    /// Sleeps until there is work, `deadline_ns` is reached or `max_ns` have passed.
    ///
    /// Returns false if the engine is simulated and nothing would ever end the sleep.
    pub(crate) fn park(&mut self, deadline_ns: Option<u64>, max_ns: Option<u64>) -> bool {
        self.park_for(Urgency::Deferrable, deadline_ns, max_ns)
    }

    /// Like [`Shard::park`], but sleeps through new work below the `least` urgency.
    fn park_for(&mut self, least: Urgency, deadline_ns: Option<u64>, max_ns: Option<u64>) -> bool {
        if self.backend.world().is_some() {
            return self.advance_simulated_time(deadline_ns, max_ns);
        }
        self.shared.suspend_heartbeat();
        let timeout_ns = self.arm_for(least, deadline_ns, max_ns);
        if timeout_ns != Some(0) {
            self.sleep(least, timeout_ns);
        }
        self.disarm();
        true
    }

    /// Makes all new work notify the poller, until [`Shard::disarm`]. Returns how long the shard may
    /// sleep. It announces the sleep before the last check for work, so that no wake-up is lost.
    pub(crate) fn arm(&mut self, deadline_ns: Option<u64>, max_ns: Option<u64>) -> Option<u64> {
        self.arm_for(Urgency::Deferrable, deadline_ns, max_ns)
    }

    /// Prepares to sleep until there is work of the `least` urgency or more. Returns the timeout,
    /// which is 0 if the shard must not sleep, and `None` for no limit.
    ///
    /// Senders wake the shard only if its doorbell says that it sleeps. If the shard checked for
    /// work first and announced its sleep afterwards, an item that arrived in between would wake
    /// nobody. So it announces first and checks afterwards, while a sender publishes first and
    /// reads the doorbell afterwards. One of them is then sure to see the other. Disk completions
    /// are armed before the check for the same reason.
    fn arm_for(
        &mut self,
        least: Urgency,
        deadline_ns: Option<u64>,
        max_ns: Option<u64>,
    ) -> Option<u64> {
        self.shared.doorbell().announce_for(least);
        self.backend.arm_sleep();
        match self.timeout_ns(deadline_ns, max_ns) {
            timeout_ns if timeout_ns != Some(0) && !self.has_work() => timeout_ns,
            _ => Some(0),
        }
    }

    pub(crate) fn disarm(&mut self) {
        self.shared.doorbell().disarm();
        self.backend.disarm();
    }

    fn advance_simulated_time(&mut self, deadline_ns: Option<u64>, max_ns: Option<u64>) -> bool {
        let ns = self.timeout_ns(deadline_ns, max_ns);
        self.has_work() || self.backend.world().is_some_and(|world| world.sleep(ns))
    }

    /// Blocks in the poller until a wake-up or the timeout, and checks that no wake-up was lost.
    ///
    /// A lost wake-up would be hard to notice, because the next timeout finds the work and only the
    /// latency suffers. So a timeout that finds work which should have woken the shard is counted
    /// as a *rescue*.
    fn sleep(&mut self, least: Urgency, timeout_ns: Option<u64>) {
        self.observer.counters().increment(Counter::Sleeps);
        let mut woken = self.wait(timeout_ns);
        // Two kinds of timeout are not examined. If the shard has chosen to sleep through
        // deferrable work, finding some is normal. And the short timeouts of a stream often end
        // while a sender is in the middle of a burst. Waiting for its wake-up would delay whatever
        // the timeout was for.
        let expects_wake =
            least == Urgency::Deferrable && timeout_ns.is_none_or(|ns| ns >= RETRY_NS);
        if !woken
            && expects_wake
            && (self.inbox.has_work() || self.inbox.has_acks())
            && self.shared.doorbell().is_announced()
        {
            // There is work, and nobody has rung the doorbell. The sender may just be between its
            // push and the doorbell, so give it time. If the wake-up never comes, it was lost.
            woken = self.wait(Some(LATE_WAKE_NS));
            if !woken {
                self.observer.counters().increment(Counter::Rescues);
            }
        }
        if woken {
            self.observer.counters().increment(Counter::Wakes);
            // Not `has_work`, which would make the senders that are running push again.
            if !self.has_urgent_work() && !self.inbox.has_acks() {
                self.observer.counters().increment(Counter::WakesUseless);
            }
        }
    }

    /// Returns false on a timeout.
    fn wait(&mut self, timeout_ns: Option<u64>) -> bool {
        let started_ns = self.observer.recorder().map(|_| self.clock.now_ns());
        match self.parker.wait(timeout_ns) {
            Ok(woken) => {
                if let Some(started_ns) = started_ns {
                    self.observer.record_park(started_ns, self.clock.now_ns());
                }
                woken
            }
            // Only a broken descriptor causes this, and every later wait would fail too.
            Err(error) => panic!("shard {}: the poller failed: {error}", self.shared.index),
        }
    }

    /// Returns how long the shard may sleep, or `None` for no limit.
    pub(crate) fn timeout_ns(
        &mut self,
        deadline_ns: Option<u64>,
        max_ns: Option<u64>,
    ) -> Option<u64> {
        let must_retry = self.any_awaits_space() || self.outbox.is_backed_up();
        let retry_ns = must_retry.then_some(RETRY_NS);
        let deadline_ns = deadline_ns.map(|deadline_ns| {
            let now_ns = self.clock.now_ns();
            deadline_ns.saturating_sub(now_ns)
        });
        [retry_ns, deadline_ns, max_ns, self.backend.sleep_max_ns()]
            .into_iter()
            .flatten()
            .min()
    }
}
