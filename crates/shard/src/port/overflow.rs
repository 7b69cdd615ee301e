//! Overflow queues for threads that run a shard and therefore cannot wait for room in a lane.
//!
//! A lane counts as full while its overflow queue is not empty, which preserves order and makes
//! other threads wait. The queues are bounded indirectly: one ack per delivered entry, one request
//! per dropped handle.

use crossbeam_channel::{Receiver, Sender, unbounded};
use pelton_rings::PriorityReceiver;

use super::{Data, Stamped};

/// The sending ends.
#[derive(Debug)]
pub(crate) struct Overflow {
    pub(super) control: Sender<Stamped>,
    pub(super) data: Sender<Data>,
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
    control: Receiver<Stamped>,
    data: Receiver<Data>,
    /// Cached, so that the channels are not checked for every item.
    pub(crate) has_control: bool,
    pub(crate) has_data: bool,
    data_popped: u64,
}

pub(super) fn overflow() -> (Overflow, OverflowReceiver) {
    let (to_control, control) = unbounded();
    let (to_data, data) = unbounded();
    let senders = Overflow {
        control: to_control,
        data: to_data,
    };
    let receivers = OverflowReceiver {
        control,
        data,
        has_control: false,
        has_data: false,
        data_popped: 0,
    };
    (senders, receivers)
}

impl OverflowReceiver {
    /// Refreshes the cached flags. Called once per turn.
    pub(crate) fn refresh(&mut self) {
        self.has_control = !self.control.is_empty();
        self.has_data = !self.data.is_empty();
    }

    /// Checks the channels themselves, ignoring the cached flags.
    pub(crate) fn is_empty(&self) -> bool {
        self.control.is_empty() && self.data.is_empty()
    }

    pub(crate) fn pop_control(&mut self) -> Option<Stamped> {
        let item = self.control.try_recv().ok();
        self.has_control = !self.control.is_empty();
        item
    }

    pub(crate) fn pop_data(&mut self) -> Option<Data> {
        let item = self.data.try_recv().ok();
        self.has_data = !self.data.is_empty();
        self.data_popped += u64::from(item.is_some());
        item
    }

    /// Returns the lengths of the control and data queues.
    pub(crate) fn lens(&self) -> (usize, usize) {
        (self.control.len(), self.data.len())
    }

    /// Returns the total numbers of data items popped and pushed.
    pub(crate) fn data_count(&self) -> (u64, u64) {
        (self.data_popped, self.data_popped + self.data.len() as u64)
    }
}
