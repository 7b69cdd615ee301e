//! The file of a metadata store, with a checksum for each page.
//!
//! redb verifies pages only while it opens a file. If one is damaged later, redb may panic on it, or
//! return its records and store them under a new checksum.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crc_fast::crc32_iscsi;
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use crate::fork::LockedFd;

/// redb reads and writes whole pages, except for its header.
const PAGE_BYTES: usize = 4_096;

/// Fails a read with `InvalidData` if a page differs from when it was opened or last written.
#[derive(Debug)]
pub(super) struct CheckedFile {
    _fd: Arc<LockedFd>,
    file: FileBackend,
    /// By page. `None` after a write that has failed or covered only a part of it.
    checksums: Mutex<Vec<Option<u32>>>,
}

impl CheckedFile {
    pub(super) fn new(file: File) -> Result<CheckedFile, redb::Error> {
        let fd = file.as_raw_fd();
        let file = FileBackend::new(file);
        let mut bytes = vec![0; file.len()? as usize];
        file.read(0, &mut bytes)?;
        let checksums = whole_pages(0, &bytes).map(|(_, checksum)| Some(checksum));
        Ok(CheckedFile {
            _fd: LockedFd::new(fd),
            checksums: Mutex::new(checksums.collect()),
            file,
        })
    }

    fn checksums(&self) -> MutexGuard<'_, Vec<Option<u32>>> {
        self.checksums
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the number and checksum of each page that `bytes`, which are at `offset`, cover completely.
fn whole_pages(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (usize, u32)> {
    let first = (offset as usize).div_ceil(PAGE_BYTES);
    let aligned = bytes.get(first * PAGE_BYTES - offset as usize..);
    let (pages, _) = aligned.unwrap_or_default().as_chunks::<PAGE_BYTES>();
    (first..).zip(pages.iter().map(|page| crc32_iscsi(page)))
}

impl StorageBackend for CheckedFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let checksums = self.checksums();
        self.file.read(offset, out)?;
        for (page, found) in whole_pages(offset, out) {
            if matches!(checksums.get(page), Some(Some(expected)) if *expected != found) {
                let text = format!("the page at offset {} has changed", page * PAGE_BYTES);
                return Err(io::Error::new(io::ErrorKind::InvalidData, text).into());
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.checksums().truncate(len as usize / PAGE_BYTES);
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut checksums = self.checksums();
        let end = (offset as usize + data.len()).div_ceil(PAGE_BYTES);
        if checksums.len() < end {
            checksums.resize(end, None);
        }
        checksums[offset as usize / PAGE_BYTES..end].fill(None);
        self.file.write(offset, data)?;
        for (page, checksum) in whole_pages(offset, data) {
            checksums[page] = Some(checksum);
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
