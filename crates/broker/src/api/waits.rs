//! A subscription's wait times by reason (`waitSeconds`).
//!
//! The time between two passes is attributed to the reason at which the first stopped, so the times
//! add up to the subscription's age.

use serde::{Serialize, Serializer};

macro_rules! waits {
    ($($id:ident = $name:literal,)+) => {
        /// The kinds of [`crate::Why`] at which a pass can stop.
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
    Allotment = "lease_wait",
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
    AckRangesFull = "ack_ranges_full",
    Seeking = "seeking",
    Moving = "moving",
    LogPoisoned = "log_poisoned",
    ShardBehind = "shard_behind",
    MemoryFull = "memory_full",
    ConsumerSlow = "consumer_slow",
}

/// Time waited since the subscription's creation or the engine's start, by the `kind` of
/// [`crate::Why`]. `shard_behind` is the wait for the next turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waited([u64; NAMES.len()]);

impl Waited {
    /// Returns every kind with its time in nanoseconds.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.iter().copied().zip(self.0)
    }

    pub(crate) fn sum(&self, kinds: &[Wait]) -> u64 {
        kinds.iter().map(|&it| self.0[it as usize]).sum()
    }
}

/// Serializes the non-zero times in seconds.
impl Serialize for Waited {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let some = self.iter().filter(|&(_, ns)| ns > 0);
        serializer.collect_map(some.map(|(kind, ns)| (kind, ns as f64 / 1e9)))
    }
}

/// The current wait, and the totals of earlier ones.
#[derive(Clone, Debug)]
pub(crate) struct Waits {
    current: Wait,
    since_ns: u64,
    before: Waited,
    /// When the subscription was last caught up.
    behind_ns: u64,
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

    pub(crate) fn is_caught_up(&self) -> bool {
        self.current == Wait::CaughtUp
    }

    pub(crate) fn current(&self) -> Wait {
        self.current
    }

    pub(crate) fn behind_ns(&self) -> u64 {
        self.behind_ns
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
