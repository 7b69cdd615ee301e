//! The keys of a pool, by their stored hashes.
//!
//! Up to version 0.5.0, an entry was stored with a *narrow* hash, which is only the lower half of
//! today's *wide* one. A backlog can have both kinds for one key, and must still keep its order. So
//! while a narrow key exists, all jobs with its half join it. And a new narrow key starts only once
//! the wide keys with its half have finished the jobs that they had before.

use std::ops::{Index, IndexMut};

use slab::Slab;

use super::KeyId;
use super::delayed::Delayed;
use super::ordinals::OrdinalQueue;
use crate::keys::hash::{is_keyless, narrow_hash};

/// The memory of a key, with its place in the index and in a line.
pub(super) const KEY_BYTES: u64 = size_of::<Key>() as u64 + 32;
/// The most removed keys whose buffers are kept for new ones.
const SPARES_MAX: usize = 1_024;
/// A key with more delayed jobs stays in the table, because they are counted when it returns.
const RECOUNTED_MAX: u32 = 128;
const BUCKETS_MAX: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Key {
    /// The stored hash, or 0 for the one key of all jobs that have none.
    pub(super) hash: u32,
    pub(super) queue: OrdinalQueue,
    /// How many jobs in the queue are known to have been cancelled or to have expired.
    pub(super) stale: u32,
    /// The numbers of its active jobs, by [`Phase`](super::Phase).
    pub(super) running: u32,
    pub(super) parts: u32,
    pub(super) ready: u32,
    /// Those of the ready ones that take turns with its other jobs, and whose turn it is.
    pub(super) retries: u32,
    pub(super) is_turn_of_retry: bool,
    /// The number of its [delayed](super::delayed) jobs.
    pub(super) backing_off: u32,
    /// The port of the pool that got its last job.
    pub(super) last_pool: Option<u32>,
    /// The start of the key itself, for `explain`. It is empty if that is not known.
    pub(super) name: Vec<u8>,
    pub(super) was_name_read: bool,
    /// Whether it has [an override](super::overrides), and whether that pauses it.
    pub(super) has_override: bool,
    pub(super) is_paused: bool,
    /// The next key of its bucket.
    next: Option<KeyId>,
}

impl Key {
    pub(super) fn is_keyless(&self) -> bool {
        self.hash == 0
    }

    fn is_idle(&self) -> bool {
        self.has_only_delayed_jobs() && self.backing_off == 0
    }

    fn has_only_delayed_jobs(&self) -> bool {
        self.queue.len() == 0 && self.running | self.parts | self.ready == 0
    }

    /// Returns whether it can leave the table. A narrow key stays with its delayed jobs, so that later
    /// jobs join it.
    #[inline]
    pub(super) fn may_leave(&self) -> bool {
        let delayed_max = if self.is_narrow() { 0 } else { RECOUNTED_MAX };
        self.has_only_delayed_jobs() && self.backing_off <= delayed_max
    }

    /// Returns the jobs that wait for nothing but their key or its turn.
    pub(super) fn waiting(&self) -> u64 {
        self.queue.len() - u64::from(self.stale) + u64::from(self.ready)
    }

    fn is_narrow(&self) -> bool {
        (1..=0xffff).contains(&self.hash)
    }
}

#[derive(Debug)]
pub(super) struct KeyTable {
    keys: Slab<Key>,
    /// The first key of each chain. The lower half of a hash chooses the bucket, so a narrow key is in
    /// the chain of its wide ones.
    buckets: Vec<Option<KeyId>>,
    narrow_keys: u32,
    spares: Vec<(OrdinalQueue, Vec<u8>)>,
}

pub(super) fn normalized(hash: u32) -> u32 {
    if is_keyless(hash) { 0 } else { hash }
}

impl KeyTable {
    pub(super) fn new() -> KeyTable {
        KeyTable {
            keys: Slab::new(),
            buckets: vec![None],
            narrow_keys: 0,
            spares: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> u64 {
        self.keys.len() as u64
    }

    pub(super) fn has_narrow_keys(&self) -> bool {
        self.narrow_keys > 0
    }

    /// Returns a bound on the ids in use.
    pub(super) fn end(&self) -> KeyId {
        self.keys.capacity() as KeyId
    }

    pub(super) fn get(&self, id: KeyId) -> Option<&Key> {
        self.keys.get(id as usize)
    }

    /// Starts loading a key, which may have been removed.
    #[inline]
    pub(super) fn prefetch(&self, id: KeyId) {
        if let Some(key) = self.get(id) {
            pelton_rings::prefetch_for_read(&raw const key.running);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (KeyId, &Key)> {
        self.keys.iter().map(|(id, key)| (id as KeyId, key))
    }

    #[inline]
    pub(super) fn find(&self, hash: u32) -> Option<KeyId> {
        let hash = normalized(hash);
        self.chain(hash).find(|&it| self[it].hash == hash)
    }

    #[inline]
    fn bucket_of(&self, hash: u32) -> usize {
        hash as usize & (self.buckets.len() - 1)
    }

    #[inline]
    fn chain(&self, hash: u32) -> impl Iterator<Item = KeyId> {
        std::iter::successors(self.buckets[self.bucket_of(hash)], |&it| self[it].next)
    }

    /// Fits the number of buckets to that of the keys.
    #[cold]
    fn rehash(&mut self) {
        let len = (2 * self.keys.len()).next_power_of_two().min(BUCKETS_MAX);
        self.buckets = vec![None; len];
        for (id, key) in &mut self.keys {
            key.next = self.buckets[key.hash as usize & (len - 1)].replace(id as KeyId);
        }
    }

    /// Returns the narrow key that has the lower half of `hash`.
    #[inline]
    pub(super) fn narrow_key(&self, hash: u32) -> Option<KeyId> {
        let may_exist = self.narrow_keys > 0 && !is_keyless(hash);
        may_exist.then(|| self.find(narrow_hash(hash).into()))?
    }

    /// Returns the key that a new job joins.
    #[inline]
    pub(super) fn for_new_job(&self, hash: u32) -> Option<KeyId> {
        self.narrow_key(hash).or_else(|| self.find(hash))
    }

    /// Returns the key of a job that has joined one earlier.
    pub(super) fn for_known_job(&self, hash: u32) -> Option<KeyId> {
        let narrow = self.narrow_key(hash);
        (narrow.filter(|&it| self[it].last_pool.is_some())).or_else(|| self.find(hash))
    }

    /// Returns whether a key is narrow, and has to wait for the earlier jobs of wide keys.
    #[inline]
    pub(super) fn follows_wide_keys(&self, key: &Key, delayed: &Delayed) -> bool {
        key.is_narrow()
            && key.last_pool.is_none()
            && (self.has_busy_wide_key(key.hash) || delayed.has_wide_key(key.hash))
    }

    #[cold]
    fn has_busy_wide_key(&self, half: u32) -> bool {
        let mut keys = self.chain(half).map(|it| &self[it]);
        keys.any(|it| !it.is_narrow() && u32::from(narrow_hash(it.hash)) == half && !it.is_idle())
    }

    pub(super) fn add(&mut self, hash: u32) -> KeyId {
        let ((queue, name), hash) = (self.spares.pop().unwrap_or_default(), normalized(hash));
        let key = Key {
            hash,
            queue,
            name,
            ..Key::default()
        };
        self.narrow_keys += u32::from(key.is_narrow());
        let id = self.keys.insert(key) as KeyId;
        let bucket = self.bucket_of(hash);
        self[id].next = self.buckets[bucket].replace(id);
        if self.keys.len().min(BUCKETS_MAX) > self.buckets.len() {
            self.rehash();
        }
        id
    }

    /// Removes a key that [may leave](Key::may_leave).
    pub(super) fn remove(&mut self, id: KeyId) {
        let previous = self.chain(self[id].hash).take_while(|&it| it != id).last();
        let mut key = self.keys.remove(id as usize);
        self.narrow_keys -= u32::from(key.is_narrow());
        let bucket = self.bucket_of(key.hash);
        match previous {
            Some(previous) => self[previous].next = key.next,
            None => self.buckets[bucket] = key.next,
        }
        if self.spares.len() < SPARES_MAX {
            key.name.clear();
            self.spares.push((key.queue, key.name));
        }
    }

    /// Frees the unused memory, if it is far more than `expected` keys need. Returns whether it was.
    pub(super) fn shrink(&mut self, expected: usize) -> bool {
        let is_oversized = self.keys.capacity() / 4 > expected.max(self.keys.len());
        if is_oversized {
            self.keys.shrink_to_fit();
            self.rehash();
            self.spares = Vec::new();
        }
        is_oversized
    }
}

impl Index<KeyId> for KeyTable {
    type Output = Key;

    #[inline]
    fn index(&self, id: KeyId) -> &Key {
        &self.keys[id as usize]
    }
}

impl IndexMut<KeyId> for KeyTable {
    #[inline]
    fn index_mut(&mut self, id: KeyId) -> &mut Key {
        &mut self.keys[id as usize]
    }
}
