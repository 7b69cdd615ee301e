//! Overflow queues for senders that cannot wait for room in a lane: threads that run a shard, and
//! the library's requests, which are submitted as soon as they are begun.
//!
//! A lane counts as full while its overflow queue is not empty, which preserves order and makes
//! other senders wait. The queues are bounded indirectly: one ack per delivered entry, and one
//! request per call of the program or dropped handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pelton_rings::{PriorityReceiver, QueueReceiver, QueueSender, unbounded};

use super::{Data, Stamped};

/// The sending ends.
#[derive(Debug)]
pub(crate) struct Overflow {
    pub(super) control: Queue<Stamped>,
    pub(super) data: Queue<Data>,
}

/// The sending end of one queue.
#[derive(Debug)]
pub(super) struct Queue<T> {
    sender: QueueSender<T>,
    queued: Queued,
}

/// An upper bound on the items in both queues. It is nearly always 0, and reading it is much cheaper
/// than asking the queues.
#[derive(Clone, Debug, Default)]
struct Queued(Arc<AtomicUsize>);

impl Queued {
    #[inline(always)]
    fn is_zero(&self) -> bool {
        self.0.load(Ordering::SeqCst) == 0
    }

    fn pop<T>(&self, receiver: &QueueReceiver<T>) -> Option<T> {
        let item = receiver.pop()?;
        self.0.fetch_sub(1, Ordering::SeqCst);
        Some(item)
    }
}

impl<T> Queue<T> {
    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_zero() || self.sender.is_empty()
    }

    /// Returns the item if the shard has stopped.
    pub(super) fn send(&self, item: T) -> Result<(), T> {
        self.queued.0.fetch_add(1, Ordering::SeqCst);
        self.sender.send(item)
    }
}

/// The receiving ends of a shard's lanes. Dropping them closes the shard.
#[derive(Debug)]
pub(crate) struct Lanes {
    pub(crate) ring: PriorityReceiver<Stamped, Data>,
    /// Drained after the ring.
    pub(crate) overflow: OverflowReceiver,
}

/// The receiving ends.
#[derive(Debug)]
pub(crate) struct OverflowReceiver {
    control: QueueReceiver<Stamped>,
    data: QueueReceiver<Data>,
    queued: Queued,
    /// Cached, so that the queues are not checked for every item.
    pub(crate) has_control: bool,
    pub(crate) has_data: bool,
    data_popped: u64,
}

pub(super) fn overflow() -> (Overflow, OverflowReceiver) {
    let (to_control, control) = unbounded();
    let (to_data, data) = unbounded();
    let queued = Queued::default();
    let senders = Overflow {
        control: Queue {
            sender: to_control,
            queued: queued.clone(),
        },
        data: Queue {
            sender: to_data,
            queued: queued.clone(),
        },
    };
    let receivers = OverflowReceiver {
        control,
        data,
        queued,
        has_control: false,
        has_data: false,
        data_popped: 0,
    };
    (senders, receivers)
}

impl OverflowReceiver {
    /// Refreshes the cached flags. Called once per turn.
    pub(crate) fn refresh(&mut self) {
        let any = !self.queued.is_zero();
        self.has_control = any && !self.control.is_empty();
        self.has_data = any && !self.data.is_empty();
    }

    /// Checks the queues themselves, ignoring the cached flags.
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.queued.is_zero() || (self.control.is_empty() && self.data.is_empty())
    }

    pub(crate) fn pop_control(&mut self) -> Option<Stamped> {
        let item = self.queued.pop(&self.control);
        self.has_control = !self.control.is_empty();
        item
    }

    pub(crate) fn pop_data(&mut self) -> Option<Data> {
        let item = self.queued.pop(&self.data);
        self.has_data = !self.data.is_empty();
        self.data_popped += u64::from(item.is_some());
        item
    }

    /// Returns the lengths of the control and data queues.
    pub(crate) fn lens(&self) -> (usize, usize) {
        match self.queued.is_zero() {
            true => (0, 0),
            false => (self.control.len(), self.data.len()),
        }
    }

    /// Returns the total numbers of data items popped and pushed.
    pub(crate) fn data_count(&self) -> (u64, u64) {
        (self.data_popped, self.data_popped + self.lens().1 as u64)
    }
}
