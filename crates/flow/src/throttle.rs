//! The throttling state of one subscription: its place in the queues of the rate limits, and its
//! counters.
//!
//! A dispatcher is limited by up to three *scopes* (engine, topic and subscription), each with one
//! token bucket for messages and one for bytes. `Limiter` makes the decisions, and keeps here what
//! has to last from one pass to the next.

use crate::scope::{ScopeKind, Share, Unit};
use crate::{Bytes, Entries, Messages};

/// Counters saturate here, so that they fit a signed 64-bit field.
const COUNT_MAX: u64 = i64::MAX.unsigned_abs();

/// The counters of one subscription. Arrays are `[scope][unit]` in the order of [`ScopeKind::ALL`]
/// and [`Unit::ALL`].
///
/// Counters are monotonic, written only by the shard, and saturate at 2^63 - 1. They survive type
/// changes, migrations and unloads, but not an engine restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ThrottleCounts {
    /// Passes that ended because a bucket had less than one token, once per bucket.
    pub events: [[u64; 2]; 3],
    /// Nanoseconds in which the bucket has set the pace: from such an event to the first pass that
    /// it did not refuse, as corrected by [`crate::Bottleneck`].
    pub throttled_ns: [[u64; 2]; 3],
    /// Messages that passes would have delivered without rate limits.
    pub withheld_messages: u64,
    /// Their stored bytes.
    pub withheld_bytes: u64,
}

/// The amounts held back by rate limits alone. See [`crate::Budget::withheld`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Withheld {
    pub(crate) entries: Entries,
    pub(crate) messages: Messages,
    pub(crate) bytes: Bytes,
}

/// The throttling state of one dispatcher. Migrates with its subscription.
#[derive(Clone, Debug, Default)]
pub struct Throttle {
    counts: ThrottleCounts,
    /// The buckets whose present refusal has been counted as an event. A bucket leaves the set when
    /// it admits an entry of this dispatcher, so repeated passes that get nothing count only once.
    counted: Buckets,
    /// When each bucket's present refusal began, by `scope * 2 + unit`.
    since_ns: [Option<u64>; 6],
    /// Whether the consumers are slower than the limits, so that the time of a refusal does not
    /// count.
    is_excused: bool,
    /// The scope in whose queue the dispatcher waits. It is in at most one queue at a time.
    pub(crate) queued: Option<ScopeKind>,
    /// The scopes at which the dispatcher reached the front of the queue, but could not use its
    /// turn because another scope refused it.
    ///
    /// It has to leave such a queue while it waits at the other scope, or it would block those
    /// behind it. If it then had to start at the back again, it could go from queue to queue
    /// without ever being first in both. So it keeps the turn until it has used it.
    pub(crate) saved_turns: Scopes,
    /// The messages and bytes that are left of an interrupted step. A *step* is the most that one
    /// turn may take from a bucket that others want too. If the tokens run out first, the
    /// dispatcher takes this rest after the refill.
    pub(crate) step_left: Option<(u64, u64)>,
    /// Its virtual time in each scope, which orders the queue so that all dispatchers get the same
    /// rate whatever the size of their entries.
    pub(crate) shares: [Share; 3],
    /// The scopes that count it among the dispatchers that want tokens.
    pub(crate) contended: Scopes,
}

impl Throttle {
    /// Returns the counters, including the time of ongoing refusals.
    #[must_use]
    pub fn counts(&self, now_ns: u64) -> ThrottleCounts {
        let mut counts = self.counts;
        for (index, since_ns) in self.since_ns.iter().enumerate() {
            if let Some(since_ns) = since_ns.filter(|_| !self.is_excused) {
                let spent_ns = now_ns.saturating_sub(since_ns);
                add(&mut counts.throttled_ns[index / 2][index % 2], spent_ns);
            }
        }
        counts
    }

    /// Sets whether refusals from `now_ns` on are left out of the throttled time.
    pub fn excuse(&mut self, now_ns: u64, is_excused: bool) {
        if is_excused != self.is_excused {
            self.counts = self.counts(now_ns);
            self.since_ns = self.since_ns.map(|it| it.and(Some(now_ns)));
            self.is_excused = is_excused;
        }
    }

    /// Counts time in which a bucket has set the pace without refusing a pass.
    pub(crate) fn add_time(&mut self, scope: ScopeKind, unit: Unit, ns: u64) {
        add(
            &mut self.counts.throttled_ns[scope as usize][unit as usize],
            ns,
        );
    }

    /// Returns the buckets that currently refuse the dispatcher, with the start of each refusal.
    pub fn refusals(&self) -> impl Iterator<Item = (ScopeKind, Unit, u64)> + '_ {
        self.since_ns
            .iter()
            .enumerate()
            .filter_map(|(index, since_ns)| {
                since_ns.map(|since_ns| (ScopeKind::ALL[index / 2], Unit::ALL[index % 2], since_ns))
            })
    }

    /// Returns the scope at which the dispatcher waits for its turn or for a token.
    #[must_use]
    pub fn waits_at(&self) -> Option<ScopeKind> {
        self.queued
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.queued.is_none()
            && self.contended == Scopes::default()
            && self.since_ns.iter().all(Option::is_none)
    }

    /// Returns whether a refusal by one of `buckets` would count before anything more is admitted.
    pub(crate) fn would_count(&self, buckets: Buckets) -> bool {
        !buckets.without(self.counted).is_empty()
    }

    /// Updates the counters after a pass. `admitted_by` are the buckets that have paid for its
    /// entries, and `refusing` those that were empty when it stopped. A bucket is in both if the
    /// pass has delivered some entries and then run out.
    ///
    /// A throttled dispatcher can run any number of passes that deliver nothing, because appends
    /// and grants schedule passes too. Counting each would measure that activity and not the limit.
    /// So a bucket counts one event when it begins to refuse, and no other until it has admitted
    /// something.
    pub(crate) fn note(
        &mut self,
        now_ns: u64,
        admitted_by: Buckets,
        refusing: Buckets,
        withheld: Withheld,
    ) {
        self.counted = self.counted.without(admitted_by);
        // A refusal goes on only if the bucket has admitted nothing and still refuses. Any other
        // has ended, and its duration is added to the throttled time.
        let lasting = refusing.without(admitted_by);
        for (index, since_ns) in self.since_ns.iter_mut().enumerate() {
            if !lasting.has(index)
                && let Some(since_ns) = since_ns.take()
                && !self.is_excused
            {
                let spent_ns = now_ns.saturating_sub(since_ns);
                add(
                    &mut self.counts.throttled_ns[index / 2][index % 2],
                    spent_ns,
                );
            }
        }
        let events = refusing.without(self.counted);
        // If nothing was withheld, another limit, such as the permits, would have stopped the pass
        // at the same entry. The rate limit is then not to blame.
        if withheld.entries.0 == 0 || events.is_empty() {
            return;
        }
        for index in (0..6).filter(|&index| events.has(index)) {
            add(&mut self.counts.events[index / 2][index % 2], 1);
            self.since_ns[index] = Some(now_ns);
        }
        add(&mut self.counts.withheld_messages, withheld.messages.0);
        add(&mut self.counts.withheld_bytes, withheld.bytes.0);
        self.counted = self.counted.with(events);
    }
}

fn add(counter: &mut u64, n: u64) {
    *counter = counter.saturating_add(n).min(COUNT_MAX);
}

/// A set of the six buckets, by `scope * 2 + unit`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Buckets(u8);

impl Buckets {
    pub(crate) const NONE: Self = Self(0);

    #[inline]
    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = (ScopeKind, Unit)> {
        (0..6)
            .filter(move |&index| self.has(index))
            .map(|index| (ScopeKind::ALL[index / 2], Unit::ALL[index % 2]))
    }

    pub(crate) fn insert(&mut self, scope: ScopeKind, unit: Unit) {
        self.0 |= 1 << (scope as usize * 2 + unit as usize);
    }

    pub(crate) fn limits(self, scope: ScopeKind) -> bool {
        Unit::ALL
            .iter()
            .any(|&unit| self.has(scope as usize * 2 + unit as usize))
    }

    fn has(self, index: usize) -> bool {
        self.0 & (1 << index) != 0
    }

    fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

/// A set of scopes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Scopes(u8);

impl Scopes {
    pub(crate) fn insert(&mut self, scope: ScopeKind) {
        self.0 |= 1 << scope as usize;
    }

    pub(crate) fn remove(&mut self, scope: ScopeKind) {
        self.0 &= !(1 << scope as usize);
    }

    pub(crate) fn contains(self, scope: ScopeKind) -> bool {
        self.0 & (1 << scope as usize) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(scope: ScopeKind, unit: Unit) -> Buckets {
        let mut buckets = Buckets::NONE;
        buckets.insert(scope, unit);
        buckets
    }

    fn one_withheld() -> Withheld {
        Withheld {
            entries: Entries(1),
            messages: Messages(3),
            bytes: Bytes(70),
        }
    }

    #[test]
    fn an_event_counts_again_only_after_its_bucket_admitted_something() {
        let topic = bucket(ScopeKind::Topic, Unit::Bytes);
        let none = Buckets::NONE;
        let mut throttle = Throttle::default();
        throttle.note(10, none, topic, one_withheld());
        throttle.note(20, none, topic, one_withheld());
        assert!(!throttle.would_count(topic));
        assert_eq!(throttle.counts(25).events[1], [0, 1]);
        assert_eq!(
            throttle.counts(25).throttled_ns[1],
            [0, 15],
            "it still lasts"
        );
        throttle.note(30, topic, topic, one_withheld());
        let counts = throttle.counts(30);
        assert_eq!(
            (counts.events[1], counts.throttled_ns[1]),
            ([0, 2], [0, 20])
        );
        assert_eq!((counts.withheld_messages, counts.withheld_bytes), (6, 140));
    }

    #[test]
    fn a_pass_that_ends_for_another_reason_ends_the_throttled_time_and_counts_nothing() {
        let broker = bucket(ScopeKind::Broker, Unit::Messages);
        let none = Buckets::NONE;
        let mut throttle = Throttle::default();
        throttle.note(0, none, broker, Withheld::default());
        assert_eq!(
            throttle.counts(9),
            ThrottleCounts::default(),
            "another limit refuses too"
        );
        throttle.note(100, none, broker, one_withheld());
        assert_eq!(throttle.refusals().collect::<Vec<_>>().len(), 1);
        throttle.note(130, none, none, Withheld::default());
        assert_eq!(throttle.counts(900).throttled_ns[0], [30, 0]);
        assert!(throttle.refusals().next().is_none());
    }

    #[test]
    fn counter_32bit_counters_stop_at_the_largest_signed_number() {
        for seed in [
            (1 << 31) - 10,
            (1 << 32) - 10,
            (1 << 53) - 10,
            COUNT_MAX - 10,
        ] {
            let mut counter = seed;
            add(&mut counter, 20);
            assert_eq!(counter, (seed + 20).min(COUNT_MAX));
            add(&mut counter, u64::MAX);
            assert_eq!(counter, COUNT_MAX);
        }
        let topic = bucket(ScopeKind::Topic, Unit::Messages);
        let mut throttle = Throttle::default();
        throttle.note(u64::MAX, Buckets::NONE, topic, one_withheld());
        assert_eq!(throttle.counts(0).throttled_ns[1][0], 0, "time went back");
        let mut long = Throttle::default();
        long.note(0, Buckets::NONE, topic, one_withheld());
        assert_eq!(long.counts(u64::MAX).throttled_ns[1][0], COUNT_MAX);
    }
}
