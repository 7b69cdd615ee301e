//! Describes the keys of a pool, without changing what is dispatched.

use std::cmp::Reverse;

use pelton_ordered::CompactSort;

use super::{KeyId, KeyQueues, Phase, Turn};
use crate::keys::hash::{key_hash, narrow_hash};
use crate::pause::Pause;

/// A longer key is reported by its start.
const NAME_BYTES_MAX: usize = 64;

/// Returns the start of a key, which is escaped unless it is UTF-8.
pub(crate) fn shown_key(key: &[u8]) -> String {
    let start = &key[..key.len().min(NAME_BYTES_MAX)];
    str::from_utf8(start).map_or_else(|_| start.escape_ascii().to_string(), str::to_owned)
}

/// A key with waiting jobs.
#[derive(Debug)]
pub(crate) struct KeyReport {
    /// The routing hash, or 0 for the jobs without a key.
    pub(crate) hash: u16,
    pub(crate) name: Option<String>,
    /// See [`KeyQueues::is_exempt`].
    pub(crate) is_exempt: bool,
    pub(crate) waiting: u64,
    /// The job that a busy key waits for, or else the key's next job.
    pub(crate) ordinal: Option<u64>,
    pub(crate) wait: KeyWait,
}

#[derive(Debug)]
pub(crate) enum KeyWait {
    /// Its own earlier jobs hold it up.
    Busy {
        running: u32,
        backing_off: u32,
        own_concurrency: Option<u32>,
    },
    Throttled {
        until_ns: u64,
        has_own_rate: bool,
    },
    Paused {
        until_ms: Option<u64>,
    },
    Turn,
}

impl KeyQueues {
    /// Returns the number of queued jobs.
    #[inline]
    pub(crate) fn queued(&self) -> u64 {
        self.queued - self.stale
    }

    /// Counts the keys that have waiting jobs. Linear in the keys.
    pub(crate) fn waiting_keys(&self) -> u64 {
        let keys = self.keys.iter().filter(|it| !self.is_exempt(it.1));
        keys.filter(|it| it.1.waiting() > 0).count() as u64
    }

    pub(crate) fn throttled_keys(&self) -> u64 {
        self.rates.as_ref().map_or(0, |it| it.throttled_keys())
    }

    pub(crate) fn has_rate(&self) -> bool {
        self.rates.is_some()
    }

    /// Returns whether the key of a waiting job waits for a token.
    pub(crate) fn is_throttled(&self, hash: u32) -> bool {
        let key = self.keys.for_known_job(hash);
        key.is_some_and(|it| self.throttled_until_ns(it).is_some())
    }

    /// Returns the keys without a job whose rate is remembered. One with two limits can count twice.
    pub(crate) fn resting_keys(&self) -> u64 {
        self.rates.as_ref().map_or(0, |it| it.resting().buckets())
    }

    /// Returns the oldest waiting job whose key is not paused, and waits neither for a retry nor for its
    /// rate. Linear in the keys.
    pub(crate) fn first_unblocked(&self) -> Option<u64> {
        let keys = self.keys.iter().filter(|it| !self.is_withheld(it.0));
        let is_unblocked =
            |it: &Turn| self.keys[it.key].backing_off == 0 || !self.follows_delayed(it);
        let fronts = keys
            .filter_map(|(id, _)| self.front_of(id))
            .filter(is_unblocked);
        fronts
            .map(|it| {
                it.ordinal
                    .min(self.keys[it.key].queue.front().unwrap_or(u64::MAX))
            })
            .min()
    }

    /// Returns how often a key has run out of tokens, and the sum of the keys' waits in microseconds. The first
    /// pair is for the rate of the pool, and the second for those of single keys.
    pub(crate) fn throttled(&self, now_ns: u64) -> [(u64, u64); 2] {
        (self.rates.as_ref()).map_or([(0, 0); 2], |it| it.waits_at(now_ns))
    }

    /// Counts the keys that are paused and have waiting jobs. Linear in the keys, if any is paused.
    pub(crate) fn waiting_paused_keys(&self) -> u64 {
        let keys = self.keys.iter().take_while(|_| self.has_paused_keys());
        keys.filter(|it| it.1.is_paused && it.1.waiting() > 0)
            .count() as u64
    }

    /// Returns the job of the first key that may start one.
    pub(crate) fn first_job(&self) -> Option<u64> {
        let id = self.has_turns().then(|| self.turns.all().next())??;
        Some(self.next_job(id)?.ordinal)
    }

    /// Returns the jobs that would be offered next, if none ended meanwhile.
    pub(crate) fn startable(&self) -> impl Iterator<Item = u64> {
        self.turns.all().flat_map(|id| {
            let places = match self.is_exempt(&self.keys[id]) {
                true => u32::MAX,
                false => self.concurrency_of(&self.keys[id]) - self.keys[id].running,
            };
            self.jobs_of(id).take(places as usize)
        })
    }

    /// Returns the jobs that are likely to be among the next `count`, as earlier ones end.
    pub(crate) fn upcoming(&self, count: u64) -> impl Iterator<Item = u64> {
        let keys = self.turns.all().take(count as usize).count() as u64 + self.active.len() as u64;
        let each = count.div_ceil(keys.max(1)) as usize;
        (self.turns.all()).flat_map(move |id| self.jobs_of(id).take(each))
    }

    /// Returns the ready jobs of a key, and then its queued ones. Some may be stale.
    fn jobs_of(&self, id: KeyId) -> impl Iterator<Item = u64> {
        let from =
            move |(_, place, ordinal)| Some(*self.ready.first_from(&(id, place, ordinal))?.0);
        let returned =
            std::iter::successors(from((id, 0, 0)), move |it| from((id, it.1, it.2 + 1)));
        let key = &self.keys[id];
        returned
            .take(key.ready as usize)
            .map(|it| it.2)
            .chain(key.queue.iter())
    }

    /// Returns whether nobody has looked for the name of a key yet, and `explain` may list it. That is
    /// so if it has queued jobs, or if its job `may_hang`.
    #[inline]
    pub(crate) fn needs_name(&self, id: KeyId, may_hang: bool) -> bool {
        let key = &self.keys[id];
        let may_wait = key.queue.len() > 0 || (may_hang && self.concurrency > 1);
        !key.was_name_read && may_wait && !key.is_keyless()
    }

    /// Returns a key that waits for a retry and has no name, with one of its queued jobs. It is returned until it
    /// has been [given one](KeyQueues::set_name).
    #[inline]
    pub(crate) fn next_unnamed(&mut self) -> Option<(KeyId, u64)> {
        while let Some(&hash) = self.unnamed.first() {
            if let Some(id) = self
                .keys
                .find(hash)
                .filter(|&it| self.needs_name(it, false))
            {
                return Some((id, self.keys[id].queue.front()?));
            }
            self.unnamed.pop_first();
        }
        None
    }

    /// Sets the name of a key, unless it has another hash. That is so for the partition key of a
    /// Pulsar message that also has an ordering key.
    pub(crate) fn set_name(&mut self, id: KeyId, name: Option<&[u8]>) {
        let key = &mut self.keys[id];
        if !std::mem::replace(&mut key.was_name_read, true)
            && let Some(name) = name.filter(|it| key_hash(it) == narrow_hash(key.hash))
        {
            key.name
                .extend_from_slice(&name[..name.len().min(NAME_BYTES_MAX)]);
        }
    }

    /// Describes the `most` keys with the most waiting jobs. Linear in the keys and the active jobs.
    pub(crate) fn longest(&self, most: usize) -> Vec<KeyReport> {
        let keys = self
            .keys
            .iter()
            .map(|(id, it)| (Reverse(self.waiting_of(id)), it.hash, id));
        let mut all = Vec::from_iter(keys.filter(|it| it.0.0 > 0));
        if all.len() > most {
            all.select_nth_unstable(most);
            all.truncate(most);
        }
        all.compact_sort();
        all.into_iter().map(|(.., id)| self.report(id)).collect()
    }

    fn waiting_of(&self, id: KeyId) -> u64 {
        let key = &self.keys[id];
        let held = (key.running > 0).then(|| self.overruns.held_of(key.hash));
        key.waiting() + held.unwrap_or(0)
    }

    fn report(&self, id: KeyId) -> KeyReport {
        let key = &self.keys[id];
        let (running, backing_off) = (key.running, key.backing_off);
        let own = self.override_of(key);
        let (ordinal, wait) = match (self.next_job(id), self.throttled_until_ns(id)) {
            _ if key.is_paused => {
                let until_ms = own.and_then(|it| Pause::ending_at(it.paused_until_ms).until_ms());
                (
                    self.front_of(id).map(|it| it.ordinal),
                    KeyWait::Paused { until_ms },
                )
            }
            (Some(turn), Some(until_ns)) => {
                let has_own_rate = own.is_some_and(|it| it.rate.is_some());
                (
                    Some(turn.ordinal),
                    KeyWait::Throttled {
                        until_ns,
                        has_own_rate,
                    },
                )
            }
            (Some(turn), None) => (Some(turn.ordinal), KeyWait::Turn),
            (None, _) => (
                self.blocking_job(id),
                KeyWait::Busy {
                    running,
                    backing_off,
                    own_concurrency: own.and_then(|it| it.concurrency),
                },
            ),
        };
        let name = Some(&key.name[..]).filter(|it| !it.is_empty());
        KeyReport {
            hash: narrow_hash(key.hash),
            is_exempt: self.is_exempt(key),
            name: own.map(|it| &*it.key).or(name).map(shown_key),
            waiting: self.waiting_of(id),
            ordinal,
            wait,
        }
    }

    /// Returns the oldest of the jobs that keep a key from starting another.
    fn blocking_job(&self, id: KeyId) -> Option<u64> {
        let key = &self.keys[id];
        if key.running < self.concurrency_of(key) || self.is_exempt(key) {
            return self.delayed.of(key.hash).next();
        }
        let own = self
            .active
            .iter()
            .filter(|it| matches!(*it.1, (key, Phase::Running(_)) if key == id));
        own.map(|it| *it.0).chain(self.overruns.jobs_of(id)).min()
    }
}
