//! Executes the operations of a new log with blocking I/O.
//!
//! Nothing refers to the log until it is complete, so its files are synced once, at the end.

use std::io;
use std::os::unix::fs::FileExt;

use pelton_broker::storage::{DiskDone, DiskOp, DiskOpKind, PageBuf, SegmentId};
use pelton_sys::{Access, AnchoredPath, SegmentFile};

use crate::backend::disk_error::to_disk_error;

pub(super) struct Executor {
    dir: AnchoredPath,
}

impl Executor {
    /// Creates the log's folder.
    pub(super) fn create(dir: AnchoredPath) -> io::Result<Executor> {
        dir.create_dir()?;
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
                let renamed = self.path(from).rename(&self.path(to));
                (
                    renamed.and_then(|()| self.write(to, 0, &header)).map(|_| 0),
                    None,
                )
            }
            DiskOpKind::Unlink { segment } => (self.path(segment).remove_file().map(|()| 0), None),
            DiskOpKind::Link { .. } => (Err(io::ErrorKind::Unsupported.into()), None),
            // A new file reads as zeros without being prewritten.
            DiskOpKind::Sync { .. }
            | DiskOpKind::Prewrite { .. }
            | DiskOpKind::Measure
            | DiskOpKind::DropCache { .. } => (Ok(0), None),
        };
        let describe =
            |error| to_disk_error(&error, format!("write {}: {error}", self.dir.display()));
        let result = result.map_err(describe);
        DiskDone { id, result, buffer }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        for name in self.dir.list()? {
            self.dir
                .join(name)
                .open_file(Access::ReadWrite)?
                .sync_all()?;
        }
        self.dir.sync_dir()
    }

    fn path(&self, file: SegmentId) -> AnchoredPath {
        self.dir.join(file.to_string())
    }

    fn write(&self, file: SegmentId, offset: u64, buffer: &PageBuf) -> io::Result<usize> {
        let file = self.path(file).open_or_create()?;
        file.write_all_at(buffer.as_slice(), offset)?;
        Ok(buffer.len())
    }

    /// Creates a segment with its space reserved, which acks rely on when the disk is full.
    fn allocate(&self, segment: SegmentId, bytes: u64, header: &PageBuf) -> io::Result<()> {
        let path = self.path(segment);
        self.write(segment, 0, header)?;
        path.open_file(Access::ReadWrite)?.set_len(bytes)?;
        SegmentFile::open(&path, Access::ReadWrite, false)?.allocate(0, bytes)?;
        Ok(())
    }
}
