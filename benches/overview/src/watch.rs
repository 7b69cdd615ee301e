//! How a run reports its progress, and how it is stopped.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Progress reporting and cancellation for a run.
pub struct Watch<'a> {
    pub(crate) progress: &'a dyn Fn(&str),
    /// Set to leave out the remaining rounds.
    pub stop: Arc<AtomicBool>,
}

impl<'a> Watch<'a> {
    /// Creates a watch that passes a description of each round to `progress`.
    pub fn new(progress: &'a dyn Fn(&str)) -> Watch<'a> {
        let stop = Arc::default();
        Watch { progress, stop }
    }
}

impl fmt::Debug for Watch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}
