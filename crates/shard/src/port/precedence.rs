//! Keeps sends through a shared tail from overtaking the requests that were made before them.
//!
//! While such a request is on its way, the shard's producers use their rings, which the control lane
//! precedes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use pelton_rings::CachePadded;

use super::Control;

/// Counts a shard's unhandled requests that decide what becomes of later entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Precedences(Arc<CachePadded<AtomicU32>>);

/// Counts one request until it is dropped.
#[derive(Debug)]
pub(crate) struct Precedence(Arc<CachePadded<AtomicU32>>);

impl Precedences {
    pub(super) fn of(&self, control: &Control) -> Option<Precedence> {
        matches!(control, Control::Request { request, .. } if request.handling().precedes_sends)
            .then(|| {
                self.0.fetch_add(1, Ordering::Relaxed);
                Precedence(Arc::clone(&self.0))
            })
    }

    /// Acquire: after `false`, a shared tail that a request has closed is seen as closed.
    #[inline(always)]
    pub(super) fn any(&self) -> bool {
        self.0.load(Ordering::Acquire) != 0
    }
}

impl Drop for Precedence {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}
