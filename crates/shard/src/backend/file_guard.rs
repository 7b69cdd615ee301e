//! Keeps a shard's [`FileWatch`] up to date, and stops its writes once a file is lost.

use std::sync::Arc;

use pelton_broker::storage::{DiskDone, DiskError, DiskOp, DiskOpKind, SegmentId};
use pelton_ordered::OrderedMap;

use crate::health::FileWatch;

/// A shard that writes asks for a check of its files this often.
const CHECK_INTERVAL_NS: u64 = 100_000_000;

/// Sees every operation of a local disk before it starts.
#[derive(Debug)]
pub(super) struct FileGuard {
    watch: Arc<FileWatch>,
    next_check_ns: u64,
    /// The files that are being created, each with the id of its operation.
    creating: OrderedMap<SegmentId, u64>,
}

impl FileGuard {
    pub(super) fn new(watch: Arc<FileWatch>) -> FileGuard {
        FileGuard {
            watch,
            next_check_ns: 0,
            creating: OrderedMap::new(),
        }
    }

    /// Returns the operation if it may start, and otherwise its failure. The failure of a write
    /// poisons the log, which ends its receipts.
    #[inline]
    pub(super) fn admit(&mut self, op: DiskOp, now_ns: u64) -> Result<DiskOp, DiskDone> {
        match op.kind {
            DiskOpKind::Read { .. } | DiskOpKind::Measure | DiskOpKind::DropCache { .. } => {
                return Ok(op);
            }
            DiskOpKind::Write { segment, .. }
            | DiskOpKind::Commit { segment, .. }
            | DiskOpKind::Sync { segment } => {
                if now_ns >= self.next_check_ns {
                    self.check(segment, now_ns);
                }
            }
            // This changes no existing file, and its own error says best why it fails.
            DiskOpKind::Create { segment, .. } => {
                self.creating.insert(segment, op.id);
                return Ok(op);
            }
            _ => self.note_task(&op),
        }
        match self.watch.loss() {
            None => Ok(op),
            Some(loss) => Err(refuse(op, loss)),
        }
    }

    /// Starts to watch the files that a task has created, or looks for the cause of its failure.
    pub(super) fn complete_task(&mut self, id: u64, has_succeeded: bool) {
        self.creating.retain(|&file, &mut op| {
            if op == id && has_succeeded {
                self.watch.add(file);
            }
            op != id
        });
        // A log that cannot create a segment in its deleted folder may never write again.
        if !has_succeeded {
            self.watch.request_check();
        }
    }

    pub(super) fn watch(&self) -> &Arc<FileWatch> {
        &self.watch
    }

    /// Returns whether every file is still in its place.
    pub(super) fn has_all_files(&self) -> bool {
        self.watch.check_all();
        self.watch.loss().is_none()
    }

    #[cold]
    fn check(&mut self, written: SegmentId, now_ns: u64) {
        self.next_check_ns = now_ns.saturating_add(CHECK_INTERVAL_NS);
        self.watch.set_written(written);
        self.watch.request_check();
    }

    /// Tasks find an existing file by its name, so it is checked first. They must not change a file
    /// that has replaced it.
    #[cold]
    fn note_task(&mut self, op: &DiskOp) {
        match op.kind {
            DiskOpKind::Prewrite { segment, .. } => self.watch.check_file(segment),
            DiskOpKind::Recycle { from, to, .. } => {
                self.release(from);
                self.creating.insert(to, op.id);
            }
            DiskOpKind::Unlink { segment } => self.release(segment),
            DiskOpKind::Store {
                segment, offset: 0, ..
            } => {
                self.creating.insert(segment, op.id);
            }
            DiskOpKind::Link { ref packs, .. } => {
                let segments = packs.iter().filter(|(from, _)| !from.is_pack());
                segments.for_each(|&(from, _)| self.watch.check_file(from));
                (self.creating).extend(packs.iter().map(|&(_, to)| (to, op.id)));
            }
            _ => {}
        }
    }

    fn release(&mut self, file: SegmentId) {
        // A move removes many packs at once, and only segments can be told from a replacement.
        if !file.is_pack() {
            self.watch.check_file(file);
        }
        self.creating.remove(&file);
        self.watch.remove(file);
    }
}

#[cold]
fn refuse(DiskOp { id, kind }: DiskOp, loss: &str) -> DiskDone {
    let buffer = match kind {
        DiskOpKind::Write { buffer, .. }
        | DiskOpKind::Commit { buffer, .. }
        | DiskOpKind::Store { buffer, .. }
        | DiskOpKind::Recycle { header: buffer, .. } => Some(buffer),
        _ => None,
    };
    let (errno, text) = (DiskError::EIO, loss.to_owned());
    let result = Err(DiskError { errno, text });
    DiskDone { id, result, buffer }
}
