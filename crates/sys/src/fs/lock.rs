//! Exclusive locking of a data directory.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::fork::LockedFd;
use crate::fs::reserve::is_full;
use crate::syscall::{check, retry};

/// An `flock` on `DIR/LOCK`, which contains the holder's process id. The kernel releases the lock
/// when the process exits; the file remains.
#[derive(Debug)]
pub struct DirLock {
    _fd: Arc<LockedFd>,
    file: File,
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
    pub fn take(dir: &Path) -> Result<Self, LockError> {
        let path = dir.join(LOCK_FILE);
        match Self::try_take(&path, true) {
            Ok(Ok(file)) => Ok(Self::new(file)),
            Ok(Err(holder)) => Err(LockError::Held { path, holder }),
            Err(source) => Err(LockError::Io { path, source }),
        }
    }

    /// Like [`DirLock::take`], but writes nothing. Returns `None` if there is no lock file.
    ///
    /// # Errors
    /// As [`DirLock::take`].
    pub fn take_read_only(dir: &Path) -> Result<Option<Self>, LockError> {
        let path = dir.join(LOCK_FILE);
        match Self::try_take(&path, false) {
            Ok(Ok(file)) => Ok(Some(Self::new(file))),
            Ok(Err(holder)) => Err(LockError::Held { path, holder }),
            Err(source) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(LockError::Io { path, source }),
        }
    }

    fn new(file: File) -> Self {
        let _fd = LockedFd::new(file.as_raw_fd());
        Self { _fd, file }
    }

    fn try_take(path: &Path, writes: bool) -> io::Result<Result<File, String>> {
        let mut options = super::file::private_file();
        let mut file = options
            .read(true)
            .write(writes)
            .create(writes)
            .truncate(false)
            .open(path)?;
        let fd = file.as_raw_fd();
        // SAFETY: the descriptor is open; flock accesses no user memory.
        let locked = retry(|| check(unsafe { libc::flock(fd, libc::LOCK_EX | libc::LOCK_NB) }));
        if let Err(error) = locked {
            if error.raw_os_error() != Some(libc::EWOULDBLOCK) {
                return Err(error);
            }
            let mut text = String::new();
            let _ = file.read_to_string(&mut text);
            let holder = text.trim();
            let known = !holder.is_empty() && holder.bytes().all(|byte| byte.is_ascii_digit());
            return Ok(Err(if known {
                holder.to_owned()
            } else {
                "unknown".to_owned()
            }));
        }
        if !writes {
            return Ok(Ok(file));
        }
        let named = file
            .set_len(0)
            .and_then(|()| writeln!(file, "{}", std::process::id()));
        match named {
            // The id only improves an error message, and the engine must open on a full disk.
            Err(error) if !is_full(&error) => Err(error),
            _ => Ok(Ok(file)),
        }
    }
}

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread has spawned holds the descriptor, and the
        // lock with it, until its exec.
        // SAFETY: the descriptor is open; flock accesses no user memory.
        let _ = unsafe { libc::flock(self.file.as_raw_fd(), libc::LOCK_UN) };
    }
}

#[cfg(test)]
mod tests {
    use super::{DirLock, LockError};

    #[test]
    fn second_lock_reports_the_holder() {
        let dir = tempfile::tempdir().expect("a directory");
        let lock = DirLock::take(dir.path()).expect("the first");
        let Err(LockError::Held { holder, .. }) = DirLock::take(dir.path()) else {
            panic!("a second lock was given");
        };
        assert_eq!(holder, std::process::id().to_string());
        drop(lock);
        drop(DirLock::take(dir.path()).expect("free again"));
    }

    #[test]
    fn inherited_descriptor_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().expect("a directory");
        let lock = DirLock::take(dir.path()).expect("the first");
        // Like a forked child before exec, this shares the open file description.
        let _child = lock.file.try_clone().expect("a descriptor");
        drop(lock);
        drop(DirLock::take(dir.path()).expect("free again"));
    }

    #[test]
    fn a_missing_directory_is_an_io_error_with_its_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let error = DirLock::take(&dir.path().join("none")).expect_err("no such folder");
        assert!(error.to_string().contains("none/LOCK"), "{error}");
    }
}
