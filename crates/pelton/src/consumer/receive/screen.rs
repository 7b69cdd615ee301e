//! The slow path of a receive, which examines each prefetched entry before the application gets it.
//!
//! It skips the entries that the shard has taken back, dropped or cancelled since their dispatch, and
//! those that are past their deadlines. It also reports missed messages, starts ack timeouts, times jobs for the flight recorder, copies entries
//! while memory is short, and holds back all entries after a stop. A receive comes here only while the
//! attention flag of the consumer's notices is set, so none of this costs other consumers anything.

use super::deadlines::Deadlines;
use crate::Durability;
use crate::consumer::deliveries::held::Held;
use crate::consumer::{Consumer, Delivery, Next};
use crate::port::{Data, DeliveryOp, JobEnd, JobTimer, Popped, Removals, Run, Settlement};

/// Dropped entries are spared for at most this long after the first of them. A program that takes one entry
/// with each poll would otherwise work through a whole window of values that get older and older.
const SPARED_NS_MAX: u64 = 100_000_000;

/// The state of the slow path. A seek resets it.
#[derive(Debug, Default)]
pub(in crate::consumer) struct Screen {
    /// The total of the missed messages that the shard has reported with its runs.
    missed: u64,
    /// The missed messages, including those skipped here, that the next delivery will report.
    unreported: u64,
    /// Most consumers never take the slow path, and need no memory for this.
    removals: Option<Box<Removals>>,
    /// Whether dropped entries were skipped since the last delivery.
    has_skipped: bool,
    /// How many entries are delivered even if they have been dropped.
    ///
    /// After skipping its whole queue, a consumer has to wait for newer entries. In a fast stream those
    /// could be dropped in turn before it wakes, and it would never receive anything.
    spared: u32,
    /// When the application took its first entry after it had last found none. It is read only while
    /// entries are spared, or the shard waits for demand.
    busy_since_ns: Option<u64>,
    /// The ordinal after the highest entry of the runs before the current one.
    passed_end: u64,
    /// The number of messages that had been received at the last [`Settlement::AskIfDrained`]. It
    /// keeps a consumer that polls from asking the same question again.
    asked_at: Option<u64>,
    /// Present once a run has had a deadline.
    pub(super) deadlines: Option<Box<Deadlines>>,
}

impl Screen {
    fn removals(&mut self) -> &mut Removals {
        self.removals.get_or_insert_default()
    }

    pub(super) fn count_missed(&mut self, messages: u64) {
        self.missed += messages;
        self.unreported += messages;
    }

    /// Records that the application is done with a run that ends before the ordinal `end`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn pass(&mut self, end: u64) {
        self.passed_end = self.passed_end.max(end);
    }

    pub(super) fn passed_end(&self) -> u64 {
        self.passed_end
    }

    /// Records that a non-blocking receive has found nothing.
    ///
    /// If that is because its entries were dropped, the application may poll so rarely that the
    /// next ones are dropped too before it returns. So it is allowed to receive the whole next
    /// `window`, dropped or not, if it does so [quickly](SPARED_NS_MAX).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn on_empty_poll(&mut self, window: u32) {
        if self.has_skipped {
            self.spared = window;
        }
    }

    /// Records that the application gets an entry, and returns the number of missed messages to
    /// report with it.
    fn on_delivery(&mut self) -> u32 {
        (self.has_skipped, self.spared) = (false, self.spared.saturating_sub(1));
        let missed = u32::try_from(self.unreported).unwrap_or(u32::MAX);
        self.unreported -= u64::from(missed);
        missed
    }
}

impl Consumer {
    /// Finds the next entry while the attention flag is set. If that is only for
    /// [deadlines](super::deadlines), most entries need no screening.
    #[inline(never)]
    pub(super) fn next_attended(&mut self) -> Option<Next> {
        if !self.handle.notices().has_notice() {
            let next = self.next_queued::<false>();
            // Popping a run or a reset can bring a notice.
            if !self.handle.notices().has_notice()
                && next.is_none_or(|it| it == Next::Run && self.is_well_in_time())
            {
                return next;
            }
        }
        self.next_screened()
    }

    /// Finds the next entry, and discards those that the application must not receive.
    ///
    /// The consumer's queue holds entries that were dispatched some time ago. Since then, a rewind
    /// may have made them stale, a cancellation may have removed one, or a lossy subscription may
    /// have dropped them. The shard cannot take them out of the queue, so it leaves a notice and
    /// sets the flag.
    ///
    /// Returns [`Next::Screened`] if a valid entry is next, and `None` if there is none, a rewind
    /// is outstanding or the consumer has stopped. On return, the flag is set if the next receive
    /// has to come here too.
    #[cold]
    #[inline(never)]
    fn next_screened(&mut self) -> Option<Next> {
        let timer = self.handle.granter().timings().job_timer();
        if timer.is_some() {
            self.acker.end_job(|_| true, JobEnd::NextReceive);
        }
        // Clear the flag before reading the notices. One that is posted meanwhile is then either
        // seen below, or sets the flag again. A consumer with an ack timeout never clears it,
        // because each of its receives has to start a timer in `take_screened`. The same holds
        // while it times its jobs.
        let clears_flag = !self.acker.has_timeout() && !timer.is_some_and(JobTimer::is_armed);
        if clears_flag {
            self.handle.notices().clear_attention();
        }
        if self.is_stopped() {
            self.handle.notices().raise_attention();
            return None;
        }
        if self.screen.spared > 0 && self.busy_ns().is_some_and(|it| it >= SPARED_NS_MAX) {
            self.screen.spared = 0;
        }
        let (next, awaits_rewind) = loop {
            // After a nack on an ordered subscription, the nacked entry has to come next. Only the
            // shard's answer to the rewind tells which queued entries are stale, so receive nothing
            // until then. Do not wait if a seek is pending: it replaces the consumer's id and its
            // count of rewinds, and `next_queued` must run to pop that reset.
            if !self.handle.is_reset_pending() && self.acker.awaits_rewind(self.handle.granter()) {
                break (None, true);
            }
            match self.next_queued::<false>() {
                // An undecodable entry is reported as an error, so there is no delivery to screen.
                Some(Next::Failure) => break (Some(Next::Failure), false),
                // The entry was discarded. Look at the one after it.
                Some(next) if self.skip_if_void(next) => {}
                Some(_) => break (Some(Next::Screened), false),
                None => {
                    let screen = &mut self.screen;
                    // The queue is empty. If it ended with dropped entries, let the next entry
                    // through even if that is dropped too, so that a slow consumer still receives
                    // something. Otherwise the consumer has caught up, and needs no exemption.
                    screen.spared = if screen.has_skipped {
                        screen.spared.max(1)
                    } else {
                        0
                    };
                    if let Some(busy_ns) = self.busy_ns() {
                        self.handle.notices().report_busy(busy_ns);
                        self.screen.busy_since_ns = None;
                    }
                    // The shard may have stopped dispatching until the application wants another
                    // entry, as it does when a lossy subscription lags. Tell it that this is now
                    // the case.
                    self.handle.report_demand();
                    break (None, false);
                }
            }
        };
        self.screen.removals().update(self.handle.granter());
        if !clears_flag {
            return next;
        }
        // The shard sets the flag only once for a notice, but some take several receives to deal
        // with. The fast path checks none of the following, so set the flag again while any of them
        // holds: a rewind is unanswered, stale entries remain, the shard waits to hear of demand,
        // missed messages are yet to be reported, an exemption is being counted down, entries are
        // to be copied, a cancelled entry may be queued, or jobs are timed.
        let (screen, notices) = (&mut self.screen, self.handle.notices());
        let timer = self.handle.granter().timings().job_timer();
        let is_needed = awaits_rewind
            || self.handle.granter().is_next_stale()
            || notices.awaits_demand()
            || screen.unreported > 0
            || screen.spared > 0
            || (!notices.has_notice() && timer.is_some_and(JobTimer::is_armed))
            || notices.wants_copy(self.handle.granter().received_total())
            || (screen.removals()).has_cancelled_from(self.handle.granter().received_total());
        if is_needed {
            notices.raise_attention();
        }
        next
    }

    /// Returns whether the batch that the consumer is in the middle of ends early, because it has
    /// been cancelled, the consumer has stopped, or the rest would overtake the retry of a message.
    #[inline(never)]
    pub(super) fn is_batch_cut_short(&mut self, ordinal: u64) -> bool {
        if self.is_stopped() || self.batch.awaits_retry() {
            self.batch.give_back();
            return true;
        }
        (self.screen.removals()).update_within(self.handle.granter(), ordinal)
            || self.batch.yield_to_retry()
    }

    fn busy_ns(&self) -> Option<u64> {
        let since_ns = self.screen.busy_since_ns?;
        Some(self.handle.shard().now_ns().saturating_sub(since_ns))
    }

    /// Returns whether the subscription has nothing ready for this consumer, which has just found no
    /// entry. If that is not known, asks the shard, whose answer wakes the consumer.
    pub(in crate::consumer) fn is_drained(&mut self) -> bool {
        if let Some(all) = &mut self.partitions {
            return all.is_drained();
        }
        let received = self.handle.granter().received_total();
        let is_drained = self.topic.durability == Durability::NonPersistent
            || self.handle.is_lease_caught_up()
            || self.handle.notices().is_drained(received);
        if !is_drained && self.screen.asked_at.replace(received) != Some(received) {
            self.acker.push(Data::new(
                self.acker.id(),
                Settlement::AskIfDrained(self.handle.notices().question(received)),
            ));
        }
        is_drained
    }

    /// Passes the missed messages that the application has not been told of to the shard, for another
    /// consumer to report. They include the removed entries in the queue, which nobody will receive now.
    pub(in crate::consumer) fn set_final_counts(&mut self) {
        let received = self.received();
        let (screen, granter) = (std::mem::take(&mut self.screen), self.handle.granter());
        let mut unreceived =
            (screen.removals.unwrap_or_default()).close(granter, received.messages);
        let current = self.current.iter().flat_map(|it| entries(it, self.taken));
        for (ordinal, messages) in self.converter.unreceived().chain(current) {
            unreceived.add(ordinal, messages);
        }
        while unreceived.needs_more() && !self.handle.is_reset_pending() {
            match self.handle.pop() {
                Some(Popped::Run(run)) => {
                    entries(&run, 0).for_each(|(ordinal, count)| unreceived.add(ordinal, count));
                }
                Some(Popped::Lease) => {}
                // A seek has started the count again.
                Some(Popped::Reset) => return,
                None => break,
            }
        }
        let counts = unreceived.finish(received, screen.missed, screen.unreported);
        self.handle.notices().set_final_counts(counts);
    }

    /// Discards the next entry if the application must not receive it. Returns whether it did.
    fn skip_if_void(&mut self, next: Next) -> bool {
        // Read first, so that the notices include every removal from before the entry became stale.
        let is_stale = self.handle.granter().is_next_stale();
        self.screen.removals().update(self.handle.granter());
        let ordinal = match (next, &self.current) {
            (Next::Run, Some(run)) => run.first_ordinal + u64::from(self.taken),
            // The entry has been decoded, so it is in the converter.
            _ => self.converter.next_ordinal().unwrap_or(u64::MAX),
        };
        // A cancelled entry was removed on purpose, so it is not missed. One that a lossy
        // subscription has dropped is.
        let received = self.handle.granter().received_total();
        let is_withdrawn = is_stale
            || self.screen.removals().is_cancelled(ordinal)
            || self.screen.removals().is_recalled(ordinal, received);
        // A stale entry normally comes again, but not if it had been removed by then.
        let is_lost = self.screen.removals().is_lost(ordinal, received);
        let is_dropped = ordinal < self.handle.notices().dropped_end() && self.screen.spared == 0;
        let is_late = !(is_withdrawn || is_dropped) && self.is_late(next);
        let Some(delivery) = (is_withdrawn || is_dropped || is_late)
            .then(|| self.take_queued())
            .flatten()
        else {
            return false;
        };
        // The shard counts a late entry as missed when it removes it.
        let is_dropped = is_dropped && !is_withdrawn;
        if is_lost || is_dropped {
            self.screen.unreported += u64::from(delivery.message_count());
        }
        self.screen.has_skipped |= is_dropped;
        // The skipped entry has used permits. An automatic window replaces them by itself. With
        // manual permits, the application would wait for messages that it has granted and never
        // gets, so grant them again.
        if self.window.is_manual() {
            self.handle.grant(delivery.message_count());
        }
        // Dropping a `Delivery` would apply the `OnDrop` action, but its parts settle nothing.
        let (held, _) = delivery.into_parts();
        if is_late {
            self.acker.apply_again_if_moved(held.id(), DeliveryOp::Late);
        }
        true
    }

    /// Removes the entry that [`Consumer::next_queued`] has found.
    fn take_queued(&mut self) -> Option<Delivery> {
        match self.converter.has_ready() {
            true => self.take_converted(),
            false => Some(self.take_from_run()),
        }
    }

    /// Removes what [`Next::Screened`] or [`Next::Converted`] refers to.
    #[inline(never)]
    pub(super) fn take_screened(&mut self) -> Option<Delivery> {
        let received = self.handle.granter().received_total();
        let (mut held, part) = self.take_queued()?.into_parts();
        if self.handle.notices().wants_copy(received) {
            held.isolate(&self.acker);
        }
        if self.screen.busy_since_ns.is_none()
            && (self.screen.spared > 0 || self.handle.notices().awaits_demand())
        {
            self.screen.busy_since_ns = Some(self.handle.shard().now_ns());
        }
        held.missed = self.screen.on_delivery();
        if self.acker.has_timeout() {
            self.acker
                .apply_again_if_moved(held.id(), DeliveryOp::Start);
        }
        if let Some(timer) = self.handle.granter().timings().job_timer() {
            self.begin_job(&held, timer);
        }
        Some(Delivery::new(held, part))
    }

    /// Starts to time an entry that the application is about to get, if the timer's budget allows
    /// that.
    fn begin_job(&self, held: &Held, timer: &JobTimer) {
        let (timings, started_ns) = (
            self.handle.granter().timings(),
            self.handle.shard().now_ns(),
        );
        // A converted entry comes here without `next_screened`.
        self.acker.end_job(|_| true, JobEnd::NextReceive);
        timings.on_take(held.ordinal, || started_ns);
        if timer.resume(started_ns) {
            self.handle.notices().raise_attention();
        }
        let entry = (held.ordinal, held.position());
        (self.acker).begin_job(timer, entry, held.redeliveries, started_ns);
    }
}

/// Returns the ordinal and the unacked messages of each entry of a run after the first `taken`.
fn entries(run: &Run, taken: u32) -> impl Iterator<Item = (u64, u32)> {
    run.entries_from(run.first_slot + taken, run.first_ordinal + u64::from(taken))
}
