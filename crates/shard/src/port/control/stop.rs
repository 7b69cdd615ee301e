//! Shutdown requests.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StopRequest {
    pub(crate) deadline_ns: u64,
    /// Refuse queued entries instead of draining them.
    pub(crate) abort: bool,
}

/// Lets any thread request a shutdown, even while the control lane is full.
#[derive(Debug)]
pub(crate) struct StopFlag {
    /// `u64::MAX` until requested.
    deadline_ns: AtomicU64,
    abort: AtomicBool,
    /// The shard's handlers forward nothing more, and await no receipt.
    has_forwarded_all: AtomicBool,
}

impl Default for StopFlag {
    fn default() -> StopFlag {
        StopFlag {
            deadline_ns: AtomicU64::new(u64::MAX),
            abort: AtomicBool::new(false),
            has_forwarded_all: AtomicBool::new(false),
        }
    }
}

impl StopFlag {
    /// Requests a shutdown. A repeated request can only bring the deadline forward.
    pub(crate) fn request(&self, deadline_ns: u64, abort: bool) {
        if abort {
            self.abort.store(true, Ordering::Release);
        }
        self.deadline_ns
            .fetch_min(deadline_ns.min(u64::MAX - 1), Ordering::AcqRel);
    }

    pub(crate) fn set_forwarded_all(&self) {
        self.has_forwarded_all.store(true, Ordering::Release);
    }

    pub(crate) fn has_forwarded_all(&self) -> bool {
        self.has_forwarded_all.load(Ordering::Acquire)
    }

    pub(crate) fn requested(&self) -> Option<StopRequest> {
        let deadline_ns = self.deadline_ns.load(Ordering::Acquire);
        (deadline_ns != u64::MAX).then(|| StopRequest {
            deadline_ns,
            abort: self.abort.load(Ordering::Acquire),
        })
    }
}
