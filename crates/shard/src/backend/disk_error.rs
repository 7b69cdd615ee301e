//! Converts I/O errors for the log.

use std::io;

use pelton_broker::storage::DiskError;

/// The log classifies failures by errno. An `io::Error` with added context has only its kind left,
/// so the errno is reconstructed from that.
pub(crate) fn to_disk_error(error: &io::Error, text: String) -> DiskError {
    let errno = error.raw_os_error().unwrap_or(match error.kind() {
        io::ErrorKind::StorageFull => DiskError::ENOSPC,
        io::ErrorKind::QuotaExceeded => DiskError::EDQUOT,
        io::ErrorKind::Interrupted => DiskError::EINTR,
        io::ErrorKind::WouldBlock | io::ErrorKind::ResourceBusy => DiskError::EAGAIN,
        _ => DiskError::EIO,
    });
    DiskError { errno, text }
}
