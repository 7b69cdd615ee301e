//! Holds syncs back, for tests of what an engine does while its disk stalls.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// Each with whether its writes are held too.
static DIRS: Mutex<Vec<(PathBuf, bool)>> = Mutex::new(Vec::new());
static RELEASED: Condvar = Condvar::new();
/// Keeps other test programs off the lock, which a fork could copy while it is held.
static IS_USED: AtomicBool = AtomicBool::new(false);

fn dirs() -> MutexGuard<'static, Vec<(PathBuf, bool)>> {
    DIRS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes each `fdatasync` of a segment or pack below a directory wait until this is dropped.
#[derive(Debug)]
pub struct HeldSyncs(PathBuf);

impl HeldSyncs {
    /// Holds the syncs below `dir`, which must be spelled as the engine was opened.
    #[must_use]
    pub fn new(dir: &Path) -> HeldSyncs {
        dirs().push((dir.to_owned(), false));
        IS_USED.store(true, Ordering::Relaxed);
        HeldSyncs(dir.to_owned())
    }

    /// Holds the writes to the page cache too, as some file systems do during a stall.
    pub fn hold_writes(&self) {
        dirs().push((self.0.clone(), true));
    }
}

impl Drop for HeldSyncs {
    fn drop(&mut self) {
        dirs().retain(|(dir, _)| *dir != self.0);
        RELEASED.notify_all();
    }
}

pub(super) fn wait(file: &Path, is_write: bool) {
    if IS_USED.load(Ordering::Relaxed) {
        let holds = |it: &(PathBuf, bool)| it.1 == is_write && file.starts_with(&it.0);
        drop(RELEASED.wait_while(dirs(), |dirs| dirs.iter().any(holds)));
    }
}
