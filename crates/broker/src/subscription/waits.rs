//! For how long a subscription has waited, by reason (`waitSeconds` of rule D150).
//!
//! The time from one pass to the next belongs to the one reason at which the first stopped, so the
//! times add up to the subscription's age. One that keeps up pays a comparison for it. Finding the
//! reason looks at one entry and one consumer, unlike `explain.rs`, which gives all that hold.

use serde::{Serialize, Serializer};

use crate::broker::SubIndex;
use crate::keyed::{hash_of, look_ahead_of};
use crate::selector::Selector;
use crate::subscription::{Consumer, Subscription};
use crate::{Broker, Why};

macro_rules! waits {
    ($($id:ident = $name:literal,)+) => {
        /// The kinds of [`Why`] at which a pass can stop.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Wait {
            $($id,)+
        }

        const NAMES: &[&str] = &[$($name,)+];
    };
}

waits! {
    CaughtUp = "caught_up",
    NoConsumer = "no_consumer",
    Paused = "paused",
    NoPermits = "no_permits",
    UnackedCap = "unacked_cap",
    RateLimited = "rate_limited",
    Lease = "lease_wait",
    Unwritable = "unwritable",
    KeyDraining = "key_draining",
    KeyBlocked = "key_blocked",
    KeyLookAheadFull = "key_look_ahead_full",
    KeyNoOwner = "key_no_owner",
    Failover = "failover_wait",
    AwaitDurable = "await_durable",
    AwaitDisk = "await_disk",
    ReadFailed = "read_failed",
    DeadLetterBlocked = "dead_letter_blocked",
    ReadMemoryFull = "read_memory_full",
    Damaged = "damaged",
    Delayed = "delayed",
    RedeliveryDelay = "redelivery_delay",
    DelayedIndexFull = "delayed_index_full",
    AckRangesFull = "ack_ranges_full",
    Seeking = "seeking",
    Moving = "moving",
    LogPoisoned = "log_poisoned",
    ShardBehind = "shard_behind",
}

/// Time that a subscription has waited since it was made or the engine was opened, by the `kind` of
/// [`Why`] at which its passes stopped. `shard_behind` is the wait for its next turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waited([u64; NAMES.len()]);

impl Waited {
    /// Every kind with its nanoseconds.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.iter().copied().zip(self.0)
    }
}

/// Seconds by kind, of those that have any.
impl Serialize for Waited {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let some = self.iter().filter(|&(_, ns)| ns > 0);
        serializer.collect_map(some.map(|(kind, ns)| (kind, ns as f64 / 1e9)))
    }
}

/// The wait that is on, and those before it.
#[derive(Clone, Debug)]
pub(crate) struct Waits {
    current: Wait,
    since_ns: u64,
    before: Waited,
    /// Since when it has had something to send without a break.
    pub(crate) behind_ns: u64,
}

impl Waits {
    pub(crate) fn new(now_ns: u64) -> Waits {
        Waits {
            current: Wait::NoConsumer,
            since_ns: now_ns,
            before: Waited::default(),
            behind_ns: now_ns,
        }
    }

    pub(crate) fn enter(&mut self, wait: Wait, now_ns: u64) {
        if self.current == Wait::CaughtUp {
            self.behind_ns = now_ns;
        }
        self.before.0[self.current as usize] += now_ns.saturating_sub(self.since_ns);
        (self.current, self.since_ns) = (wait, now_ns.max(self.since_ns));
    }

    pub(crate) fn until(&self, now_ns: u64) -> Waited {
        let mut waits = self.clone();
        waits.enter(self.current, now_ns);
        waits.before
    }
}

impl Wait {
    pub(crate) fn name(self) -> &'static str {
        NAMES[self as usize]
    }
}

impl Consumer {
    /// What keeps it from getting an entry, whatever the others do.
    pub(crate) fn blocked_by(&self) -> Option<Wait> {
        if self.account.available() <= 0 {
            Some(Wait::NoPermits)
        } else if self.blocked {
            Some(Wait::UnackedCap)
        } else {
            self.unwritable_ns.map(|_| Wait::Unwritable)
        }
    }
}

impl Subscription {
    /// Whether each of so many appended messages is done with, or in the hands of a consumer.
    #[inline(always)]
    fn has_sent_all(&self, appended: u64) -> bool {
        let done = self.acked_messages.wrapping_add(self.unacked);
        done.wrapping_add_signed(self.skipped_messages) >= appended
    }
}

impl Broker {
    /// After a pass over a topic that so many messages were appended to.
    #[inline(always)]
    pub(crate) fn look_at_wait(&mut self, index: SubIndex, appended: u64) {
        let sub = self.sub(index);
        if sub.waits.current != Wait::CaughtUp || !sub.has_sent_all(appended) {
            self.change_wait(index);
        }
    }

    #[cold]
    pub(crate) fn change_wait(&mut self, index: SubIndex) {
        let (wait, now_ns) = (self.wait_of(self.sub(index)), self.now.mono_ns);
        self.sub_mut(index).waits.enter(wait, now_ns);
    }

    fn wait_of(&self, sub: &Subscription) -> Wait {
        let takes_over = matches!(&sub.selector, Selector::Failover(it) if it.takeover().is_some());
        if sub.seeks > 0 {
            Wait::Seeking
        } else if sub.consumers.is_empty() {
            Wait::NoConsumer
        } else if sub.has_sent_all(self.topic_at(sub.topic).messages) {
            Wait::CaughtUp
        } else if sub.paused_ns.is_some() {
            Wait::Paused
        } else if sub.waits_for_tokens() {
            self.wait_at_limits(sub)
        } else if sub.wanted {
            Wait::ShardBehind
        } else if sub.holds.ranges_ns.is_some() {
            Wait::AckRangesFull
        } else if sub.blocked {
            Wait::UnackedCap
        } else if takes_over {
            Wait::Failover
        } else {
            self.wait_for_entry(sub)
        }
    }

    fn wait_for_entry(&self, sub: &Subscription) -> Wait {
        let is_owed = sub.owed_entries() > 0;
        match self.next_entry(sub).map(|reason| reason.why) {
            Some(Why::AwaitDisk { .. }) => Wait::AwaitDisk,
            Some(Why::ReadFailed { .. } | Why::ForeignEntry { .. }) => Wait::ReadFailed,
            Some(Why::ReadMemoryFull { .. }) => Wait::ReadMemoryFull,
            Some(Why::DelayedIndexFull { .. }) => Wait::DelayedIndexFull,
            _ if !sub.unreadable.is_empty() => Wait::ReadFailed,
            None => self.wait_for_consumer(sub),
            Some(_) if is_owed => self.wait_for_consumer(sub),
            Some(Why::AwaitDurable { .. }) if self.is_poisoned() => Wait::LogPoisoned,
            Some(Why::AwaitDurable { .. }) => Wait::AwaitDurable,
            Some(Why::Delayed { .. }) => Wait::Delayed,
            Some(Why::RedeliveryDelay { .. }) => Wait::RedeliveryDelay,
            Some(_) if sub.damaged.is_empty() => Wait::DeadLetterBlocked,
            Some(_) => Wait::Damaged,
        }
    }

    /// Of several consumers that all may not, the oldest stands for the others; of keys, the lowest
    /// entry that waits.
    fn wait_for_consumer(&self, sub: &Subscription) -> Wait {
        let Selector::KeyShared(order) = &sub.selector else {
            let slot = sub.selector.active().unwrap_or(sub.consumers[0]);
            let consumer = self.consumers[slot as usize].as_ref();
            // A grant may have come since the pass looked.
            return consumer
                .and_then(Consumer::blocked_by)
                .unwrap_or(Wait::NoPermits);
        };
        if order.in_replay() >= look_ahead_of(sub, &self.topic_at(sub.topic).policy) {
            return Wait::KeyLookAheadFull;
        }
        let lowest = sub.replay.first().map_or(sub.read, |(ordinal, _)| ordinal);
        let hash = hash_of(&self.log, sub.slot, lowest);
        match (order.owners().owner(hash), order.held(hash)) {
            (None, _) => Wait::KeyNoOwner,
            (Some(owner), Some((holder, _))) if owner != holder => Wait::KeyDraining,
            (Some(owner), _) if order.first_ready(owner).is_none() => Wait::RedeliveryDelay,
            _ => Wait::KeyBlocked,
        }
    }
}
