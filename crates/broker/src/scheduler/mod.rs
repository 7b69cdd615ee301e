//! Work deferred to the end of the turn or to a timer.

mod due_queue;
mod read_line;
mod tails;
mod timers;

use std::collections::VecDeque;

use pelton_flow::Spent;
use pelton_ordered::OrderedSet;

use self::tails::SWEEP_NS;
use crate::api::{NS_PER_MS, Now, TopicId};
use crate::ids::SubId;

pub(crate) use due_queue::DueQueue;
pub(crate) use read_line::{Place as ReadPlace, ReadLine};
use tails::Tails;
pub(crate) use tails::{BACKOFF_MAX, next_backoff};
pub(crate) use timers::{Deadline, Timer, TimerSet, WallTimer};

/// The longest sleep while something waits for a wall-clock time, since a clock step causes no wake-up.
pub(crate) const WALL_CLOCK_POLL_MS: u64 = 1_000;

/// Independent work lists and timers.
///
/// They may name a subscription or a topic that is gone. Such an id resolves to nothing: that of a
/// subscription has a generation, and that of a topic is reused only after [`Scheduler::forget_topic`].
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    /// Subscriptions that need a dispatch pass, in order.
    pub(crate) run_queue: VecDeque<SubId>,
    /// Rate-limited subscriptions that entered the run queue and do not contend for tokens yet.
    pub(crate) contenders: Vec<SubId>,
    /// Rate-limited subscriptions whose read leases have ended, with their last takes. The limits
    /// have yet to take back their tokens.
    pub(crate) ended_leases: Vec<(SubId, Spent)>,
    pub(crate) read_line: ReadLine,
    /// Subscriptions that need a pass after the next disk operation, which may have stored their attempts.
    pub(crate) awaiting_commit: OrderedSet<SubId>,
    /// Subscriptions with acks to write to the log.
    pub(crate) acked: WorkList<SubId>,
    /// Topics that may have new entries, for which the next dispatch looks.
    pub(crate) published: WorkList<TopicId>,
    pub(crate) to_trim: WorkList<TopicId>,
    pub(crate) to_evict: WorkList<TopicId>,
    /// Topics with load to report. Without a balancer this is every topic, so removal must not scan.
    pub(crate) active: OrderedSet<TopicId>,
    /// The memory topics that have reported load, and have not been found empty since.
    pub(crate) may_hold_messages: OrderedSet<TopicId>,
    /// Topics that have had a lossy subscription or a continuous view since memory was last short.
    pub(crate) share_holders: OrderedSet<TopicId>,
    /// Topics whose sends have had to wait for room since the last search for cycles.
    pub(crate) full_topics: OrderedSet<TopicId>,
    pub(crate) tails: Tails,
    pub(crate) timers: TimerSet<Timer>,
    pub(crate) wall_timers: TimerSet<WallTimer>,
}

impl Scheduler {
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.run_queue.is_empty()
            && self.acked.is_empty()
            && self.to_trim.is_empty()
            && self.tails.to_renew.is_empty()
    }

    /// Removes a topic that moves away from all lists, because one that arrives may get its id. The topic
    /// has cancelled its timers.
    ///
    /// The pattern has no `..`, so a new list does not compile until it is classified.
    pub(crate) fn forget_topic(&mut self, id: TopicId) {
        let Scheduler {
            run_queue: _,
            contenders: _,
            ended_leases: _,
            read_line: _,
            awaiting_commit: _,
            acked: _,
            timers: _,
            wall_timers: _,
            published,
            to_trim,
            to_evict,
            active,
            may_hold_messages,
            share_holders,
            full_topics,
            tails,
        } = self;
        for list in [published, to_trim, to_evict] {
            list.remove(id);
        }
        for set in [active, may_hold_messages, share_holders, full_topics] {
            set.remove(&id);
        }
        tails.forget(id);
    }

    /// Includes a topic in the periodic sweep of shared tails.
    pub(crate) fn list_tail(&mut self, id: TopicId, now_ns: u64) {
        if self.tails.list(id) {
            self.timers.insert(Timer::SweepTails, now_ns + SWEEP_NS);
        }
    }

    /// Makes sure of a fold within the ack delay, and no later than a sweep would come.
    pub(crate) fn plan_fold(&mut self, now_ns: u64, ack_delay_ns: u64) {
        if !std::mem::replace(&mut self.tails.is_fold_due, true) {
            let acks_ns =
                (self.tails.acks_due_ns).get_or_insert(now_ns.saturating_add(ack_delay_ns));
            (self.timers).insert(Timer::Fold, (*acks_ns).min(now_ns + SWEEP_NS));
        }
    }

    /// Sets the timer for the rest of a sweep, or for the next one.
    pub(crate) fn end_sweep_step(&mut self, now_ns: u64) {
        if let Some(wait_ns) = self.tails.end_sweep_step() {
            self.timers.insert(Timer::SweepTails, now_ns + wait_ns);
        }
    }

    /// Returns when to check the wall-clock timers next, in monotonic nanoseconds.
    #[inline]
    pub(crate) fn next_wall_check_ns(&self, now: Now) -> Option<u64> {
        let wait_ms = self.wall_timers.next_due()?.saturating_sub(now.wall_ms);
        Some(now.mono_ns + wait_ms.min(WALL_CLOCK_POLL_MS) * NS_PER_MS)
    }
}

/// A list without duplicates. Each item's owner stores the membership flag and clears it when it
/// does the work.
#[derive(Debug)]
pub(crate) struct WorkList<T>(Vec<T>);

impl<T> Default for WorkList<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> WorkList<T> {
    #[inline(always)]
    pub(crate) fn push(&mut self, id: T, queued: &mut bool) {
        if !*queued {
            *queued = true;
            self.0.push(id);
        }
    }

    #[inline(always)]
    pub(crate) fn pop(&mut self) -> Option<T> {
        self.0.pop()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter()
    }

    fn remove(&mut self, id: T)
    where
        T: PartialEq,
    {
        self.0.retain(|it| *it != id);
    }

    pub(crate) fn take(&mut self) -> Vec<T> {
        std::mem::take(&mut self.0)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
