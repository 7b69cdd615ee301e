//! Exclusive locking of a data directory.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;

use crate::fork::LockedFd;
use crate::fs::anchored::{Access, AnchoredPath};
use crate::fs::ballast::is_full;
use crate::syscall::{check, retry};

/// An `flock` on `DIR/LOCK`, which contains the holder's process id. The kernel releases the lock
/// when the process exits; the file remains.
///
/// The directory itself is locked too. Otherwise deleting the file would let a second engine in.
#[derive(Debug)]
pub struct DirLock {
    _fds: [Arc<LockedFd>; 2],
    file: File,
    dir: File,
}

/// The name of the lock file.
pub const LOCK_FILE: &str = "LOCK";

/// An error from [`DirLock::take`].
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another engine holds the lock.
    #[error("{} is in use by process {holder}: stop it, or give this engine another directory", path.display())]
    Held {
        /// The lock file.
        path: PathBuf,
        /// The holder's process id, or `unknown`.
        holder: String,
    },
    /// The lock file could not be created or locked.
    #[error(
        "lock {}: {source}; check the permissions of the directory and its file system",
        path.display()
    )]
    Io {
        /// The lock file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl DirLock {
    /// Locks `dir`, which must exist.
    ///
    /// # Errors
    /// [`LockError::Held`] if any process, including this one, holds the lock.
    pub fn take(dir: &AnchoredPath) -> Result<Self, LockError> {
        let path = dir.join(LOCK_FILE).shown();
        match Self::try_take(dir, true) {
            Ok(Ok(lock)) => Ok(lock),
            Ok(Err(holder)) => Err(LockError::Held { path, holder }),
            Err(source) => Err(LockError::Io { path, source }),
        }
    }

    /// Like [`DirLock::take`], but writes nothing. Returns `None` if there is no lock file.
    ///
    /// # Errors
    /// As [`DirLock::take`].
    pub fn take_read_only(dir: &AnchoredPath) -> Result<Option<Self>, LockError> {
        let path = dir.join(LOCK_FILE).shown();
        match Self::try_take(dir, false) {
            Ok(Ok(lock)) => Ok(Some(lock)),
            Ok(Err(holder)) => Err(LockError::Held { path, holder }),
            Err(source) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(LockError::Io { path, source }),
        }
    }

    /// Returns the id of the process that has locked `dir`, or "unknown", or `None` if it is not locked.
    #[must_use]
    pub fn holder(dir: &AnchoredPath) -> Option<String> {
        // Taking the lock, even briefly, would fail an engine that starts at that moment. So that is only
        // for a file system without record locks.
        let opened = dir.open_file(Access::Read).ok()?;
        match lock_records(&opened, libc::F_OFD_GETLK, libc::F_WRLCK) {
            Ok(libc::F_UNLCK) => None,
            Ok(_) => {
                let file = dir.join(LOCK_FILE).open_file(Access::Read);
                Some(file.map_or_else(|_| "unknown".to_owned(), |it| read_holder(&it)))
            }
            Err(_) => Self::try_take(dir, false).ok()?.err(),
        }
    }

    fn try_take(dir: &AnchoredPath, writes: bool) -> io::Result<Result<Self, String>> {
        let file = match writes {
            true => dir.join(LOCK_FILE).open_or_create()?,
            false => dir.join(LOCK_FILE).open_file(Access::Read)?,
        };
        let dir = dir.open_file(Access::Read)?;
        let fd = file.as_raw_fd();
        // SAFETY: the descriptor is open; flock accesses no user memory.
        let flock = |kind| retry(|| check(unsafe { libc::flock(fd, kind | libc::LOCK_NB) }));
        if let Err(error) = lock_strongest(flock) {
            if error.raw_os_error() != Some(libc::EWOULDBLOCK) {
                return Err(error);
            }
            return Ok(Err(read_holder(&file)));
        }
        let _fds = [fd, dir.as_raw_fd()].map(LockedFd::new);
        let mut lock = Self { _fds, file, dir };
        // A directory cannot be opened for writing, so it takes only read locks. Testing for another
        // one first is no race, because the lock file admits one process at a time. On a file system
        // without such locks, the lock file is all there is.
        let other = lock_records(&lock.dir, libc::F_OFD_GETLK, libc::F_WRLCK);
        if other.is_ok_and(|kind| kind != libc::F_UNLCK) {
            return Ok(Err("unknown".to_owned()));
        }
        let _ = lock_records(&lock.dir, libc::F_OFD_SETLK, libc::F_RDLCK);
        if !writes {
            return Ok(Ok(lock));
        }
        let named =
            (lock.file.set_len(0)).and_then(|()| writeln!(lock.file, "{}", std::process::id()));
        match named {
            // The id only improves an error message, and the engine must open on a full disk.
            Err(error) if !is_full(&error) => Err(error),
            _ => Ok(Ok(lock)),
        }
    }
}

/// NFS gives an exclusive lock only to a descriptor that can write. A shared one also keeps engines
/// out, which is all that a reader needs.
fn lock_strongest(
    flock: impl Fn(libc::c_int) -> io::Result<libc::c_int>,
) -> io::Result<libc::c_int> {
    match flock(libc::LOCK_EX) {
        Err(error) if error.raw_os_error() == Some(libc::EBADF) => flock(libc::LOCK_SH),
        other => other,
    }
}

fn read_holder(mut file: &File) -> String {
    let mut text = String::new();
    let _ = file.read_to_string(&mut text);
    let holder = text.trim();
    let is_known = !holder.is_empty() && holder.bytes().all(|byte| byte.is_ascii_digit());
    if is_known { holder } else { "unknown" }.to_owned()
}

/// Runs an `fcntl` lock command on all of `file`, and returns the kind of lock that it reports.
/// Unlike `flock`, it does not conflict with `flock DIR COMMAND` or with `systemd-tmpfiles`.
fn lock_records(file: &File, command: libc::c_int, kind: libc::c_int) -> io::Result<libc::c_int> {
    // SAFETY: a flock contains only integers, and all zeros is the range of the whole file.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind as libc::c_short;
    // SAFETY: the descriptor is open, and the lock commands access only `lock`.
    check(unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) })?;
    Ok(lock.l_type.into())
}

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread has spawned holds the descriptor, and the
        // lock with it, until its exec.
        let _ = lock_records(&self.dir, libc::F_OFD_SETLK, libc::F_UNLCK);
        // SAFETY: the descriptor is open; flock accesses no user memory.
        let _ = unsafe { libc::flock(self.file.as_raw_fd(), libc::LOCK_UN) };
    }
}

#[cfg(test)]
mod tests {
    use super::{AnchoredPath, DirLock, LOCK_FILE, LockError, io, lock_strongest};

    fn take(dir: &tempfile::TempDir) -> Result<DirLock, LockError> {
        DirLock::take(&AnchoredPath::open(dir.path()).expect("a directory"))
    }

    #[test]
    fn deleting_the_lock_file_does_not_unlock_the_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let lock = take(&dir).expect("the first");
        std::fs::remove_file(dir.path().join(LOCK_FILE)).expect("removed");
        assert!(matches!(take(&dir), Err(LockError::Held { .. })));
        drop(lock);
        drop(take(&dir).expect("free again"));
    }

    #[test]
    fn a_reader_on_nfs_takes_a_shared_lock() {
        let refusing = |errno| {
            move |kind| match kind {
                libc::LOCK_EX => Err(io::Error::from_raw_os_error(errno)),
                granted => Ok(granted),
            }
        };
        assert_eq!(
            lock_strongest(refusing(libc::EBADF)).ok(),
            Some(libc::LOCK_SH)
        );
        assert!(lock_strongest(refusing(libc::EWOULDBLOCK)).is_err());
    }

    #[test]
    fn second_lock_reports_the_holder() {
        let dir = tempfile::tempdir().expect("a directory");
        let lock = take(&dir).expect("the first");
        let Err(LockError::Held { holder, .. }) = take(&dir) else {
            panic!("a second lock was given");
        };
        assert_eq!(holder, std::process::id().to_string());
        drop(lock);
        drop(take(&dir).expect("free again"));
    }

    #[test]
    fn inherited_descriptor_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().expect("a directory");
        let lock = take(&dir).expect("the first");
        // Like a forked child before exec, this shares the open file description.
        let _child = [&lock.file, &lock.dir].map(|it| it.try_clone().expect("a descriptor"));
        drop(lock);
        drop(take(&dir).expect("free again"));
    }

    #[test]
    fn a_missing_directory_is_an_io_error_with_its_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = AnchoredPath::open(dir.path()).expect("a directory");
        let error = DirLock::take(&dir.join("none")).expect_err("no such folder");
        assert!(error.to_string().contains("none/LOCK"), "{error}");
    }
}
