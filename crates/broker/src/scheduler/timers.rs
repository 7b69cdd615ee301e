//! Timers on the monotonic clock and on the wall clock.

use pelton_ordered::OrderedSet;
use pelton_storage::{TopicKey, TopicSlot};

use crate::api::{RequestId, TopicId};
use crate::ids::{LimitId, SubId};

/// A timer on the monotonic clock, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A redelivery delay, election, throttle or seek grace period of a subscription.
    Subscription(SubId),
    /// The retry of a failed read at this ordinal. The key tells the topic from a later one in its slot.
    ReadRetry(TopicSlot, TopicKey, u64),
    /// The grant or return of an allotment, or the removal of an unused limit.
    SharedRate(LimitId),
    /// The periodic count of unacked messages.
    CountUnacked,
    /// The collection of the acks that busy pools have counted.
    DeferredAcks,
    /// The periodic reconciliation of shared tails.
    SweepTails,
    /// The periodic commit of the entries that senders have written to spools, and of their acks.
    Fold,
    /// Another attempt at the atomic writes that wait for room.
    RetryWrites,
    /// The check whether a dormant shared tail still needs its spare blocks.
    ShrinkTail(TopicId),
    /// The look at a shared tail whose producer has not ended its burst with a flush.
    EndBurst(TopicId),
    /// The next step in freeing the acked entries that lie behind an unacked one of a memory topic.
    Sweep(TopicId),
    /// The flight recorder's look for the slow entries of a subscription.
    Look(SubId),
    /// The watchdog's second check of a subscription that had delivered this many messages.
    Watchdog(SubId, u64),
    /// The end of a [`ShardOp::Sleep`](crate::ShardOp::Sleep).
    Reply(RequestId),
}

/// A timer in Unix milliseconds. It is kept in wall-clock time, so a clock step needs no
/// recomputation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WallTimer {
    DelayedDelivery(SubId),
    Expiry(TopicId),
    Retention(TopicId),
    Quota(TopicId),
    IdleNames(TopicId),
    Ids(TopicId),
}

/// The time for which a timer is set, stored by the timer's owner. `u64::MAX` means never.
///
/// Only [`TimerSet::set`] changes it, also after the timer has fired. So an owner cannot lose track of a
/// timer that is still set.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Deadline(u64);

impl Default for Deadline {
    fn default() -> Self {
        Self(u64::MAX)
    }
}

impl Deadline {
    pub(crate) fn at(&self) -> u64 {
        self.0
    }
}

/// The timers of one clock, ordered by deadline.
#[derive(Debug)]
pub(crate) struct TimerSet<T>(OrderedSet<(u64, T)>);

impl<T> Default for TimerSet<T> {
    fn default() -> Self {
        Self(OrderedSet::new())
    }
}

impl<T: Copy + Ord> TimerSet<T> {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a timer that cannot be cancelled.
    pub(crate) fn insert(&mut self, timer: T, at: u64) {
        self.0.insert((at, timer));
    }

    /// Moves a timer from `deadline` to `at`.
    pub(crate) fn set(&mut self, timer: T, deadline: &mut Deadline, at: u64) {
        if deadline.0 == at {
            return;
        }
        if deadline.0 != u64::MAX {
            self.0.remove(&(deadline.0, timer));
        }
        if at != u64::MAX {
            self.insert(timer, at);
        }
        deadline.0 = at;
    }

    pub(crate) fn cancel(&mut self, timer: T, deadline: &mut Deadline) {
        self.set(timer, deadline, u64::MAX);
    }

    #[inline(always)]
    pub(crate) fn next_due(&self) -> Option<u64> {
        if self.is_empty() {
            return None;
        }
        self.0.first().map(|&(at, _)| at)
    }

    #[inline(always)]
    pub(crate) fn pop_due(&mut self, now: u64) -> Option<T> {
        self.next_due().filter(|&at| at <= now)?;
        self.0.pop_first().map(|(_, timer)| timer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_a_timer_replaces_its_deadline() {
        let (mut timers, mut deadline) = (TimerSet::default(), Deadline::default());
        timers.set('a', &mut deadline, 5);
        timers.set('a', &mut deadline, 9);
        assert_eq!((timers.pop_due(8), timers.pop_due(9)), (None, Some('a')));
        timers.set('a', &mut deadline, 12);
        timers.cancel('a', &mut deadline);
        assert!(timers.is_empty());
    }
}
