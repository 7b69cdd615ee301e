//! The control and data lanes that handles push to, and the fences that order them.
//!
//! Control normally overtakes data. A request that closes, flushes or seeks must not overtake the
//! acks sent before it, so it waits behind a fence until they have been popped. Acks in a
//! consumer's counter need no fence, because the broker collects them before such a request.

use std::collections::VecDeque;

use pelton_rings::{Lane, PriorityReceiver};

use crate::port::{Data, Lanes, OverflowReceiver, Stamped};

/// The receiving end of both lanes. Each is FIFO across its ring and its overflow queue.
///
/// An overflow queue is served only when its ring is empty, because a sender may have earlier items
/// there. But the ring's head can be a slot without an item: its sender is preempted, or was
/// preempted in an earlier lap. The inbox retries for as long as a lane reports an item, so a pop
/// must not wait for such a slot. While a lane has overflowed, its pops pass over it at once.
///
/// A pop must learn of the overflow before it finds the ring empty. Otherwise a sender could fill
/// the ring and overflow in between, and its last item would come first.
#[derive(Debug)]
pub(super) struct FencedLanes {
    ring: PriorityReceiver<Stamped, Data>,
    overflow: OverflowReceiver,
    /// The slots of the data ring that were popped or passed over.
    data_popped: u64,
    /// Control items waiting for earlier data, oldest first.
    fenced: VecDeque<(Fence, Stamped)>,
    /// Control items whose fence has opened.
    unfenced: VecDeque<Stamped>,
}

/// The pop counts of the data ring and its overflow queue at which a fence opens.
#[derive(Clone, Copy, Debug)]
struct Fence {
    lane: u64,
    overflow: u64,
}

impl FencedLanes {
    pub(super) fn new(Lanes { ring, overflow }: Lanes) -> FencedLanes {
        FencedLanes {
            ring,
            overflow,
            data_popped: 0,
            fenced: VecDeque::new(),
            unfenced: VecDeque::new(),
        }
    }

    /// Refreshes the cached state of the overflow queues.
    #[inline]
    pub(super) fn poll(&mut self) {
        self.overflow.refresh();
    }

    #[inline(always)]
    pub(super) fn has_work(&self) -> bool {
        self.ring.has_published() || !self.overflow.is_empty() || !self.unfenced.is_empty()
    }

    #[inline(always)]
    pub(super) fn ring_has_control(&self) -> bool {
        self.ring.control_waits()
    }

    #[inline]
    pub(super) fn has_control(&self) -> bool {
        self.ring.control_waits() || self.overflow.has_control || !self.unfenced.is_empty()
    }

    #[inline]
    pub(super) fn has_data(&self) -> bool {
        self.ring.data_waits() || self.overflow.has_data
    }

    pub(super) fn fenced_len(&self) -> usize {
        self.fenced.len()
    }

    /// Returns the depths of the control and data lanes.
    pub(super) fn depths(&self) -> (usize, usize) {
        let (control, data) = self.overflow.lens();
        (
            self.ring.control_len() + control + self.fenced.len() + self.unfenced.len(),
            self.ring.data_len() + data,
        )
    }

    #[inline]
    pub(super) fn has_claimed_slots(&self) -> bool {
        !self.ring.is_drained()
    }

    #[inline]
    pub(super) fn stalled_slots(&self) -> [Option<usize>; 2] {
        self.ring.stalled_slots()
    }

    /// See [`PriorityReceiver::pass_stalled`].
    pub(super) fn pass_stalled(&mut self) {
        if let passed @ 1.. = self.ring.pass_stalled() {
            self.data_popped += passed as u64;
            self.open_fences();
        }
    }

    /// Pops the next data item. The caller handles it, and then opens the fences.
    #[inline]
    pub(super) fn pop_data(&mut self) -> Option<Data> {
        let has_overflowed = self.overflow.has_data;
        if has_overflowed {
            self.data_popped += self.ring.pass_stalled_in(Lane::Data) as u64;
        }
        match self.ring.pop_data() {
            Some(data) => {
                self.data_popped += 1;
                Some(data)
            }
            None if has_overflowed => self.overflow.pop_data(),
            None => None,
        }
    }

    pub(super) fn pop_control(&mut self) -> Option<Stamped> {
        if !self.overflow.has_control {
            return self.ring.pop_control();
        }
        // Not `self.pass_stalled()`: that also passes over data slots, which can open a fence. This
        // item would then overtake the request that has waited there.
        self.ring.pass_stalled_in(Lane::Control);
        (self.ring.pop_control()).or_else(|| self.overflow.pop_control())
    }

    pub(super) fn pop_unfenced(&mut self) -> Option<Stamped> {
        self.unfenced.pop_front()
    }

    pub(super) fn push_unfenced(&mut self, item: Stamped) {
        self.unfenced.push_back(item);
    }

    /// Fences `item` behind everything now in the data lane. Returns it if nothing precedes it.
    pub(super) fn fence_behind_data(&mut self, item: Stamped) -> Option<Stamped> {
        let ahead = self.ring.data_len() as u64;
        let (popped, overflow) = self.overflow.data_count();
        if ahead == 0 && overflow == popped && self.fenced.is_empty() {
            return Some(item);
        }
        let lane = self.data_popped + ahead;
        self.park(Fence { lane, overflow }, item);
        None
    }

    /// Queues `item` behind the control items that are fenced. Returns it if there are none.
    pub(super) fn fence_behind_fenced(&mut self, item: Stamped) -> Option<Stamped> {
        let Some(&(fence, _)) = self.fenced.back() else {
            return Some(item);
        };
        self.park(fence, item);
        None
    }

    fn park(&mut self, fence: Fence, mut item: Stamped) {
        item.fenced = true;
        self.fenced.push_back((fence, item));
    }

    pub(super) fn open_fences(&mut self) {
        let (popped, _) = self.overflow.data_count();
        while self
            .fenced
            .front()
            .is_some_and(|(fence, _)| fence.lane <= self.data_popped && fence.overflow <= popped)
        {
            self.unfenced
                .extend(self.fenced.pop_front().map(|(_, item)| item));
        }
    }

    /// Refuses further pushes and drops what is queued. Returns the control and data counts.
    pub(super) fn close(&mut self) -> (u64, u64) {
        self.ring.close();
        let (mut control, mut data) = (0, 0);
        while !self.ring.is_drained() {
            self.pass_stalled();
            while self.ring.pop_control().is_some() {
                control += 1;
            }
            while self.ring.pop_data().is_some() {
                data += 1;
            }
        }
        while self.overflow.pop_control().is_some() {
            control += 1;
        }
        while self.overflow.pop_data().is_some() {
            data += 1;
        }
        control += (self.fenced.len() + self.unfenced.len()) as u64;
        self.fenced.clear();
        self.unfenced.clear();
        (control, data)
    }
}

impl Drop for FencedLanes {
    /// A shard that panics does not shut down. The ring would keep its requests until the last handle
    /// is dropped, and the callers that hold those handles would wait for their replies for ever.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.close();
        }
    }
}
