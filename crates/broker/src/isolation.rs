//! Lets one entry of the whole engine run alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The right to deliver an entry that is suspected of crashing the process. The shards of an engine
/// share it, because a crash would count against every suspect that is running. Nobody blocks on it.
#[derive(Clone, Debug, Default)]
pub struct Isolation(Arc<AtomicBool>);

/// Holds the [`Isolation`] until it is dropped.
#[derive(Debug)]
pub(crate) struct Isolated(Arc<AtomicBool>);

impl Isolation {
    pub(crate) fn is_taken(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn try_take(&self) -> Option<Isolated> {
        (!self.0.swap(true, Ordering::AcqRel)).then(|| Isolated(Arc::clone(&self.0)))
    }
}

impl Drop for Isolated {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}
