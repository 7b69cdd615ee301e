//! A record of disk operations, for assertions about their order.

use crate::{DiskOpKind, SegmentId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trace {
    Write(SegmentId, u64, usize),
    CommitStart(SegmentId, u64, usize),
    Committed(SegmentId),
    SyncStart(SegmentId),
    Synced(SegmentId),
    Created(SegmentId),
    Recycled(SegmentId, SegmentId),
    Prewritten(SegmentId, u64, u64),
    Unlinked(SegmentId),
}

impl Trace {
    pub(crate) fn of_submission(op: &DiskOpKind) -> Option<Trace> {
        Some(match op {
            DiskOpKind::Write {
                segment,
                offset,
                buffer,
            } => Trace::Write(*segment, *offset, buffer.len()),
            DiskOpKind::Commit {
                segment,
                offset,
                buffer,
            } => Trace::CommitStart(*segment, *offset, buffer.len()),
            DiskOpKind::Sync { segment } => Trace::SyncStart(*segment),
            _ => return None,
        })
    }

    pub(crate) fn of_success(op: &DiskOpKind) -> Option<Trace> {
        Some(match *op {
            DiskOpKind::Commit { segment, .. } => Trace::Committed(segment),
            DiskOpKind::Sync { segment } => Trace::Synced(segment),
            DiskOpKind::Create { segment, .. } => Trace::Created(segment),
            DiskOpKind::Recycle { from, to, .. } => Trace::Recycled(from, to),
            DiskOpKind::Prewrite {
                segment,
                offset,
                bytes,
            } => Trace::Prewritten(segment, offset, bytes),
            DiskOpKind::Unlink { segment } => Trace::Unlinked(segment),
            _ => return None,
        })
    }
}
