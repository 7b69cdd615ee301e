//! The rates, concurrencies and pauses of single keys of a keyed pool.

use std::fmt;
use std::sync::Arc;

use pelton_flow::DispatchRate;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::hash::{narrow_hash, stored_hash};
use crate::pause::Pause;

const BUCKETS: usize = 256;
/// The memory of an override without its key: two allocations, its place in a bucket, and the timer of a pause.
const OVERRIDE_BYTES: u64 = size_of::<KeyOverride>() as u64 + 88;

/// A change to the override of one key. `None` gives the key the limit of its pool again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum KeyChange {
    /// The rate at which its jobs start.
    Rate(Option<DispatchRate>),
    /// The most jobs that run at once.
    Concurrency(Option<u32>),
    /// Whether its jobs wait.
    Pause(Pause),
}

impl KeyChange {
    /// Applies [`Pause::starting_at`] to a pause.
    #[must_use]
    pub fn starting_at(self, now_ms: u64) -> KeyChange {
        match self {
            KeyChange::Pause(pause) => KeyChange::Pause(pause.starting_at(now_ms)),
            _ => self,
        }
    }
}

/// The settings of one key that override the limits of its pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyOverride {
    #[serde(serialize_with = "write_key", deserialize_with = "read_key")]
    pub(crate) key: Box<[u8]>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rate: Option<DispatchRate>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) concurrency: Option<u32>,
    /// As from [`Pause::end_ms`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) paused_until_ms: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn write_key<S: Serializer>(key: &[u8], to: S) -> Result<S::Ok, S::Error> {
    match str::from_utf8(key) {
        Ok(text) => to.serialize_str(text),
        Err(_) => to.collect_seq(key),
    }
}

fn read_key<'de, D: Deserializer<'de>>(from: D) -> Result<Box<[u8]>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Key {
        Text(String),
        Bytes(Vec<u8>),
    }
    Ok(match Key::deserialize(from)? {
        Key::Text(text) => text.into_bytes().into(),
        Key::Bytes(bytes) => bytes.into(),
    })
}

impl KeyOverride {
    /// Returns one that overrides nothing.
    pub(crate) fn of(key: &[u8]) -> KeyOverride {
        KeyOverride {
            key: key.into(),
            ..KeyOverride::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rate.is_none() && self.concurrency.is_none() && self.paused_until_ms == 0
    }

    pub(crate) fn bytes(&self) -> u64 {
        OVERRIDE_BYTES + self.key.len() as u64
    }

    pub(crate) fn with(mut self, change: KeyChange, now_ms: u64) -> KeyOverride {
        match change {
            KeyChange::Rate(rate) => self.rate = rate,
            KeyChange::Concurrency(jobs) => self.concurrency = jobs,
            KeyChange::Pause(pause) => self.paused_until_ms = pause.end_ms(now_ms),
        }
        self
    }

    /// Returns the changes that make any override equal to this one.
    fn as_changes(&self) -> [KeyChange; 3] {
        [
            KeyChange::Rate(self.rate),
            KeyChange::Concurrency(self.concurrency),
            KeyChange::Pause(Pause::ending_at(self.paused_until_ms)),
        ]
    }
}

/// Ordered by the hash with its halves swapped, so that those with the same lower half are neighbours.
type Bucket = Vec<(u32, Arc<KeyOverride>)>;

/// The overrides of a subscription, by the stored hashes of their keys. A hash has at most one.
///
/// Records and replies take copies within a turn, however many keys there are. So a copy shares all
/// buckets, and a change then copies only its own.
#[derive(Clone, Default)]
pub struct KeyOverrides {
    buckets: Option<Arc<[Option<Arc<Bucket>>; BUCKETS]>>,
    bytes: u64,
    /// The number of overrides with a rate.
    rates: u64,
}

impl KeyOverrides {
    pub(crate) fn is_empty(&self) -> bool {
        self.buckets.is_none()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn has_rates(&self) -> bool {
        self.rates > 0
    }

    /// Returns those whose hashes have the lower half of `hash`.
    fn with_half_of(&self, hash: u32) -> impl Iterator<Item = &(u32, Arc<KeyOverride>)> {
        let buckets = self.buckets.as_ref();
        let bucket = buckets.and_then(|it| it[hash as usize % BUCKETS].as_deref());
        let (bucket, half) = (bucket.map_or(&[][..], |it| it), narrow_hash(hash));
        let first = bucket.partition_point(|it| narrow_hash(it.0) < half);
        (bucket[first..].iter()).take_while(move |it| narrow_hash(it.0) == half)
    }

    pub(crate) fn get(&self, hash: u32) -> Option<&KeyOverride> {
        self.with_half_of(hash)
            .find(|it| it.0 == hash)
            .map(|it| &*it.1)
    }

    /// Returns the override for the jobs with this stored hash. Version 0.5.0 stored only its lower half, which can
    /// match several. The longest pause then applies.
    pub(crate) fn for_jobs(&self, hash: u32) -> Option<&KeyOverride> {
        let matching = self
            .with_half_of(hash)
            .filter(|it| it.0 == hash || hash >> 16 == 0);
        (matching.map(|it| &*it.1).filter(|it| !it.is_empty())).max_by_key(|it| it.paused_until_ms)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &KeyOverride)> {
        let buckets = self.buckets.iter().flat_map(|it| it.iter().flatten());
        buckets.flat_map(|it| it.iter()).map(|it| (it.0, &*it.1))
    }

    /// Replaces the override of a hash, or removes it.
    pub(crate) fn set(&mut self, hash: u32, new: Option<KeyOverride>) {
        let buckets = (self.buckets).get_or_insert_with(|| Arc::new([const { None }; BUCKETS]));
        let bucket = &mut Arc::make_mut(buckets)[hash as usize % BUCKETS];
        let bucket = Arc::make_mut(bucket.get_or_insert_default());
        let place = bucket.binary_search_by_key(&hash.rotate_left(16), |it| it.0.rotate_left(16));
        if let Ok(place) = place {
            let (_, old) = bucket.remove(place);
            self.bytes -= old.bytes();
            self.rates -= u64::from(old.rate.is_some());
        }
        if let Some(new) = new {
            self.bytes += new.bytes();
            self.rates += u64::from(new.rate.is_some());
            bucket.insert(place.unwrap_or_else(|it| it), (hash, Arc::new(new)));
        }
        if self.bytes == 0 {
            self.buckets = None;
        }
    }

    pub(crate) fn insert(&mut self, new: KeyOverride) {
        self.set(stored_hash(&new.key), Some(new));
    }

    /// Returns the changes that a key would need to have the override `wanted`.
    fn changes_to(
        &self,
        hash: u32,
        wanted: &KeyOverride,
    ) -> impl Iterator<Item = KeyChange> + use<> {
        let own = self.get(hash).filter(|it| it.key == wanted.key);
        let own = own.unwrap_or(&KeyOverride::default()).as_changes();
        (wanted.as_changes().into_iter()).filter(move |it| !own.contains(it))
    }

    /// Removes the limits and pauses that `other` lacks or has with another value.
    pub(crate) fn keep_shared_with(&mut self, other: &KeyOverrides) {
        for (hash, own) in self.clone().iter() {
            if other.get(hash) != Some(own) {
                let differing = Vec::from_iter(other.changes_to(hash, own));
                let shared = own
                    .as_changes()
                    .into_iter()
                    .filter(|it| !differing.contains(it));
                let shared =
                    shared.fold(KeyOverride::of(&own.key), |it, change| it.with(change, 0));
                self.set(hash, Some(shared).filter(|it| !it.is_empty()));
            }
        }
    }

    /// Returns the changes that make `current` equal to these.
    pub(crate) fn changes_from(&self, current: &KeyOverrides) -> Vec<(Box<[u8]>, KeyChange)> {
        let mut changes = Vec::new();
        let mut add = |hash, wanted: &KeyOverride| {
            changes.extend(
                current
                    .changes_to(hash, wanted)
                    .map(|it| (wanted.key.clone(), it)),
            );
        };
        for (hash, extra) in current.iter() {
            if self.get(hash).is_none_or(|it| it.key != extra.key) {
                add(hash, &KeyOverride::of(&extra.key));
            }
        }
        self.iter().for_each(|(hash, wanted)| add(hash, wanted));
        changes
    }
}

impl PartialEq for KeyOverrides {
    fn eq(&self, other: &KeyOverrides) -> bool {
        let address = |it: &KeyOverrides| it.buckets.as_ref().map(Arc::as_ptr);
        address(self) == address(other) || self.iter().eq(other.iter())
    }
}

impl Eq for KeyOverrides {}

impl fmt::Debug for KeyOverrides {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("KeyOverrides").field("bytes", &self.bytes)).finish_non_exhaustive()
    }
}

impl Serialize for KeyOverrides {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter().map(|it| it.1))
    }
}

impl<'de> Deserialize<'de> for KeyOverrides {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<KeyOverrides, D::Error> {
        let mut all = KeyOverrides::default();
        Vec::deserialize(from)?
            .into_iter()
            .for_each(|it| all.insert(it));
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: KeyChange = KeyChange::Pause(Pause::On);
    const FOUR: KeyChange = KeyChange::Concurrency(Some(4));

    fn table(all: &[(&[u8], &[KeyChange])]) -> KeyOverrides {
        let mut table = KeyOverrides::default();
        for (key, changes) in all {
            table.insert(
                (changes.iter()).fold(KeyOverride::of(key), |it, &change| it.with(change, 0)),
            );
        }
        table
    }

    #[test]
    fn a_copy_keeps_its_content_and_any_key_survives_json() {
        let mut all = table(&[(b"a", &[PAUSE]), (b"\xff\0", &[FOUR]), (b"", &[FOUR])]);
        let (copy, json) = (all.clone(), serde_json::to_string(&all).unwrap());
        copy.iter().for_each(|(hash, _)| all.set(hash, None));
        assert!(all.is_empty() && all.bytes() == 0);
        assert_eq!(serde_json::from_str::<KeyOverrides>(&json).unwrap(), copy);
        assert_eq!(copy.iter().count(), 3);
    }

    #[test]
    fn partitions_share_a_limit_although_they_differ_in_the_pause() {
        let (mut own, other) = (
            table(&[(b"a", &[PAUSE, FOUR]), (b"b", &[FOUR])]),
            table(&[(b"a", &[FOUR])]),
        );
        let mut changes = other.changes_from(&own);
        changes.sort_by(|a, b| a.0.cmp(&b.0));
        let undone = [
            (b"a", KeyChange::Pause(Pause::Off)),
            (b"b", KeyChange::Concurrency(None)),
        ];
        assert_eq!(changes, undone.map(|(key, it)| (Box::from(&key[..]), it)));
        own.keep_shared_with(&other);
        assert_eq!(own, other);
    }

    #[test]
    fn jobs_with_half_a_hash_get_the_override_and_those_without_a_key_none() {
        let all = table(&[(b"a", &[PAUSE])]);
        let hash = stored_hash(b"a");
        assert!(all.for_jobs(hash).is_some() && all.for_jobs(hash & 0xffff).is_some());
        assert!(all.for_jobs(hash ^ 1 << 20).is_none() && all.for_jobs(0).is_none());
    }
}
