//! Wakers that set a connection's bit and wake its shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Wake, Waker};

use pelton_shard::{ShardHandle, for_each_bit};

use crate::registry::ConnectionKey;

/// The woken connections of a shard. Any thread sets bits; only the shard clears them.
pub(super) struct WakeSet {
    /// A bit for each group of `1 << shift` words that may have a bit set, so that a turn does not
    /// scan the words of all possible connections.
    groups: AtomicU64,
    shift: u32,
    words: Box<[AtomicU64]>,
    shard: ShardHandle,
}

impl WakeSet {
    pub(super) fn new(keys: usize, shard: ShardHandle) -> Arc<WakeSet> {
        let words = keys.div_ceil(64);
        Arc::new(WakeSet {
            groups: AtomicU64::new(0),
            shift: words.div_ceil(64).next_power_of_two().ilog2(),
            words: (0..words).map(|_| AtomicU64::new(0)).collect(),
            shard,
        })
    }

    pub(super) fn waker(self: &Arc<WakeSet>, key: ConnectionKey) -> Waker {
        let set = Arc::clone(self);
        Waker::from(Arc::new(Bit { key, set }))
    }

    pub(super) fn wake(&self, key: ConnectionKey) {
        let word = key.0 / 64;
        self.words[word].fetch_or(1 << (key.0 % 64), Ordering::AcqRel);
        let group = 1 << (word >> self.shift);
        if self.groups.fetch_or(group, Ordering::AcqRel) == 0 {
            self.shard.wake();
        }
    }

    pub(super) fn any(&self) -> bool {
        self.groups.load(Ordering::Acquire) != 0
    }

    /// Clears the set, and replaces `keys` with its members in ascending order.
    pub(super) fn take(&self, keys: &mut Vec<ConnectionKey>) {
        keys.clear();
        // Cleared before the bits, so that a concurrent wake-up sets it again.
        for_each_bit(0, self.groups.swap(0, Ordering::AcqRel), |group| {
            let first = (group as usize) << self.shift;
            let words = self.words.iter().enumerate();
            for (index, word) in words.skip(first).take(1 << self.shift) {
                let bits = word.swap(0, Ordering::AcqRel);
                for_each_bit(index, bits, |key| keys.push(ConnectionKey(key as usize)));
            }
        });
    }
}

struct Bit {
    key: ConnectionKey,
    set: Arc<WakeSet>,
}

impl Wake for Bit {
    fn wake(self: Arc<Bit>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Bit>) {
        self.set.wake(self.key);
    }
}

#[cfg(test)]
mod tests {
    use pelton_shard::{EngineOptions, open_driven};

    use super::*;

    #[test]
    fn woken_keys_are_taken_once_in_order() {
        let (runtime, _driver) = open_driven(EngineOptions::default()).unwrap();
        for size in [1, 64, 65, 4_096, 4_097, 10_001, 1_000_000] {
            let set = WakeSet::new(size, runtime.handle(0).clone());
            let mut expected = [0, size / 3, size / 2, size - 1]
                .map(ConnectionKey)
                .to_vec();
            expected.iter().rev().for_each(|&key| set.wake(key));
            expected.dedup();
            let mut keys = Vec::new();
            assert!(set.any());
            set.take(&mut keys);
            assert_eq!(keys, expected);
            set.take(&mut keys);
            assert!(keys.is_empty() && !set.any());
        }
    }
}
