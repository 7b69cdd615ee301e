//! The file of the durable peers.
#![expect(
    clippy::disallowed_types,
    reason = "a peer uses a file directly and does not run on a shard"
)]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const PAGE_BYTES: usize = 4_096;

/// The size of the file and so of the largest commit, matching the log's commit buffer.
const FILE_BYTES: usize = 4 << 20;

/// A file that is overwritten in a cycle, so that a sync has no metadata to write.
#[derive(Debug)]
pub(crate) struct RawLog {
    file: File,
    dir: PathBuf,
    offset: usize,
}

impl RawLog {
    /// Creates the file in `dir`, which the caller removes.
    pub(crate) fn create(dir: &Path) -> io::Result<RawLog> {
        let file = File::create(dir.join("raw-log")).map_err(|error| failed(dir, &error))?;
        let log = RawLog {
            file,
            dir: dir.to_owned(),
            offset: 0,
        };
        // One large write would be cached in large folios, which are slower to sync a page of.
        for offset in (0..FILE_BYTES).step_by(PAGE_BYTES) {
            let written = log.file.write_all_at(&[1; PAGE_BYTES], offset as u64);
            written.map_err(|error| failed(dir, &error))?;
        }
        log.sync()?;
        Ok(log)
    }

    /// Writes `data`, at most 4 MiB, to the page cache.
    pub(crate) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        let offset = self.advance(data.len());
        let written = self.file.write_all_at(data, offset);
        written.map_err(|error| failed(&self.dir, &error))
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        let synced = self.file.sync_data();
        synced.map_err(|error| failed(&self.dir, &error))
    }

    /// Reserves the next `bytes` bytes of the file, and returns their offset.
    fn advance(&mut self, bytes: usize) -> u64 {
        if self.offset + bytes > FILE_BYTES {
            self.offset = 0;
        }
        self.offset += bytes;
        (self.offset - bytes) as u64
    }
}

/// Returns the error of a peer whose file in `dir` cannot be written.
pub(crate) fn failed(dir: &Path, error: &io::Error) -> io::Error {
    let dir = dir.display();
    io::Error::other(format!(
        "writing a peer's file in {dir} failed: {error}; set --dir to a directory with several GB free"
    ))
}
