//! Holds syncs back, for tests of what an engine does while its disk stalls.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

static DIRS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
static RELEASED: Condvar = Condvar::new();
/// Keeps other test programs off the lock, which a fork could copy while it is held.
static IS_USED: AtomicBool = AtomicBool::new(false);

fn dirs() -> MutexGuard<'static, Vec<PathBuf>> {
    DIRS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes each `fdatasync` of a segment or pack below a directory wait until this is dropped.
#[derive(Debug)]
pub struct HeldSyncs(PathBuf);

impl HeldSyncs {
    /// Holds the syncs below `dir`, which must be spelled as the engine was opened.
    #[must_use]
    pub fn new(dir: &Path) -> HeldSyncs {
        dirs().push(dir.to_owned());
        IS_USED.store(true, Ordering::Relaxed);
        HeldSyncs(dir.to_owned())
    }
}

impl Drop for HeldSyncs {
    fn drop(&mut self) {
        dirs().retain(|dir| *dir != self.0);
        RELEASED.notify_all();
    }
}

pub(super) fn wait(file: &Path) {
    if IS_USED.load(Ordering::Relaxed) {
        drop(RELEASED.wait_while(dirs(), |dirs| dirs.iter().any(|dir| file.starts_with(dir))));
    }
}
