//! Holds syncs back, for tests of what an engine does while its disk stalls.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// Each with whether its writes are held too, and whether a call has had to wait.
static DIRS: Mutex<Vec<(PathBuf, bool, bool)>> = Mutex::new(Vec::new());
static RELEASED: Condvar = Condvar::new();
/// Keeps other test programs off the lock, which a fork could copy while it is held.
static IS_USED: AtomicBool = AtomicBool::new(false);

fn dirs() -> MutexGuard<'static, Vec<(PathBuf, bool, bool)>> {
    DIRS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes each `fdatasync` of a segment or pack below a directory wait until this is dropped.
#[derive(Debug)]
pub struct HeldSyncs(PathBuf);

impl HeldSyncs {
    /// Holds the syncs below `dir`, which must be spelled as the engine was opened.
    #[must_use]
    pub fn new(dir: &Path) -> HeldSyncs {
        dirs().push((dir.to_owned(), false, false));
        IS_USED.store(true, Ordering::Relaxed);
        HeldSyncs(dir.to_owned())
    }

    /// Holds the writes to the page cache too, as some file systems do during a stall.
    pub fn hold_writes(&self) {
        dirs().push((self.0.clone(), true, false));
    }

    /// Returns whether a call is waiting for its end.
    #[must_use]
    pub fn has_waiter(&self) -> bool {
        dirs().iter().any(|it| it.0 == self.0 && it.2)
    }
}

impl Drop for HeldSyncs {
    fn drop(&mut self) {
        dirs().retain(|(dir, ..)| *dir != self.0);
        RELEASED.notify_all();
    }
}

pub(super) fn wait(file: &Path, is_write: bool) {
    if IS_USED.load(Ordering::Relaxed) {
        drop(RELEASED.wait_while(dirs(), |dirs| {
            let holder = (dirs.iter_mut()).find(|it| it.1 == is_write && file.starts_with(&it.0));
            holder.map(|it| it.2 = true).is_some()
        }));
    }
}
