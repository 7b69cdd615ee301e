//! The history of each entry that has returned, in 18 bytes unless it is unusual.

use std::ops::Range;

use pelton_ordered::{OrderedMap, OrdinalMap};
use pelton_storage::{Attempts, DeadReason};

/// When the last delay of an entry ends, or has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Due {
    #[default]
    Never,
    /// A monotonic time, for a delay that has begun in this run of the engine.
    MonoNs(u64),
    /// The stored time of a delay from before a restart.
    WallMs(u64),
    /// It is the suspect of a crash, and the search decides when it runs.
    Search,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// Its `due_ms` is not used.
    pub(super) attempts: Attempts,
    pub(super) due: Due,
    /// The stored hash of its key, from its first wait on. A waiting entry keeps no index record.
    pub(super) key_hash: Option<u32>,
    /// Whether it waits for `due` now.
    pub(super) is_waiting: bool,
    /// Whether it has run and returned, as opposed to being prefetched or left behind at a stop.
    pub(super) is_retry: bool,
    /// Whether the log has a record of its attempts, which must then be kept up to date.
    pub(super) is_stored: bool,
    /// Whether its delay is from before a restart, and dispatch has not reached the entry since.
    pub(super) has_restored_delay: bool,
    /// How often it has been released. That is not stored.
    pub(super) releases: u8,
}

const IS_MONO: u8 = 1;
const IS_WALL: u8 = 1 << 1;
const IS_SEARCH: u8 = IS_MONO | IS_WALL;
const HAS_KEY_HASH: u8 = 1 << 2;
const IS_WAITING: u8 = 1 << 3;
const IS_RETRY: u8 = 1 << 4;
const IS_STORED: u8 = 1 << 5;
const HAS_RESTORED_DELAY: u8 = 1 << 6;
/// Its attempts are in [`Records::unusual`].
const IS_UNUSUAL: u8 = 1 << 7;

/// The values of [`Packed::releases`] above this one stand for the reasons of a dead letter, which is
/// not released again.
const RELEASES_MAX: u8 = u8::MAX - DeadReason::ALL.len() as u8;

#[derive(Clone, Copy, Debug)]
#[repr(C, packed(2))]
struct Packed {
    due: u64,
    key_hash: u32,
    nacks: u8,
    deliveries: u8,
    releases: u8,
    flags: u8,
}

impl Packed {
    fn new(record: &Record) -> Packed {
        let (due, kind) = match record.due {
            Due::Never => (0, 0),
            Due::MonoNs(ns) => (ns, IS_MONO),
            Due::WallMs(ms) => (ms, IS_WALL),
            Due::Search => (0, IS_SEARCH),
        };
        let flag = |flag: u8, is_set: bool| flag * u8::from(is_set);
        let mut packed = Packed {
            due,
            key_hash: record.key_hash.unwrap_or(0),
            nacks: record.attempts.nacks as u8,
            deliveries: record.attempts.deliveries as u8,
            releases: match record.attempts.dead {
                Some(reason) => RELEASES_MAX + reason as u8,
                None => record.releases.min(RELEASES_MAX),
            },
            flags: kind
                | flag(HAS_KEY_HASH, record.key_hash.is_some())
                | flag(IS_WAITING, record.is_waiting)
                | flag(IS_RETRY, record.is_retry)
                | flag(IS_STORED, record.is_stored)
                | flag(HAS_RESTORED_DELAY, record.has_restored_delay),
        };
        packed.flags |= flag(IS_UNUSUAL, packed.counts() != record.attempts);
        packed
    }

    fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    fn counts(self) -> Attempts {
        Attempts {
            nacks: self.nacks.into(),
            deliveries: self.deliveries.into(),
            dead: (DeadReason::ALL.into_iter())
                .find(|&it| self.releases == RELEASES_MAX + it as u8),
            ..Attempts::default()
        }
    }

    fn due(self) -> Due {
        match self.flags & (IS_MONO | IS_WALL) {
            0 => Due::Never,
            IS_MONO => Due::MonoNs(self.due),
            IS_WALL => Due::WallMs(self.due),
            _ => Due::Search,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Records {
    packed: OrdinalMap<Packed>,
    /// The attempts that have more than two small counts, such as those of a crash's suspects.
    unusual: OrderedMap<u64, Attempts>,
}

impl Records {
    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        self.packed.is_empty()
    }

    pub(super) fn len(&self) -> u64 {
        self.packed.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        (self.packed.bytes() + 2 * self.unusual.len() * size_of::<(u64, Attempts)>()) as u64
    }

    #[inline(always)]
    pub(super) fn has_any_in(&self, ordinals: &Range<u64>) -> bool {
        self.packed.has_any_in(ordinals)
    }

    #[inline]
    pub(super) fn get(&self, ordinal: u64) -> Option<Record> {
        (!self.is_empty()).then(|| self.search(ordinal))?
    }

    #[inline(never)]
    fn search(&self, ordinal: u64) -> Option<Record> {
        Some(self.unpack(ordinal, *self.packed.get(ordinal)?))
    }

    fn unpack(&self, ordinal: u64, packed: Packed) -> Record {
        Record {
            attempts: match packed.has(IS_UNUSUAL) {
                true => self.unusual[&ordinal],
                false => packed.counts(),
            },
            due: packed.due(),
            key_hash: packed.has(HAS_KEY_HASH).then_some(packed.key_hash),
            is_waiting: packed.has(IS_WAITING),
            is_retry: packed.has(IS_RETRY),
            is_stored: packed.has(IS_STORED),
            has_restored_delay: packed.has(HAS_RESTORED_DELAY),
            releases: Some(packed.releases)
                .filter(|&it| it <= RELEASES_MAX)
                .unwrap_or(0),
        }
    }

    #[inline(never)]
    pub(super) fn set(&mut self, ordinal: u64, record: &Record) {
        let packed = Packed::new(record);
        match packed.has(IS_UNUSUAL) {
            true => self.unusual.insert(ordinal, record.attempts),
            false => self.unusual.remove(&ordinal),
        };
        self.packed.insert(ordinal, packed);
    }

    /// Changes the record of an entry, which gets one if it has none.
    pub(super) fn change<T>(&mut self, ordinal: u64, change: impl FnOnce(&mut Record) -> T) -> T {
        let mut record = self.get(ordinal).unwrap_or_default();
        let result = change(&mut record);
        self.set(ordinal, &record);
        result
    }

    pub(super) fn remove(&mut self, ordinals: Range<u64>) {
        ordinals.clone().for_each(|it| _ = self.unusual.remove(&it));
        self.packed.remove(ordinals);
    }

    pub(super) fn range(&self, ordinals: Range<u64>) -> impl Iterator<Item = (u64, Record)> {
        (self.packed.range(ordinals)).map(|(ordinal, it)| (ordinal, self.unpack(ordinal, it)))
    }

    /// Returns the times of the waiting entries among `ordinals`.
    pub(super) fn waiting(&self, ordinals: Range<u64>) -> impl Iterator<Item = (u64, Due)> {
        let waiting = self
            .packed
            .range(ordinals)
            .filter(|it| it.1.has(IS_WAITING));
        waiting.map(|(ordinal, it)| (ordinal, it.due()))
    }

    /// Returns the entries from `first` on that have been running at a crash.
    pub(super) fn crashed(&self, first: u64) -> impl Iterator<Item = (u64, Attempts)> {
        let crashed = self.unusual.range(first..).filter(|it| it.1.crashes > 0);
        crashed.map(|(&ordinal, &attempts)| (ordinal, attempts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_kept_whether_or_not_its_attempts_are_unusual() {
        let mut records = Records::default();
        let mut record = Record {
            due: Due::WallMs(u64::MAX),
            key_hash: Some(0),
            is_waiting: true,
            is_stored: true,
            ..Record::default()
        };
        for (nacks, crashes, unusual) in [(255, 0, 0), (256, 0, 1), (1, 1, 1), (1, 0, 0)] {
            (record.attempts.nacks, record.attempts.crashes) = (nacks, crashes);
            records.set(7, &record);
            assert_eq!(
                (records.get(7), records.unusual.len()),
                (Some(record), unusual)
            );
        }
        for reason in DeadReason::ALL {
            record.attempts.dead = Some(reason);
            records.set(7, &record);
            assert_eq!((records.get(7), records.unusual.len()), (Some(record), 0));
        }
        (record.attempts.dead, record.releases) = (None, u8::MAX);
        records.set(7, &record);
        assert_eq!(records.get(7).unwrap().attempts.dead, None);
    }
}
