//! Counts the memory of a copy until the thread that holds it last drops it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

pub(super) struct CopyCharge {
    all: Arc<AtomicU64>,
    bytes: u64,
}

impl CopyCharge {
    /// Adds `bytes` to `all` for as long as it exists.
    pub(super) fn new(all: &Arc<AtomicU64>, bytes: u64) -> CopyCharge {
        all.fetch_add(bytes, Relaxed);
        let all = Arc::clone(all);
        CopyCharge { all, bytes }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }
}

impl Drop for CopyCharge {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, Relaxed);
    }
}
