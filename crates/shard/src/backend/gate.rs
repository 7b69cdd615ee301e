//! Holds back the operations that would change what a backup copies.
//!
//! To the log and the broker this looks like a slow disk, so they know nothing of backups.

use pelton_broker::MetaOp;
use pelton_broker::storage::{DiskOp, DiskOpKind};

use crate::port::{Overwritten, ReplyTo};

/// An operation that was held back.
#[derive(Debug)]
pub(super) enum Held {
    Disk(DiskOp),
    Meta(MetaOp),
}

/// Every operation passes through the gate when it is submitted, and again when it completes.
#[derive(Debug)]
pub(super) struct Gate {
    /// The ids of the disk operations in flight that a freeze waits for.
    changing: Vec<u64>,
    meta_in_flight: usize,
    backup: Option<Box<Backup>>,
}

#[derive(Debug)]
struct Backup {
    is_frozen: bool,
    /// Present until nothing is in flight.
    drained: Option<ReplyTo<()>>,
    /// In order of submission.
    held: Vec<Held>,
    overwritten: Overwritten,
}

/// The effect of an operation on the files that a backup lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    None,
    /// Adds to the log, or syncs what was added before it.
    Extends,
    /// Takes a file's name away.
    Removes,
}

fn change_of(kind: &DiskOpKind) -> Change {
    match kind {
        DiskOpKind::Write { .. }
        | DiskOpKind::Commit { .. }
        | DiskOpKind::Sync { .. }
        | DiskOpKind::Create { .. }
        | DiskOpKind::Prewrite { .. } => Change::Extends,
        DiskOpKind::Recycle { .. } | DiskOpKind::Unlink { .. } => Change::Removes,
        // The rest only read, or write a pack that nothing refers to until a later commit. One that is
        // made in place also extends its segment's file, and recovery ignores that part of a segment.
        _ => Change::None,
    }
}

impl Gate {
    pub(super) fn new() -> Gate {
        Gate {
            // More than a log has in flight, so that commits do not allocate.
            changing: Vec::with_capacity(64),
            meta_in_flight: 0,
            backup: None,
        }
    }

    /// Returns the operation if it may start now.
    #[inline]
    pub(super) fn admit(&mut self, op: DiskOp) -> Option<DiskOp> {
        let change = change_of(&op.kind);
        if change == Change::None {
            return Some(op);
        }
        if let Some(backup) = &mut self.backup {
            if backup.is_frozen || change == Change::Removes {
                backup.held.push(Held::Disk(op));
                return None;
            }
            backup.record(&op.kind);
        }
        self.changing.push(op.id);
        Some(op)
    }

    pub(super) fn admit_meta(&mut self, op: MetaOp) -> Option<MetaOp> {
        if let Some(backup) = self.backup.as_mut().filter(|it| it.is_frozen) {
            backup.held.push(Held::Meta(op));
            return None;
        }
        self.meta_in_flight += 1;
        Some(op)
    }

    pub(super) fn complete(&mut self, id: u64) {
        self.changing.retain(|&other| other != id);
        self.report_if_drained();
    }

    pub(super) fn complete_meta(&mut self) {
        self.meta_in_flight -= 1;
        self.report_if_drained();
    }

    /// Backups never overlap, so none is running.
    pub(super) fn freeze(&mut self, drained: ReplyTo<()>) {
        debug_assert!(self.backup.is_none(), "overlapping backups");
        self.backup = Some(Box::new(Backup {
            is_frozen: true,
            drained: Some(drained),
            held: Vec::new(),
            overwritten: Overwritten::new(),
        }));
        self.report_if_drained();
    }

    /// Returns the operations to submit again. Those that remove a file will be held once more.
    pub(super) fn thaw(&mut self) -> Vec<Held> {
        self.backup.as_mut().map_or_else(Vec::new, |backup| {
            backup.is_frozen = false;
            std::mem::take(&mut backup.held)
        })
    }

    /// Ends the backup, if one is running. Returns the operations to submit again, and what was
    /// written during it.
    pub(super) fn release(&mut self) -> Option<(Vec<Held>, Overwritten)> {
        let backup = self.backup.take()?;
        Some((backup.held, backup.overwritten))
    }

    fn report_if_drained(&mut self) {
        if let Some(backup) = &mut self.backup
            && self.changing.is_empty()
            && self.meta_in_flight == 0
            && let Some(drained) = backup.drained.take()
        {
            drained.send(());
        }
    }
}

impl Backup {
    /// Zeros need no record: they only go where the log has not yet written.
    #[cold]
    fn record(&mut self, kind: &DiskOpKind) {
        if let DiskOpKind::Write {
            segment, offset, ..
        }
        | DiskOpKind::Commit {
            segment, offset, ..
        } = *kind
        {
            let lowest = self.overwritten.entry(segment).or_insert(offset);
            *lowest = offset.min(*lowest);
        }
    }
}

#[cfg(test)]
mod tests {
    use pelton_broker::storage::{PageBuf, SegmentId};

    use super::*;
    use crate::port::reply;

    const SEGMENT: SegmentId = SegmentId(1);

    fn commit(id: u64, offset: u64) -> DiskOp {
        let (segment, buffer) = (SEGMENT, PageBuf::new(4_096));
        let kind = DiskOpKind::Commit {
            segment,
            offset,
            buffer,
        };
        DiskOp { id, kind }
    }

    fn meta(token: u64) -> MetaOp {
        MetaOp {
            token,
            writes: Vec::new(),
        }
    }

    /// Submits the operations again, and returns the ids of those that start.
    fn resubmit(gate: &mut Gate, held: Vec<Held>) -> Vec<u64> {
        let admit = |held| match held {
            Held::Disk(op) => Some(gate.admit(op)?.id),
            Held::Meta(op) => Some(gate.admit_meta(op)?.token),
        };
        held.into_iter().filter_map(admit).collect()
    }

    #[test]
    fn a_freeze_waits_for_changes_in_flight_and_removals_wait_for_the_release() {
        let mut gate = Gate::new();
        assert!(gate.admit(commit(1, 4_096)).is_some() && gate.admit_meta(meta(2)).is_some());
        let (to, drained) = reply();
        gate.freeze(to);
        let kind = DiskOpKind::Recycle {
            from: SegmentId(8),
            to: SegmentId(9),
            header: PageBuf::new(4_096),
        };
        assert!(gate.admit(DiskOp { id: 3, kind }).is_none());
        assert!(gate.admit(commit(4, 8_192)).is_none() && gate.admit_meta(meta(5)).is_none());
        gate.complete(1);
        assert_eq!(drained.try_take(), Ok(None));
        gate.complete_meta();
        assert_eq!(drained.try_take(), Ok(Some(())));

        let held = gate.thaw();
        assert_eq!(resubmit(&mut gate, held), [4, 5]);
        assert!(gate.admit(commit(6, 12_288)).is_some());
        let (held, overwritten) = gate.release().unwrap();
        assert_eq!(overwritten, Overwritten::from_iter([(SEGMENT, 8_192)]));
        assert_eq!(resubmit(&mut gate, held), [3]);
    }

    #[test]
    fn a_release_without_a_thaw_resumes_everything() {
        let mut gate = Gate::new();
        assert!(gate.admit(commit(1, 4_096)).is_some());
        let (to, drained) = reply();
        gate.freeze(to);
        assert!(gate.admit(commit(2, 8_192)).is_none());
        let (held, _) = gate.release().unwrap();
        assert_eq!(resubmit(&mut gate, held), [2]);
        assert!(drained.try_take().is_err());
    }
}
