//! Blocks of records in a temporary file.
//!
//! All key tables share one file, which reuses its space and does not shrink while any table is
//! left. If it cannot be written, a job with more than 131,072 keys to sort can fail; a smaller one
//! only loses its table.
#![expect(
    clippy::disallowed_types,
    reason = "only the threads of jobs use the file, and they may block"
)]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam_channel::{Receiver, Sender, unbounded};
use pelton_shard::AnchoredPath;

use super::record::{RECORD_BYTES, Record};

/// A block is a whole number of pages.
pub(super) const BLOCK_RECORDS: usize = 256;
const BLOCK_BYTES: usize = BLOCK_RECORDS * RECORD_BYTES;

/// A file without a name, so that a kill leaves nothing behind. The first write creates it.
pub(super) struct Scratch {
    /// `None` for the system's temporary directory.
    dir: Option<AnchoredPath>,
    file: OnceLock<File>,
    end: AtomicU64,
    /// The offsets of dropped blocks.
    free: (Sender<u64>, Receiver<u64>),
}

/// Up to [`BLOCK_RECORDS`] records. Its space is reused once it is dropped.
pub(super) struct Block {
    scratch: Arc<Scratch>,
    offset: u64,
    bytes: usize,
}

impl Scratch {
    pub(super) fn new(dir: Option<&AnchoredPath>) -> Arc<Scratch> {
        Arc::new(Scratch {
            dir: dir.cloned(),
            file: OnceLock::new(),
            end: AtomicU64::new(0),
            free: unbounded(),
        })
    }

    pub(super) fn write(self: &Arc<Self>, records: &[Record]) -> io::Result<Block> {
        let mut bytes = Vec::with_capacity(BLOCK_BYTES);
        records.iter().for_each(|it| it.encode(&mut bytes));
        let grow = |_| self.end.fetch_add(BLOCK_BYTES as u64, Ordering::Relaxed);
        let block = Block {
            scratch: Arc::clone(self),
            offset: self.free.1.try_recv().unwrap_or_else(grow),
            bytes: bytes.len(),
        };
        self.file()?.write_all_at(&bytes, block.offset)?;
        Ok(block)
    }

    fn file(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let file =
            (self.dir.as_ref()).map_or_else(tempfile::tempfile, |it| it.create_unnamed_file())?;
        Ok(self.file.get_or_init(|| file))
    }
}

impl Block {
    pub(super) fn into_records(self) -> io::Result<Vec<Record>> {
        let mut bytes = vec![0; self.bytes];
        self.scratch
            .file()?
            .read_exact_at(&mut bytes, self.offset)?;
        Ok(bytes.as_chunks().0.iter().map(Record::decode).collect())
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        // The receiver lives as long as the sender.
        let _ = self.scratch.free.0.send(self.offset);
    }
}
