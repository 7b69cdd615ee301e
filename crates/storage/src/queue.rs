//! Tracks disk operations from submission to completion.

use std::collections::VecDeque;

use crate::event::{Events, LogEvent};
use crate::op::{DiskError, DiskOp, DiskOpKind};

/// The id shared by a [`DiskOp`] and its completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpId(pub(crate) u64);

/// Selects the handler of an operation's completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpClass {
    Write,
    Commit,
    Sync,
    Read,
    Allocation,
    Store,
    Link,
    Measure,
    Advice,
}

impl OpClass {
    fn of(kind: &DiskOpKind) -> OpClass {
        match kind {
            DiskOpKind::Write { .. } => OpClass::Write,
            DiskOpKind::Commit { .. } => OpClass::Commit,
            DiskOpKind::Sync { .. } => OpClass::Sync,
            DiskOpKind::Read { .. } => OpClass::Read,
            DiskOpKind::Store { .. } => OpClass::Store,
            DiskOpKind::Link { .. } => OpClass::Link,
            DiskOpKind::Measure => OpClass::Measure,
            DiskOpKind::DropCache { .. } => OpClass::Advice,
            DiskOpKind::Create { .. }
            | DiskOpKind::Recycle { .. }
            | DiskOpKind::Prewrite { .. }
            | DiskOpKind::Unlink { .. } => OpClass::Allocation,
        }
    }
}

/// Outstanding disk operations.
///
/// Every queued operation is also in `outstanding`. Ids are never reused, and poisoning is
/// permanent.
#[derive(Debug, Default)]
pub(crate) struct OpQueue {
    queued: VecDeque<DiskOp>,
    outstanding: Vec<(OpId, OpClass)>,
    next_id: u64,
    error: Option<DiskError>,
}

impl OpQueue {
    pub(crate) fn push(&mut self, kind: DiskOpKind) -> OpId {
        let id = self.next_id;
        self.next_id += 1;
        self.outstanding.push((OpId(id), OpClass::of(&kind)));
        self.queued.push_back(DiskOp { id, kind });
        OpId(id)
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<DiskOp> {
        self.queued.pop_front()
    }

    /// Retires an operation. Returns `None` if it is not outstanding.
    pub(crate) fn complete(&mut self, id: OpId) -> Option<OpClass> {
        take_op(&mut self.outstanding, id)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Returns the error that poisoned the log.
    pub(crate) fn error(&self) -> Option<&DiskError> {
        self.error.as_ref()
    }

    pub(crate) fn is_poisoned(&self) -> bool {
        self.error.is_some()
    }

    /// Records a fatal error and cancels queued writes and syncs. Reads continue.
    pub(crate) fn poison(&mut self, error: DiskError, events: &mut Events) {
        if self.is_poisoned() {
            return;
        }
        self.error = Some(error.clone());
        self.queued.retain(|op| {
            let cancel = matches!(
                OpClass::of(&op.kind),
                OpClass::Write | OpClass::Commit | OpClass::Sync
            );
            if cancel {
                take_op(&mut self.outstanding, OpId(op.id));
            }
            !cancel
        });
        events.push_back(LogEvent::Poisoned { error });
    }
}

/// Removes and returns the state kept for an operation.
pub(crate) fn take_op<T>(ops: &mut Vec<(OpId, T)>, id: OpId) -> Option<T> {
    let index = ops.iter().position(|op| op.0 == id)?;
    Some(ops.swap_remove(index).1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::SegmentId;

    #[test]
    fn poisoning_cancels_only_queued_writes_and_is_reported_once() {
        let (mut ops, mut events, segment) = (OpQueue::default(), Events::new(), SegmentId(1));
        let submitted = ops.push(DiskOpKind::Sync { segment });
        ops.pop().unwrap();
        let queued = ops.push(DiskOpKind::Sync { segment });
        let unlink = ops.push(DiskOpKind::Unlink { segment });
        for errno in [5, 28] {
            let text = String::new();
            ops.poison(DiskError { errno, text }, &mut events);
        }
        assert_eq!((ops.error().unwrap().errno, events.len()), (5, 1));
        assert_eq!(ops.pop().unwrap().id, unlink.0);
        assert_eq!(ops.complete(queued), None);
        assert_eq!(ops.complete(submitted), Some(OpClass::Sync));
    }
}
