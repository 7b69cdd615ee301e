//! The files of a shard's spools, to which senders write the entries that they wait for.
//!
//! A spool is created when a sender first needs it. No run reuses the spools of another, because a thread of an earlier
//! engine may still be in a write. They are [replayed and removed](super::leftovers) like the tail file.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use pelton_broker::storage::{
    Durability, PAGE_BYTES, SPOOL_BYTES, SpoolFile, SpoolOrder, SpoolSource,
};
use pelton_sys::{Access, AnchoredPath, Clock, IoCalls, SegmentFile, room_bytes, take_space};

use crate::backend::layout::spool_name;
use crate::health::{FailureKind, FileWatch, Monitor};

/// A spool only saves time, so it is not created unless the shard has this much room outside the disk's margin.
const ROOM_BYTES_MIN: u64 = 8 * SPOOL_BYTES as u64;

/// Creates the spools of one shard on the I/O pool.
#[derive(Clone, Debug)]
pub(crate) struct SpoolMaker {
    pub(crate) folder: AnchoredPath,
    pub(crate) shards: usize,
    pub(crate) watch: Arc<FileWatch>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) pool: IoCalls,
    pub(crate) clock: Clock,
}

impl SpoolSource for SpoolMaker {
    fn create(&mut self, order: SpoolOrder) {
        let maker = self.clone();
        self.pool.try_run(move || maker.serve(order));
    }
}

impl SpoolMaker {
    /// A failure is not reported. The log does the same writes, and reports what concerns it.
    fn serve(self, order: SpoolOrder) {
        if !room_bytes(&self.folder, self.shards).is_ok_and(|it| it >= ROOM_BYTES_MIN) {
            return;
        }
        let path = (self.folder).join(spool_name(order.durability(), order.index()));
        let is_synced = order.durability() == Durability::Synced;
        match take_space(|| create(&path, is_synced)) {
            Ok(file) if self.watch.add_leftover(path.clone()) => {
                order.fulfil(Box::new(LocalSpool {
                    file,
                    is_synced,
                    monitor: self.monitor,
                    clock: self.clock,
                }))
            }
            _ => drop(path.remove_file()),
        }
    }
}

fn create(path: &AnchoredPath, is_synced: bool) -> io::Result<SegmentFile> {
    let file = path.create_file(0o600)?;
    // A larger write would give the page cache large folios, and ext4 visits each block of a folio for every small
    // write to it.
    for offset in (0..SPOOL_BYTES as u64).step_by(PAGE_BYTES) {
        file.write_all_at(&[0; PAGE_BYTES], offset)?;
    }
    file.sync_all()?;
    path.parent().sync_dir()?;
    let file = SegmentFile::open(path, Access::ReadWrite, is_synced)?;
    if is_synced {
        // Each direct write would have to drop its page first. Some sandboxes refuse this call.
        let _ = file.forget();
    }
    Ok(file)
}

#[derive(Debug)]
struct LocalSpool {
    file: SegmentFile,
    is_synced: bool,
    monitor: Arc<Monitor>,
    clock: Clock,
}

impl SpoolFile for LocalSpool {
    fn write(&mut self, offset: u64, frame: &[u8]) -> Option<u64> {
        let start_ns = self.clock.now_ns();
        let written = match self.is_synced {
            true => self.file.commit_all_at(offset, frame),
            false => self.file.write_all_at(offset, frame),
        };
        if let Err(error) = written {
            let path = self.file.path().display();
            let message = format_args!("write to {path}: {error}; the log takes its place");
            self.monitor.report(FailureKind::DiskError, message);
            return None;
        }
        Some(self.clock.now_ns().saturating_sub(start_ns))
    }
}
