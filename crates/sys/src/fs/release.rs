//! Frees the space of a removed file in steps.
//!
//! A file system can pass freed space on to its device, as ext4 does with the option `discard`. Commits then wait
//! for that request, which takes milliseconds for a whole segment. Between small steps, they get their turn.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::fs::anchored::{Access, AnchoredPath};

const STEP_BYTES: u64 = 2 << 20;
/// The crate `libc` lacks it.
const F_SETSIG: i32 = 10;

/// A large file that is about to lose a name. Dropping it frees at once whatever is left to free.
#[derive(Debug)]
pub(crate) struct Leaving(File);

impl Leaving {
    /// Returns `None` if the file is small, or cannot be opened.
    pub(crate) fn open(path: &AnchoredPath) -> Option<Leaving> {
        let is_large = path.status().ok()?.bytes > STEP_BYTES;
        is_large.then(|| path.open_file(Access::ReadWrite).ok().map(Leaving))?
    }

    /// Shortens the file to one step, unless somebody can still read it. `closing` cancels that.
    pub(crate) fn shorten(&self, closing: &AtomicBool) -> io::Result<()> {
        let status = self.0.metadata()?;
        if status.nlink() > 0 || !self.is_only_descriptor() {
            return Ok(());
        }
        let steps = (1..status.len().div_ceil(STEP_BYTES)).rev();
        (steps.take_while(|_| !closing.load(Ordering::Relaxed)))
            .try_for_each(|it| self.0.set_len(it * STEP_BYTES))
    }

    /// The kernel grants a write lease only if no other descriptor is open. An open that is under way would break the
    /// lease with a signal, so that has to be one which processes ignore by default.
    fn is_only_descriptor(&self) -> bool {
        let succeeds = |command: i32, argument: i32| {
            // SAFETY: these commands take an integer and an open descriptor.
            unsafe { libc::fcntl(self.0.as_raw_fd(), command, argument) == 0 }
        };
        succeeds(F_SETSIG, libc::SIGURG)
            && succeeds(libc::F_SETLEASE, libc::F_WRLCK)
            && succeeds(libc::F_SETLEASE, libc::F_UNLCK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 3 * STEP_BYTES + 1;

    /// Removes a file while the result of `keep` lives, and returns the length that it then has.
    fn length_left<T>(keep: impl FnOnce(&AnchoredPath) -> T) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        let path = AnchoredPath::open(dir.path()).unwrap().join("file");
        path.open_or_create().unwrap().set_len(BYTES).unwrap();
        let (_kept, leaving) = (keep(&path), Leaving::open(&path).unwrap());
        path.remove_file().unwrap();
        leaving.shorten(&AtomicBool::new(false)).unwrap();
        leaving.0.metadata().unwrap().len()
    }

    #[test]
    fn a_file_is_shortened_only_if_it_has_no_other_name_or_descriptor() {
        let link = |it: &AnchoredPath| it.hard_link(&it.parent().join("other")).unwrap();
        assert_eq!(length_left(link), BYTES);
        assert_eq!(length_left(|it| it.open_file(Access::Read).unwrap()), BYTES);
        // Another test may fork, and its child then has the first descriptor for a moment.
        assert!((0..100).any(|_| length_left(|_| ()) == STEP_BYTES));
    }
}
