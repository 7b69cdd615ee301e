//! The attempts at the unacked entries of one cursor, as the log keeps them for its checkpoints.

use std::ops::Range;

use pelton_ordered::{OrderedMap, OrdinalMap};

use crate::format::attempts::{Attempts, DeadReason};

const COUNT_BITS: u32 = 9;
const COUNT_MAX: u64 = (1 << COUNT_BITS) - 1;
const REASON_BITS: u32 = 3;
const REASON_MAX: u64 = (1 << REASON_BITS) - 1;

/// A time, the reason of a dead letter and two small counts in one word, which is all that most entries have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed(2))]
struct Packed(u64);

impl Packed {
    /// Stands for attempts that do not fit.
    const OTHER: Packed = Packed(u64::MAX);

    fn new(attempts: Attempts) -> Packed {
        let counts = u64::from(attempts.nacks) << COUNT_BITS | u64::from(attempts.deliveries);
        let above = attempts.due_ms << REASON_BITS | attempts.dead.map_or(0, |it| it as u64);
        let packed = Packed(above << (2 * COUNT_BITS) | counts);
        match packed.unpack() == attempts {
            true => packed,
            false => Packed::OTHER,
        }
    }

    fn unpack(self) -> Attempts {
        let above = self.0 >> (2 * COUNT_BITS);
        Attempts {
            due_ms: above >> REASON_BITS,
            dead: (DeadReason::ALL.into_iter()).find(|&it| it as u64 == above & REASON_MAX),
            nacks: (self.0 >> COUNT_BITS & COUNT_MAX) as u32,
            deliveries: (self.0 & COUNT_MAX) as u32,
            ..Attempts::default()
        }
    }
}

/// Removes the keys `from..to` of a map that is mostly empty.
pub(super) fn remove_range<K: Ord + Copy, V>(map: &mut OrderedMap<K, V>, from: K, to: K) {
    while !map.is_empty()
        && let Some((&key, _)) = map.range(from..to).next()
    {
        map.remove(&key);
    }
}

/// Attempts by ordinal. An entry that waits for a retry takes 10 bytes.
#[derive(Debug, Default)]
pub(super) struct AttemptsMap {
    packed: OrdinalMap<Packed>,
    /// The entries that are [`Packed::OTHER`].
    others: OrderedMap<u64, Attempts>,
}

impl AttemptsMap {
    pub(super) fn insert(&mut self, ordinal: u64, attempts: Attempts) {
        let packed = Packed::new(attempts);
        match packed == Packed::OTHER {
            true => self.others.insert(ordinal, attempts),
            false => self.others.remove(&ordinal),
        };
        self.packed.insert(ordinal, packed);
    }

    #[inline]
    pub(super) fn remove(&mut self, ordinals: Range<u64>) {
        if self.packed.has_any_in(&ordinals) {
            remove_range(&mut self.others, ordinals.start, ordinals.end);
            self.packed.remove(ordinals);
        }
    }

    pub(super) fn iter_from(&self, first: u64) -> impl Iterator<Item = (u64, Attempts)> {
        (self.packed.range(first..u64::MAX)).map(|(ordinal, packed)| match packed {
            Packed::OTHER => (ordinal, self.others[&ordinal]),
            _ => (ordinal, packed.unpack()),
        })
    }

    pub(super) fn bytes(&self) -> usize {
        self.packed.bytes() + 2 * self.others.len() * size_of::<(u64, Attempts)>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::attempts::Running;

    #[test]
    fn attempts_are_kept_whether_or_not_they_fit_a_word() {
        let with = |nacks, deliveries, due_ms| Attempts {
            nacks,
            deliveries,
            due_ms,
            ..Attempts::default()
        };
        let all = [
            Attempts {
                dead: Some(DeadReason::Deadline),
                ..with(3, 4, 1_800_000_000_000)
            },
            with(512, 0, 1),
            with(0, 512, 1),
            with(0, 0, 1 << 43),
            with(511, 511, (1 << 43) - 1),
            Attempts {
                running: Running::Alone,
                ..Attempts::default()
            },
        ];
        let mut map = AttemptsMap::default();
        (0..).zip(all).for_each(|(at, it)| map.insert(at, it));
        assert!(map.iter_from(0).eq((0..).zip(all)));
        assert_eq!(map.others.len(), all.len() - 2);
        map.insert(1, all[0]);
        map.remove(2..6);
        assert!(map.iter_from(0).eq([(0, all[0]), (1, all[0])]) && map.others.is_empty());
    }
}
