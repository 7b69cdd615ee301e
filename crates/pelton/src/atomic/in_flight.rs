//! A writer's unfinished writes, and the reuse of their memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Wake, Waker};

use crate::port::{AtomicWrite, UserWaker, WriteOutcome, WriteSend};

/// The memory of a writer's unfinished writes at which the next one waits. It keeps as much for reuse.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;

/// The memory of one write.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) write: Arc<AtomicWrite>,
    pub(super) wakers: Arc<Wakers>,
}

/// The receipt and the writer can wait for one write in different tasks.
#[derive(Debug, Default)]
pub(super) struct Wakers {
    pub(super) receipt: UserWaker,
    writer: UserWaker,
}

impl Wake for Wakers {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.receipt.wake();
        self.writer.wake();
    }
}

impl Slot {
    /// Returns the write while it is being built.
    pub(super) fn write_mut(&mut self) -> &mut AtomicWrite {
        Arc::get_mut(&mut self.write).expect("it has not been committed")
    }

    fn bytes(&self) -> usize {
        let write = &*self.write;
        size_of::<AtomicWrite>()
            + write.bodies.len()
            + write.sends.len() * size_of::<WriteSend>()
            + size_of_val(&write.inputs[..])
    }

    /// Returns whether it has far more memory than its last write needed.
    fn is_oversized(&self) -> bool {
        let write = &*self.write;
        write.bodies.capacity() > 4 * self.bytes()
            || write.sends.capacity() + write.inputs.capacity()
                > 16 + 4 * (write.sends.len() + write.inputs.len())
    }
}

/// Programs ignore the failures after which a writer goes on, so those must not hide one that has
/// stopped it.
fn severity(outcome: Option<&WriteOutcome>) -> u8 {
    match outcome {
        None | Some(WriteOutcome::Stored | WriteOutcome::Duplicate) => 0,
        Some(WriteOutcome::Conflict) => 1,
        Some(WriteOutcome::JobRefused(..)) => 2,
        Some(WriteOutcome::Refused(..) | WriteOutcome::Unknown(_)) => 3,
    }
}

#[derive(Debug, Default)]
pub(super) struct InFlight {
    /// In the order of their commits.
    unfinished: VecDeque<Slot>,
    unfinished_bytes: usize,
    finished: VecDeque<Slot>,
    finished_bytes: usize,
    /// The failure that the next flush reports.
    failure: Option<WriteOutcome>,
}

impl InFlight {
    /// Returns an empty write. It reuses a finished one, unless a receipt or the shard still has that.
    pub(super) fn start(&mut self) -> Slot {
        if let Some(mut slot) = self.finished.pop_front() {
            self.finished_bytes -= slot.bytes();
            if let Some(write) = Arc::get_mut(&mut slot.write) {
                write.clear();
                return slot;
            }
        }
        let wakers = Arc::<Wakers>::default();
        Slot {
            write: Arc::new(AtomicWrite::new(Arc::clone(&wakers).into())),
            wakers,
        }
    }

    pub(super) fn push(&mut self, slot: Slot) {
        self.unfinished_bytes += slot.bytes();
        self.unfinished.push_back(slot);
    }

    /// Returns whether at most `bytes` are unfinished. If not, `waker` is called when that may have changed.
    pub(super) fn poll_at_most(&mut self, bytes: usize, waker: Option<&Waker>) -> bool {
        loop {
            self.collect();
            let (Some(first), Some(waker), true) = (
                self.unfinished.front(),
                waker,
                self.unfinished_bytes > bytes,
            ) else {
                return self.unfinished_bytes <= bytes;
            };
            first.wakers.writer.register(waker);
            if first.write.outcome().is_none() {
                return false;
            }
        }
    }

    fn collect(&mut self) {
        while let Some(slot) = self
            .unfinished
            .pop_front_if(|it| it.write.outcome().is_some())
        {
            let outcome = slot.write.outcome();
            if severity(outcome) > severity(self.failure.as_ref()) {
                self.failure = outcome.cloned();
            }
            self.unfinished_bytes -= slot.bytes();
            if self.finished_bytes <= IN_FLIGHT_BYTES_MAX && !slot.is_oversized() {
                self.finished_bytes += slot.bytes();
                self.finished.push_back(slot);
            }
        }
    }

    pub(super) fn take_failure(&mut self) -> Option<WriteOutcome> {
        self.failure.take()
    }
}
