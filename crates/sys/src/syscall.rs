//! System call helpers.

use std::fs::File;
use std::io;
use std::os::fd::FromRawFd;

/// Converts a negative return value to the error in `errno`.
pub(crate) fn check(returned: libc::c_int) -> io::Result<libc::c_int> {
    if returned < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(returned)
    }
}

/// Retries `call` on EINTR.
pub(crate) fn retry<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => return other,
        }
    }
}

/// Prefixes an error with the operation and path, preserving its kind.
pub(crate) fn with_path(what: &str, path: &std::path::Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{what} {}: {error}", path.display()))
}

/// A resource with a per-process limit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource {
    OpenFiles,
    LockedMemory,
}

/// Returns the soft and hard limits of `resource`.
pub(crate) fn rlimit(resource: Resource) -> io::Result<libc::rlimit> {
    let resource = match resource {
        Resource::OpenFiles => libc::RLIMIT_NOFILE,
        Resource::LockedMemory => libc::RLIMIT_MEMLOCK,
    };
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the pointer is valid for writing one `rlimit`.
    check(unsafe { libc::getrlimit(resource, &raw mut limit) })?;
    Ok(limit)
}

/// Creates an anonymous in-memory file.
pub(crate) fn memory_file() -> io::Result<File> {
    // SAFETY: the name is a C string that outlives the call.
    let fd = check(unsafe { libc::memfd_create(c"pelton".as_ptr(), libc::MFD_CLOEXEC) })?;
    // SAFETY: the descriptor was just created and has no other owner.
    Ok(unsafe { File::from_raw_fd(fd) })
}

/// A no-op outside tests, which record file operations here.
#[cfg(not(test))]
pub(crate) fn record_effect(_what: &str, _path: &std::path::Path) {}

#[cfg(test)]
pub(crate) use crate::hooks::record_effect;
