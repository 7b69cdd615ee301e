//! Executes the operations of a new log with blocking I/O.
//!
//! Nothing refers to the log until it is complete, so its files are synced once, at the end.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use pelton_broker::storage::{DiskDone, DiskOp, DiskOpKind, PageBuf, SegmentId};
use pelton_sys::{Access, SegmentFile, create_private_dir, private_file, sync_dir};

use crate::backend::local::to_disk_error;

pub(super) struct Executor {
    dir: PathBuf,
}

impl Executor {
    /// Creates the log's folder.
    pub(super) fn create(dir: PathBuf) -> io::Result<Executor> {
        create_private_dir(&dir)?;
        Ok(Executor { dir })
    }

    pub(super) fn execute(&self, DiskOp { id, kind }: DiskOp) -> DiskDone {
        let (result, buffer) = match kind {
            DiskOpKind::Write {
                segment,
                offset,
                buffer,
            }
            | DiskOpKind::Commit {
                segment,
                offset,
                buffer,
            }
            | DiskOpKind::Store {
                segment,
                offset,
                buffer,
            } => (self.write(segment, offset, &buffer), Some(buffer)),
            DiskOpKind::Read {
                segment,
                offset,
                mut buffer,
                ..
            } => {
                let file = SegmentFile::open(&self.path(segment), Access::Read, false);
                (
                    file.and_then(|it| it.read_at(offset, buffer.as_mut_slice())),
                    Some(buffer),
                )
            }
            DiskOpKind::Create {
                segment,
                bytes,
                header,
                ..
            } => (self.allocate(segment, bytes, &header).map(|()| 0), None),
            DiskOpKind::Recycle { from, to, header } => {
                let renamed = fs::rename(self.path(from), self.path(to));
                (
                    renamed.and_then(|()| self.write(to, 0, &header)).map(|_| 0),
                    None,
                )
            }
            DiskOpKind::Unlink { segment } => {
                (fs::remove_file(self.path(segment)).map(|()| 0), None)
            }
            DiskOpKind::Link { .. } => (Err(io::ErrorKind::Unsupported.into()), None),
            // A new file reads as zeros without being prewritten.
            DiskOpKind::Sync { .. }
            | DiskOpKind::Prewrite { .. }
            | DiskOpKind::DropCache { .. } => (Ok(0), None),
        };
        let describe =
            |error| to_disk_error(&error, format!("write {}: {error}", self.dir.display()));
        let result = result.map_err(describe);
        DiskDone { id, result, buffer }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            private_file().write(true).open(entry?.path())?.sync_all()?;
        }
        sync_dir(&self.dir)
    }

    fn path(&self, file: SegmentId) -> PathBuf {
        self.dir.join(file.to_string())
    }

    fn write(&self, file: SegmentId, offset: u64, buffer: &PageBuf) -> io::Result<usize> {
        let file =
            (private_file().write(true).create(true).truncate(false)).open(self.path(file))?;
        file.write_all_at(buffer.as_slice(), offset)?;
        Ok(buffer.len())
    }

    /// Creates a segment with its space reserved, which acks rely on when the disk is full.
    fn allocate(&self, segment: SegmentId, bytes: u64, header: &PageBuf) -> io::Result<()> {
        let path = self.path(segment);
        self.write(segment, 0, header)?;
        private_file().write(true).open(&path)?.set_len(bytes)?;
        SegmentFile::open(&path, Access::ReadWrite, false)?.allocate(0, bytes)?;
        Ok(())
    }
}
