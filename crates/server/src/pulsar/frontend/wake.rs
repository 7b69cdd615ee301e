//! Wakers that set a connection's bit and wake its shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Wake, Waker};

use pelton_shard::ShardHandle;

use crate::registry::ConnectionKey;

/// The woken connections of a shard. Any thread sets bits; only the shard clears them.
pub(super) struct WakeSet {
    any: AtomicBool,
    words: Box<[AtomicU64]>,
    shard: ShardHandle,
}

impl WakeSet {
    pub(super) fn new(keys: usize, shard: ShardHandle) -> Arc<WakeSet> {
        Arc::new(WakeSet {
            any: AtomicBool::new(false),
            words: (0..keys.div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
            shard,
        })
    }

    pub(super) fn waker(self: &Arc<WakeSet>, key: ConnectionKey) -> Waker {
        let set = Arc::clone(self);
        Waker::from(Arc::new(Bit { key, set }))
    }

    pub(super) fn wake(&self, key: ConnectionKey) {
        self.words[key.0 / 64].fetch_or(1 << (key.0 % 64), Ordering::AcqRel);
        if !self.any.swap(true, Ordering::AcqRel) {
            self.shard.wake();
        }
    }

    pub(super) fn any(&self) -> bool {
        self.any.load(Ordering::Acquire)
    }

    /// Clears the set, and replaces `keys` with its members in ascending order.
    pub(super) fn take(&self, keys: &mut Vec<ConnectionKey>) {
        keys.clear();
        // Cleared before the bits, so that a concurrent wake-up sets it again.
        if !self.any.swap(false, Ordering::AcqRel) {
            return;
        }
        for (index, word) in self.words.iter().enumerate() {
            // Most words are empty, and a load costs far less than a swap.
            if word.load(Ordering::Relaxed) == 0 {
                continue;
            }
            let mut bits = word.swap(0, Ordering::AcqRel);
            while bits != 0 {
                keys.push(ConnectionKey(index * 64 + bits.trailing_zeros() as usize));
                bits &= bits - 1;
            }
        }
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
