//! The rule that decides whether a consumer gets an entry.
//!
//! An entry reaches a consumer in one of two ways: the shard delivers it in a dispatch pass, or the
//! consumer takes it from the topic's shared tail under a read lease. Both ask [`Judge::judge`]. So
//! does the shard when it accounts for a lease's takes afterwards, and a producer that decides
//! whether to wake a sleeping consumer.
//!
//! A pass has chosen the consumer and removed expired entries before it asks, so it sets only its
//! budget. It finds hashes and expiry times with the same functions, [`routing_hash`] and
//! [`expires_ms`].

use crate::{Amounts, Budget, Bytes, Messages};

/// What [`Judge::judge`] needs to know of an entry. It asks only for what its limits require.
pub trait Judged {
    /// Returns the entry's index in its topic.
    fn ordinal(&self) -> u64;
    /// Returns the permits that it costs.
    fn messages(&self) -> u32;
    /// Returns its stored size.
    fn bytes(&self) -> u32;
    /// Returns the hash of its key, or 0 if it has none.
    fn key_hash(&self) -> u32;
    /// Returns its publish time in Unix milliseconds.
    fn publish_ms(&self) -> u64;
    /// Returns its own deadline in Unix milliseconds, or 0 if it has none.
    fn deadline_ms(&self) -> u64;
}

/// The decision about one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judgement {
    /// The consumer gets the entry. It has been charged to the limits.
    Take,
    /// The entry belongs to another consumer of the subscription.
    Skip,
    /// The consumer can go no further.
    Stop(Halt),
}

/// Why a consumer cannot go past an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halt {
    /// The entry is at or beyond the end ordinal.
    End,
    /// The entry is a batch, and the consumers take turns. Turns assume that an entry costs one permit.
    Batch,
    /// The entry is past its deadline or the topic's age limit.
    Expired,
    /// The entry does not fit whole in the remaining room.
    Room,
    /// The permits, or another part of a pass's [`Budget`], are used up.
    Permits,
}

/// Selects the entries that belong to one consumer of a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Filter {
    /// Every entry.
    #[default]
    All,
    /// The entries whose ordinal leaves the remainder `turn` when it is divided by `consumers`.
    Turn {
        /// The number of consumers that take turns.
        consumers: u32,
        /// This consumer's place among them.
        turn: u32,
    },
    /// The entries whose [`routing_hash`] is in the set.
    Hashes(HashSet16),
}

/// A set of routing hashes, as a bitmap of 8 KiB.
#[derive(Clone, PartialEq, Eq)]
pub struct HashSet16(Box<[u64; 1 << 10]>);

impl Default for HashSet16 {
    fn default() -> Self {
        Self(Box::new([0; _]))
    }
}

impl HashSet16 {
    /// Adds the hashes from `first` to `last`, both included.
    pub fn insert(&mut self, first: u16, last: u16) {
        for word in first / 64..=last / 64 {
            let (low, high) = (first.max(word * 64) % 64, last.min(word * 64 + 63) % 64);
            self.0[usize::from(word)] |= u64::MAX << low & u64::MAX >> (63 - high);
        }
    }

    /// Returns whether the set has `hash`.
    #[inline(always)]
    #[must_use]
    pub fn contains(&self, hash: u16) -> bool {
        self.0[usize::from(hash / 64)] >> (hash % 64) & 1 == 1
    }
}

impl std::fmt::Debug for HashSet16 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let hashes: u32 = self.0.iter().map(|word| word.count_ones()).sum();
        write!(f, "{hashes} hashes")
    }
}

/// Returns the hash by which Key_Shared routes an entry. Entries without a key are spread by
/// ordinal. The result is never 0, which stands for "no hash".
#[inline(always)]
#[must_use]
pub fn routing_hash(key_hash: u32, ordinal: u64) -> u16 {
    let hash = match key_hash {
        0 => ordinal.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48,
        hash => u64::from(hash),
    };
    (hash as u16).max(1)
}

/// The limits that admit an entry of any size while they have anything left.
pub trait Admit {
    /// Charges an entry and returns `true`, or returns `false` and charges nothing.
    fn try_admit(&mut self, messages: u32, bytes: u32) -> bool;
}

impl Admit for &mut Budget {
    #[inline(always)]
    fn try_admit(&mut self, messages: u32, bytes: u32) -> bool {
        (self.admit(Messages(messages.into()), Bytes(bytes.into()))).is_ok()
    }
}

/// The permits of a consumer that takes entries itself.
#[derive(Clone, Copy, Debug)]
pub struct PermitsLeft {
    granted: u32,
    spent: u32,
}

impl PermitsLeft {
    /// Starts with `permits`.
    #[inline(always)]
    #[must_use]
    pub fn new(permits: u32) -> PermitsLeft {
        PermitsLeft {
            granted: permits,
            spent: 0,
        }
    }

    /// Returns the messages of the admitted entries.
    #[inline(always)]
    #[must_use]
    pub fn spent(&self) -> u32 {
        self.spent
    }
}

impl Admit for PermitsLeft {
    #[inline(always)]
    fn try_admit(&mut self, messages: u32, _bytes: u32) -> bool {
        let admits = self.spent < self.granted;
        if admits {
            // A run has at most 1,024 entries of at most 2^21 messages.
            self.spent = self.spent.wrapping_add(messages);
        }
        admits
    }
}

/// Admits everything, for a caller that only asks whose entry it is.
#[derive(Clone, Copy, Debug)]
pub struct Unlimited;

impl Admit for Unlimited {
    #[inline(always)]
    fn try_admit(&mut self, _messages: u32, _bytes: u32) -> bool {
        true
    }
}

/// Judges consecutive entries for one consumer, and charges those that it takes.
///
/// Every limit but `permits` is optional. The methods are inlined, so a caller pays only for the
/// limits that it sets.
#[derive(Debug)]
pub struct Judge<'a, A> {
    permits: A,
    filter: Option<&'a Filter>,
    end: Option<u64>,
    room: Option<Amounts>,
    /// The time and the topic's age limit, in milliseconds.
    time: Option<(u64, u64)>,
}

impl<'a, A: Admit> Judge<'a, A> {
    /// Creates a judge that takes every entry until `permits` are used up.
    #[inline(always)]
    pub fn new(permits: A) -> Self {
        Judge {
            permits,
            filter: None,
            end: None,
            room: None,
            time: None,
        }
    }

    /// Skips the entries that `filter` does not select.
    #[inline(always)]
    #[must_use]
    pub fn with_filter(mut self, filter: &'a Filter) -> Self {
        self.filter = Some(filter);
        self
    }

    /// Stops at the ordinal `end`, even if the filter would skip it.
    #[inline(always)]
    #[must_use]
    pub fn with_end(mut self, end: u64) -> Self {
        self.end = Some(end);
        self
    }

    /// Takes only entries that fit whole in `room`. Several leases can share a limit, which would be
    /// exceeded by one entry for each of them if they could overdraw their parts.
    #[inline(always)]
    #[must_use]
    pub fn with_room(mut self, room: Amounts) -> Self {
        self.room = Some(room);
        self
    }

    /// Stops at an entry that has expired by `now_ms`, if that is given. See [`expires_ms`].
    #[inline(always)]
    #[must_use]
    pub fn with_time(mut self, now_ms: Option<u64>, max_age_ms: u64) -> Self {
        self.time = now_ms.map(|now_ms| (now_ms, max_age_ms));
        self
    }

    /// Returns what is left of the permits.
    #[inline(always)]
    pub fn permits(&self) -> &A {
        &self.permits
    }

    /// Decides about the next entry.
    #[inline(always)]
    pub fn judge(&mut self, entry: &impl Judged) -> Judgement {
        if self.end.is_some_and(|end| entry.ordinal() >= end) {
            return Judgement::Stop(Halt::End);
        }
        let is_selected = match self.filter {
            None | Some(Filter::All) => true,
            Some(Filter::Turn { .. }) if entry.messages() != 1 => {
                return Judgement::Stop(Halt::Batch);
            }
            Some(&Filter::Turn { consumers, turn }) => {
                entry.ordinal() % u64::from(consumers) == u64::from(turn)
            }
            Some(Filter::Hashes(hashes)) => {
                hashes.contains(routing_hash(entry.key_hash(), entry.ordinal()))
            }
        };
        if !is_selected {
            return Judgement::Skip;
        }
        if let Some((now_ms, max_age_ms)) = self.time
            && now_ms >= expires_ms(entry.publish_ms(), max_age_ms, entry.deadline_ms())
        {
            return Judgement::Stop(Halt::Expired);
        }
        let cost = Amounts::of_entry(entry.messages(), entry.bytes());
        if self.room.is_some_and(|room| !room.covers(cost)) {
            return Judgement::Stop(Halt::Room);
        }
        if !self.permits.try_admit(entry.messages(), entry.bytes()) {
            return Judgement::Stop(Halt::Permits);
        }
        if let Some(room) = &mut self.room {
            *room = room.zip(cost, u64::wrapping_sub);
        }
        Judgement::Take
    }
}

/// Returns the Unix millisecond from which an entry is no longer delivered: `max_age_ms` after
/// `since_ms`, or its own deadline if that is earlier. 0 stands for no limit and no deadline, and
/// the result is `u64::MAX` if there is neither.
#[inline(always)]
#[must_use]
pub fn expires_ms(since_ms: u64, max_age_ms: u64, deadline_ms: u64) -> u64 {
    let old_ms = match max_age_ms {
        0 => u64::MAX,
        _ => since_ms.saturating_add(max_age_ms),
    };
    match deadline_ms {
        0 => old_ms,
        _ => old_ms.min(deadline_ms),
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::Judgement::{Skip, Stop, Take};
    use super::*;

    /// The ordinal, the messages, the key hash and the deadline of an entry of 10 bytes that was
    /// published at 1,000 ms.
    struct Entry(u64, u32, u32, u64);

    impl Judged for Entry {
        fn ordinal(&self) -> u64 {
            self.0
        }
        fn messages(&self) -> u32 {
            self.1
        }
        fn bytes(&self) -> u32 {
            10
        }
        fn key_hash(&self) -> u32 {
            self.2
        }
        fn publish_ms(&self) -> u64 {
            1_000
        }
        fn deadline_ms(&self) -> u64 {
            self.3
        }
    }

    #[test]
    fn permits_can_be_overdrawn_by_one_entry_and_room_cannot() {
        let batches = |mut judge: Judge<'_, PermitsLeft>| {
            [0, 1, 2].map(|ordinal| judge.judge(&Entry(ordinal, 4, 0, 0)))
        };
        let five_permits = Judge::new(PermitsLeft::new(5));
        assert_eq!(batches(five_permits), [Take, Take, Stop(Halt::Permits)]);
        for (entries, messages, bytes) in [(1, 99, 99), (99, 7, 99), (99, 99, 19)] {
            let room = Amounts {
                entries,
                messages,
                bytes,
            };
            let judge = Judge::new(PermitsLeft::new(99)).with_room(room);
            assert_eq!(batches(judge), [Take, Stop(Halt::Room), Stop(Halt::Room)]);
        }
    }

    #[test]
    fn turns_stop_at_a_batch_and_at_the_end_whoever_they_belong_to() {
        let filter = Filter::Turn {
            consumers: 3,
            turn: 1,
        };
        let mut judge = Judge::new(Unlimited).with_filter(&filter).with_end(6);
        let entries = [(3, 1), (4, 1), (5, 2), (6, 1)];
        assert_eq!(
            entries.map(|(ordinal, messages)| judge.judge(&Entry(ordinal, messages, 0, 0))),
            [Skip, Take, Stop(Halt::Batch), Stop(Halt::End)]
        );
    }

    #[test]
    fn an_expired_entry_stops_only_its_own_consumer() {
        let mut hashes = HashSet16::default();
        hashes.insert(7, 7);
        let filter = Filter::Hashes(hashes);
        let judge = |now_ms, key_hash, deadline_ms| {
            let judge = Judge::new(Unlimited).with_filter(&filter);
            (judge.with_time(Some(now_ms), 500)).judge(&Entry(0, 1, key_hash, deadline_ms))
        };
        assert_eq!([judge(1_499, 7, 0), judge(1_099, 7, 1_100)], [Take; 2]);
        let expired = [judge(1_500, 7, 0), judge(1_100, 7, 1_100)];
        assert_eq!(expired, [Stop(Halt::Expired); 2]);
        assert_eq!(judge(1_500, 8, 0), Skip);
    }

    #[test]
    fn a_hash_set_has_exactly_its_ranges() {
        for (first, last) in [(0, 0), (5, 63), (63, 64), (100, 1_000), (65_472, 65_535)] {
            let mut hashes = HashSet16::default();
            hashes.insert(first, last);
            let found = (0..=u16::MAX).filter(|&hash| hashes.contains(hash));
            assert!(found.eq(first..=last), "{first}..={last}");
        }
    }
}
