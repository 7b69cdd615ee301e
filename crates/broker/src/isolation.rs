//! Lets one suspect of a crash run at a time, in the whole engine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use pelton_rings::AtomicArc;

use crate::api::SuspectJob;

/// The right to deliver an entry that is suspected of crashing the process. The shards of an engine
/// share it, because a crash would count against every suspect that is running. Nobody blocks on it.
#[derive(Clone, Debug, Default)]
pub struct Isolation(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    holder: AtomicArc<SuspectJob>,
    is_given_up: AtomicBool,
    crashes_max: AtomicU16,
}

impl Default for Shared {
    fn default() -> Shared {
        Shared {
            holder: AtomicArc::new(None),
            is_given_up: AtomicBool::new(false),
            crashes_max: AtomicU16::new(0),
        }
    }
}

/// Holds the [`Isolation`] until it is dropped.
#[derive(Debug)]
pub(crate) struct Isolated {
    shared: Arc<Shared>,
    is_last: bool,
}

impl Isolation {
    /// Records how many crashes a suspect has been running at.
    pub(crate) fn add_suspect(&self, crashes: u16) {
        self.0.crashes_max.fetch_max(crashes, Ordering::Relaxed);
    }

    /// Returns the most crashes of any suspect.
    pub(crate) fn crashes_max(&self) -> u16 {
        self.0.crashes_max.load(Ordering::Relaxed)
    }

    pub(crate) fn is_taken(&self) -> bool {
        !self.0.holder.is_none()
    }

    pub(crate) fn holder(&self) -> Option<Arc<SuspectJob>> {
        self.0.holder.load()
    }

    /// Returns whether suspects run together until the next restart. See [`Isolated::give_up`].
    pub(crate) fn is_given_up(&self) -> bool {
        self.0.is_given_up.load(Ordering::SeqCst)
    }

    pub(crate) fn try_take(&self, job: impl FnOnce() -> SuspectJob) -> Option<Isolated> {
        let is_free = !self.is_taken() && !self.is_given_up();
        let isolated = (is_free && self.0.holder.compare_and_store(None, Some(Arc::new(job()))))
            .then(|| Isolated {
                shared: Arc::clone(&self.0),
                is_last: false,
            });
        // Another shard may have taken it and given it up meanwhile.
        isolated.filter(|_| !self.is_given_up())
    }
}

impl Isolated {
    /// Lets nobody take the isolation after this holder, whose suspect goes on running.
    pub(crate) fn give_up(&mut self) {
        self.is_last = true;
    }
}

impl Drop for Isolated {
    fn drop(&mut self) {
        (self.shared.is_given_up).fetch_or(self.is_last, Ordering::SeqCst);
        self.shared.holder.store(None);
    }
}
